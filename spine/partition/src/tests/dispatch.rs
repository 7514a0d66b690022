//! Routing, fairness, limits, joins, schedules and job logs. The simulation runs them under faults.

use std::sync::{Arc, atomic::Ordering};

use arqon_proto::{
    DELAY_HEADER, FAIRNESS_KEY_HEADER, JoinedJobs, NEEDS_HEADER, PRIORITY_HEADER, Record, limits,
    wire::{self, ErrorCode, JobState, Lease, LeaseRef, ScheduleCatchUp, ScheduleOverlap, WaitReason},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::yield_now, time::timeout};

use super::{
    cluster::*,
    jobs::{job, put, take_one},
    queue::{ack, take, work},
};
use crate::{Partition, PartitionSpec};

/// The jobs that a worker with these labels gets at once.
async fn poll(jobs: &Partition, count: u32, labels: &[&str]) -> Vec<Lease> {
    let labels = labels.iter().map(ToString::to_string).collect();
    jobs.work(wire::Work { labels, ..work(count, 0) }, None).await.unwrap().0.leases
}

fn offsets(leases: &[Lease]) -> Vec<u64> {
    leases.iter().map(|lease| lease.offset).collect()
}

async fn describe(jobs: &Partition, offset: u64) -> wire::JobDescription {
    jobs.describe_job(&wire::DescribeJob { offset, ..Default::default() }).await.unwrap()
}

async fn wait_reason(jobs: &Partition, offset: u64) -> WaitReason {
    describe(jobs, offset).await.wait.unwrap().reason()
}

