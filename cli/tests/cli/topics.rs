//! `arqon topic alter` and `trim`, and `arqon group`.

use serde_json::Value;

use crate::running::{Cluster, arqon, documents, fail, run, succeed};

/// The error for an invalid command line.
fn usage(args: &[&str]) -> String {
    let output = run(&mut arqon(args), b"");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{args:?}: {stderr}");
    stderr
}

#[test]
fn an_invalid_flag_is_named() {
    for (args, parts) in [
        (&["topic", "alter", "a"] as &[&str], &["--retention", "--partitions"] as &[&str]),
        (&["topic", "alter", "a", "--partitions", "0"], &["--partitions"]),
        (&["topic", "alter", "a", "--retention", "soon"], &["--retention", "soon"]),
        (&["topic", "alter", "a", "--replication", "0"], &["--replication"]),
        (&["topic", "alter", "a", "--forget-job-ids"], &["--spread-keys"]),
        (&["topic", "alter", "a", "--spread-keys", "--partitions", "2"], &["--spread-keys", "other changes"]),
        (&["topic", "trim", "a"], &["--before-time"]),
        (&["topic", "trim", "a", "--before", "7"], &["--partition"]),
        (&["topic", "trim", "a", "--before-time", "yesterday"], &["--before-time", "yesterday"]),
        (&["topic", "backup", "a"], &["--out"]),
        (&["topic", "backup", "a", "--out", "b", "--segment-size", "1"], &["--segment-size", "4096"]),
    ] {
        let error = usage(args);
        assert!(parts.iter().all(|part| error.contains(part)), "{args:?}: {error}");
    }
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().display().to_string();
    let error = fail(&mut arqon(&["topic", "restore", &dir]), b"", 1);
    assert!(error.contains("manifest.json") && error.contains("not finished"), "{error}");
}

