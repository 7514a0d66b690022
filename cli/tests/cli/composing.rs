//! Joins, schedules, queue settings and large payloads, as docs/guides/composing.md describes them.

use std::time::Duration;

use arqon_sdk::{Client, Event, FollowUp, JobOutcome, NewEvent, Options, ProducerOptions, Worker, WorkerOptions};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::permissions::token;
use crate::running::{Cluster, documents, eventually, fail, succeed};

/// A cluster with the queues `a.jobs`, which has three partitions, and `b.jobs`.
pub fn queues() -> (Cluster, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--partitions", "3", "--attempts-max", "1"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "b.jobs"]), b"");
    (cluster, folder)
}

/// The one JSON document that a command prints. Its arguments are separated by spaces.
pub fn json_of(cluster: &Cluster, args: &str, input: &str) -> Value {
    let args: Vec<_> = args.split(' ').chain(["--json"]).collect();
    documents(&mut cluster.arqon(&args), input.as_bytes()).remove(0)
}

pub async fn connect(cluster: &Cluster) -> Client {
    Client::connect(Options::new([cluster.text("server")], cluster.text("token"))).await.unwrap()
}

pub async fn worker(client: &Client, topic: &str, parallelism: usize) -> Worker {
    client.worker(topic, WorkerOptions { parallelism, ..Default::default() }).await.unwrap()
}

async fn outcomes(client: &Client, follow_up: &Event) -> Vec<Option<JobOutcome>> {
    let mut outcomes = client.joined_outcomes(follow_up).unwrap();
    let mut all = Vec::new();
    while let Some(joined) = outcomes.next().await.unwrap() {
        all.push(joined.outcome);
    }
    all
}