fn limit(jobs: &Partition, queue: wire::QueueSettings) {
    jobs.configure(&PartitionSpec { queue, ..facts(topic(JOBS)) });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_no_worker_matches_blocks_no_others_and_survives_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let needs = |labels| job("", "", &[(NEEDS_HEADER, labels)]);
    put(&jobs, [needs("gpu,big"), job("", "", &[]), needs("gpu"), job("", "", &[(PRIORITY_HEADER, "-1")])]).await;
    assert_eq!(wait_reason(&jobs, 0).await, WaitReason::NoWorkers);
    let plain = poll(&jobs, 10, &[]).await;
    assert_eq!((offsets(&plain), wait_reason(&jobs, 0).await), (vec![1, 3], WaitReason::NoMatchingWorker));
    jobs.ack(ack(&plain)).await.unwrap();
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    let small = poll(&jobs, 10, &["gpu"]).await;
    let big = poll(&jobs, 10, &["big", "gpu", "other"]).await;
    assert_eq!((offsets(&small), offsets(&big)), (vec![2], vec![0]));
    // A retry is routed too.
    let nack = wire::Nack { group: "g".into(), leases: ack(&big).leases, ..Default::default() };
    jobs.nack(nack).await.unwrap();
    assert!(poll(&jobs, 10, &["gpu"]).await.is_empty());
    let again = poll(&jobs, 10, &["big", "gpu"]).await;
    jobs.ack(ack(&[small, again].concat())).await.unwrap();
    // The queue grants in log order again, and repeats nothing.
    put(&jobs, [job("", "", &[(PRIORITY_HEADER, "-1")]), job("", "", &[])]).await;
    assert_eq!((jobs.status().queues[0].floor, offsets(&poll(&jobs, 10, &[]).await)), (4, vec![4, 5]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fairness_keys_take_turns_within_a_priority() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let of = |key| job("", "", &[(FAIRNESS_KEY_HEADER, key)]);
    put(&jobs, (0..1_000).map(|_| of("flood"))).await;
    assert_eq!(offsets(&poll(&jobs, 3, &[]).await), [0, 1, 2]);
    put(&jobs, [of("late"), of("late"), job("", "", &[(FAIRNESS_KEY_HEADER, "flood"), (PRIORITY_HEADER, "1")])]).await;
    let mut order = Vec::new();
    for _ in 0..6 {
        order.extend(offsets(&poll(&jobs, 1, &[]).await));
    }
    assert_eq!(order, [1_002, 1_000, 3, 1_001, 4, 5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_apply_to_queued_jobs_and_to_leases_from_before_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    // The option makes `put` wait until the log has recorded the format.
    let first = job("", "a", &[(PRIORITY_HEADER, "1")]);
    put(&jobs, [first].into_iter().chain((0..20_000).map(|_| job("", "a", &[])))).await;
    put(&jobs, [job("", "b", &[]), job("", "c", &[]), job("", "", &[])]).await;
    let settings = wire::QueueSettings { concurrency: 4, key_concurrency: 2, ..Default::default() };
    limit(&jobs, settings);
    let running = take(&jobs, 4).await;
    assert_eq!(offsets(&running), [0, 1, 20_001, 20_002]);
    assert!(poll(&jobs, 10, &[]).await.is_empty());
    assert_eq!(
        [wait_reason(&jobs, 2).await, wait_reason(&jobs, 20_003).await],
        [WaitReason::KeyLimit, WaitReason::QueueLimit]
    );
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    limit(&jobs, settings);
    jobs.ack(ack(&running[1..])).await.unwrap();
    let next = take(&jobs, 2).await;
    assert_eq!((offsets(&next), next[0].begun), (vec![2, 20_003], 1));
    assert!(poll(&jobs, 10, &[]).await.is_empty());
    limit(
        &jobs,
        wire::QueueSettings { rate: Some(wire::Rate { count: 1, period_ms: 3_600_000 }), ..Default::default() },
    );
    assert_eq!((offsets(&poll(&jobs, 10, &[]).await), poll(&jobs, 10, &[]).await.len()), (vec![3], 0));
    limit(&jobs, wire::QueueSettings::default());
    assert_eq!(offsets(&poll(&jobs, 2, &[]).await), [4, 5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_counts_towards_a_limit_until_its_worker_releases_it() {
    let one = |concurrency, key_concurrency| wire::QueueSettings { concurrency, key_concurrency, ..Default::default() };
    for settings in [one(1, 0), one(0, 1)] {
        let cluster = Cluster::start(1).await;
        let jobs = cluster.leader(JOBS).await;
        put(&jobs, [job("", "a", &[(PRIORITY_HEADER, "1")]), job("", "a", &[])]).await;
        limit(&jobs, settings);
        let running = take(&jobs, 1).await;
        jobs.cancel_job(&wire::CancelJob::default()).await.unwrap();
        assert!(poll(&jobs, 1, &[]).await.is_empty());
        // The lease is lost, but any attempt to settle it releases the job.
        drop(jobs.ack(ack(&running)).await);
        assert_eq!(offsets(&take(&jobs, 1).await), [1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_runs_once_when_its_jobs_have_ended_in_any_way() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let join = |payload: &str, offsets: &[u64]| {
        let jobs = offsets.iter().map(|offset| (0, *offset)).collect();
        let joined = JoinedJobs { topic: JOBS.into(), topic_id: facts(topic(JOBS)).topic_id, jobs };
        Record { headers: joined.to_headers(), ..job(payload, "", &[]) }
    };
    let delayed = |ms| job("delayed", "", &[(DELAY_HEADER, ms)]);
    put(&jobs, [job("plain", "", &[]), delayed("1000"), delayed("9000000"), join("join", &[0, 1, 2])]).await;
    jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap();
    jobs.cancel_job(&wire::CancelJob { offset: 2, ..Default::default() }).await.unwrap();
    cluster.shared.now_ms.fetch_add(1_000, Ordering::Relaxed);
    let (_, last) = take_one(&jobs).await;
    // This join is released in a round that has also looked at the first.
    put(&jobs, [join("empty", &[])]).await;
    let (payload, empty) = take_one(&jobs).await;
    assert_eq!((&*payload, wait_reason(&jobs, 3).await), ("empty", WaitReason::Join));
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    jobs.ack(ack(&[last, empty])).await.unwrap();
    let (payload, lease) = take_one(&jobs).await;
    jobs.ack(ack(&[lease])).await.unwrap();
    assert_eq!((&*payload, describe(&jobs, 3).await.state(), jobs.status().scheduled), ("join", JobState::Done, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedules_follow_their_overlap_and_catch_up_policies() {
    let mut cluster = Cluster::start(1).await;
    let since_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    let schedule = |name: &str, overlap: ScheduleOverlap, catch_up: ScheduleCatchUp| {
        let name = name.into();
        let cron = "*/10 * * * *".into();
        wire::Schedule {
            name,
            cron,
            since_ms,
            overlap: overlap.into(),
            catch_up: catch_up.into(),
            ..Default::default()
        }
    };
    let schedules = Arc::new(vec![
        schedule("all", ScheduleOverlap::Allow, ScheduleCatchUp::All),
        schedule("none", ScheduleOverlap::Allow, ScheduleCatchUp::None),
        wire::Schedule { paused: true, ..schedule("paused", ScheduleOverlap::Allow, ScheduleCatchUp::All) },
        schedule("skip", ScheduleOverlap::Skip, ScheduleCatchUp::Latest),
        schedule("wait", ScheduleOverlap::Wait, ScheduleCatchUp::Latest),
    ]);
    // Moves the clock, and waits until the schedules have these numbers of jobs and of skipped firings.
    let at = async |cluster: &Cluster, minute: u64, expected: &[(&str, u64, u64)]| {
        let jobs = cluster.leader(JOBS).await;
        cluster.shared.now_ms.store(minute * 60_000, Ordering::Relaxed);
        jobs.configure(&PartitionSpec { schedules: schedules.clone(), ..facts(topic(JOBS)) });
        let is_reached = || {
            let states = jobs.schedule_states().unwrap();
            states
                .iter()
                .map(|state| (&*state.schedule, state.job_count, state.skipped_count))
                .eq(expected.iter().copied())
        };
        let reached = async {
            while !is_reached() {
                yield_now().await;
            }
        };
        timeout(TIMEOUT, reached).await.unwrap_or_else(|_| panic!("{:?}", jobs.schedule_states()));
    };
    at(&cluster, 45, &[("all", 3, 0), ("skip", 1, 0), ("wait", 1, 0)]).await;
    cluster.restart().await;
    at(&cluster, 50, &[("all", 4, 0), ("none", 1, 0), ("skip", 1, 1), ("wait", 1, 0)]).await;
    let jobs = cluster.leader(JOBS).await;
    jobs.ack(ack(&take(&jobs, 7).await)).await.unwrap();
    at(&cluster, 55, &[("all", 4, 0), ("none", 1, 0), ("skip", 1, 1), ("wait", 2, 0)]).await;
    // The state shows a firing just before its job is readable, so this needs a linearizable read.
    assert_eq!(payloads(&drain(&jobs).await).len(), 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_is_stored_once_up_to_its_limit_and_only_under_a_lease() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("", "", &[(PRIORITY_HEADER, "1")]), job("", "", &[])]).await;
    let leases = take(&jobs, 2).await;
    let report = async |offset, log_start: usize, log: &str, done: Option<u64>| {
        let lease = Some(LeaseRef { offset, attempt: 1 });
        let progress = done.map(|done| wire::Progress { done, ..Default::default() });
        let group = "g".into();
        let log = log.into();
        let log_start = log_start as u32;
        jobs.report_job(Box::new(wire::ReportJob { group, lease, progress, log, log_start, ..Default::default() }))
            .await
    };
    report(1, 0, "other job", None).await.unwrap();
    report(0, 0, "one ", Some(7)).await.unwrap();
    report(0, 0, "one two ", None).await.unwrap();
    assert_eq!(describe(&jobs, 0).await.groups[0].progress.as_ref().unwrap().done, 7);
    let part = "é".repeat(limits::JOB_LOG_PART_SIZE_MAX / 2);
    let mut size = 8;
    while !report(0, size, &part, None).await.unwrap().log_full {
        size += part.len();
    }
    jobs.ack(ack(&leases)).await.unwrap();
    assert_eq!(code(report(0, 0, "late", None).await), ErrorCode::LeaseLost);
    let mut log = String::new();
    let mut page = wire::JobLog::default();
    while !page.ended {
        page = jobs.read_job_log(&wire::ReadJobLog { cursor: page.cursor, ..Default::default() }).await.unwrap();
        log.extend(page.reports.iter().map(|report| &*report.log));
    }
    assert_eq!((log.len(), log.trim_end_matches('é')), (limits::JOB_LOG_SIZE_MAX, "one two "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_fairness_keys_do_not_starve_an_old_one() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, (0..20).map(|_| job("", "", &[(FAIRNESS_KEY_HEADER, "old")]))).await;
    let mut turn_count = 0;
    for number in 0..20 {
        put(&jobs, [job("", "", &[(FAIRNESS_KEY_HEADER, &number.to_string())])]).await;
        turn_count += usize::from(poll(&jobs, 1, &[]).await[0].offset < 20);
    }
    assert!(turn_count >= 4, "{turn_count}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_gets_the_oldest_jobs_whose_keys_have_a_free_slot() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let mut random = StdRng::seed_from_u64(1);
    let keys: Vec<u32> = (0..200).map(|_| random.random_range(0..6)).collect();
    put(&jobs, keys.iter().map(|key| job("", &key.to_string(), &[(PRIORITY_HEADER, "1")]))).await;
    limit(&jobs, wire::QueueSettings { key_concurrency: 2, ..Default::default() });
    let mut waiting: Vec<u64> = (0..200).collect();
    let mut running: Vec<Lease> = Vec::new();
    while !waiting.is_empty() {
        let count = random.random_range(1..5u32);
        let mut expected = offsets(&running);
        for _ in 0..count {
            let has_slot =
                |job: &u64| expected.iter().filter(|other| keys[**other as usize] == keys[*job as usize]).count() < 2;
            let next = waiting.iter().position(has_slot);
            expected.extend(next.map(|index| waiting.remove(index)));
        }
        running.extend(poll(&jobs, count, &[]).await);
        assert_eq!(offsets(&running), expected);
        let ended: Vec<Lease> = running.extract_if(.., |_| random.random_bool(0.2)).collect();
        if ended.is_empty() {
            continue;
        }
        if random.random_bool(0.8) {
            jobs.ack(ack(&ended)).await.unwrap();
        } else {
            // A job that waits for its retry holds no slot.
            let leases = ack(&ended).leases;
            jobs.nack(wire::Nack { group: "g".into(), leases, delay_ms: 3_600_000, ..Default::default() })
                .await
                .unwrap();
        }
    }
}
