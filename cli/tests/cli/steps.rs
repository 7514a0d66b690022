//! Recorded steps under policies and quotas, through a Shield, and in topic backups.

use std::fs;
use std::time::Duration;

use arqon_sdk::{Client, Error, Job, NewEvent, Options, Step, Worker, wire};
use serde_json::json;
use tokio::time::timeout;
use wire::frame::Body;

use crate::composing::{connect, worker};
use crate::large_payloads::printed;
use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::running::{Cluster, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Masks long numbers, and blocks passports.
const MASK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/mask.wasm");

/// The worker is returned because it holds the lease.
pub async fn take(client: &Client, topic: &str) -> (Job, Worker) {
    let mut worker = worker(client, topic, 1).await;
    (timeout(TIMEOUT, worker.next()).await.expect("a job in time").unwrap().unwrap(), worker)
}

/// Calls a step with side effects, which returns `value` if it runs.
pub async fn step(job: &Job, name: &'static str, value: &str) -> Result<String, Error> {
    let function = async |_| Ok::<_, ()>(value.to_owned());
    job.steps().run(Step::new(name), &json!({}), function).await.map(Result::unwrap)
}

/// Calls a step that fails, and returns its idempotency key.
async fn key_of_failing_step(job: &Job) -> String {
    job.steps().run(Step::new("pay"), &json!({}), async |key| Err::<(), _>(key)).await.unwrap().unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_follow_the_permissions_policies_and_quotas_of_their_queue() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create a.jobs --partitions 1", "");
    text(&cluster, "topic create rig.jobs --exclusive", "");
    text(&cluster, "publish a.jobs", "job\n");
    succeed(&mut cluster.arqon(&["overseer", "add", MASK]), b"");
    text(&cluster, "overseer bind mask a.jobs", "");
    let through_shield = async |token| Client::connect(Options::new([cluster.text("shield")], token)).await.unwrap();
    let client = through_shield(cluster.text("token")).await;
    let (job, _worker) = take(&client, "a.jobs").await;
    assert_eq!(step(&job, "card", "card 12345678").await.unwrap(), "card 12345678");

    // The SDK would wait for the quota.
    let refusal = async |token: &str, topic: &str| {
        let mut client =
            arqon_test_cluster::Client::connect(cluster.text("server").parse().unwrap(), token).await.unwrap();
        let steps = vec![wire::StepRecord { job: 9, ..Default::default() }];
        let request = wire::StoreSteps { topic: topic.into(), steps, ..Default::default() };
        client.request(Body::StoreSteps(request.into()), &[]).await.err().unwrap_or_default()
    };
    let admin = cluster.text("token");
    assert!(refusal(&admin, "rig.jobs").await.message.contains("exclusive"));
    let subscriber = token(folder.path(), "subscribe:a.jobs");
    assert_eq!(refusal(&subscriber, "a.jobs").await.code(), wire::ErrorCode::AuthorizationDenied);
    text(&cluster, "quota set --stored-bytes 1", "");
    let is_full = async || refusal(&admin, "a.jobs").await.field == "stored_bytes";
    arqon_test_cluster::until("the quota refuses steps without a lease", is_full).await;
    step(&job, "small", "a running job may finish").await.unwrap();
    text(&cluster, "quota set --stored-bytes none", "");

    let blocked = step(&job, "scan", "passport").await.unwrap_err().to_string();
    assert!(blocked.contains("POLICY_BLOCKED"), "{blocked}");
    let calls = client.job_at("a.jobs", 0, 0).unwrap().steps(true).await.unwrap().calls;
    let stored = calls.iter().map(|call| (call.value.as_ref().map(|value| &value.payload[..]), call.is_altered));
    let expected = [(Some(&b"\"card #\""[..]), true), (Some(b"\"a running job may finish\""), false), (None, true)];
    assert_eq!(Vec::from_iter(stored), expected);
    let reader = through_shield(token(folder.path(), "publish:a.jobs read:a.results")).await;
    let seen = reader.job_at("a.jobs", 0, 0).unwrap().steps(true).await.unwrap();
    assert!(seen.calls.len() == 3 && !seen.has_values && seen.calls.iter().all(|call| call.value.is_none()));
}

/// One job has ended, one is dead-lettered, and one makes progress between two runs of the backup.
#[tokio::test(flavor = "multi_thread")]
async fn restored_jobs_resume_from_their_steps() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let client = connect(&cluster).await;
    let dir = folder.path().join("backup");
    let back_up = || one(&cluster, &format!("topic backup a.jobs --out {}", dir.display()));
    let restore = |flags: &str, code| printed(&cluster, &format!("topic restore {} --as {flags}", dir.display()), code);
    let paused = |queue: &str| one(&cluster, &format!("topic describe {queue}"))["leaders"][0]["paused"].clone();
    let large = "x".repeat(1_100_000);
    text(&cluster, "topic create a.jobs --partitions 1 --attempts-max 1", "");
    text(&cluster, "queue set a.jobs --large-payloads", "");
    text(&cluster, "publish a.jobs", "trimmed\n");
    text(&cluster, "topic trim a.jobs --partition 0 --before 1 --yes", "");
    for payload in ["done", "dead"] {
        text(&cluster, "publish a.jobs", payload);
        let (job, mut worker) = take(&client, "a.jobs").await;
        step(&job, "mail", payload).await.unwrap();
        if payload == "done" { job.finish(NewEvent::new("")).await.map(drop) } else { job.fail("no").await }.unwrap();
        drop(job);
        worker.stop(TIMEOUT).await;
    }
    text(&cluster, "consume a.results --from earliest --limit 2", "");
    text(&cluster, "publish a.jobs", "open");
    let (job, mut worker) = take(&client, "a.jobs").await;
    step(&job, "mail", "open").await.unwrap();
    back_up();
    step(&job, "scan", &large).await.unwrap();
    for state in ["first", "latest"] {
        job.steps().checkpoint(NewEvent::new(state)).await.unwrap();
    }
    let key = key_of_failing_step(&job).await;
    assert_eq!(back_up()["artifacts"], 1);
    let [file] = &Vec::from_iter(fs::read_dir(dir.join("steps")).unwrap().map(|it| it.unwrap().path()))[..] else {
        panic!("a run removes the earlier file")
    };
    fs::write(file, "damaged").unwrap();
    assert!(restore("b.jobs", 1).contains("damaged"));
    assert_eq!(back_up()["damaged"].as_array().unwrap().len(), 1);
    job.finish(NewEvent::new("")).await.unwrap();
    drop(job);
    worker.stop(TIMEOUT).await;

    // The first run fails after it has written the jobs, because a policy cannot read a large value.
    text(&cluster, "topic create b.jobs --partitions 1", "");
    succeed(&mut cluster.arqon(&["overseer", "add", MASK]), b"");
    text(&cluster, "overseer bind mask b.jobs", "");
    assert!(restore("b.jobs", 1).contains("stays paused"));
    assert_eq!(paused("b.jobs")[0], "");
    text(&cluster, "overseer unbind b.jobs", "");
    restore("b.jobs", 0);
    restore("b.jobs", 0);
    let request = wire::ReadSteps { topic: "b.jobs".into(), ..Default::default() };
    let Ok((Body::StepPage(page), _)) = client.request(Body::ReadSteps(request.into()), Vec::new()).await else {
        panic!()
    };
    assert_eq!(page.steps.len(), 2, "the start and the end of the ended job's step, once each");
    text(&cluster, "topic delete a.artifacts --yes", "");
    let (job, mut worker) = take(&client, "b.jobs").await;
    assert_eq!(step(&job, "mail", "again").await.unwrap(), "open");
    assert!(step(&job, "scan", "again").await.unwrap() == large);
    assert_eq!(job.steps().restored().await.unwrap().unwrap().payload, "latest");
    assert_eq!(key_of_failing_step(&job).await, key);
    job.finish(NewEvent::new("")).await.unwrap();
    drop(job);
    worker.stop(TIMEOUT).await;

    // An administrator's pause stays.
    text(&cluster, "topic create c.jobs --partitions 1", "");
    text(&cluster, "queue pause c.jobs", "");
    restore("c.jobs --all-jobs", 0);
    assert_eq!(paused("c.jobs"), json!([""]));
    for (offset, count) in [(0, 0), (1, 0), (2, 3)] {
        assert_eq!(client.job_at("c.jobs", 0, offset).unwrap().steps(false).await.unwrap().calls.len(), count);
    }

    // The dead letter outlives the queue, but only a new one leads to the steps.
    text(&cluster, "topic delete a.jobs --yes", "");
    restore("a.jobs", 0);
    text(&cluster, "job cancel a.jobs/0/2", "");
    let client = connect(&cluster).await;
    for queue in ["a.jobs", "b.jobs"] {
        assert_eq!(one(&cluster, &format!("dead retry {queue} --yes"))["count"], 1);
        let (job, _worker) = take(&client, queue).await;
        assert_eq!(step(&job, "mail", "again").await.unwrap(), "dead");
    }
}
