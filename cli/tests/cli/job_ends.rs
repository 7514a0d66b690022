//! When a job has ended, with several groups, with retries, and without a worker.

use std::time::Duration;

use arqon_sdk::{NewEvent, ProducerOptions};
use serde_json::{Value, json};

use crate::composing::{connect, json_of, queues, worker};
use crate::outcomes::text;
use crate::running::{Cluster, documents, eventually, fail, run, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);
const FAIL: &str = r#"echo '{"error":"no"}'"#;

fn work(cluster: &Cluster, topic: &str, group: &str, count: u32, script: &str) {
    succeed(
        &mut cluster.arqon(&["work", topic, "--group", group, "--limit", &count.to_string(), "--exec", script]),
        b"",
    );
}

fn listed(cluster: &Cluster, filter: &str) -> Vec<Value> {
    json_of(cluster, &format!("job list {filter}"), "")["jobs"].as_array().unwrap().clone()
}

fn retry(cluster: &Cluster, filter: &str) -> Value {
    json_of(cluster, &format!("job retry {filter} --yes"), "")["matched"].clone()
}

fn joined(cluster: &Cluster) -> Vec<Value> {
    let ended = documents(&mut cluster.arqon(&["job", "results", "b.jobs/0/0", "--json"]), b"");
    ended.iter().map(|job| job["outcome"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_job_ends_at_its_first_result_and_not_at_the_first_acknowledgement() {
    let (cluster, _folder) = queues();
    for group in ["main", "idle", "default"] {
        text(&cluster, &format!("group create a.jobs {group}"), "");
    }
    text(&cluster, "publish a.jobs", "first\n");
    ["main", "idle"].into_iter().for_each(|group| work(&cluster, "a.jobs", group, 1, "cat"));
    text(&cluster, "publish a.jobs --then b.jobs --join-id run", &"job\n".repeat(9));
    let client = connect(&cluster).await;
    let mut audit = worker(&client, "a.jobs", 10).await;
    for _ in 0..10 {
        audit.next().await.unwrap().unwrap().ack().await.unwrap();
    }
    assert_eq!(joined(&cluster), vec![Value::Null; 9]);
    assert_eq!(listed(&cluster, "a.jobs --state open").len(), 9);
    assert_eq!(json_of(&cluster, "job show b.jobs/0/0", "")["state"], "scheduled");

    work(&cluster, "a.jobs", "main", 9, "cat");
    work(&cluster, "b.jobs", "main", 1, "cat");
    work(&cluster, "a.jobs", "idle", 4, FAIL);
    let counts =
        ["open", "done", "succeeded", "failed"].map(|state| listed(&cluster, &format!("a.jobs --state {state}")).len());
    assert_eq!((counts, retry(&cluster, "a.jobs")), ([0, 10, 10, 0], json!(0)));
    text(&cluster, "group delete b.jobs main --yes --force", "");
    assert_eq!(listed(&cluster, "b.jobs --state done").len(), 1);
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn the_latest_run_decides_for_retries_joins_and_job_ids() {
    let (cluster, _folder) = queues();
    text(&cluster, "publish a.jobs --then b.jobs --join-id run", &"job\n".repeat(4));
    work(&cluster, "a.jobs", "g", 2, FAIL);
    work(&cluster, "a.jobs", "g", 2, "exit 1");
    work(&cluster, "b.jobs", "g", 1, FAIL);
    assert_eq!([retry(&cluster, "a.jobs"), retry(&cluster, "a.jobs")], [4, 0]);
    work(&cluster, "a.jobs", "g", 4, FAIL);
    assert_eq!([retry(&cluster, "a.jobs --id run/0"), retry(&cluster, "a.jobs"), retry(&cluster, "b.jobs")], [1, 3, 1]);
    assert_eq!(listed(&cluster, "b.jobs --state scheduled").len(), 1, "the follow-up waits for the retries");
    work(&cluster, "a.jobs", "g", 4, "cat");
    work(&cluster, "b.jobs", "g", 1, "cat");
    assert_eq!(joined(&cluster), ["succeeded"; 4]);
    assert_eq!([retry(&cluster, "a.jobs"), retry(&cluster, "b.jobs")], [0, 0]);
    assert_eq!(text(&cluster, "publish a.jobs --job-id run/0 --wait", "job\n").trim(), "job");
    assert_eq!(json_of(&cluster, "job show a.jobs --id run/0", "")["outcome"], "succeeded");
    text(&cluster, "topic trim a.results --before-time 0s --yes", "");
    let output = run(&mut cluster.arqon(&["publish", "a.jobs", "--job-id", "run/0", "--wait"]), b"job\n");
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("its result, if it had one, is no longer retained"), "{error}");
    text(&cluster, "topic delete a.jobs --all --yes", "");
    let error = fail(&mut cluster.arqon(&["job", "results", "b.jobs/0/0"]), b"", 1);
    assert!(error.contains("no longer retained"), "{error}");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_by_an_older_client_counts() {
    let (cluster, _folder) = queues();
    text(&cluster, "publish a.jobs", "job\n");
    work(&cluster, "a.jobs", "g", 1, FAIL);
    let partition = listed(&cluster, "a.jobs")[0]["partition"].as_u64().unwrap() as u32;
    let elsewhere = ProducerOptions { partition: Some((partition + 1) % 3), ..Default::default() };
    let producer = connect(&cluster).await.producer("a.jobs", elsewhere).await.unwrap();
    producer.publish(NewEvent::new("job").job_id(format!("retry-{partition}-0"))).await.unwrap();
    assert_eq!(retry(&cluster, "a.jobs"), 0);
    work(&cluster, "a.jobs", "g", 1, FAIL);
    assert_eq!(retry(&cluster, "a.jobs"), 1);
    let point = format!("publish b.jobs --job-id sweep/{}/1", "f".repeat(32));
    text(&cluster, &format!("{point}/0"), "job\n");
    work(&cluster, "b.jobs", "g", 1, FAIL);
    text(&cluster, &format!("{point}/1"), "job\n");
    assert_eq!(retry(&cluster, "b.jobs"), 0);
    cluster.stop();
}

#[test]
fn a_job_that_no_worker_can_take_expires_and_does_not_block_its_schedule() {
    let (cluster, _folder) = queues();
    for options in ["--needs gpu", "--priority 1", "--delay 900ms"] {
        text(&cluster, &format!("publish a.jobs --ttl 1s {options}"), "job\n");
    }
    let schedule = |more: &[&str]| {
        succeed(cluster.arqon(&["schedule", "set", "s", "--topic", "b.jobs", "--cron", "* * * * * *"]).args(more), b"")
    };
    schedule(&["--needs", "gpo"]);
    eventually("a firing", TIMEOUT, || listed(&cluster, "b.jobs").len() == 1);
    schedule(&[]);
    work(&cluster, "b.jobs", "g", 1, "cat");
    assert_eq!(json_of(&cluster, "job show b.jobs/0/0", "")["outcome"], "expired");
    eventually("the jobs expire", TIMEOUT, || listed(&cluster, "a.jobs --state expired").len() == 3);
    cluster.stop();
}

#[test]
fn an_edge_sets_needs_and_passes_no_retry_on() {
    let (cluster, _folder) = queues();
    text(&cluster, "topic create c.jobs", "");
    let edge = "{name: e, from: b.jobs, to: c.jobs, start: earliest, needs: [gpu, cuda=12], fairness_key: data.team}";
    let manifest =
        format!("{{apiVersion: arqonbus/v1, kind: Circuit, metadata: {{name: c}}, spec: {{edges: [{edge}]}}}}");
    text(&cluster, "circuit apply -f -", &manifest);
    text(&cluster, "publish b.jobs", r#"{"team":"first"}"#);
    work(&cluster, "b.jobs", "g", 1, FAIL);
    assert_eq!(retry(&cluster, "b.jobs"), 1);
    text(&cluster, "publish b.jobs", r#"{"team":"second"}"#);
    eventually("the edge passes both jobs", TIMEOUT, || listed(&cluster, "c.jobs").len() >= 2);
    let headers = &crate::topics::content(&cluster, "c.jobs")[1]["headers"];
    assert_eq!([&headers["arqonbus-needs"], &headers["arqonbus-fairness-key"]], ["gpu,cuda=12", "second"]);
    cluster.stop();
}

#[test]
fn a_schedule_waits_for_the_quota() {
    let (cluster, _folder) = queues();
    text(&cluster, "publish a.jobs", "job\n");
    text(&cluster, "quota set --stored-bytes 1", "");
    let is_refused = || !crate::running::run(&mut cluster.arqon(&["publish", "a.jobs"]), b"job\n").status.success();
    eventually("the quota applies", TIMEOUT, is_refused);
    succeed(&mut cluster.arqon(&["schedule", "set", "s", "--topic", "b.jobs", "--cron", "* * * * * *"]), b"");
    let next = || json_of(&cluster, "schedule list", "").to_string();
    for _ in 0..2 {
        let before = next();
        eventually("a firing is due", TIMEOUT, || next() != before);
    }
    assert!(listed(&cluster, "b.jobs").is_empty());
    text(&cluster, "quota set --stored-bytes 1GB", "");
    eventually("the schedule fires", TIMEOUT, || !listed(&cluster, "b.jobs").is_empty());
    cluster.stop();
}

#[test]
fn cancelling_a_job_that_only_one_of_two_groups_has_run_is_a_change() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    text(&cluster, "topic create a.jobs --partitions 1", "");
    text(&cluster, "publish a.jobs", "first\nsecond\n");
    work(&cluster, "a.jobs", "main", 2, "cat");
    text(&cluster, "group create a.jobs slow --all-jobs", "");
    work(&cluster, "a.jobs", "slow", 1, "cat");
    assert_eq!(json_of(&cluster, "job cancel a.jobs/0/1", "")["changed"], true);
    assert_eq!(json_of(&cluster, "job cancel a.jobs/0/1", "")["changed"], false);
}

#[test]
#[ignore = "slow"]
fn retries_keep_the_order_of_a_key_whether_its_jobs_failed_or_were_dead_lettered() {
    let (cluster, folder) = queues();
    let numbers = Vec::from_iter((1..=24).map(|number| number.to_string())).join("\n") + "\n";
    text(&cluster, "publish a.jobs --key k --in-order", &numbers);
    work(&cluster, "a.jobs", "g", 24, &format!("[ $(($(cat) % 10)) = 1 ] && {FAIL}"));
    assert_eq!(listed(&cluster, "a.jobs --state failed").len(), 3);
    assert_eq!(retry(&cluster, "a.jobs"), 24);
    let runs = folder.path().join("runs");
    work(&cluster, "a.jobs", "g", 24, &format!("echo $(cat) >>'{}'", runs.display()));
    assert_eq!(std::fs::read_to_string(runs).unwrap(), numbers);
    cluster.stop();
}

#[test]
fn a_job_that_a_schema_refuses_is_named_and_the_others_are_retried() {
    let (cluster, folder) = queues();
    let schema = folder.path().join("schema.json");
    std::fs::write(&schema, r#"{"required": ["n"]}"#).unwrap();
    for (topic, script) in [("failed.jobs", FAIL), ("dead.jobs", "exit 1")] {
        text(&cluster, &format!("topic create {topic} --attempts-max 1"), "");
        text(&cluster, &format!("publish {topic} --key k --in-order"), "{\"n\":1}\n{}\n{\"n\":3}\n");
        work(&cluster, topic, "g", 3, script);
        succeed(cluster.arqon(&["schema", "add", topic, "test.count.job.v1"]).arg(&schema), b"");
    }
    for (command, topic, name) in [("job", "failed.jobs", "failed.jobs/0/1"), ("dead", "dead.jobs", "dead letter 0/1")]
    {
        let error = fail(&mut cluster.arqon(&[command, "retry", topic, "--yes"]), b"", 1);
        assert!(error.contains(name), "{error}");
        assert_eq!(listed(&cluster, &format!("{topic} --state open")).len(), 2);
    }
    assert_eq!(json_of(&cluster, "dead drop dead.jobs --yes", "")["count"], 1);
    cluster.stop();
}

#[test]
fn a_worker_under_another_group_name_runs_no_finished_job() {
    let (cluster, _folder) = queues();
    let run = |group: &str| text(&cluster, &format!("work a.jobs --group {group} --until-empty --exec cat"), "");
    text(&cluster, "publish a.jobs", "1\n2\n3\n");
    assert_eq!(run("script").matches(": done").count(), 3);
    for group in ["renamed", "script"] {
        text(&cluster, "publish a.jobs", "job\n");
        assert_eq!(run(group).matches(": done").count(), 1, "{group}");
    }
    assert_eq!(json_of(&cluster, "group create a.jobs audit --all-jobs", "")["partitions"], 3);
    assert_eq!(run("audit").matches(": done").count(), 5);
    assert!(text(&cluster, "group create a.jobs audit", "").contains("already exists"));
    fail(&mut cluster.arqon(&["group", "create", "a.jobs", "audit", "--all-jobs"]), b"", 1);
    cluster.stop();
}
