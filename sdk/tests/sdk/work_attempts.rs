//! Only a job that was started consumes an attempt.

use std::time::Duration;

use arqon_sdk::{Client, NewEvent, Options, ProducerOptions, Worker, WorkerOptions, wire::ErrorCode};
use arqon_test_support::fake::{Bus, Kind, refuse};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn bus_with(jobs: usize) -> (Bus, Client) {
    let bus = Bus::start(2).await;
    bus.state().create("x.jobs", 1);
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    let events = (0..jobs).map(|number| producer.publish(NewEvent::new(number.to_string())));
    for receipt in futures_util::future::join_all(events).await {
        receipt.unwrap();
    }
    (bus, client)
}

async fn worker(client: &Client) -> Worker {
    let options =
        WorkerOptions { group: "g".into(), parallelism: 4, wait: Duration::from_millis(100), ..Default::default() };
    client.worker("x.jobs", options).await.unwrap()
}

/// Waits until the leader knows that the three prefetched jobs are unstarted. Returns the offsets of all four leases.
async fn until_prefetched_are_unstarted(bus: &Bus) -> Vec<u64> {
    let all = async {
        loop {
            {
                let mut state = bus.state();
                let queue = &state.partition("x.jobs", 0).queues["g"];
                if queue.leased.len() == 4 && queue.waiting.len() == 3 {
                    return queue.leased.keys().copied().collect();
                }
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, all).await.expect("four jobs are leased, three of them unstarted")
}

/// The first job kills its worker every time, while three others are prefetched.
#[tokio::test]
async fn killed_worker_consumes_only_the_running_jobs_attempt() {
    let (bus, client) = bus_with(4).await;
    for attempt in 1..=6 {
        let mut worker = worker(&client).await;
        let job = worker.next().await.unwrap().unwrap();
        assert_eq!((job.event.offset, job.attempt), (0, attempt));
        for offset in until_prefetched_are_unstarted(&bus).await {
            bus.state().partition("x.jobs", 0).expire("g", offset);
        }
        // The leases have expired, so anything that this worker sends now is ignored.
    }
    let mut worker = worker(&client).await;
    for offset in 0..4 {
        let job = worker.next().await.unwrap().unwrap();
        assert_eq!((job.event.offset, job.attempt, job.delivery()), (offset, if offset == 0 { 7 } else { 1 }, 7));
        job.ack().await.unwrap();
    }
}

#[tokio::test]
async fn stop_and_put_back_consume_no_attempt() {
    let (bus, client) = bus_with(4).await;
    for _ in 0..6 {
        let mut worker = worker(&client).await;
        let job = worker.next().await.unwrap().unwrap();
        assert_eq!(job.attempt, 1);
        job.put_back().await.unwrap();
        drop(job);
        assert_eq!(worker.stop(TIMEOUT).await, 0);
    }
    let mut state = bus.state();
    let queue = &state.partition("x.jobs", 0).queues["g"];
    assert!(queue.leased.is_empty() && queue.failures.is_empty());
}

/// The application must never have a job that the leader considers unstarted.
#[tokio::test]
async fn prefetched_job_is_delivered_only_after_its_start_is_reported() {
    let (bus, client) = bus_with(40).await;
    let mut worker = worker(&client).await;
    for at in 0..40 {
        if at % 5 == 0 {
            bus.faults(Kind::Renew, [refuse(ErrorCode::NotLeader), refuse(ErrorCode::Overloaded)]);
        }
        let job = worker.next().await.unwrap().unwrap();
        let is_waiting = bus.state().partition("x.jobs", 0).queues["g"].waiting.contains(&job.event.offset);
        assert!(!is_waiting, "job {at}");
        if at % 3 == 0 {
            // Long enough that the worker does not treat the calls as back to back.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        job.ack().await.unwrap();
    }
}

#[tokio::test]
async fn try_next_leaves_an_unstarted_job_to_next() {
    let (bus, client) = bus_with(4).await;
    let mut worker = worker(&client).await;
    let running = worker.next().await.unwrap().unwrap();
    until_prefetched_are_unstarted(&bus).await;
    assert!(worker.try_next().unwrap().is_none());
    // A start report would reach the leader before this ack.
    running.ack().await.unwrap();
    assert_eq!(bus.state().partition("x.jobs", 0).queues["g"].waiting.len(), 3);
    assert!(worker.next().await.unwrap().is_some());
}

#[tokio::test]
async fn failed_job_backs_off_exponentially_and_records_its_reason() {
    let (bus, client) = bus_with(1).await;
    let mut worker = worker(&client).await;
    let next = async |worker: &mut Worker| worker.next().await.unwrap().unwrap();
    next(&mut worker).await.fail("the printer is out of paper").await.unwrap();
    drop(next(&mut worker).await);
    next(&mut worker).await.fail("é".repeat(1_000)).await.unwrap();
    // These two use the given delay.
    next(&mut worker).await.nack(Duration::ZERO).await.unwrap();
    next(&mut worker).await.retry(Duration::from_millis(70), "busy").await.unwrap();
    for _ in 0..5 {
        next(&mut worker).await.fail("").await.unwrap();
    }
    let failures = bus.state().partition("x.jobs", 0).queues["g"].failures.clone();
    let near = |index: usize, seconds: u32| {
        let delay_ms = failures[index].0;
        assert!((seconds * 800..=seconds * 1_200).contains(&delay_ms), "{index}: {delay_ms} ms");
    };
    near(0, 1);
    near(1, 2);
    near(2, 4);
    assert_eq!((failures[3].0, failures[4].0), (0, 70));
    near(5, 32);
    (6..10).for_each(|index| near(index, 60));
    let reasons: Vec<_> = failures.iter().map(|(_, reason)| reason.as_str()).collect();
    assert_eq!(reasons[..2], ["the printer is out of paper", "dropped by its worker"]);
    assert_eq!((reasons[2].len(), reasons[3], reasons[4]), (1_024, "", "busy"));
}

#[tokio::test]
async fn a_running_worker_takes_the_jobs_of_partitions_that_are_added() {
    let (bus, client) = bus_with(1).await;
    let mut worker = worker(&client).await;
    worker.next().await.unwrap().unwrap().ack().await.unwrap();
    bus.state().grow("x.jobs", 3);
    let producer = client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    let keys = (0..12).map(|key| producer.publish(NewEvent::new("more").key(key.to_string())));
    for receipt in futures_util::future::join_all(keys).await {
        receipt.unwrap();
    }
    let mut partitions = std::collections::BTreeSet::new();
    for _ in 0..12 {
        let job = tokio::time::timeout(TIMEOUT, worker.next()).await.expect("a job in time").unwrap().unwrap();
        partitions.insert(job.event.partition);
        job.ack().await.unwrap();
    }
    assert_eq!(partitions.into_iter().collect::<Vec<_>>(), [0, 1, 2]);
}

#[tokio::test]
async fn an_added_partition_is_retried_while_only_stale_nodes_respond() {
    let (bus, client) = bus_with(0).await;
    bus.state().grow("x.jobs", 2);
    let producer = client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    let mut worker = worker(&client).await;
    for key in 0..12 {
        producer.publish(NewEvent::new("job").key(key.to_string())).await.unwrap();
        let job = tokio::time::timeout(TIMEOUT, worker.next()).await.expect("a job in time").unwrap().unwrap();
        if job.event.partition == 1 {
            bus.state().stale_description_count = 20;
            assert_eq!(client.describe_topic("x.jobs").await.unwrap().partitions.len(), 1);
            job.ack().await.unwrap();
            assert_eq!(bus.state().stale_description_count, 0);
            return;
        }
        job.ack().await.unwrap();
    }
    panic!("no job went to the added partition");
}
