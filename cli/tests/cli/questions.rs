//! Questions in commands, manifests and topic backups, and the items of a job in `job logs`.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::capacity::get;
use crate::composing::{connect, json_of, queues};
use crate::large_payloads::printed;
use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::running::{Cluster, documents, eventually, fail, succeed};
use crate::steps::take;

const TIMEOUT: Duration = Duration::from_secs(60);
const BOOLEAN: &str = r#"{"type": "boolean"}"#;

/// Asks three questions, and answers the first. A job of `pay.jobs` waits for the other two.
pub fn ask(cluster: &Cluster) {
    text(cluster, "topic create ask.jobs --attempts-max 1 --answer-schema -", BOOLEAN);
    text(cluster, "topic create pay.jobs", "");
    text(cluster, "publish ask.jobs", "1\n");
    text(cluster, "job answer ask.jobs/0/0 true", "");
    text(cluster, "publish ask.jobs --then pay.jobs", "2\n3\n");
}

/// Checks that the questions of [`ask`] are as it has left them, and answers the open ones.
pub fn answer_the_rest(cluster: &Cluster) {
    // The backup of a queue has no results, so it does not know who has answered.
    let refusal = printed(cluster, "job answer ask.jobs/0/0 false", 1);
    assert!(refusal.contains("was already answered") || refusal.contains("has ended"), "{refusal}");
    assert!(printed(cluster, "job answer ask.jobs/0/1 7", 1).contains("does not fit"));
    let is_held = |text_of_hold| text(cluster, "topic describe ask.jobs", "").contains(text_of_hold);
    eventually("only the open ones hold retention", TIMEOUT, || is_held("questions: 2 events from offset 1"));
    text(cluster, "job answer ask.jobs/0/1 true", "");
    assert_eq!(one(cluster, "job show pay.jobs/0/0")["wait"]["reason"], "join");
    text(cluster, "job answer ask.jobs/0/2 false", "");
    eventually("the join ends", TIMEOUT, || one(cluster, "job show pay.jobs/0/0")["state"] == "waiting");
    assert_eq!(text(cluster, "job results pay.jobs/0/0", ""), "true\nfalse\n");
    eventually("no question holds retention", TIMEOUT, || !is_held("questions: "));
}

#[test]
fn a_question_takes_one_answer_and_no_worker() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    ask(&cluster);
    assert!(text(&cluster, "topic list", "").contains("jobs,questions"));
    assert_eq!(one(&cluster, "topic describe ask.results")["answer_schema"], Value::Null);
    assert!(text(&cluster, "job show ask.jobs/0/1", "").contains("waiting for an answer"));
    assert!(printed(&cluster, "job answer ask.jobs/0/1 yes", 2).contains("not JSON"));

    let node = arqon_spine::Config::load(&folder.path().join("node-1.toml")).unwrap();
    let metrics = get(&json!({ "admin": node.listen.admin }), "/metrics");
    let queues = Vec::from_iter(metrics.lines().filter(|line| line.starts_with("arqon_queue_ready_jobs")));
    assert!(queues.len() == 1 && queues[0].contains("pay.jobs"), "{queues:?}");
    for command in ["work ask.jobs --group g --exec cat", "replay start --source ask.jobs --operator ask@2"] {
        assert!(printed(&cluster, command, 1).contains("are questions"), "{command}");
    }

    assert_eq!(json_of(&cluster, "queue set ask.jobs --answer-schema -", r#"{"type":"integer"}"#)["changed"], true);
    let answer = |permissions| {
        let mut command = cluster.arqon(&["job", "answer", "ask.jobs/0/1", "--file", "-"]);
        command.env("ARQON_TOKEN", token(folder.path(), permissions));
        command
    };
    assert!(fail(&mut answer("publish:ask.* read:ask.*"), b"-7\n", 1).contains("answer:ask.jobs"));
    assert_eq!(succeed(&mut answer("answer:ask.jobs"), b"-7\n"), "answered ask.jobs/0/1 as ada\n");
    assert!(printed(&cluster, "job answer ask.jobs/0/1 -8", 1).contains("already answered by ada"));
    assert!(text(&cluster, "job show ask.jobs/0/1", "").ends_with("answered by ada\nresult: -7\n"));
}

#[test]
fn questions_and_their_joins_survive_a_topic_backup() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let dir = folder.path().display();
    ask(&cluster);
    for queue in ["ask", "pay"] {
        text(&cluster, &format!("topic backup {queue}.jobs --out {dir}/{queue}"), "");
    }
    text(&cluster, "topic delete pay.jobs --all --yes", "");
    text(&cluster, "topic delete ask.jobs --all --yes", "");
    text(&cluster, &format!("topic restore {dir}/ask"), "");
    text(&cluster, &format!("topic restore {dir}/pay --joined {dir}/ask"), "");
    answer_the_rest(&cluster);

    text(&cluster, &format!("topic restore {dir}/ask --as asked.events"), "");
    text(&cluster, "topic create worked.jobs", "");
    assert!(printed(&cluster, &format!("topic restore {dir}/ask --as worked.jobs"), 1).contains("for workers"));
}

#[test]
fn a_manifest_sets_the_answer_schema_or_leaves_it() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let manifest = |name: &str, spec: &str| {
        format!("apiVersion: arqonbus/v1\nkind: Topic\nmetadata: {{name: {name}}}\nspec:\n  {spec}\n")
    };
    let boolean = format!("answer_schema: '{BOOLEAN}'");
    for (spec, expected) in
        [(&*boolean, json!({"type": "boolean"})), ("answer_schema: '{}'", json!({})), ("retention: 30d", json!({}))]
    {
        text(&cluster, "apply -f - --yes", &manifest("ask.jobs", spec));
        assert_eq!(one(&cluster, "topic describe ask.jobs")["answer_schema"], expected);
    }
    let dir = folder.path().join("export");
    text(&cluster, &format!("export {}", dir.display()), "");
    assert!(fs::read_to_string(dir.join("topics/ask.jobs.yaml")).unwrap().contains("answer_schema: '{}'"));
    assert_eq!(one(&cluster, &format!("apply -f {}", dir.display()))["changed"], false);

    text(&cluster, "topic create a.jobs", "");
    let refusal =
        fail(&mut cluster.arqon(&["apply", "-f", "-", "--dry-run"]), manifest("a.jobs", &boolean).as_bytes(), 1);
    assert!(refusal.contains("are for workers"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn following_a_log_prints_the_items_to_a_token_that_may_read_results() {
    let (cluster, folder) = queues();
    text(&cluster, "publish b.jobs", "job\n");
    let client = connect(&cluster).await;
    let (job, _worker) = take(&client, "b.jobs").await;
    job.log("thinking\n");
    job.item(br#""Hello""#).unwrap();
    job.finish(job.items_result()).await.unwrap();

    let command = "job logs b.jobs/0/0 --follow";
    assert_eq!(text(&cluster, command, ""), "thinking\n");
    assert!(printed(&cluster, command, 0).ends_with("--- item: \"Hello\"\n--- succeeded\n"));
    let events = |permissions| {
        let mut follow = cluster.arqon(&["job", "logs", "b.jobs/0/0", "--follow", "--json"]);
        let documents = documents(follow.env("ARQON_TOKEN", token(folder.path(), permissions)), b"");
        Value::from_iter(documents.iter().map(|it| json!([it["event"], it["log"]])))
    };
    assert_eq!(events("read:b.*"), json!([["report", "thinking\n"], ["item", ""], ["end", ""]]));
    assert_eq!(events("read:b.jobs"), json!([["report", "thinking\n"]]));
}
