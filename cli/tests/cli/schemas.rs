//! Topics with JSON Schemas.

use std::time::Duration;

use serde_json::json;

use crate::outcomes::{one, text};
use crate::running::{Cluster, Role, eventually, fail, run, succeed};
use crate::topics::content;

const TIMEOUT: Duration = Duration::from_secs(120);
const NUMBER: &str = r#"{"type": "object", "properties": {"n": {"type": "integer"}}, "required": ["n"]}"#;
const GOOD_BAD_GOOD: &str = "{\"n\":1}\n{\"n\":\"two\"}\n{\"n\":3}\n";

#[track_caller]
fn assert_refused(cluster: &Cluster, command: &str, input: &str, expected: &str) {
    let output = run(&mut cluster.arqon(&Vec::from_iter(command.split(' '))), input.as_bytes());
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && printed.contains(expected), "{command}: {printed}");
}

#[test]
fn only_the_events_that_do_not_fit_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --attempts-max 1", "");
    text(&cluster, "publish a.jobs", GOOD_BAD_GOOD);
    assert_refused(&cluster, "schema add a.jobs a.v1 - --dry-run", NUMBER, "1 event, first at 0/1: schema a.v1: /n: ");
    assert_eq!(one(&cluster, "schema show a.jobs")["schemas"], json!([]));
    text(&cluster, "schema add a.jobs a.v1 -", NUMBER);
    for server in ["server", "shield"] {
        let publish = format!("publish a.jobs --server {}", cluster.text(server));
        assert_refused(&cluster, &publish, GOOD_BAD_GOOD, "schema a.v1: /n: the value is not of type \"integer\"");
    }
    assert_eq!(content(&cluster, "a.jobs").len(), 7);
    assert_refused(&cluster, "publish a.jobs --schema a.v2", "{\"n\":1}\n", "accepts only a.v1");
    assert_refused(&cluster, "queue set a.jobs --large-payloads", "", "both large payloads and schemas");
    assert_refused(&cluster, "schema add a.jobs.dead a.v1 -", NUMBER, "cannot have schemas");

    // The result for the old, invalid job is refused, and the failure that replaces it is exempt.
    text(&cluster, "schema add a.results a.v1 -", NUMBER);
    let worker = Role::spawn(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--exec", "cat"]));
    eventually("every job has a result", TIMEOUT, || content(&cluster, "a.results").len() == 7);
    drop(worker);
    let mut failed = content(&cluster, "a.results");
    failed.retain(|result| result["outcome"] != "succeeded");
    assert!(failed.len() == 1 && failed[0]["payload"].as_str().unwrap().contains("/n: "), "{failed:?}");

    for topic in ["a.jobs", "a.results"] {
        text(&cluster, &format!("schema remove {topic} a.v1"), "");
    }
    text(&cluster, "publish a.jobs", "anything\n");
    assert_refused(&cluster, "schema add a.jobs a.v1 -", "{}", "a new name");
    cluster.stop();
}

#[test]
fn schemas_survive_export_and_backup_and_an_edge_keeps_what_they_refuse() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let command = |line: &str| {
        let mut command = cluster.arqon(&Vec::from_iter(line.split(' ')));
        command.current_dir(folder.path());
        command
    };
    let manifest = "
        {apiVersion: arqonbus/v1, kind: Topic, metadata: {name: raw}}\n---
        {apiVersion: arqonbus/v1, kind: Topic, metadata: {name: clean}, spec: {schemas: [{name: a.v1, file: a.json}]}}\n---
        {apiVersion: arqonbus/v1, kind: Circuit, metadata: {name: copy}, spec: {edges: [{name: all, from: raw, to: clean}]}}";
    std::fs::write(folder.path().join("bus.yaml"), manifest).unwrap();
    std::fs::write(folder.path().join("a.json"), NUMBER).unwrap();
    text(&cluster, "topic create clean", "");
    text(&cluster, "publish clean", "older than the schema\n");
    let plan = succeed(&mut command("apply -f bus.yaml --dry-run"), b"");
    assert!(plan.contains("1 of 1 retained event of clean would be refused"), "{plan}");
    succeed(&mut command("apply -f bus.yaml"), b"");
    text(&cluster, "publish raw", GOOD_BAD_GOOD);
    eventually("the edge writes the valid events", TIMEOUT, || content(&cluster, "clean").len() == 3);
    assert_eq!(content(&cluster, "overseer.quarantine")[0]["payload"], "{\"n\":\"two\"}");

    succeed(&mut command("topic backup clean --out backup"), b"");
    succeed(&mut command("topic restore backup --as restored"), b"");
    assert_eq!(content(&cluster, "restored").len(), 3);
    succeed(&mut command("export exported"), b"");
    text(&cluster, "schema remove restored a.v1", "");
    assert!(succeed(&mut command("apply -f exported"), b"").contains("applied 1 change"));
    assert_eq!(one(&cluster, "topic describe restored")["schemas"], json!(["a.v1"]));

    std::fs::write(folder.path().join("a.json"), "{}").unwrap();
    assert!(fail(&mut command("apply -f bus.yaml"), b"", 1).contains("a new name"));
    cluster.stop();
}
