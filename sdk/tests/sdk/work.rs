//! Workers are bounded and fair, store one result per job, and lose no job.

use std::{collections::HashSet, time::Duration};

use arqon_sdk::{Client, Error, Job, NewEvent, Options, ProducerOptions, Worker, WorkerOptions, wire, wire::ErrorCode};
use arqon_test_support::fake::{Bus, Fault, Kind, refuse};

/// Long enough that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For tests in which jobs from a lost response must be redelivered. Much longer than one job takes on a slow machine.
const SHORT_LEASE: Duration = Duration::from_secs(5);

async fn bus_with(jobs: usize, partition_count: usize) -> (Bus, Client) {
    let bus = Bus::start(2).await;
    bus.state().create("x.jobs", partition_count);
    bus.state().create("x.results", partition_count);
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    for number in 0..jobs {
        let key = format!("{number}");
        drop(producer.send(NewEvent::new(number.to_string()).key(key)).await.unwrap());
    }
    producer.close().await.unwrap();
    (bus, client)
}

/// A worker whose leases do not expire during a test.
async fn worker(client: &Client, parallelism: usize) -> Worker {
    worker_with(client, parallelism, Duration::from_secs(30)).await
}

async fn worker_with(client: &Client, parallelism: usize, lease: Duration) -> Worker {
    let options =
        WorkerOptions { group: "g".into(), parallelism, wait: Duration::from_millis(100), lease, ..Default::default() };
    client.worker("x.jobs", options).await.unwrap()
}

async fn next(worker: &mut Worker) -> Job {
    worker.next().await.unwrap().unwrap()
}

fn results(bus: &Bus, partition_count: u32) -> Vec<bytes::Bytes> {
    (0..partition_count).flat_map(|partition| bus.state().payloads("x.results", partition)).collect()
}

#[tokio::test]
async fn every_job_of_every_partition_gets_its_one_result() {
    let (bus, client) = bus_with(200, 4).await;
    bus.faults(Kind::Work, [None, Some(Fault::Lost), refuse(ErrorCode::NotLeader), refuse(ErrorCode::Overloaded)]);
    bus.faults(Kind::Ack, [Some(Fault::AppliedThenLost), None, Some(Fault::Lost)]);
    bus.faults(Kind::Produce, [Some(Fault::AppliedThenLost), None, Some(Fault::Lost)]);
    let mut worker = worker_with(&client, 8, SHORT_LEASE).await;
    let mut running = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let job = next(&mut worker).await;
        running
            .spawn(async move { job.complete("x.results", NewEvent::new(job.event.payload.clone())).await.unwrap() });
    }
    for completed in running.join_all().await {
        assert!(!completed.duplicate && completed.offset.is_some());
    }
    assert_eq!(worker.stop(TIMEOUT).await, 0);
    assert!(worker.next().await.unwrap().is_none());
    let distinct: HashSet<_> = results(&bus, 4).into_iter().collect();
    assert_eq!((distinct.len(), results(&bus, 4).len()), (200, 200));
    for partition in 0..4 {
        let mut state = bus.state();
        let jobs = state.partition("x.jobs", partition);
        assert!(jobs.queues["g"].leased.is_empty() && jobs.queues["g"].pending.is_empty());
        assert_eq!(jobs.queues["g"].settled.len() as u64, jobs.next);
    }
}

#[tokio::test]
async fn ack_all_reports_lost_leases() {
    let (bus, client) = bus_with(300, 2).await;
    bus.faults(Kind::Ack, [Some(Fault::Lost), refuse(ErrorCode::NotLeader)]);
    let mut worker = worker_with(&client, 64, SHORT_LEASE).await;
    let mut acknowledged = 0;
    let mut lost = None;
    while acknowledged < 300 {
        let jobs = worker.next_many(50).await.unwrap().unwrap();
        assert!((1..=50).contains(&jobs.len()));
        let first = (jobs[0].event.partition, jobs[0].event.offset);
        let is_lost = lost.is_none();
        if is_lost {
            lost = Some(first);
            bus.state().partition("x.jobs", first.0).expire("g", first.1);
        }
        let count = jobs.len();
        let rejected = Job::ack_all(jobs).await;
        assert_eq!(rejected.len(), usize::from(is_lost));
        for (job, error) in &rejected {
            assert_eq!(lost, Some((job.event.partition, job.event.offset)));
            assert!(matches!(error, Error::LeaseLost), "{error}");
        }
        acknowledged += count - rejected.len();
    }
    assert_eq!(worker.stop(TIMEOUT).await, 0, "all slots are free again");
}