#[test]
#[ignore = "slow"]
fn a_follow_up_runs_when_all_jobs_have_ended_however_they_ended() {
    let (cluster, _folder) = queues();
    let shield = cluster.text("shield");
    let submit = format!("publish a.jobs --then b.jobs --then-payload merge --join-id run --server {shield}");
    let input = "one\n{\"error\": \"two\"}\nthree\n";
    assert_eq!(json_of(&cluster, &submit, input), json!({"jobs": 3, "follow_up": "b.jobs/0/0"}));
    assert_eq!(json_of(&cluster, &submit, input)["follow_up"], "b.jobs/0/0");
    for (other, job) in [("one\n", "b.jobs/0/0"), (&*format!("{input}four\n"), "b.jobs/0/0"), ("1\n2\n3\n", "a.jobs/")]
    {
        let error = fail(&mut cluster.arqon(&submit.split(' ').collect::<Vec<_>>()), other.as_bytes(), 1);
        assert!(error.contains(&format!("belongs to {job}")), "{error}");
    }
    assert_eq!(json_of(&cluster, "job list a.jobs", "")["jobs"].as_array().unwrap().len(), 3);
    assert_eq!(json_of(&cluster, "job show b.jobs --id run", "")["wait"]["reason"], "join");

    json_of(&cluster, "job cancel a.jobs --id run/2", "");
    json_of(&cluster, "work a.jobs --group g --limit 2 --exec cat", "");
    assert_eq!(json_of(&cluster, "work b.jobs --group g --limit 1 --exec cat", "")["attempt"], 1);
    let ended = documents(&mut cluster.arqon(&["job", "results", "b.jobs/0/0", "--json", "--server", &shield]), b"");
    assert_eq!(ended.iter().map(|job| &job["outcome"]).collect::<Vec<_>>(), ["succeeded", "failed", "cancelled"]);

    assert_eq!(json_of(&cluster, "publish a.jobs --then b.jobs --join-id empty", "")["jobs"], 0);
    json_of(&cluster, "work b.jobs --group g --limit 1 --exec cat", "");
    assert_eq!(json_of(&cluster, "job show b.jobs --id empty", "")["outcome"], "succeeded");

    let error = fail(&mut cluster.arqon(&["publish", "a.jobs", "--then", "a.results", "--join-id", "no"]), b"x\n", 1);
    assert!(error.contains("a.results is not a jobs topic"), "{error}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "x\n".repeat(200_001)).unwrap();
    let too_many =
        ["publish", "a.jobs", "--then", "b.jobs", "--join-id", "no", "--file", file.path().to_str().unwrap()];
    let error = fail(&mut cluster.arqon(&too_many), b"", 1);
    assert!(error.contains("limited to 200000"), "{error}");
    assert_eq!(json_of(&cluster, "job list a.jobs --id no/0", "")["jobs"], json!([]));
    cluster.stop();
}

/// Submits a join twice. Its jobs end with their payload as the result, except that every third gets no result.
async fn join_of(count: usize) {
    let (cluster, _folder) = queues();
    let client = connect(&cluster).await;
    let jobs = || (0..count).map(|index| NewEvent::new(index.to_string()));
    let follow_up =
        |id: &str, timeout| FollowUp { topic: "b.jobs".into(), id: Some(id.into()), timeout, ..Default::default() };
    let first = client.submit_join("a.jobs", jobs(), follow_up("run", None)).await.unwrap();
    // Another follow-up of the same jobs, which does not wait for them.
    let again = jobs().enumerate().map(|(index, job)| job.job_id(format!("run/{index}")));
    let early = client.submit_join("a.jobs", again, follow_up("early", Some(Duration::ZERO))).await.unwrap();
    assert!(first.jobs.iter().map(|job| job.location()).eq(early.jobs.iter().map(|job| job.location())));

    let mut follow_ups = worker(&client, "b.jobs", 1).await;
    let early = follow_ups.next().await.unwrap().unwrap();
    assert_eq!(early.event.job_id(), Some("early"));
    assert_eq!(outcomes(&client, &early.event).await, vec![None; count]);
    early.ack().await.unwrap();
    drop(early);

    let mut children = worker(&client, "a.jobs", 10_000).await;
    let mut left = count;
    while left > 0 {
        // Ending many jobs together keeps the lease requests large.
        let mut jobs = Vec::new();
        while jobs.len() < left.min(2_500) {
            jobs.push(children.next().await.unwrap().unwrap());
        }
        left -= jobs.len();
        let end = async |job: arqon_sdk::Job| match str::from_utf8(&job.event.payload).unwrap().parse::<usize>() {
            Ok(index) if index % 3 == 0 => job.ack().await.unwrap(),
            _ => drop(job.finish(NewEvent::new(job.event.payload.clone())).await.unwrap()),
        };
        join_all(jobs.into_iter().map(end)).await;
    }
    let ended = outcomes(&client, &follow_ups.next().await.unwrap().unwrap().event).await;
    assert_eq!(ended.len(), count);
    for (index, outcome) in ended.into_iter().enumerate() {
        match outcome.unwrap() {
            JobOutcome::Result(result) => assert_eq!(result.payload, index.to_string()),
            outcome => assert_eq!((outcome, index % 3), (JobOutcome::Settled, 0)),
        }
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follow_up_reads_the_outcomes_in_order_and_does_not_wait_for_open_jobs() {
    join_of(2_500).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_join_of_100_000_jobs() {
    join_of(100_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_payloads_and_results_need_the_queue_to_opt_in() {
    let (cluster, folder) = queues();
    let client = connect(&cluster).await;
    let payload = "0123456789".repeat(250_000);
    let producer = client.producer("b.jobs", ProducerOptions::default()).await.unwrap();
    let advice = "arqon queue set b.jobs --large-payloads";
    assert!(producer.submit(NewEvent::new(payload.clone())).await.unwrap_err().to_string().contains(advice));
    assert!(fail(&mut cluster.arqon(&["publish", "b.jobs"]), payload.as_bytes(), 1).contains(advice));

    json_of(&cluster, "queue set b.jobs --large-payloads", "");
    let submitted = producer.submit(NewEvent::new(payload.clone())).await.unwrap();
    json_of(&cluster, &format!("publish b.jobs --server {}", cluster.text("shield")), &payload);
    // A worker that may not read artifacts gets only the small job behind them.
    json_of(&cluster, "publish b.jobs", "small");
    let limited = token(folder.path(), "subscribe:b.jobs publish:b.results");
    let limited = Client::connect(Options::new([cluster.text("server")], limited)).await.unwrap();
    let mut limited = worker(&limited, "b.jobs", 1).await;
    let small = limited.next().await.unwrap().unwrap();
    assert_eq!(small.event.payload, "small");
    small.ack().await.unwrap();
    let mut worker = worker(&client, "b.jobs", 1).await;
    for _ in 0..2 {
        let job = worker.next().await.unwrap().unwrap();
        assert!(job.event.payload == payload);
        job.finish(NewEvent::new(payload.repeat(2))).await.unwrap();
    }
    let outcome = submitted.result().await.unwrap();
    assert!(
        outcome.result().is_some_and(|result| result.payload == payload.repeat(2) && result.artifacts().is_empty())
    );
    cluster.stop();
}

#[test]
fn queue_settings_change_one_at_a_time() {
    let (cluster, _folder) = queues();
    assert_eq!(json_of(&cluster, "queue set a.jobs --concurrency 6 --key-rate 3/10s --fair", "")["changed"], true);
    assert_eq!(json_of(&cluster, "queue set a.jobs --fair", "")["changed"], false);
    json_of(&cluster, "queue set a.jobs --concurrency none --rate 10/s", "");
    let text = succeed(&mut cluster.arqon(&["topic", "describe", "a.jobs"]), b"");
    assert!(text.contains("queue settings: rate 10/s, key rate 3/10s, fair\n"), "{text}");
    assert!(
        fail(&mut cluster.arqon(&["queue", "set", "a.jobs", "--concurrency", "2"]), b"", 1).contains("3 partitions")
    );
    // Each partition has a third of the rate, so it must also get a third of the jobs.
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), "x\n".repeat(6).as_bytes());
    let jobs = json_of(&cluster, "job list a.jobs", "")["jobs"].take();
    assert!(jobs.as_array().unwrap().iter().all(|job| job["offset"].as_u64() < Some(2)), "{jobs}");
    cluster.stop();
}

#[test]
fn a_schedule_submits_jobs_until_it_is_paused() {
    let (cluster, _folder) = queues();
    let set = |cron| cluster.arqon(&["schedule", "set", "tick", "--topic", "b.jobs", "--cron", cron, "--needs", "gpu"]);
    assert!(fail(&mut set("61 * * * *"), b"", 1).contains("cron"));
    assert!(succeed(&mut set("* * * * * *"), b"").starts_with("created schedule tick; next at "));
    let listed = || json_of(&cluster, "schedule list", "")["schedules"].clone();
    eventually("a firing overlaps the first job", Duration::from_secs(60), || listed()[0]["skipped"] != 0);
    assert_eq!((&listed()[0]["jobs"], &listed()[0]["last_job"]), (&json!(1), &json!("b.jobs/0/0")));
    assert_eq!(json_of(&cluster, "job show b.jobs/0/0", "")["needs"], json!(["gpu"]));
    assert_eq!(json_of(&cluster, "schedule pause tick", "")["paused"], true);
    assert_eq!(json_of(&cluster, "schedule pause tick", "")["changed"], false);
    assert_eq!(json_of(&cluster, "schedule resume tick", "")["paused"], false);
    json_of(&cluster, "schedule delete tick", "");
    assert_eq!(listed(), json!([]));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_job_cannot_write_through_the_rust_sdk() {
    let (cluster, _folder) = queues();
    let client = connect(&cluster).await;
    let producer = client.producer("b.jobs", Default::default()).await.unwrap();
    let job = || arqon_sdk::NewEvent::new("{}");
    let follow_up = arqon_sdk::FollowUp { topic: "b.jobs".into(), ..Default::default() };
    let writes = async {
        [
            producer.submit(job()).await.err(),
            client.submit_join("b.jobs", [job()], follow_up).await.err(),
            client.pause_queue("b.jobs", None).await.err(),
            client.delete_schedule("nightly").await.err(),
            client.create_topic("other", Default::default()).await.err(),
        ]
    };
    for error in arqon_sdk::JobScope::ReplayWithoutEffects.run(Box::pin(writes)).await {
        assert!(error.unwrap().to_string().starts_with("replay allows no effects"));
    }
    assert_eq!(arqon_sdk::JobScope::ReplayWithEffects.run(producer.publish(job())).await.unwrap().offset, 0);
    cluster.stop();
}
