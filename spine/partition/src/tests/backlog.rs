//! Queue depths and the counters of operator versions.

use std::{
    iter::empty,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use arqon_proto::{
    DELAY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, PRIORITY_HEADER, TTL_HEADER,
    wire::{self, Lease},
};
use tokio::time::{Instant, timeout};

use super::{
    cluster::*,
    jobs::{job, put, take_one},
    queue::{ack, nack, put_jobs, take, work},
};
use crate::{Operator, Partition, QueueDepth};

/// For each group: its name, its ready, leased and retrying jobs, and the age of the oldest ready one in minutes.
async fn depths(jobs: &Partition) -> Vec<(String, [u64; 4])> {
    let summary = |depth: QueueDepth| {
        (depth.group, [depth.ready_count, depth.leased_count, depth.retrying_count, depth.age.as_secs() / 60])
    };
    jobs.backlog().await.queues.into_iter().map(summary).collect()
}

fn advance(cluster: &Cluster, minutes: u64) {
    cluster.shared.now_ms.fetch_add(minutes * 60_000, Relaxed);
}

async fn wait_for_records(partition: &Partition, count: u64) {
    let mut readable = partition.group().readable();
    timeout(TIMEOUT, readable.wait_for(|readable| readable.next_offset.0 >= count)).await.expect("in time").unwrap();
}

async fn cancel(jobs: &Partition, offset: u64) {
    assert!(jobs.cancel_job(&wire::CancelJob { offset, ..Default::default() }).await.unwrap().cancelled);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_job_adds_nothing_to_the_ready_jobs_of_its_group() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    assert_eq!(depths(&jobs).await, [(String::new(), [0; 4])]);
    put_jobs(&jobs, 100).await;
    advance(&cluster, 10);
    put_jobs(&jobs, 5).await;
    advance(&cluster, 1);
    assert_eq!(depths(&jobs).await, [(String::new(), [105, 0, 0, 11])], "before any worker exists");

    let leases = take(&jobs, 100).await;
    jobs.ack(ack(&leases[3..])).await.unwrap();
    jobs.nack(nack(&leases[1..2], 3_600_000)).await.unwrap();
    jobs.nack(nack(&leases[2..3], 0)).await.unwrap();
    jobs.add_group("other", true).await.unwrap();
    jobs.work(wire::Work { group: "other".into(), ..work(1, 20_000) }, None).await.unwrap();
    assert_eq!(depths(&jobs).await, [("g".into(), [6, 1, 1, 1]), ("other".into(), [104, 1, 0, 11])]);

    jobs.pause(&wire::QueuePause { group: "g".into(), paused: true }).await.unwrap();
    assert!(jobs.delete_group("other", true, false).await.unwrap());
    let queues = jobs.backlog().await.queues;
    assert!(queues.iter().map(|depth| (&*depth.group, depth.is_paused, depth.ready_count)).eq([("g", true, 6)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ready_jobs_are_those_that_a_worker_would_get() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let delayed = |delay_ms| job("delayed", "", &[(DELAY_HEADER, delay_ms)]);
    put(&jobs, [job("low", "", &[(PRIORITY_HEADER, "-1")]), delayed("300000"), delayed("86400000")]).await;
    advance(&cluster, 2);
    let named = job("named", "", &[(JOB_ID_HEADER, "a")]);
    let ordered = job("ordered", "k", &[(IN_ORDER_HEADER, "key")]);
    let high = job("high", "", &[(PRIORITY_HEADER, "5")]);
    put(&jobs, [named.clone(), named, ordered.clone(), ordered, job("cancelled", "", &[]), high]).await;
    cancel(&jobs, 7).await;
    assert_eq!(depths(&jobs).await, [(String::new(), [5, 0, 0, 2])]);
    assert_eq!(jobs.backlog().await.scheduled_count, Some(2));

    for expected in ["high", "named", "ordered", "low"] {
        let (payload, lease) = take_one(&jobs).await;
        assert_eq!(payload, expected);
        match expected {
            "ordered" => assert_eq!(depths(&jobs).await, [("g".into(), [2, 1, 0, 2])], "the low priority is oldest"),
            _ => drop(jobs.ack(ack(&[lease])).await.unwrap()),
        }
    }
    assert_eq!(depths(&jobs).await, [("g".into(), [1, 1, 0, 0])], "one job waits for its key");
    cancel(&jobs, 6).await;

    advance(&cluster, 3);
    wait_for_records(&jobs, 10).await;
    advance(&cluster, 1);
    assert_eq!(depths(&jobs).await, [("g".into(), [1, 1, 0, 1])], "a delayed job is ready once, since it was due");
    assert_eq!(jobs.backlog().await.scheduled_count, Some(1));
}

async fn lease(jobs: &Partition, version: &str, count: u32) -> Vec<Lease> {
    let operator = Operator {
        id: "op".into(),
        version: version.into(),
        operator_type: "embed".into(),
        is_approved: true,
        app: String::new(),
    };
    let leases = timeout(TIMEOUT, jobs.work(work(count, 20_000), Some(operator))).await.unwrap().unwrap().0.leases;
    assert_eq!(leases.len(), count as usize);
    leases
}

/// Finished, failed, dead-lettered, nacked, timed and slow jobs of a version.
fn counts(cluster: &Cluster, version: &str) -> [u64; 6] {
    let all = cluster.metrics.versions.export(empty(), empty(), Instant::now());
    let (.., of) = all.iter().find(|(_, labels, _)| labels.version == version).unwrap();
    let timed = AtomicU64::new(of.run_time_buckets.iter().map(|count| count.load(Relaxed)).sum());
    [&of.finished_count, &of.failed_count, &of.dead_lettered_count, &of.nacked_count, &timed, &of.slow_count]
        .map(|count| count.load(Relaxed))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_is_counted_once_for_the_version_that_finished_it() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    put(&jobs, [job("expires", "", &[(TTL_HEADER, "1000")])]).await;
    advance(&cluster, 1);
    put_jobs(&jobs, 6).await;

    let leases = lease(&jobs, "1", 6).await;
    let tokens = leases[..2].iter().map(|lease| lease.token.clone());
    let written = batch_of(["fine".to_owned(), r#"{"error": "bad input"}"#.to_owned()], None);
    for is_first in [true, false] {
        let submitted = results.submit(None, with_tokens(RESULTS, tokens.clone()), written.clone()).unwrap();
        assert_eq!(submitted.outcome().await.is_ok(), is_first);
        jobs.ack(ack(&leases[..2])).await.unwrap();
    }
    cancel(&jobs, leases[2].offset).await;
    jobs.nack(nack(&leases[2..5], 0)).await.unwrap();
    jobs.nack(wire::Nack { unstarted: true, ..nack(&leases[5..], 0) }).await.unwrap();

    let leases = lease(&jobs, "slow", 3).await;
    jobs.ack(ack(&leases[1..])).await.unwrap();
    jobs.nack(nack(&leases[..1], 0)).await.unwrap();
    let is_done = || jobs.status().queues[0].floor == 7;
    let mut readable = jobs.group().readable();
    while !is_done() {
        timeout(TIMEOUT, readable.changed()).await.expect("in time").unwrap();
    }
    // The queue leader has handled the last entry once it responds to a later request.
    jobs.pause(&wire::QueuePause::default()).await.unwrap();

    assert_eq!(counts(&cluster, "1"), [2, 1, 0, 2, 2, 0]);
    assert_eq!(counts(&cluster, "slow"), [3, 0, 1, 1, 2, 2]);
    let metrics = &cluster.metrics;
    let ended = [&metrics.dead_count, &metrics.cancelled_count, &metrics.ttl_expired_count];
    assert_eq!(ended.map(|count| count.load(Relaxed)), [1, 1, 1]);

    let dead = cluster.leader(DEAD).await;
    assert_eq!(dead.backlog().await.open_dead_letter_count, Some(1));
    dead.retry_or_drop_dead_letters(&[0], None).await.unwrap();
    assert_eq!(dead.backlog().await.open_dead_letter_count, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_counts_inherited_jobs_without_a_run_time() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, ["a", "b", "c"].map(|payload| job(payload, "", &[(PRIORITY_HEADER, "1")]))).await;
    let leases = lease(&jobs, "1", 2).await;
    jobs.nack(nack(&leases[1..], 3_600_000)).await.unwrap();
    drop(jobs);
    cluster.restart().await;
    advance(&cluster, 5);
    let jobs = cluster.leader(JOBS).await;
    assert_eq!(depths(&jobs).await, [("g".into(), [1, 1, 1, 5])]);
    assert!(jobs.ack(ack(&leases[..1])).await.unwrap().lost.is_empty());
    assert_eq!(counts(&cluster, "1"), [1, 0, 0, 1, 0, 0]);
}