#[tokio::test]
async fn no_more_jobs_are_held_than_allowed() {
    let (bus, client) = bus_with(50, 4).await;
    let mut worker = worker(&client, 3).await;
    let held = [next(&mut worker).await, next(&mut worker).await, next(&mut worker).await];
    assert!(tokio::time::timeout(Duration::from_millis(300), worker.next()).await.is_err());
    let leased = |partition| {
        let mut state = bus.state();
        state.partition("x.jobs", partition).queues.get("g").map_or(0, |queue| queue.leased.len())
    };
    assert_eq!((0..4).map(leased).sum::<usize>(), 3);
    held[0].ack().await.unwrap();
    drop(held);
    next(&mut worker).await;
}

#[tokio::test]
async fn all_slots_are_used_although_lease_requests_are_batched() {
    let (bus, client) = bus_with(2_000, 1).await;
    let mut worker = worker(&client, 97).await;
    let mut held = Vec::new();
    for _ in 0..10 {
        while held.len() < 97 {
            held.extend(worker.next_many(97).await.unwrap().unwrap());
        }
        assert_eq!(held.len(), 97);
        // Free only a few slots at a time, too few for an additional request.
        assert!(Job::ack_all(held.drain(..5).collect()).await.is_empty());
    }
    let settled = |bus: &Bus| bus.state().partition("x.jobs", 0).queues["g"].settled.len();
    assert_eq!(settled(&bus), 50);
    assert!(Job::ack_all(held).await.is_empty());
    assert_eq!((settled(&bus), worker.stop(TIMEOUT).await), (142, 0), "all slots are free again");
}

#[tokio::test]
async fn dropped_or_nacked_job_is_redelivered() {
    let (_bus, client) = bus_with(1, 1).await;
    let mut worker = worker(&client, 2).await;
    drop(next(&mut worker).await);
    let second = next(&mut worker).await;
    assert_eq!(second.attempt, 2);
    second.nack(Duration::ZERO).await.unwrap();
    assert!(matches!(second.ack().await, Err(Error::LeaseLost)), "settled once");
    let third = next(&mut worker).await;
    assert_eq!(third.attempt, 3);
    third.ack().await.unwrap();
}

#[tokio::test]
async fn oversized_result_leaves_the_job_leased() {
    let (bus, client) = bus_with(1, 1).await;
    let mut worker = worker(&client, 1).await;
    let job = next(&mut worker).await;
    let error = job.complete("x.results", NewEvent::new(vec![0; 2 << 20])).await.unwrap_err();
    assert!(error.to_string().starts_with("payload has"), "{error}");
    job.complete("x.results", NewEvent::new("failed")).await.unwrap();
    assert_eq!(results(&bus, 1), ["failed"]);
}

#[tokio::test]
async fn results_are_batched_and_a_rejected_one_fails_alone() {
    let (bus, client) = bus_with(30, 1).await;
    let mut worker = worker(&client, 30).await;
    let mut jobs = Vec::new();
    while jobs.len() < 30 {
        jobs.extend(worker.next_many(30).await.unwrap().unwrap());
    }
    let complete = async |jobs: &[Job], results: &[&'static str]| {
        let completing =
            jobs.iter().zip(results).map(|(job, result)| job.complete("x.results", NewEvent::new(*result)));
        futures_util::future::join_all(completing).await
    };
    let (first, second) = jobs.split_at(20);
    let offsets = complete(first, &["r"; 20]).await.into_iter().map(|completed| completed.unwrap().offset.unwrap());
    assert_eq!(offsets.collect::<HashSet<_>>(), (0..20).collect());
    let request_count = bus.state().partition("x.results", 0).batches.len();
    assert!(request_count < 10, "{request_count} requests for 20 results");

    // Another worker has completed the first of these jobs, and the second gets a result that is rejected.
    let job = format!("x.jobs@{}", second[0].event.offset);
    bus.state().partition("x.results", 0).results.insert(job.into(), 7);
    let mut results = ["r"; 10];
    results[1] = "poison";
    let mut outcomes = complete(second, &results).await.into_iter();
    assert!(outcomes.next().unwrap().unwrap().duplicate);
    assert_eq!(outcomes.next().unwrap().unwrap_err().code(), Some(ErrorCode::PolicyBlocked));
    assert!(outcomes.all(|outcome| !outcome.unwrap().duplicate));
    second[1].complete("x.results", NewEvent::new("harmless")).await.unwrap();
    assert_eq!(bus.state().payloads("x.results", 0).len(), 29);
}

