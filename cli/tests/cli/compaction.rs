//! The commands that meet a compacted topic.

use std::fs;

use crate::outcomes::{one, text};
use crate::running::{Cluster, fail};

#[test]
fn commands_read_over_gaps_and_never_add_a_default_retention() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let [file, backup] = ["bus.yaml", "backup"].map(|name| folder.path().join(name).display().to_string());
    let refused = |command: &str, reason: &str| {
        let error = fail(&mut cluster.arqon(&command.split(' ').collect::<Vec<_>>()), b"", 1);
        assert!(error.contains(reason), "{command}: {error}");
    };
    let apply = |spec: &str| {
        let head = "apiVersion: arqonbus/v1\nkind: Topic\nmetadata: {name: table}";
        fs::write(&file, format!("{head}\nspec: {{{spec}}}\n")).unwrap();
        format!("apply -f {file}")
    };
    text(&cluster, &apply("compact: true, tombstone_retention: 1h"), "");
    text(&cluster, "publish table --key a", "1\n2\n");
    text(&cluster, "publish table --key b", "3\n");
    text(&cluster, "publish table --key b --tombstone", "");
    assert_eq!(one(&cluster, "topic compact table --yes")["partitions"][0]["compaction"]["events"], 2);
    assert_eq!(one(&cluster, "consume table --group g --limit 1")["offset"], 1);
    assert_eq!(one(&cluster, "consume table --group g --limit 1")["tombstone"], true);
    refused("trace table/0/2", "removed by compaction");
    refused(&format!("topic backup table --out {backup}"), "arqon cluster backup");

    refused(&apply("partitions: 1"), "compact is fixed at creation");
    text(&cluster, &apply("compact: true, compaction_delay: 2h"), "");
    let topic = one(&cluster, "topic alter table --compaction-lag 1h");
    assert!(topic["retention_ms"] == 0 && topic["compaction"]["tombstone_ms"] == 3_600_000, "{topic}");
    text(&cluster, "publish table --key a", "4\n");
    refused("topic compact table --yes", "held back by");

    text(&cluster, "quota set --stored-bytes 30KiB", "");
    text(&cluster, "publish table --key large", &"x".repeat(40_000));
    let error = fail(&mut cluster.arqon(&["publish", "table", "--key", "a"]), b"5\n", 1);
    assert!(error.contains("the limit is 30"), "{error}");
    text(&cluster, "publish table --key large --tombstone", "");
    cluster.stop();
}
