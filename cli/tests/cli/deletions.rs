//! A command says how many events it deletes, and deletes none without a confirmation.

use arqon_test_cluster::{Cluster, TIMEOUT};

use crate::running::{administer, documents, eventually, fail, run, stored, succeed};

#[tokio::test(flavor = "multi_thread")]
async fn every_deletion_is_counted_and_can_be_refused() {
    let cluster = Cluster::start(1).await;
    let manifest = b"{apiVersion: arqonbus/v1, kind: Topic, metadata: {name: d.events}, spec: {retention: 1s}}";
    for (topic, line) in [
        ("a.events", "topic alter a.events --retention 1s"),
        ("b.events", "topic trim b.events --partition 0 --before 3"),
        ("c.events", "topic delete c.events"),
        ("d.events", "apply -f -"),
    ] {
        succeed(&mut administer(&cluster, &format!("topic create {topic} --retention 7d")), b"");
        let command = |flags: &str| administer(&cluster, format!("{line} {flags}").trim_end());
        if topic != "b.events" {
            assert_eq!(documents(&mut command("--dry-run --json"), manifest)[0]["deletes"]["events"], 0, "{line}");
        }
        succeed(&mut administer(&cluster, &format!("publish {topic}")), b"1\n2\n3\n");
        let count = format!("deletes up to 3 events of {topic}");
        assert!(succeed(&mut command("--dry-run"), manifest).contains(&count), "{line}");
        assert_eq!(documents(&mut command("--dry-run --json"), manifest)[0]["deletes"]["events"], 3, "{line}");
        let refusal = fail(&mut command(""), manifest, 2);
        assert!(refusal.contains(&count) && refusal.contains("--yes"), "{line}: {refusal}");
        assert_eq!(stored(&cluster, topic), "1\n2\n3\n", "{line}");

        let done = run(&mut command("--json --yes"), manifest);
        assert!(done.status.success() && String::from_utf8_lossy(&done.stderr).contains(&count), "{line}: {done:?}");
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&done.stdout).unwrap()["deletes"]["events"], 3);
    }
    eventually("the events expire", TIMEOUT, || stored(&cluster, "a.events").is_empty());
    succeed(&mut administer(&cluster, "topic alter a.events --retention 30d"), b"");
    cluster.shutdown().await;
}