#[tokio::test]
async fn lost_lease_is_noticed_and_only_the_first_result_is_stored() {
    let (bus, client) = bus_with(1, 1).await;
    // The lease is renewed after a third of its duration.
    let mut worker = worker_with(&client, 2, Duration::from_secs(3)).await;
    let first = next(&mut worker).await;
    bus.state().partition("x.jobs", 0).expire("g", 0);
    bus.shared.changed.notify_waiters();
    tokio::time::timeout(TIMEOUT, first.lost()).await.expect("the renewal reports the lost lease");
    assert!(first.is_lost());
    let second = next(&mut worker).await;
    assert_eq!(second.attempt, 2);
    assert!(!second.complete("x.results", NewEvent::new("second")).await.unwrap().duplicate);
    let late = first.complete("x.results", NewEvent::new("first")).await.unwrap();
    assert!(late.duplicate);
    assert_eq!(late.offset, Some(0));
    assert_eq!(results(&bus, 1), ["second"]);
}

#[tokio::test]
async fn leases_are_renewed_while_the_job_lives() {
    let (bus, client) = bus_with(2, 1).await;
    let mut worker = worker_with(&client, 2, Duration::from_secs(3)).await;
    let held = [next(&mut worker).await, next(&mut worker).await];
    let renewals = || bus.state().partition("x.jobs", 0).queues["g"].renewals;
    let renewed = async {
        while renewals() < 4 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, renewed).await.expect("two jobs, renewed twice");
    assert!(held.iter().all(|job| !job.is_lost()));
}

#[tokio::test]
async fn stop_returns_prefetched_jobs_and_waits_for_running_ones() {
    let (bus, client) = bus_with(10, 1).await;
    let mut worker = worker(&client, 4).await;
    let held = next(&mut worker).await;
    // Long enough for a slow machine to return the other jobs.
    assert_eq!(worker.stop(Duration::from_secs(3)).await, 1, "one is still held");
    {
        let mut state = bus.state();
        let queue = &state.partition("x.jobs", 0).queues["g"];
        assert_eq!(queue.leased.len(), 1, "the others were requeued");
    }
    assert!(worker.next().await.unwrap().is_none());
    held.complete("x.results", NewEvent::new("r")).await.unwrap();
    drop(held);
    assert_eq!(worker.stop(TIMEOUT).await, 0);
}

#[tokio::test]
async fn close_within_requeues_unfinished_jobs_immediately() {
    let (_bus, client) = bus_with(3, 1).await;
    let mut closing = worker(&client, 3).await;
    let slow = next(&mut closing).await;
    let quick = next(&mut closing).await;
    let working = tokio::spawn(async move {
        quick.ack().await.unwrap();
        drop(quick);
        slow.lost().await;
        slow
    });
    assert_eq!(closing.close_within(Duration::from_secs(2)).await, 1);
    let slow = tokio::time::timeout(TIMEOUT, working).await.expect("the job reports its lost lease").unwrap();
    let late = slow.complete("x.results", NewEvent::new("late")).await;
    assert!(matches!(late, Err(Error::LeaseLost)), "{late:?}");
    drop(slow);
    let mut other = worker(&client, 2).await;
    let mut attempts = [next(&mut other).await, next(&mut other).await].map(|job| (job.event.offset, job.attempt));
    attempts.sort_unstable();
    assert_eq!(attempts, [(0, 1), (2, 1)], "a stop uses no attempt");
    assert_eq!(closing.close_within(TIMEOUT).await, 0, "nothing is held any more");
}