#[test]
fn a_topic_is_altered_and_trimmed_while_it_is_used() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.events"]), b"one\ntwo\n");
    let args = ["topic", "alter", "a.events", "--retention", "1h", "--retention-bytes", "5000000", "--partitions", "3"];
    let reported = succeed(&mut cluster.arqon(&args), b"");
    assert!(reported.starts_with("a.events: 3 partitions, retention 1h or 4.77 MiB\nkeeps key order"), "{reported}");
    let described = &documents(&mut cluster.arqon(&["topic", "describe", "a.events", "--json"]), b"")[0];
    assert_eq!((&described["retention_ms"], &described["retention_bytes"]), (&3_600_000.into(), &5_000_000.into()));
    assert_eq!(described["leaders"].as_array().unwrap().len(), 3);
    assert_eq!((&described["leaders"][0]["committed"], &described["leaders"][0]["refuses"]), (&2.into(), &Value::Null));
    let error = fail(&mut cluster.arqon(&["topic", "alter", "a.events", "--partitions", "2"]), b"", 1);
    assert!(error.contains("VALIDATION_ERROR") && error.contains("never fewer"), "{error}");

    // Without strict retention the active segment is never deleted, so a small topic loses nothing.
    let reported = succeed(&mut cluster.arqon(&["topic", "alter", "a.events", "--strict-retention", "false"]), b"");
    assert!(reported.contains("(not strict)"), "{reported}");
    let args = ["topic", "trim", "a.events", "--before-time", "0s", "--json", "--yes"];
    let trimmed = &documents(&mut cluster.arqon(&args), b"")[0];
    assert_eq!(trimmed["partitions"][0]["log_start"], 0);
    assert_eq!(trimmed["partitions"].as_array().unwrap().len(), 3);
    succeed(&mut cluster.arqon(&["topic", "alter", "a.events", "--strict-retention"]), b"");
    crate::running::eventually("an exact trim", std::time::Duration::from_secs(60), || {
        documents(&mut cluster.arqon(&args), b"")[0]["partitions"][0]["log_start"] == 2
    });
    let error =
        fail(&mut cluster.arqon(&["topic", "trim", "a.events", "--partition", "0", "--before", "9", "--yes"]), b"", 1);
    assert!(error.contains("OFFSET_OUT_OF_RANGE") && error.contains("a.events/0 ends at offset 2"), "{error}");

    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"x\n");
    succeed(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "1", "--exec", "cat"]), b"");
    let described = succeed(&mut cluster.arqon(&["topic", "describe", "a.jobs"]), b"");
    assert!(described.contains("queue g: 0 events from offset 1, 0 bytes"), "{described}");

    // Results follow a raise, dead letters with their own retention get a warning, and neither is lowered.
    let alter = |topic: &str, time: &str| cluster.arqon(&["topic", "alter", topic, "--retention", time]);
    succeed(&mut alter("a.jobs.dead", "30d"), b"");
    let output = run(&mut alter("a.jobs", "400d"), b"");
    assert!(String::from_utf8_lossy(&output.stdout).contains("a.results: retention also raised to 400d"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a.jobs.dead keeps its retention of 30d"), "{output:?}");
    succeed(&mut alter("a.jobs", "1d"), b"");
    assert!(succeed(&mut alter("a.results", "400d"), b"").contains("nothing changed"));
    cluster.stop();
}

/// A group without workers is listed, described and deleted. Its jobs are kept.
#[test]
fn a_group_is_listed_described_and_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--partitions", "2"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs", "--key", "k"]), b"one\ntwo\nthree\n");
    succeed(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "2", "--exec", "cat"]), b"");
    let listed = &documents(&mut cluster.arqon(&["group", "list", "a.jobs", "--json"]), b"")[0];
    assert_eq!((&listed["groups"][0]["group"], &listed["groups"][0]["lag"]), (&"g".into(), &1.into()), "{listed}");
    assert_eq!(listed["partitions_without_answer"], Value::Array(Vec::new()));
    let described = succeed(&mut cluster.arqon(&["group", "describe", "a.jobs", "g"]), b"");
    assert!(described.starts_with("PARTITION") && described.contains("LAG"), "{described}");
    let error = fail(&mut cluster.arqon(&["group", "describe", "a.jobs", "h"]), b"", 1);
    assert!(error.contains("\"h\"") && error.contains("its groups: g"), "{error}");
    let none = &documents(&mut cluster.arqon(&["group", "list", "a.events", "--json"]), b"")[0];
    assert_eq!(none["groups"], Value::Array(Vec::new()));

    let error = fail(&mut cluster.arqon(&["group", "delete", "a.jobs", "g"]), b"g\n", 2);
    assert!(error.contains("--yes") && error.contains("nothing was changed"), "{error}");
    let reported = succeed(&mut cluster.arqon(&["group", "delete", "a.jobs", "g", "--yes"]), b"");
    assert_eq!(reported, "deleted group g of a.jobs in 1 partition\n");
    let error = fail(&mut cluster.arqon(&["group", "delete", "a.jobs", "g", "--yes"]), b"", 1);
    assert!(error.contains("TARGET_NOT_FOUND") && error.contains("group \"g\""), "{error}");
    assert_eq!(content(&cluster, "a.jobs").len(), 3, "the jobs stay");
    cluster.stop();
}

/// The events of a topic in order, without the fields that a restore changes.
pub fn content(cluster: &Cluster, topic: &str) -> Vec<Value> {
    let args = ["consume", topic, "--from", "earliest", "--stop-at-end", "--json"];
    let mut events = documents(&mut cluster.arqon(&args), b"");
    for event in &mut events {
        let event = event.as_object_mut().unwrap();
        ["topic", "time_ms", "producer_id", "sequence"].iter().for_each(|name| drop(event.remove(*name)));
    }
    let position = |event: &Value| (event["partition"].as_u64(), event["offset"].as_u64());
    events.sort_by_key(position);
    events
}
