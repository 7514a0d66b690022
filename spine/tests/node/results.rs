//! Awaiting the results of many jobs with the Rust SDK.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use arqon_sdk::{Client, JobHandle, NewEvent, Options, ProducerOptions, TopicOptions, WorkerOptions};
use arqon_test_cluster::Cluster;
use tokio::{task::JoinSet, time::timeout};

const LONG: Duration = Duration::from_secs(60);
/// Several times what one fetch can list, and what one zone of the result index holds.
const JOB_COUNT: usize = 3_000;

async fn connect(cluster: &Cluster) -> Client {
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    Client::connect(Options::new(servers, cluster.admin())).await.unwrap()
}

/// Checks that the result of each job is its index.
async fn await_all(jobs: Vec<JobHandle>) {
    let wait = async |(number, job): (usize, JobHandle)| {
        assert_eq!(job.result().await.unwrap().result().unwrap().payload, number.to_string());
    };
    timeout(LONG, jobs.into_iter().enumerate().map(wait).collect::<JoinSet<_>>().join_all()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_waiters_get_their_own_results_before_and_after_the_jobs_end() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    client.create_topic("a.jobs", TopicOptions { partitions: 1, ..Default::default() }).await.unwrap();
    let producer = client.producer("a.jobs", ProducerOptions::default()).await.unwrap();
    let mut deliveries = Vec::new();
    let mut receipts = Vec::new();
    for number in 0..JOB_COUNT {
        deliveries.push(producer.send(NewEvent::new(number.to_string())).await.unwrap());
    }
    for delivery in deliveries {
        receipts.push(delivery.await.unwrap());
    }
    let early = tokio::spawn(await_all(receipts.iter().map(|receipt| client.job(receipt)).collect()));

    // The results of each group are written in reverse order of its jobs.
    let options = WorkerOptions { parallelism: 1_000, lease: LONG * 10, ..Default::default() };
    let mut worker = client.worker("a.jobs", options).await.unwrap();
    for _ in 0..JOB_COUNT / 750 {
        let mut group = Vec::new();
        for _ in 0..750 {
            group.push(timeout(LONG, worker.next()).await.unwrap().unwrap().unwrap());
        }
        let complete = async |job: arqon_sdk::Job| {
            job.complete("a.results", NewEvent::new(job.event.payload.clone())).await.unwrap();
        };
        timeout(LONG, group.into_iter().rev().map(complete).collect::<JoinSet<_>>().join_all()).await.unwrap();
    }
    early.await.unwrap();

    // Another client starts from nothing, and the node has indexed the results by now.
    let late = connect(&cluster).await;
    await_all(receipts.iter().map(|receipt| late.job(receipt)).collect()).await;
    cluster.shutdown().await;
}
