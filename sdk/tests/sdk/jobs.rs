//! Submitting jobs: options are never silently ignored, and the submitter learns how each job ended.

use std::{collections::BTreeSet, time::Duration};

use arqon_sdk::{
    Client, JobOutcome, NewEvent, Options, Producer, ProducerOptions, Receipt, Worker, WorkerOptions, wire::ErrorCode,
};
use arqon_test_support::fake::{Bus, Fault, Kind, refuse};
use tokio::time::timeout;

/// Long enough that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn bus(partition_count: usize) -> (Bus, Client) {
    let bus = Bus::start(2).await;
    for topic in ["x.jobs", "x.results", "x.events"] {
        bus.state().create(topic, partition_count);
    }
    let client = connect(&bus).await;
    (bus, client)
}

async fn connect(bus: &Bus) -> Client {
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    Client::connect(options).await.unwrap()
}

async fn producer(client: &Client, topic: &str) -> Producer {
    client.producer(topic, ProducerOptions::default()).await.unwrap()
}

async fn worker(client: &Client) -> Worker {
    let options = WorkerOptions { group: "g".into(), wait: Duration::from_millis(100), ..Default::default() };
    client.worker("x.jobs", options).await.unwrap()
}

#[tokio::test]
async fn an_invalid_job_option_is_rejected_only_on_a_jobs_topic() {
    let (_bus, client) = bus(1).await;
    producer(&client, "x.events").await.publish(NewEvent::new("x").priority(10)).await.unwrap();
    let jobs = producer(&client, "x.jobs").await;
    let rejected = jobs.send(NewEvent::new("x").priority(10)).await.unwrap_err();
    assert!(rejected.error.to_string().starts_with("arqonbus-priority "), "{}", rejected.error);
}

#[tokio::test]
async fn each_submission_of_an_id_gets_the_receipt_of_the_first() {
    let (bus, client) = bus(8).await;
    let submit = async |client: &Client, id: &str| {
        let jobs = producer(client, "x.jobs").await;
        // Events without a key advance the round-robin partition.
        jobs.publish(NewEvent::new("other")).await.unwrap();
        jobs.publish(NewEvent::new("x").job_id(id)).await.unwrap()
    };
    let first = submit(&client, "order-17").await;
    assert!(!first.is_duplicate());
    for _ in 0..5 {
        let again = submit(&connect(&bus).await, "order-17").await;
        assert!(again.is_duplicate());
        assert_eq!((again.partition, again.offset), (first.partition, first.offset));
    }
    let mut partitions = BTreeSet::new();
    for id in 0..20 {
        partitions.insert(submit(&client, &format!("order-{id}")).await.partition);
    }
    assert!(partitions.len() > 4, "ids are spread over {partitions:?}");
}

#[tokio::test]
async fn all_waiters_get_their_results_despite_faults() {
    let (bus, client) = bus(2).await;
    let jobs = producer(&client, "x.jobs").await;
    let mut waiting = tokio::task::JoinSet::new();
    for number in 0..100 {
        let receipt = jobs.publish(NewEvent::new(number.to_string()).key(number.to_string())).await.unwrap();
        // Some jobs have two waiters.
        for _ in 0..1 + number % 2 {
            let job = client.job(&receipt);
            waiting.spawn(async move { (number, job.result().await.unwrap()) });
        }
    }
    bus.faults(
        Kind::Fetch,
        [
            None,
            Some(Fault::Lost),
            refuse(ErrorCode::NotLeader),
            refuse(ErrorCode::Overloaded),
            Some(Fault::AppliedThenLost),
        ],
    );
    let mut worker = worker(&client).await;
    for count in 0..100 {
        let job = timeout(TIMEOUT, worker.next()).await.unwrap().unwrap().unwrap();
        job.complete("x.results", NewEvent::new(job.event.payload.clone())).await.unwrap();
        if count == 50 {
            (0..2).for_each(|partition| bus.lead("x.results", partition, 1 - partition as usize));
        }
    }
    let ended = timeout(TIMEOUT, waiting.join_all()).await.unwrap();
    assert_eq!(ended.len(), 150);
    for (number, outcome) in ended {
        assert_eq!(outcome.result().unwrap().payload, number.to_string());
    }
    // A late waiter finds the result too, even with only the job's partition and offset.
    let late = Receipt { partition: 0, offset: 0, ..jobs.publish(NewEvent::new("last")).await.unwrap() };
    assert!(client.job(&late).result().await.unwrap().result().is_some());
    assert!(client.job_at("x.jobs", 1, 3).unwrap().result().await.unwrap().result().is_some());
}

#[tokio::test]
async fn acked_job_without_a_result_is_reported_as_settled() {
    let (bus, client) = bus(1).await;
    let receipt = producer(&client, "x.jobs").await.publish(NewEvent::new("quiet")).await.unwrap();
    let job = client.job(&receipt);
    let waiting = tokio::spawn(async move { job.result().await });
    let mut worker = worker(&client).await;
    worker.next().await.unwrap().unwrap().ack().await.unwrap();
    assert_eq!(timeout(TIMEOUT, waiting).await.unwrap().unwrap().unwrap(), JobOutcome::Settled);
    // If retention may have deleted the result, the outcome is unknown.
    bus.state().partition("x.results", 0).log_start = 5;
    bus.state().partition("x.results", 0).next = 5;
    assert_eq!(client.job(&receipt).result().await.unwrap(), JobOutcome::Gone);
}

#[tokio::test]
async fn waiter_fails_when_the_topic_is_recreated() {
    let (bus, client) = bus(1).await;
    let receipt = producer(&client, "x.jobs").await.publish(NewEvent::new("x")).await.unwrap();
    let job = client.job(&receipt);
    let waiting = tokio::spawn(async move { job.result().await });
    while !bus.state().seen.contains_key("fetch") {
        tokio::task::yield_now().await;
    }
    bus.state().create("x.jobs", 1);
    bus.state().create("x.results", 1);
    bus.shared.changed.notify_waiters();
    let reported = timeout(TIMEOUT, waiting).await.unwrap().unwrap().unwrap_err();
    assert_eq!(reported.code(), Some(ErrorCode::TopicRecreated));
}
