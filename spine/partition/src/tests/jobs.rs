//! Job options (delay, TTL, priority, ordering, id), cancellation, pausing and dead letters.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use arqon_proto::{
    Batch, BatchBuilder, Compression, DELAY_HEADER, DUE_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, PRIORITY_HEADER,
    Record, TTL_HEADER, decode_stamps,
    wire::{self, ErrorCode, JobState, Lease},
};
use arqon_spine_core::error::Error;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::timeout;

use super::{
    cluster::*,
    queue::{ack, result_of, take, work},
    retention::trimmed,
};
use crate::Partition;

const NOW: u64 = 1_000_000;

pub fn job(payload: &str, key: &str, headers: &[(&str, &str)]) -> Record {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Record { payload: payload.to_owned().into(), key: key.to_owned().into(), headers, ..Default::default() }
}

pub fn batch(records: impl IntoIterator<Item = Record>) -> Batch {
    let mut builder = BatchBuilder::new();
    records.into_iter().for_each(|record| builder.push(&record).unwrap());
    builder.build(Compression::Lz4, None)
}

/// Publishes jobs. Retries on backpressure, which a new leader applies until it has recorded the format version.
pub async fn put(jobs: &Partition, records: impl IntoIterator<Item = Record>) -> wire::Produced {
    let batch = batch(records);
    let produce = async || match jobs.produce(produce_to(JOBS), batch.clone()).await {
        Err(failure) if failure.code() == ErrorCode::Overloaded => None,
        produced => Some(produced.unwrap()),
    };
    let accepted = async {
        loop {
            if let Some(produced) = produce().await {
                return produced;
            }
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, accepted).await.expect("the leader records the format version in time")
}

/// Leases one job and returns its payload and lease.
pub async fn take_one(jobs: &Partition) -> (String, Lease) {
    let (leased, batches) = timeout(TIMEOUT, jobs.work(work(1, 20_000), None)).await.unwrap().unwrap();
    let lease = leased.leases.into_iter().next().expect("a job in time");
    let (_, payload) = payloads(&batches).into_iter().find(|(offset, _)| *offset == lease.offset).unwrap();
    (payload, lease)
}

async fn is_idle(jobs: &Partition) -> bool {
    jobs.work(work(1, 0), None).await.unwrap().0.leases.is_empty()
}

async fn describe(jobs: &Partition, offset: u64) -> wire::JobDescription {
    jobs.describe_job(&wire::DescribeJob { offset, ..Default::default() }).await.unwrap()
}

pub async fn cancel(jobs: &Partition, offset: u64) -> Result<wire::JobDescription, Error> {
    let request = wire::CancelJob { offset, reason: "changed my mind".into(), ..Default::default() };
    timeout(TIMEOUT, jobs.cancel_job(&request)).await.unwrap()
}

async fn results(results: &Partition) -> Vec<String> {
    payloads(&drain(results).await).into_iter().map(|(_, payload)| payload).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_job_is_delivered_when_due_even_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let later = [job("late", "", &[(DELAY_HEADER, "60000")]), job("early", "", &[(DUE_HEADER, "1030000")])];
    put(&jobs, later.into_iter().chain([job("now", "", &[])])).await;
    let (payload, lease) = take_one(&jobs).await;
    assert_eq!((payload.as_str(), lease.offset), ("now", 2));
    assert!(jobs.ack(ack(&[lease])).await.unwrap().lost.is_empty());
    assert!(is_idle(&jobs).await);
    let known = describe(&jobs, 0).await;
    assert_eq!((known.state(), known.due_ms, known.groups), (JobState::Scheduled, NOW + 60_000, Vec::new()));
    assert_eq!((jobs.status().scheduled, jobs.status().due_ms), (2, NOW + 30_000));
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    assert!(is_idle(&jobs).await);
    cluster.shared.now_ms.store(NOW + 30_000, Ordering::Relaxed);
    let (payload, lease) = take_one(&jobs).await;
    assert_eq!(payload, "early");
    // The result refers to the job by the offset at which it was published.
    assert_eq!(describe(&jobs, 1).await.state(), JobState::Running);
    result_of(&answers, &lease).await.unwrap();
    let answer = &drain(&answers).await[0];
    let stamps = decode_stamps(&answer.stamps, 1).unwrap().unwrap();
    assert_eq!(stamps.at(0).unwrap().cause().first_offset, Some(1));
    let ended = describe(&jobs, 1).await;
    assert_eq!((ended.state(), ended.groups[0].state()), (JobState::Done, JobState::Running));
    assert_eq!(describe(&jobs, lease.offset).await.offset, 1, "the rewritten offset refers to the same job");
    assert!(jobs.ack(ack(&[lease])).await.unwrap().lost.is_empty());
    assert_eq!(describe(&jobs, 1).await.state(), JobState::Done);
    assert!(is_idle(&jobs).await);
    cluster.shared.now_ms.store(NOW + 60_000, Ordering::Relaxed);
    assert_eq!(take_one(&jobs).await.0, "late");
    assert_eq!(jobs.status().scheduled, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_open_and_found_by_id_while_it_becomes_due() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    for round in 0..40 {
        let job_id = format!("job-{round}");
        let offset = put(&jobs, [job("", "", &[(DELAY_HEADER, "1"), (JOB_ID_HEADER, &job_id)])]).await.base_offset;
        let by_id = wire::ListJobs { job_id, ..Default::default() };
        let state = async || match round % 2 {
            0 => Some(describe(&jobs, offset).await.state()),
            _ => jobs.query_jobs(&by_id).unwrap().page().await.unwrap().jobs.pop().map(|job| job.state()),
        };
        cluster.shared.now_ms.fetch_add(1, Ordering::Relaxed);
        let next_state = async {
            loop {
                match state().await {
                    Some(JobState::Scheduled) => tokio::task::yield_now().await,
                    next => return next,
                }
            }
        };
        assert_eq!(timeout(TIMEOUT, next_state).await.unwrap(), Some(JobState::Waiting), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_becomes_due_between_two_pages_is_listed_once() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let delayed = || job("", "", &[(DELAY_HEADER, "1000")]);
    put(&jobs, [job("", "", &[]), delayed(), job("", "", &[]), delayed()]).await;
    let mut request = wire::ListJobs { limit: 1, end: Some(0), ..Default::default() };
    let mut listed = Vec::new();
    loop {
        let page = jobs.query_jobs(&request).unwrap().page().await.unwrap();
        listed.extend(page.jobs.iter().map(|job| job.offset));
        if request.cursor.is_none() {
            cluster.shared.now_ms.fetch_add(1000, Ordering::Relaxed);
            for _ in 0..4 {
                take_one(&jobs).await;
            }
        }
        let Some(cursor) = page.cursor else { break };
        request = wire::ListJobs { cursor: Some(cursor), end: Some(page.end), ..request };
    }
    assert_eq!(listed, [3, 2, 1, 0]);
}

/// A search for a result starts at its job's time, even if the clocks were set back since.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_is_never_stamped_before_its_job() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    for (hours, is_cancelled) in [(1, false), (2, true)] {
        cluster.shared.now_ms.store(NOW + hours * 3_600_000, Ordering::Relaxed);
        let produced = put(&jobs, [job("", "", &[])]).await;
        cluster.shared.now_ms.store(NOW, Ordering::Relaxed);
        if is_cancelled {
            assert!(cancel(&jobs, produced.base_offset).await.unwrap().cancelled);
        } else {
            result_of(&answers, &take_one(&jobs).await.1).await.unwrap();
        }
        assert_eq!(drain(&answers).await.pop().unwrap().header.time_ms, produced.time_ms);
    }
}

/// One of three nodes is down, and the clocks of the others are an hour apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_fails_in_a_later_group_is_named_by_its_original_offset() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, [job("delayed", "", &[(DELAY_HEADER, "1000")])]).await;
    cluster.shared.now_ms.store(NOW + 1_000, Ordering::Relaxed);
    let (_, lease) = take_one(&jobs).await;
    assert!(jobs.ack(ack(&[lease])).await.unwrap().lost.is_empty());
    jobs.add_group("late", true).await.unwrap();
    let dead_lettered = async {
        while answers.status().committed == 0 {
            let leased = jobs.work(wire::Work { group: "late".into(), ..work(1, 100) }, None).await.unwrap().0.leases;
            if !leased.is_empty() {
                let wire::Ack { topic, leases, .. } = ack(&leased);
                jobs.nack(wire::Nack { topic, group: "late".into(), leases, ..Default::default() }).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, dead_lettered).await.unwrap();
    let stamps = decode_stamps(&drain(&answers).await[0].stamps, 1).unwrap().unwrap();
    assert_eq!(stamps.at(0).unwrap().cause().first_offset, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_job_is_never_early_when_clocks_disagree() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    cluster.shared.clock_uncertainty_ms.store(3_600_000, Ordering::Relaxed);
    put(&jobs, [job("in half an hour", "", &[(DELAY_HEADER, "1800000")])]).await;
    put(&jobs, [job("at a time", "", &[(DUE_HEADER, "2800000")]), job("now", "", &[])]).await;
    assert_eq!(take_one(&jobs).await.0, "now");
    cluster.shared.clock_uncertainty_ms.store(0, Ordering::Relaxed);
    cluster.shared.now_ms.store(NOW + 1_800_000, Ordering::Relaxed);
    assert_eq!(take_one(&jobs).await.0, "at a time");
    assert!(is_idle(&jobs).await, "the delayed job may have been published an hour later");
    cluster.shared.now_ms.store(NOW + 5_400_000, Ordering::Relaxed);
    assert_eq!(take_one(&jobs).await.0, "in half an hour");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_delivered_by_priority_then_in_log_order() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let of = |payload: &str, priority: &str| job(payload, "", &[(PRIORITY_HEADER, priority)]);
    put(&jobs, [of("low 1", "-1"), of("plain 1", "0"), of("high 1", "5"), of("top", "9")]).await;
    put(&jobs, [of("high 2", "5"), of("plain 2", "0"), of("low 2", "-1")]).await;
    let mut order = Vec::new();
    let mut leases = Vec::new();
    for _ in 0..7 {
        let (payload, lease) = take_one(&jobs).await;
        order.push(payload);
        leases.push(lease);
    }
    assert_eq!(order, ["top", "high 1", "high 2", "plain 1", "plain 2", "low 1", "low 2"]);
    assert!(jobs.ack(ack(&leases)).await.unwrap().lost.is_empty());
    let queue = &jobs.status().queues[0];
    assert_eq!((queue.floor, queue.next, queue.leased), (7, 6, 0));
    put(&jobs, [of("after", "0")]).await;
    assert_eq!(take_one(&jobs).await.0, "after");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_job_of_a_key_waits_until_the_one_before_is_done() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let of = |payload: &str, key: &str| job(payload, key, &[(IN_ORDER_HEADER, "key")]);
    put(&jobs, [of("a1", "a"), of("a2", "a"), of("b1", "b"), of("a3", "a"), of("b2", "b")]).await;
    let (leased, _) = jobs.work(work(10, 0), None).await.unwrap();
    let offsets = |leases: &[Lease]| leases.iter().map(|lease| lease.offset).collect::<Vec<_>>();
    assert_eq!(offsets(&leased.leases), [0, 2]);
    assert!(is_idle(&jobs).await);
    assert_eq!(jobs.status().queues[0].held, 3);
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    // A failed attempt keeps later jobs with the same key waiting.
    let nack = ack(&leased.leases[..1]);
    let nack = wire::Nack { topic: nack.topic, group: nack.group, leases: nack.leases, ..Default::default() };
    jobs.nack(nack).await.unwrap();
    let again = take(&jobs, 1).await;
    assert_eq!((again[0].offset, again[0].attempt), (0, 2));
    assert!(jobs.ack(ack(&[again[0].clone(), leased.leases[1].clone()])).await.unwrap().lost.is_empty());
    let next = take(&jobs, 2).await;
    assert_eq!(offsets(&next).into_iter().collect::<BTreeSet<_>>(), BTreeSet::from([1, 4]));
    assert!(jobs.ack(ack(&next)).await.unwrap().lost.is_empty());
    let last = take(&jobs, 1).await;
    assert_eq!(offsets(&last), [3]);
    assert!(jobs.ack(ack(&last)).await.unwrap().lost.is_empty());
    assert_eq!(jobs.status().queues[0].floor, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ack_unblocks_the_next_job_of_its_key_only_if_its_lease_is_valid() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, ["1", "2"].map(|payload| job(payload, "a", &[(IN_ORDER_HEADER, "key")]))).await;
    let first = jobs.work(work(10, 0), None).await.unwrap().0.leases;
    let wire::Ack { topic, group, leases, .. } = ack(&first);
    let nack = wire::Nack { topic, group, leases, ..Default::default() };
    let (again, _, late) = tokio::join!(take_one(&jobs), jobs.nack(nack), jobs.ack(ack(&first)));
    assert_eq!((again.0.as_str(), late.unwrap().lost.len()), ("1", 1));
    let acknowledged = async {
        jobs.ack(ack(&[again.1])).await.unwrap();
        jobs.status().queues[0].held
    };
    let ((next, _), held_count) = tokio::join!(take_one(&jobs), acknowledged);
    assert_eq!((next.as_str(), held_count), ("2", 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_one_key_does_not_block_other_keys() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let of = |key: &str| job(key, key, &[(IN_ORDER_HEADER, "key")]);
    for _ in 0..3 {
        put(&jobs, std::iter::repeat_with(|| of("busy")).take(8_000)).await;
    }
    put(&jobs, [of("other")]).await;
    assert_eq!(take_one(&jobs).await.0, "busy");
    assert_eq!(take_one(&jobs).await.0, "other");
    assert_eq!(jobs.status().queues[0].held, 23_999);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_job_is_not_delivered_and_gets_an_expired_result() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, [job("{\"job_id\":7}", "", &[(TTL_HEADER, "5000")]), job("lasting", "", &[])]).await;
    cluster.shared.now_ms.store(NOW + 5_000, Ordering::Relaxed);
    assert_eq!(take_one(&jobs).await.0, "lasting");
    let stored = async {
        loop {
            let answers = results(&answers).await;
            if let Some(answer) = answers.first() {
                return answer.clone();
            }
            tokio::task::yield_now().await;
        }
    };
    let stored = timeout(TIMEOUT, stored).await.unwrap();
    assert!(stored.contains("\"error\":\"EXPIRED: ") && stored.contains("\"job_id\":7"), "{stored}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_deadline_passed_while_the_cluster_was_off_does_not_run() {
    const NIGHT_MS: u64 = 14 * 3_600_000;
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("brief", "", &[(TTL_HEADER, "600000")]), job("lasting", "", &[])]).await;
    cluster.shared.now_ms.store(NOW + NIGHT_MS, Ordering::Relaxed);
    cluster.shared.held_back_ms.store(NIGHT_MS, Ordering::Relaxed);
    assert_eq!(take_one(&jobs).await.0, "lasting");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_cancelled_in_any_state_has_only_the_cancelled_result() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, [job("untouched", "", &[])]).await;
    // No group exists yet.
    assert!(cancel(&jobs, 0).await.unwrap().cancelled);
    let scheduled = job("scheduled", "", &[(DELAY_HEADER, "9000")]);
    put(&jobs, [scheduled, job("running", "", &[]), job("finished", "", &[]), job("waiting", "", &[])]).await;
    let (payload, running) = take_one(&jobs).await;
    assert_eq!(payload, "running");
    let (_, finished) = take_one(&jobs).await;
    result_of(&answers, &finished).await.unwrap();
    for (offset, is_cancelled) in [(1, true), (2, true), (3, false), (4, true)] {
        let known = cancel(&jobs, offset).await.unwrap();
        assert_eq!((known.state(), known.cancelled), (JobState::Done, is_cancelled), "job {offset}");
        assert_eq!(jobs.replica().machine.lock().state.jobs().is_cancelled(offset), is_cancelled, "job {offset}");
    }
    assert_eq!(code(result_of(&answers, &running).await), ErrorCode::Duplicate);
    assert_eq!(jobs.ack(ack(&[running])).await.unwrap().lost.len(), 1);
    assert!(cancel(&jobs, 2).await.unwrap().cancelled, "an earlier request cancelled it");
    cluster.shared.now_ms.store(NOW + 9_000, Ordering::Relaxed);
    put(&jobs, [job("next", "", &[])]).await;
    assert_eq!(take_one(&jobs).await.0, "next");
    let mut stored = results(&answers).await;
    stored.sort();
    assert_eq!(stored.pop().as_deref(), Some("{\"error\":\"CANCELLED: changed my mind\"}"));
    stored.dedup();
    assert_eq!((stored.len(), stored[0].as_str()), (2, "result of 3"));
    assert_eq!(code(cancel(&jobs, 77).await), ErrorCode::OffsetOutOfRange);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_is_cancelled_as_a_worker_asks_for_it_has_one_result() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    for offset in 0..60 {
        put(&jobs, [job("now or never", "", &[])]).await;
        let (known, leased) = tokio::join!(cancel(&jobs, offset), jobs.work(work(1, 0), None));
        assert!(known.unwrap().cancelled);
        for lease in leased.unwrap().0.leases {
            assert_eq!(code(result_of(&answers, &lease).await), ErrorCode::Duplicate);
        }
    }
    assert_eq!(results(&answers).await.len(), 60);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancellation_that_races_with_an_ack_reports_the_job_as_done() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    for offset in 0..60 {
        put(&jobs, [job("done", "", &[])]).await;
        let (_, lease) = take_one(&jobs).await;
        result_of(&answers, &lease).await.unwrap();
        let (settled, one, other) = tokio::join!(jobs.ack(ack(&[lease])), cancel(&jobs, offset), cancel(&jobs, offset));
        settled.unwrap();
        assert!(!one.unwrap().cancelled && !other.unwrap().cancelled);
    }
}

/// The retry is a duplicate, which must not be mistaken for a worker's result.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancellation_is_reported_even_if_writing_its_result_is_retried() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("running", "", &[]), job("waiting", "", &[]), job("late", "", &[(TTL_HEADER, "5000")])]).await;
    take_one(&jobs).await;
    for offset in [0, 1] {
        cluster.shared.lost_response_count.store(1, Ordering::Relaxed);
        assert!(cancel(&jobs, offset).await.unwrap().cancelled, "job {offset}");
    }
    cluster.shared.now_ms.store(NOW + 5_000, Ordering::Relaxed);
    assert!(is_idle(&jobs).await);
    assert!(!cancel(&jobs, 2).await.unwrap().cancelled, "it had already expired");
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    for (offset, is_cancelled) in [(0, true), (1, true), (2, false)] {
        assert_eq!(cancel(&jobs, offset).await.unwrap().cancelled, is_cancelled, "job {offset}");
    }
}

/// Several groups each run all jobs. A job is cancelled after one group has started or finished it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_is_not_delivered_to_any_group() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, ["first", "running", "half done", "other"].map(|payload| job(payload, "", &[]))).await;
    let ask = async |group: &str, count| {
        let request = wire::Work { group: group.to_owned(), ..work(count, 0) };
        jobs.work(request, None).await.unwrap().0.leases.iter().map(|lease| lease.offset).collect::<Vec<_>>()
    };
    assert_eq!(ask("second", 1).await, [0]);
    jobs.add_group("g", true).await.unwrap();
    let held = take(&jobs, 3).await;
    result_of(&answers, &held[2]).await.unwrap();
    assert!(jobs.ack(ack(&held[2..])).await.unwrap().lost.is_empty());
    for offset in [1, 2] {
        assert!(cancel(&jobs, offset).await.unwrap().cancelled, "job {offset}");
        let is_done = async || describe(&jobs, offset).await.state() == JobState::Done;
        timeout(TIMEOUT, async { while !is_done().await {} }).await.expect("the job is done once its result is stored");
    }
    jobs.add_group("third", true).await.unwrap();
    assert_eq!((ask("second", 4).await, ask("third", 4).await), (vec![3], vec![0, 3]));
    let mut stored = results(&answers).await;
    stored.sort();
    assert_eq!(stored.len(), 3, "{stored:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submissions_with_the_same_job_id_are_one_job() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let order = |payload: &str| job(payload, "", &[(JOB_ID_HEADER, "order-17")]);
    assert!(put(&jobs, [order("first")]).await.known.is_empty());
    let again = put(&jobs, [job("other", "", &[]), order("second")]).await;
    assert_eq!(again.known, [wire::KnownJob { offset: 2, first: 0 }]);
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    assert_eq!(put(&jobs, [order("third")]).await.known[0].first, 0);
    assert_eq!([take_one(&jobs).await.0, take_one(&jobs).await.0], ["first", "other"]);
    assert!(is_idle(&jobs).await);
    let known = describe(&jobs, 2).await;
    assert_eq!((known.offset, known.job_id.as_str(), known.state()), (0, "order-17", JobState::Running));
    let ended = cancel(&jobs, 2).await.unwrap();
    assert_eq!((ended.offset, ended.cancelled), (0, true), "both submissions refer to the same job");
    assert!(cancel(&jobs, 0).await.unwrap().cancelled, "an earlier request cancelled it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_queue_delivers_nothing_until_it_is_resumed() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("one", "", &[]), job("two", "", &[])]).await;
    let held = take(&jobs, 1).await;
    let pause = |group: &str, paused| wire::QueuePause { group: group.into(), paused };
    jobs.pause(&pause("", true)).await.unwrap();
    assert_eq!(jobs.status().paused, [""]);
    assert!(is_idle(&jobs).await && jobs.status().queues[0].paused);
    assert!(jobs.ack(ack(&held)).await.unwrap().lost.is_empty(), "leased jobs can be finished while paused");
    let waiting = take_one(&jobs);
    let (woken, ()) = tokio::join!(waiting, async { jobs.pause(&pause("", false)).await.unwrap() });
    assert_eq!(woken.0, "two");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_is_retried_once_or_dropped() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let dead = cluster.leader(DEAD).await;
    put(&jobs, [job("poison", "", &[(PRIORITY_HEADER, "3"), (JOB_ID_HEADER, "x")]), job("worse", "", &[])]).await;
    let dead_lettered = async {
        while dead.status().committed < 2 {
            let leased = jobs.work(work(2, 100), None).await.unwrap().0.leases;
            if !leased.is_empty() {
                let wire::Ack { topic, group, leases, .. } = ack(&leased);
                jobs.nack(wire::Nack { topic, group, leases, ..Default::default() }).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, dead_lettered).await.unwrap();
    let of = async |offset: u64| {
        let (_, batches) = dead.fetch(wire::Fetch { offset, ..Default::default() }).await.unwrap();
        payloads(&batches).into_iter().find(|(at, _)| *at == offset).unwrap().1
    };
    let (poison, worse) = if of(0).await == "poison" { (0, 1) } else { (1, 0) };
    // The response is lost, so the request is retried.
    cluster.shared.lost_response_count.store(1, Ordering::Relaxed);
    dead.retry_or_drop_dead_letters(&[poison], Some(JOBS)).await.unwrap_err();
    let (handled, _) = dead.retry_or_drop_dead_letters(&[poison], Some(JOBS)).await.unwrap();
    assert_eq!((handled.count, handled.jobs.len()), (1, 0));
    assert_eq!(dead.retry_or_drop_dead_letters(&[worse, 9], None).await.unwrap().0.count, 1);
    assert_eq!(dead.retry_or_drop_dead_letters(&[0, 1], Some(JOBS)).await.unwrap().0.count, 0);
    let letters = dead.dead_letters().unwrap();
    assert_eq!((letters.end, letters.handled), (2, vec![wire::OffsetRange { first: 0, count: 2, attempt: 0 }]));
    let (payload, lease) = take_one(&jobs).await;
    assert_eq!((payload.as_str(), lease.attempt), ("poison", 1));
    let (_, batches) = jobs.fetch(wire::Fetch { offset: lease.offset, ..Default::default() }).await.unwrap();
    let stamps = decode_stamps(&batches[0].stamps, 1).unwrap().unwrap();
    let stamp = stamps.at(0).unwrap();
    assert_eq!((stamp.cause().topic.as_str(), stamp.cause().offset), (DEAD, poison));
    assert_eq!(stamp.job.map(|job| (job.priority, job.retry_of)), Some((3, Some(0))));
    assert!(is_idle(&jobs).await);
}

/// Jobs scheduled for next month start the log. Ten times the topic's size limit is then written, in fewer jobs than
/// are scheduled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_delay_does_not_block_retention() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, (0..1_000).map(|_| job("next month", "", &[(DELAY_HEADER, "2592000000")]))).await;
    let mut random = 1u64;
    for at in 0..120 {
        let text: String = (0..100_000)
            .map(|_| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                char::from((random >> 56) as u8 % 94 + 33)
            })
            .collect();
        let written = async {
            loop {
                match jobs.produce(produce_to(JOBS), batch([job(&text, "", &[])])).await {
                    Ok(_) => return,
                    Err(failure) if failure.code() == ErrorCode::TopicFull && at > 0 => tokio::task::yield_now().await,
                    Err(failure) => panic!("{failure:?}"),
                }
            }
        };
        timeout(TIMEOUT, written).await.expect("the topic takes records again");
        let leases = take(&jobs, 1).await;
        assert!(jobs.ack(ack(&leases)).await.unwrap().lost.is_empty());
    }
    assert!(trimmed(&jobs).await >= 1_000);
    assert_eq!(describe(&jobs, 0).await.state(), JobState::Scheduled);
    cluster.shared.now_ms.store(NOW + 2_592_000_000, Ordering::Relaxed);
    let (payload, lease) = take_one(&jobs).await;
    assert_eq!(payload, "next month");
    result_of(&answers, &lease).await.unwrap();
    let stamps = decode_stamps(&drain(&answers).await[0].stamps, 1).unwrap().unwrap();
    assert_eq!(stamps.at(0).unwrap().first, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_jobs_are_not_rewritten_when_they_fill_most_of_the_log() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let mut random = StdRng::seed_from_u64(1);
    let mut large = || (0..100_000).map(|_| char::from(random.random_range(33..127u8))).collect::<String>();
    let later = [(DELAY_HEADER, "2592000000")];
    let first = [job(&large(), "", &later), job("plain", "", &[])];
    put(&jobs, first).await;
    assert!(jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap().lost.is_empty());
    let mut count = 2;
    while jobs.produce(produce_to(JOBS), batch([job(&large(), "", &later)])).await.is_ok() {
        count += 1;
    }
    // Each rejected write wakes the scheduler to look for space.
    for _ in 0..200 {
        count += u64::from(jobs.produce(produce_to(JOBS), batch([job("", "", &later)])).await.is_ok());
        assert!(is_idle(&jobs).await);
    }
    assert!(jobs.status().committed <= 3 * count, "{} records for {count} jobs", jobs.status().committed);
}

/// A group is paused before its first job, while another group works and lets retention advance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_group_holds_retention_once_it_has_polled() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("first", "", &[])]).await;
    jobs.pause(&wire::QueuePause { group: "late".into(), paused: true }).await.unwrap();
    let late = |wait_ms| jobs.work(wire::Work { group: "late".into(), ..work(1, wait_ms) }, None);
    assert!(late(0).await.unwrap().0.leases.is_empty());
    jobs.add_group("g", false).await.unwrap();
    assert!(jobs.ack(ack(&take(&jobs, 1).await)).await.unwrap().lost.is_empty());
    assert!(jobs.full_status().holders.iter().any(|holder| holder.name == "late" && holder.floor == 0));
    assert_eq!(describe(&jobs, 0).await.state(), JobState::Waiting);
    jobs.pause(&wire::QueuePause { group: "late".into(), paused: false }).await.unwrap();
    assert_eq!(late(20_000).await.unwrap().0.leases[0].offset, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_by_job_returns_only_the_results_of_those_jobs() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, (0..4).map(|at| job(&at.to_string(), "", &[]))).await;
    let leases = take(&jobs, 4).await;
    for lease in &leases[..2] {
        result_of(&answers, lease).await.unwrap();
    }
    let fetch = |offset, wait_ms| wire::Fetch { offset, wait_ms, jobs: vec![3], ..Default::default() };
    let (fetched, none) = answers.fetch(fetch(0, 0)).await.unwrap();
    assert_eq!((fetched.next, none.len()), (2, 0));
    let ((_, found), _) = tokio::join!(async { answers.fetch(fetch(2, 20_000)).await.unwrap() }, async {
        result_of(&answers, &leases[2]).await.unwrap();
        result_of(&answers, &leases[3]).await.unwrap();
    });
    assert_eq!(payloads(&found), [(3, "result of 3".to_owned())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_expires_for_one_group_keeps_running_in_another() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    let brief = job("brief", "", &[(TTL_HEADER, "1000")]);
    put(&jobs, [brief.clone(), brief, job("plain", "", &[])]).await;
    let begun = take(&jobs, 2).await;
    cluster.shared.now_ms.store(NOW + 2_000, Ordering::Relaxed);
    jobs.add_group("late", true).await.unwrap();
    let (late, _) = jobs.work(wire::Work { group: "late".into(), ..work(9, 20_000) }, None).await.unwrap();
    assert_eq!(late.leases.len(), 1);
    assert!(cancel(&jobs, 1).await.unwrap().cancelled);
    for batch in drain(&answers).await {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).unwrap().unwrap();
        assert!(stamps.iter().all(|stamp| stamp.offset == 1), "job 0 must get its worker's result");
    }
    result_of(&answers, &begun[0]).await.unwrap();
}

/// Each round races an ack and a waiting worker with three uncommitted jobs, of which only the last may be delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_worker_gets_no_job_that_turns_out_to_be_delayed_or_a_duplicate() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("first", "", &[(JOB_ID_HEADER, "id")])]).await;
    let mut last = take_one(&jobs).await.1;
    for round in 0..60 {
        let others = [job("duplicate", "", &[(JOB_ID_HEADER, "id")]), job("delayed", "", &[(DELAY_HEADER, "60000")])];
        let records = others.into_iter().skip(round % 3).chain([job(&round.to_string(), "", &[])]);
        let puts = futures_util::future::join_all(records.map(|record| put(&jobs, [record])));
        let (acked, (payload, lease), _) = tokio::join!(jobs.ack(ack(&[last])), take_one(&jobs), puts);
        assert_eq!((payload, lease.attempt, acked.unwrap().lost.len()), (round.to_string(), 1, 0));
        last = lease;
    }
    assert!(is_idle(&jobs).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_gets_only_its_job_of_a_compressed_batch() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, (0..2_000).map(|number| job(&format!("{number:>100}"), "", &[]))).await;
    assert_eq!(drain(&jobs).await[0].header.compression, Compression::Lz4);
    let (_, batches) = jobs.work(work(1, 20_000), None).await.unwrap();
    assert_eq!(payloads(&batches), [(0, format!("{:>100}", 0))]);
}

/// On one thread, all results of a call are queued before the proposer runs.
#[tokio::test]
async fn results_that_are_queued_together_share_an_entry_and_each_job_has_one() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put(&jobs, (0..6).map(|at| job(&at.to_string(), "", &[]))).await;
    let leases = take(&jobs, 6).await;
    let write_one = |job: &usize| {
        let mut builder = BatchBuilder::new();
        builder.push(&Record { payload: format!("result of {job}").into(), ..Default::default() }).unwrap();
        answers.produce(with_tokens(RESULTS, [leases[*job].token.clone()]), builder.build(Compression::None, None))
    };
    let write = async |jobs: &[usize]| {
        let outcomes = futures_util::future::join_all(jobs.iter().map(write_one)).await;
        let brief = |outcome: Result<wire::Produced, Error>| outcome.map(|ok| ok.base_offset).map_err(|why| why.code());
        outcomes.into_iter().map(brief).collect::<Vec<_>>()
    };
    assert_eq!(write(&[2, 0, 1, 0]).await, [Ok(0), Ok(1), Ok(2), Err(ErrorCode::Duplicate)]);
    assert_eq!(write(&[3, 1, 4]).await, [Ok(3), Err(ErrorCode::Duplicate), Ok(4)]);
    assert_eq!(results(&answers).await, [2, 0, 1, 3, 4].map(|job| format!("result of {job}")));
    let merged = drain(&answers).await.remove(0);
    merged.check_crcs().unwrap();
    assert_eq!(arqon_proto::cause_offsets(&merged.stamps).collect::<Vec<_>>(), [2, 0, 1]);
}