/// A node that has just started does not know the registered operators yet.
#[tokio::test]
async fn unknown_operator_error_is_retried() {
    let (bus, client) = bus_with(1, 1).await;
    let mut unknown =
        arqon_test_support::fake::error(ErrorCode::TargetNotFound, "operator \"shim\" does not exist", "shim");
    bus.faults(Kind::Work, [Some(Fault::Refuse(unknown.clone())), Some(Fault::Refuse(unknown.clone()))]);
    let options = || WorkerOptions { operator_id: Some("shim".into()), ..Default::default() };
    let mut worker = client.worker("x.jobs", options()).await.unwrap();
    next(&mut worker).await.ack().await.unwrap();

    "x.jobs".clone_into(&mut unknown.field);
    bus.faults(Kind::Work, [Some(Fault::Refuse(unknown))]);
    let mut worker = client.worker("x.jobs", options()).await.unwrap();
    assert_eq!(worker.next().await.unwrap_err().code(), Some(ErrorCode::TargetNotFound), "the topic is missing");
}

#[tokio::test]
async fn an_expired_operator_waits_for_its_heartbeat_beyond_the_request_timeout() {
    struct Idle;
    impl arqon_sdk::heartbeat::OperatorState for Idle {
        fn running_jobs(&self) -> u32 {
            0
        }
        fn announced(&self, _: bool) {}
    }
    let (bus, _) = bus_with(1, 1).await;
    bus.state().create("system.control.operators", 1);
    let options = Options { request_timeout: Duration::from_secs(8), ..Options::new(bus.servers(), "token") };
    let client = Client::connect(options).await.unwrap();
    let options = WorkerOptions { operator_id: Some("shim".into()), ..Default::default() };
    let registration = wire::OperatorRegistration { instance: options.worker.clone(), ..Default::default() };
    let _registered = client.heartbeat().join(registration, std::sync::Arc::new(Idle)).await.unwrap();
    let expired = arqon_test_support::fake::error(ErrorCode::TargetNotFound, "operator \"shim\" has expired", "shim");
    // The worker pauses for half a second after each.
    bus.faults(Kind::Work, [(); 18].map(|()| Some(Fault::Refuse(expired.clone()))));
    let mut worker = client.worker("x.jobs", options).await.unwrap();
    assert_eq!(next(&mut worker).await.event.offset, 0);
}

#[tokio::test]
async fn invalid_options_and_missing_permissions_are_reported() {
    let (bus, client) = bus_with(1, 1).await;
    let rejected = async |options| client.worker("x.jobs", options).await.unwrap_err().to_string();
    assert!(rejected(WorkerOptions { parallelism: 0, ..Default::default() }).await.starts_with("parallelism "));
    assert!(rejected(WorkerOptions { lease: Duration::ZERO, ..Default::default() }).await.starts_with("lease "));
    assert!(rejected(WorkerOptions { group: "a b".into(), ..Default::default() }).await.starts_with("group "));
    assert!(client.worker("nope", WorkerOptions::default()).await.is_err());
    bus.faults(Kind::Work, [refuse(ErrorCode::AuthorizationDenied)]);
    let mut worker = worker(&client, 1).await;
    for _ in 0..2 {
        assert_eq!(worker.next().await.unwrap_err().code_name(), "AUTHORIZATION_DENIED");
    }
}

/// The node is killed between writing the result and responding, so the retry gets `DUPLICATE`.
#[tokio::test]
async fn own_result_with_a_lost_receipt_is_not_a_duplicate() {
    let (bus, client) = bus_with(2, 1).await;
    let mut first = worker(&client, 1).await;
    let mut second = worker(&client, 1).await;
    let one = next(&mut first).await;
    let other = next(&mut second).await;
    bus.faults(Kind::Produce, [Some(Fault::AppliedThenLost)]);
    let completed = one.complete("x.results", NewEvent::new("mine")).await.unwrap();
    assert!(!completed.duplicate && completed.offset == Some(0), "{completed:?}");
    // Another worker completes the second job.
    let token = other.lease_token().clone();
    let again = wire::Produce { topic: "x.results".into(), lease_tokens: vec![token], ..Default::default() };
    let mut batch = bytes::BytesMut::new();
    let mut builder = arqon_proto::BatchBuilder::new();
    builder.push(&arqon_proto::Record { payload: "theirs".into(), ..Default::default() }).unwrap();
    builder.build(arqon_proto::Compression::None, None).encode_into(&mut batch);
    client.request(wire::frame::Body::Produce(again), vec![batch.freeze()]).await.unwrap();
    let completed = other.complete("x.results", NewEvent::new("late")).await.unwrap();
    assert!(completed.duplicate && completed.offset == Some(1), "{completed:?}");
}
