//! Scripts that resume from a position file, and topic deletion.

use std::fs;

use arqon_proto::wire::Partitioner;
use serde_json::json;

use crate::running::{Cluster, documents, fail, succeed};

/// A nightly script reads the events since its last run. The topic gains partitions, and is later deleted and
/// re-created.
#[test]
fn a_position_file_delivers_each_event_once() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let file = folder.path().join("a.position");
    let path = file.display().to_string();
    let consume_new = |more: &[&str]| {
        let args = [&["consume", "a.events", "--position", &path, "--stop-at-end"], more].concat();
        let mut lines: Vec<String> = succeed(&mut cluster.arqon(&args), b"").lines().map(ToOwned::to_owned).collect();
        lines.sort();
        lines
    };
    let publish = |text: &str| succeed(&mut cluster.arqon(&["publish", "a.events"]), text.as_bytes());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "2"]), b"");
    publish("a\nb\nc\n");
    assert_eq!(consume_new(&[]), ["a", "b", "c"], "there is no file yet");
    assert_eq!(consume_new(&[]), [""; 0]);
    publish("d\ne\nf\n");
    assert_eq!(
        consume_new(&["--limit", "2"]).len() + consume_new(&["--from", "earliest"]).len(),
        3,
        "the file overrides --from"
    );
    succeed(&mut cluster.arqon(&["topic", "alter", "a.events", "--partitions", "6"]), b"");
    publish("1\n2\n3\n4\n5\n6\n7\n8\n");
    assert_eq!(consume_new(&[]), ["1", "2", "3", "4", "5", "6", "7", "8"]);

    let before = fs::read(&file).unwrap();
    succeed(&mut cluster.arqon(&["topic", "delete", "a.events", "--yes"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "5"]), b"");
    (0..9).for_each(|_| drop(publish("new\nnew\nnew\nnew\nnew\n")));
    let error = fail(&mut cluster.arqon(&["consume", "a.events", "--position", &path, "--stop-at-end"]), b"", 1);
    assert!(error.contains("TOPIC_RECREATED") && error.contains(&format!("remove {path}")), "{error}");
    assert_eq!(fs::read(&file).unwrap(), before);
    fs::remove_file(&file).unwrap();
    assert_eq!(consume_new(&[]), ["new"; 45]);
    cluster.stop();
}

#[test]
fn a_backup_with_moved_keys_is_restored_only_without_keep_key_order() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = folder.path().join("backup").display().to_string();
    let key = (0..100)
        .map(|number: u32| number.to_string())
        .find(|key| Partitioner::Murmur2.partition_of(key.as_bytes(), 2) == 1);
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.events", "--key", &key.unwrap()]), b"created\n");
    succeed(&mut cluster.arqon(&["topic", "alter", "a.events", "--partitions", "2"]), b"");
    succeed(&mut cluster.arqon(&["topic", "backup", "a.events", "--out", &backup]), b"");
    let restore = || cluster.arqon(&["topic", "restore", &backup, "--as", "b.events"]);
    let error = fail(&mut restore(), b"", 1);
    assert!(error.contains("arqon topic create b.events --partitions 2"), "{error}");
    succeed(&mut cluster.arqon(&["topic", "create", "b.events", "--partitions", "2"]), b"");
    succeed(&mut restore(), b"");
    cluster.stop();
}

/// Results and dead letters outlive their jobs topic, unless `--all` is given.
#[test]
fn topic_delete_reports_what_it_keeps_and_all_deletes_it() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let topics = || {
        let listed = &documents(&mut cluster.arqon(&["topic", "list", "--json"]), b"")[0];
        let names =
            listed["topics"].as_array().unwrap().iter().map(|topic| topic["topic"].as_str().unwrap().to_owned());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    };
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"one\ntwo\n");
    succeed(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "2", "--exec", "cat"]), b"");
    let reported = succeed(&mut cluster.arqon(&["topic", "delete", "a.jobs", "--yes"]), b"");
    assert_eq!(reported, "deleted a.jobs\nkept: a.results (2 events), a.jobs.dead (0 events)\n");
    assert_eq!(topics(), ["a.jobs.dead", "a.results"]);

    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    let reported = &documents(&mut cluster.arqon(&["topic", "delete", "a.jobs", "--all", "--yes", "--json"]), b"")[0];
    assert_eq!((&reported["deleted"], &reported["left"]), (&json!(true), &json!([])));
    assert_eq!(topics(), [""; 0]);
    let error = fail(&mut cluster.arqon(&["topic", "delete", "a.jobs", "--yes"]), b"", 1);
    assert!(error.contains("TARGET_NOT_FOUND") && error.contains("a.jobs"), "{error}");
    cluster.stop();
}

/// Kafka clients create such topics. With 5 partitions, murmur2 maps the key `a` to partition 4.
#[test]
fn the_partitioner_and_an_overridden_class_hold_for_producers_circuits_and_restores() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let [file, backup] = ["bus.yaml", "backup"].map(|name| folder.path().join(name).display().to_string());
    let object = |kind: &str, name: &str, spec: &str| {
        format!("apiVersion: arqonbus/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
    };
    let topic = |name| object("Topic", name, "class: events, partitions: 5, partitioner: murmur2");
    let circuit = object("Circuit", "copy", "edges: [{name: all, from: ml.features, to: db.jobs}]");
    let objects = [topic("ml.features"), topic("db.jobs"), circuit].join("---\n");
    fs::write(&file, &objects).unwrap();
    succeed(&mut cluster.arqon(&["apply", "-f", &file]), b"");
    succeed(&mut cluster.arqon(&["publish", "ml.features", "--key", "a"]), br#"{"error": "only data"}"#);
    succeed(&mut cluster.arqon(&["topic", "backup", "ml.features", "--out", &backup]), b"");
    succeed(&mut cluster.arqon(&["topic", "restore", &backup, "--as", "copy.features"]), b"");
    for name in ["ml.features", "db.jobs", "copy.features"] {
        let topic = &documents(&mut cluster.arqon(&["topic", "describe", name, "--json"]), b"")[0];
        assert_eq!([&topic["class"], &topic["partitioner"]], ["events", "murmur2"]);
        let consume = ["consume", name, "--from", "earliest", "--limit", "1", "--json"];
        let event = &documents(&mut cluster.arqon(&consume), b"")[0];
        assert!(event["partition"] == 4 && event["type"] == "event" && event["outcome"].is_null(), "{event}");
    }
    fs::write(&file, objects.replace("murmur2", "xxh3")).unwrap();
    let error = fail(&mut cluster.arqon(&["apply", "-f", &file]), b"", 1);
    assert!(error.contains("partitioner is fixed at creation"), "{error}");
    cluster.stop();
}
