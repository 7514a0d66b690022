//! Job delivery while queue leaders shut down.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{collections::HashSet, time::Duration};

use arqon_sdk::{Client, NewEvent, Options, ProducerOptions, WorkerOptions};
use arqon_test_cluster::{Cluster, TIMEOUT};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

const JOBS: &str = "a.jobs";
const WORKER_COUNT: usize = 3;
const STOP_COUNT: usize = 5;
/// So long that the test times out if a job is leased in a response that never arrives.
const LEASE: Duration = Duration::from_secs(3_600);

/// Publishes jobs until stopped, and returns their count.
async fn publish(client: Client, stopped: watch::Receiver<bool>) -> usize {
    let producer = client.producer(JOBS, ProducerOptions::default()).await.unwrap();
    let mut count = 0;
    while !*stopped.borrow() {
        producer.publish(NewEvent::new(count.to_string())).await.unwrap();
        count += 1;
    }
    count
}

async fn work(client: Client, done: mpsc::UnboundedSender<(String, u32)>) {
    let options = WorkerOptions { lease: LEASE, ..Default::default() };
    let mut worker = client.worker(JOBS, options).await.unwrap();
    while let Some(job) = worker.next().await.unwrap() {
        let number = String::from_utf8(job.event.payload.to_vec()).unwrap();
        // A lost lease means that the first ack attempt has already settled the job.
        let _ = job.ack().await;
        if done.send((number, job.attempt)).is_err() {
            return;
        }
    }
}

/// Nodes are restarted one by one while a queue is busy. Jobs that a leader leased just before stopping must not be
/// lost with its responses.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn graceful_leader_shutdowns_neither_delay_jobs_nor_use_attempts() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, JOBS, 2).await.unwrap();
    let client = async || {
        let mut options = Options::new(cluster.addresses.iter().map(|at| at.client.to_string()), cluster.admin());
        options.request_timeout = TIMEOUT;
        Client::connect(options).await.unwrap()
    };
    let (stop, stopped) = watch::channel(false);
    let publishing = tokio::spawn(publish(client().await, stopped));
    let (done, mut jobs) = mpsc::unbounded_channel();
    let mut workers = Vec::new();
    for _ in 0..WORKER_COUNT {
        workers.push(tokio::spawn(work(client().await, done.clone())));
    }
    for round in 0..STOP_COUNT {
        let leader = cluster.leader_of(0, JOBS, round % 2).await;
        cluster.stop(leader).await;
        cluster.restart(leader).await;
        cluster.wait_ready().await;
    }
    stop.send_replace(true);
    let count = timeout(TIMEOUT, publishing).await.unwrap().unwrap();
    let mut received = HashSet::new();
    while received.len() < count {
        let next = timeout(TIMEOUT, jobs.recv()).await;
        let (number, attempt) =
            next.unwrap_or_else(|_| panic!("only {} of {count} jobs were delivered", received.len())).unwrap();
        assert_eq!(attempt, 1, "job {number}");
        assert!(received.insert(number.clone()), "job {number} was delivered twice");
    }
    workers.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.shutdown().await;
}
