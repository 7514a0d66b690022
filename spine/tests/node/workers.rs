//! Workers of the Rust SDK after a crash, and when a job is cancelled.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use arqon_sdk::{Client, Job, NewEvent, Options, ProducerOptions, TopicOptions, Worker, WorkerOptions, wire};
use arqon_test_cluster::Cluster;
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(60);
/// How long a test watches for something that must not happen.
const SHORT: Duration = Duration::from_millis(300);

async fn queue(cluster: &Cluster, topic: &str, partitions: u32) -> Client {
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    let client = Client::connect(Options::new(servers, cluster.admin())).await.unwrap();
    client.create_topic(topic, TopicOptions { partitions, ..Default::default() }).await.unwrap();
    client
}

async fn publish(client: &Client, topic: &str, partition: u32, job: NewEvent) {
    let options = ProducerOptions { partition: Some(partition), ..Default::default() };
    client.producer(topic, options).await.unwrap().submit(job).await.unwrap();
}

/// Publishes jobs, leases them to a worker that then disappears, and waits until they are pending.
async fn crash_with(cluster: &Cluster, client: &Client, topic: &str, partition: u32, count: u32) {
    for _ in 0..count {
        // A job with an option is accepted only once the log has the newest format.
        publish(client, topic, partition, NewEvent::new("suspect").time_to_live(LONG * 10)).await;
    }
    let group = "default".into();
    let worker = "doomed".into();
    let work = wire::Work { topic: topic.into(), partition, group, worker, lease_ms: 1_000, ..Default::default() };
    let mut raw = cluster.connect(0, &cluster.admin()).await;
    assert_eq!(raw.work(wire::Work { jobs_max: count, ..work }).await.unwrap().0.leases.len(), count as usize);
    let last = client.job_at(topic, partition, u64::from(count) - 1).unwrap();
    arqon_test_cluster::until("the leases expire", async || {
        last.describe().await.unwrap().state() == wire::JobState::Retrying
    })
    .await;
}

async fn worker(client: &Client, topic: &str, lease: Duration) -> Worker {
    client.worker(topic, WorkerOptions { parallelism: 8, lease, ..Default::default() }).await.unwrap()
}

async fn next(worker: &mut Worker) -> Job {
    timeout(LONG, worker.next()).await.unwrap().unwrap().unwrap()
}

async fn is_withheld(worker: &mut Worker) -> bool {
    timeout(SHORT, worker.next()).await.is_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_of_a_dead_worker_run_alone_across_partitions() {
    let cluster = Cluster::start(1).await;
    let client = queue(&cluster, "a.jobs", 3).await;
    tokio::join!(crash_with(&cluster, &client, "a.jobs", 0, 2), crash_with(&cluster, &client, "a.jobs", 1, 1));
    publish(&client, "a.jobs", 2, NewEvent::new("fresh")).await;
    let mut worker = worker(&client, "a.jobs", LONG * 10).await;
    let mut attempts = Vec::new();
    for _ in 0..4 {
        let job = next(&mut worker).await;
        assert!(is_withheld(&mut worker).await, "a job starts beside {job:?}");
        job.ack().await.unwrap();
        attempts.push(job.attempt);
    }
    attempts.sort_unstable();
    assert_eq!(attempts, [1, 2, 2, 2]);

    for partition in 0..2 {
        publish(&client, "a.jobs", partition, NewEvent::new("fresh")).await;
    }
    let together = [next(&mut worker).await, next(&mut worker).await];
    assert_eq!(together.map(|job| job.attempt), [1, 1]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_workers_of_one_client_take_turns_with_the_jobs_of_a_dead_worker() {
    let cluster = Cluster::start(1).await;
    let client = queue(&cluster, "a.jobs", 1).await;
    queue(&cluster, "b.jobs", 1).await;
    tokio::join!(crash_with(&cluster, &client, "a.jobs", 0, 1), crash_with(&cluster, &client, "b.jobs", 0, 1));
    let mut one = worker(&client, "a.jobs", LONG * 10).await;
    let mut other = worker(&client, "b.jobs", LONG * 10).await;
    let job = next(&mut one).await;
    assert!(is_withheld(&mut other).await);
    job.ack().await.unwrap();
    assert_eq!(next(&mut other).await.attempt, 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_batches_redelivered_jobs_does_not_deadlock() {
    let cluster = Cluster::start(1).await;
    let client = queue(&cluster, "a.jobs", 1).await;
    crash_with(&cluster, &client, "a.jobs", 0, 3).await;
    let mut worker = worker(&client, "a.jobs", Duration::from_secs(3)).await;
    let batch = [next(&mut worker).await, next(&mut worker).await, next(&mut worker).await];
    assert_eq!(batch.each_ref().map(|job| job.attempt), [2, 2, 2]);
    cluster.shutdown().await;
}

/// The lease is so long that no renewal can be what reports the cancellation.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_job_is_reported_at_once_and_its_key_is_free_when_it_is_dropped() {
    let cluster = Cluster::start(1).await;
    let client = queue(&cluster, "a.jobs", 1).await;
    for name in ["old", "new"] {
        publish(&client, "a.jobs", 0, NewEvent::new(name).key("customer").in_order()).await;
    }
    let mut worker = worker(&client, "a.jobs", LONG * 10).await;
    let old = next(&mut worker).await;
    let handle = client.job_at("a.jobs", 0, 0).unwrap();
    assert!(handle.cancel("superseded").await.unwrap());
    timeout(LONG, old.lost()).await.unwrap();
    timeout(LONG, handle.result()).await.unwrap().unwrap();
    assert!(is_withheld(&mut worker).await);
    drop(old);
    assert_eq!(next(&mut worker).await.event.payload, "new");
    cluster.shutdown().await;
}
