//! Commands agree on a job's outcome, and report when a request had no effect.

use std::time::Duration;

use serde_json::{Value, json};

use crate::running::{Cluster, documents, eventually, run, succeed};

pub fn text(cluster: &Cluster, command: &str, input: &str) -> String {
    succeed(&mut cluster.arqon(&command.split(' ').collect::<Vec<_>>()), input.as_bytes())
}

fn all(cluster: &Cluster, command: &str) -> Vec<Value> {
    documents(&mut cluster.arqon(&command.split(' ').chain(["--json"]).collect::<Vec<_>>()), b"")
}

pub fn one(cluster: &Cluster, command: &str) -> Value {
    all(cluster, command).remove(0)
}

fn outcomes(documents: &[Value]) -> Vec<&str> {
    documents.iter().map(|document| document["outcome"].as_str().unwrap()).collect()
}

#[test]
fn every_command_reports_the_same_outcome() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create demo.jobs", "");
    let payloads = ["{\"error\":0.03}", "{\"error\":false}", "{\"loss\":NaN,\"error\":\"diverged\"}"];
    text(&cluster, "publish demo.jobs", &payloads.join("\n"));
    let expected = ["succeeded", "succeeded", "failed"];
    assert_eq!(outcomes(&all(&cluster, "work demo.jobs --group g --limit 3 --exec cat")), expected);
    assert_eq!(outcomes(&all(&cluster, "consume demo.results --from earliest --stop-at-end")), expected);
    let shown = [0, 1, 2].map(|offset| one(&cluster, &format!("job show demo.jobs/0/{offset}")));
    assert_eq!((outcomes(&shown), &shown[2]["state"]), (expected.to_vec(), &json!("done")));
    assert!(text(&cluster, "job show demo.jobs/0/2", "").starts_with("demo.jobs/0/2: failed\ngroup g: failed\n"));
    assert_eq!(one(&cluster, "trace demo.jobs/0/2")["effects"][0]["outcome"], "failed");

    // A stated outcome overrides the payload, also through the Shield.
    text(&cluster, "publish demo.jobs --job-id lint-7", "file\n");
    let shield = cluster.text("shield");
    let exec = r#"echo "{\"error\": \"$ARQON_JOB_SUBMITTED_ID\"}""#;
    let work =
        ["work", "demo.jobs", "--group", "g", "--limit", "1", "--trust-exit-code", "--server", &shield, "--exec", exec];
    succeed(&mut cluster.arqon(&work), b"");
    assert_eq!(text(&cluster, "publish demo.jobs --job-id lint-7 --wait", "file\n"), "{\"error\": \"lint-7\"}\n");
    cluster.stop();
}

#[test]
fn a_command_that_exits_with_0_may_print_measured_errors() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create demo.jobs", "");
    let data = [r#"{"mean": 0.03}"#, "[0.1, NaN]", r#"{"by_class": [{"cat" : 0.1, "dog": null}]}"#];
    let failures =
        [r#"{"message": "no"}"#, "true", r#"["bad input"]"#, r#"{"cause": [{"type": "x"}]}"#, r#"[{"code": 7}]"#];
    let lines: String = data.iter().chain(&failures).map(|error| format!("{{\"error\": {error}}}\n")).collect();
    text(&cluster, "publish demo.jobs", &lines);
    text(&cluster, "work demo.jobs --group g --limit 8 --exec cat", "");
    let shown: Vec<_> = (0..8).map(|offset| one(&cluster, &format!("job show demo.jobs/0/{offset}"))).collect();
    assert_eq!(outcomes(&shown), [vec!["succeeded"; 3], vec!["failed"; 5]].concat());
    cluster.stop();
}

#[test]
fn a_dead_lettered_job_points_to_its_retry() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create demo.jobs --attempts-max 1", "");
    let wait = ["publish", "demo.jobs", "--job-id", "a", "--wait", "--json"];
    text(&cluster, "publish demo.jobs --job-id a", "job\n");
    text(&cluster, "work demo.jobs --group g --limit 1 --exec false", "");
    let waited = run(&mut cluster.arqon(&wait), b"job\n");
    let document: Value = serde_json::from_slice(&waited.stdout).unwrap();
    assert_eq!((waited.status.code(), &document["outcome"]), (Some(1), &json!("dead-lettered")));
    // The job is settled just after its result is written.
    eventually("the job is settled", Duration::from_secs(60), || {
        one(&cluster, "job show demo.jobs/0/0")["state"] == "done"
    });
    let open = one(&cluster, "job show demo.jobs/0/0");
    assert_eq!((&open["dead_letter"], &open["retried_as"]), (&json!("demo.jobs.dead/0/0"), &Value::Null));

    assert_eq!(one(&cluster, "dead retry demo.jobs --yes")["changed"], true);
    let shown = text(&cluster, "job show demo.jobs/0/0", "");
    assert!(
        shown.starts_with("demo.jobs/0/0: dead-lettered") && shown.contains("retried as demo.jobs/0/2\n"),
        "{shown}"
    );
    assert_eq!(one(&cluster, "dead show demo.jobs 0/0")["retried_as"], "demo.jobs/0/2");
    let traced = text(&cluster, "trace demo.jobs/0/0", "");
    assert!(traced.contains("demo.jobs.dead/0/0") && traced.contains("demo.jobs/0/2"), "{traced}");
    cluster.stop();
}

#[test]
fn a_request_without_effect_says_so_and_succeeds() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create demo.jobs", "");
    text(&cluster, "topic create demo.events", "");
    assert_eq!(text(&cluster, "publish demo.jobs --job-id a", "job\n"), "published 1 to demo.jobs\n");
    let again = run(&mut cluster.arqon(&["publish", "demo.jobs", "--job-id", "a"]), b"job\n");
    assert_eq!((again.status.code(), &*again.stdout), (Some(0), &b"published 0 to demo.jobs\n"[..]));
    assert!(String::from_utf8_lossy(&again.stderr).contains("demo.jobs/0/0 already has this id"));

    text(&cluster, "publish demo.events", "event\n");
    text(&cluster, "consume demo.events --group readers --from earliest --limit 1", "");
    let changes_once = [
        "job cancel demo.jobs/0/0",
        "queue pause demo.jobs --group g",
        "queue resume demo.jobs --group g",
        "queue pause demo.jobs",
        "queue resume demo.jobs",
        "topic alter demo.jobs --attempts-max 9",
        "group reset demo.events readers --to earliest",
    ];
    let never_changes = [
        "dead retry demo.jobs --yes",
        "dead drop demo.jobs --yes",
        "topic trim demo.jobs --partition 0 --before 0 --yes",
        "cluster finish-upgrade",
        "cluster decommission 1 --cancel",
    ];
    for command in changes_once.into_iter().chain(never_changes) {
        assert_eq!(one(&cluster, command)["changed"], changes_once.contains(&command), "{command}");
        let repeated = text(&cluster, command, "");
        assert!(repeated.ends_with("; nothing changed\n"), "{command}: {repeated}");
    }
    assert_eq!(one(&cluster, "cluster transfer-leader demo.jobs --to 1")["changed"], false);
    assert!(text(&cluster, "job show demo.jobs/0/0", "").starts_with("demo.jobs/0/0: cancelled"));
    cluster.stop();
}
