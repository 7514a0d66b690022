//! Job queues: each job is leased to one worker at a time and has one result.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, Record, RetryLayer, WorkRequestId, decode_stamps, limits, records,
    wire::{self, ErrorCode, Lease, LeaseRef},
};
use arqon_spine_core::{
    error::Error,
    operators::{DeadInstance, OperatorKey},
};
use tokio::time::{Instant, timeout};

use super::cluster::*;
use crate::{Operator, Partition, PollKind, WorkReply};

impl Partition {
    pub fn lease_jobs(&self, request: wire::Work, operator: Option<Operator>) -> impl Future<Output = WorkReply> {
        self.poll_jobs(request, operator, PollKind::Lease)
    }

    /// Leases jobs and confirms that the response was delivered.
    pub async fn work(
        &self,
        request: wire::Work,
        operator: Option<Operator>,
    ) -> Result<(wire::Leased, Vec<Batch>), Error> {
        let (leased, batches, receipt) = self.lease_jobs(request, operator).await?;
        receipt.confirm();
        Ok((leased, batches))
    }
}

pub fn work(job_count_max: u32, wait_ms: u32) -> wire::Work {
    wire::Work {
        topic: JOBS.into(),
        group: "g".into(),
        worker: "w".into(),
        jobs_max: job_count_max,
        wait_ms,
        ..Default::default()
    }
}

pub fn ack(leases: &[Lease]) -> wire::Ack {
    let leases = leases.iter().map(|lease| LeaseRef { offset: lease.offset, attempt: lease.attempt });
    wire::Ack { topic: JOBS.into(), group: "g".into(), leases: leases.collect(), ..Default::default() }
}

pub fn nack(leases: &[Lease], delay_ms: u32) -> wire::Nack {
    let ack = ack(leases);
    wire::Nack { topic: ack.topic, group: ack.group, leases: ack.leases, delay_ms, ..Default::default() }
}

pub async fn put_jobs(jobs: &Partition, count: u64) {
    let payloads = (0..count).map(|at| format!("{{\"job_id\":\"job-{at}\"}}"));
    jobs.produce(produce_to(JOBS), batch_of(payloads, None)).await.unwrap();
}

/// Takes jobs until there are `count`.
pub async fn take(jobs: &Partition, count: usize) -> Vec<Lease> {
    let mut out = Vec::new();
    while out.len() < count {
        let wanted = work((count - out.len()) as u32, 20_000);
        let (leased, batches) = timeout(TIMEOUT, jobs.work(wanted, None)).await.unwrap().unwrap();
        let offsets: BTreeSet<_> = payloads(&batches).into_iter().map(|(offset, _)| offset).collect();
        assert!(leased.leases.iter().all(|lease| offsets.contains(&lease.offset)), "a job came without its record");
        out.extend(leased.leases);
    }
    out
}

pub async fn result_of(results: &Partition, lease: &Lease) -> Result<wire::Produced, Error> {
    let request = with_tokens(RESULTS, [lease.token.clone()]);
    results.produce(request, batch_of([format!("result of {}", lease.offset)], None)).await
}

/// The expiry of an operator's only instance.
pub fn gone(operator_id: &str) -> DeadInstance {
    let operator_id = operator_id.to_owned();
    let instance = String::new();
    DeadInstance { key: OperatorKey { tenant: TENANT.into(), operator_id, instance }, others: Vec::new() }
}

fn offsets(leases: &[Lease]) -> Vec<(u64, u32)> {
    leases.iter().map(|lease| (lease.offset, lease.attempt)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_workers_share_the_jobs_and_each_has_one_result() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    let mut workers = tokio::task::JoinSet::new();
    for at in 0..8 {
        let jobs = jobs.clone();
        let results = results.clone();
        workers.spawn(async move {
            let operator = Operator {
                id: format!("op-{at}"),
                version: "1.2".into(),
                operator_type: "t".into(),
                is_approved: true,
                app: String::new(),
            };
            while jobs.status().queues.first().is_none_or(|queue| queue.floor < 300) {
                let request = wire::Work { worker: format!("w-{at}"), ..work(7, 100) };
                let (leased, _) = jobs.work(request, Some(operator.clone())).await.unwrap();
                for lease in &leased.leases {
                    assert_eq!(lease.attempt, 1);
                    result_of(&results, lease).await.unwrap();
                    assert_eq!(code(result_of(&results, lease).await), ErrorCode::Duplicate);
                }
                if !leased.leases.is_empty() {
                    assert!(jobs.ack(ack(&leased.leases)).await.unwrap().lost.is_empty());
                }
            }
        });
    }
    for _ in 0..3 {
        put_jobs(&jobs, 100).await;
    }
    timeout(TIMEOUT, async {
        while let Some(worker) = workers.join_next().await {
            worker.unwrap();
        }
    })
    .await
    .unwrap();

    let mut answered = BTreeSet::new();
    for batch in drain(&results).await {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).unwrap().unwrap();
        for stamp in stamps.iter() {
            let cause = stamp.cause();
            assert_eq!((cause.topic.as_str(), cause.operator_version.as_str()), (JOBS, "1.2"));
            assert!(answered.insert(cause.offset), "job {} has two results", cause.offset);
        }
    }
    assert_eq!(answered, (0..300).collect());
    let queue = &jobs.status().queues[0];
    assert_eq!((queue.floor, queue.next, queue.leased, queue.pending), (300, 300, 0, 0));
    assert_eq!(jobs.status().queues[0].floor, 300);
    assert_eq!(cluster.metrics.granted_count.load(Ordering::Relaxed), 300);
    assert_eq!(cluster.metrics.leased_count.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nacked_job_is_redelivered_after_its_delay_under_a_new_lease() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 3).await;
    let first = take(&jobs, 3).await;
    assert_eq!(offsets(&first), [(0, 1), (1, 1), (2, 1)]);
    // Longer than a slow machine needs to send the next request.
    let delay = Duration::from_secs(5);
    let started = Instant::now();
    jobs.nack(nack(&first[1..2], delay.as_millis() as u32)).await.unwrap();
    jobs.ack(ack(&first[..1])).await.unwrap();
    let (none, _) = jobs.work(work(5, 0), None).await.unwrap();
    assert!(none.leases.is_empty(), "the delay is not over");
    let again = take(&jobs, 1).await;
    assert_eq!(offsets(&again), [(1, 2)]);
    assert!(started.elapsed() >= delay);
    let settled = jobs.ack(ack(&first)).await.unwrap();
    let lost: BTreeSet<_> = settled.lost.iter().map(|lease| (lease.offset, lease.attempt)).collect();
    assert_eq!(lost, BTreeSet::from([(0, 1), (1, 1)]));
    assert_eq!(jobs.status().queues[0].floor, 1);
    assert!(jobs.ack(ack(&again)).await.unwrap().lost.is_empty());
    assert_eq!(jobs.status().queues[0].floor, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_expires_without_renewal_or_with_its_operator() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 3).await;
    // Much longer than a slow machine takes from one renewal to the next.
    let lease = Duration::from_secs(5);
    let short = |worker: &str| wire::Work { lease_ms: lease.as_millis() as u32, worker: worker.into(), ..work(1, 0) };
    let started = Instant::now();
    let (silent, _) = jobs.work(short("silent"), None).await.unwrap();
    let (busy, _) = jobs.work(short("busy"), None).await.unwrap();
    let granted = Instant::now();
    let op = Operator {
        id: "op".into(),
        version: "1".into(),
        operator_type: "t".into(),
        is_approved: true,
        app: String::new(),
    };
    let (owned, _) = jobs.work(work(1, 0), Some(op)).await.unwrap();
    assert_eq!(offsets(&[silent.leases.clone(), busy.leases.clone(), owned.leases].concat()), [(0, 1), (1, 1), (2, 1)]);

    jobs.expire_operator(&gone("another-op")).await;
    jobs.expire_operator(&gone("op")).await;
    let taken_over = take(&jobs, 1).await;
    assert_eq!(offsets(&taken_over), [(2, 2)]);

    let renew = ack(&busy.leases);
    let renew = wire::Renew { topic: renew.topic, group: renew.group, leases: renew.leases, ..Default::default() };
    let again = async {
        loop {
            let renewed = jobs.renew(renew.clone(), 0).await.expect("a renewal is answered");
            assert!(renewed.lost.is_empty());
            let (leased, _) = jobs.work(work(1, 100), None).await.expect("a request for jobs is answered");
            if !leased.leases.is_empty() {
                break leased.leases;
            }
        }
    };
    let again = timeout(TIMEOUT, again).await.expect("the job of the silent worker is redelivered");
    assert_eq!(offsets(&again), [(0, 2)]);
    assert!(started.elapsed() >= lease);
    tokio::time::sleep_until(granted + lease).await;
    assert!(jobs.ack(ack(&busy.leases)).await.unwrap().lost.is_empty(), "the renewed lease still holds");
    assert_eq!(cluster.metrics.expired_count.load(Ordering::Relaxed), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_without_attempts_left_is_dead_lettered_once_with_its_one_result() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    let dead = cluster.leader(DEAD).await;
    // The responses to the first writes are lost, so dead-lettering is retried.
    cluster.shared.lost_response_count.store(3, Ordering::Relaxed);
    put_jobs(&jobs, 2).await;
    let first = take(&jobs, 2).await;
    jobs.nack(nack(&first, 0)).await.unwrap();
    let second = take(&jobs, 2).await;
    assert_eq!(offsets(&second), [(0, 2), (1, 2)]);
    // One of them has a result and only its ack is missing.
    result_of(&results, &second[1]).await.unwrap();
    jobs.nack(wire::Nack { reason: "no such colour".into(), ..nack(&second, 0) }).await.unwrap();

    let mut readable = jobs.group().readable();
    timeout(TIMEOUT, async {
        while jobs.status().queues[0].floor < 2 {
            readable.changed().await.unwrap();
        }
    })
    .await
    .unwrap();
    assert_eq!(code(result_of(&results, &second[0]).await), ErrorCode::Duplicate);
    let (none, _) = jobs.work(work(5, 0), None).await.unwrap();
    assert!(none.leases.is_empty());

    let mut letters = Vec::new();
    for batch in drain(&dead).await {
        records(&batch, |_, record| {
            letters.push((
                String::from_utf8(record.payload.to_vec()).unwrap(),
                record.header("arqonbus-dead-reason").map(str::to_owned),
            ));
            Ok::<_, DecodeError>(())
        })
        .unwrap();
    }
    letters.sort();
    let expected = "2 attempts without an ack; attempt 1: given back without a reason; attempt 2: no such colour";
    let reason = Some(expected.to_owned());
    assert_eq!(letters, [(r#"{"job_id":"job-0"}"#.to_owned(), reason)], "the finished job must not be retried");
    let mut answers: Vec<_> = payloads(&drain(&results).await).into_iter().map(|(_, payload)| payload).collect();
    answers.sort();
    assert_eq!(
        answers,
        ["result of 1".to_owned(), format!("{{\"error\":\"DEAD_LETTERED: {expected}\",\"job_id\":\"job-0\"}}")]
    );
    // Only the broker can write dead letters.
    let forged = dead.produce(with_tokens(DEAD, [second[0].token.clone()]), batch_of(["x".into()], None)).await;
    assert_eq!(code(forged), ErrorCode::ValidationError);
}

/// A worker with several leased jobs is repeatedly killed while it runs the first. The other jobs must not be
/// dead-lettered with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_started_deliveries_count_as_attempts() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 3).await;
    let op = Operator {
        id: "op".into(),
        version: "1".into(),
        operator_type: "t".into(),
        is_approved: true,
        app: String::new(),
    };
    let renew = |leases: &[Lease], unstarted: &[Lease]| {
        let wire::Ack { topic, group, leases, .. } = ack(leases);
        let unstarted = ack(unstarted).leases;
        wire::Renew { topic, group, leases, unstarted, only_tells: true, ..Default::default() }
    };
    let summary = |leases: &[Lease]| leases.iter().map(|lease| (lease.offset, lease.begun)).collect::<Vec<_>>();
    let take = async || timeout(TIMEOUT, jobs.work(work(3, 20_000), Some(op.clone()))).await.unwrap().unwrap().0.leases;
    let first = take().await;
    assert_eq!(summary(&first), [(0, 1), (1, 1), (2, 1)]);
    jobs.renew(renew(&first, &first), 0).await.unwrap();
    jobs.renew(renew(&first[..1], &[]), 0).await.unwrap();
    // A delayed report from before the first job started.
    jobs.renew(renew(&first, &first), 0).await.unwrap();
    jobs.expire_operator(&gone("op")).await;
    let mut held = take().await;
    assert_eq!(summary(&held), [(0, 2), (1, 1), (2, 1)]);
    for _ in 0..5 {
        jobs.nack(wire::Nack { unstarted: true, ..nack(&held, 0) }).await.unwrap();
        held = take().await;
        assert_eq!(summary(&held), [(0, 2), (1, 1), (2, 1)]);
    }
    // Without a report all jobs count as started, and the first has no attempts left.
    jobs.expire_operator(&gone("op")).await;
    held = take().await;
    assert_eq!(summary(&held), [(1, 2), (2, 2)]);
    assert!(jobs.ack(ack(&held)).await.unwrap().lost.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_poll_is_granted_no_job() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    for _ in 0..5 {
        let mut gone = Box::pin(jobs.work(work(1, 30_000), None));
        assert!(futures_util::poll!(&mut gone).is_pending());
    }
    let (one, _) = tokio::join!(take(&jobs, 1), put_jobs(&jobs, 1));
    assert_eq!(offsets(&one), [(0, 1)]);
}

/// A response with jobs is lost, and the worker either resends its request or is gone. The jobs are redelivered without
/// waiting for their leases to expire, and no attempt is used up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_that_never_reached_their_worker_are_redelivered_immediately() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 3).await;
    let named = |name: WorkRequestId| wire::Work { request: name.0, ..work(3, 20_000) };
    let take = async |request| timeout(TIMEOUT, jobs.work(request, None)).await.unwrap().unwrap().0.leases;
    let summary = |leases: &[Lease]| leases.iter().map(|lease| (lease.attempt, lease.begun)).collect::<Vec<_>>();

    // The connection ended before the answer was sent.
    drop(timeout(TIMEOUT, jobs.lease_jobs(work(3, 20_000), None)).await.unwrap().unwrap());
    let first = WorkRequestId::new(1);
    let lost = take(named(first)).await;
    assert_eq!(summary(&lost), [(2, 1); 3]);

    // The connection closed while the response was in transit.
    let again = first.next_retry(RetryLayer::ToNode);
    let held = take(named(again)).await;
    assert_eq!(summary(&held), [(3, 1); 3]);
    assert_eq!(jobs.ack(ack(&lost)).await.unwrap().lost.len(), 3, "no job has two leases");
    // Neither another worker's resent request nor a delayed one revokes these leases.
    for other in [WorkRequestId::new(1 << 40).next_retry(RetryLayer::Worker), first.next_retry(RetryLayer::ToNode)] {
        assert!(jobs.work(wire::Work { wait_ms: 0, ..named(other) }, None).await.unwrap().0.leases.is_empty());
    }
    assert!(jobs.ack(ack(&held[..1])).await.unwrap().lost.is_empty());

    // The worker abandons the request.
    let release = wire::Work { jobs_max: 0, ..named(first.max_retry_id(RetryLayer::ToNode)) };
    assert!(take(release).await.is_empty());
    let held = take(named(WorkRequestId::new(2 << 40))).await;
    assert_eq!(summary(&held), [(4, 1); 2]);

    // One job has started. The other is only prefetched when the worker's connection closes.
    let wire::Ack { topic, group, leases, .. } = ack(&held);
    let unstarted = vec![leases[1]];
    jobs.renew(wire::Renew { topic, group, leases, unstarted, only_tells: true, ..Default::default() }, 7)
        .await
        .unwrap();
    jobs.disconnected(7);
    let next = take(work(3, 20_000)).await;
    assert_eq!((next[0].offset, summary(&next)), (held[1].offset, vec![(5, 1)]));
    assert!(jobs.ack(ack(&held[..1])).await.unwrap().lost.is_empty(), "a started job keeps its lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_stops_granting_and_rejects_waiting_workers() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 1).await;
    let undelivered = timeout(TIMEOUT, jobs.lease_jobs(work(1, 20_000), None)).await.unwrap().unwrap();
    let mut waiting = Box::pin(jobs.work(work(1, 30_000), None));
    assert!(futures_util::poll!(&mut waiting).is_pending());
    drop(undelivered);
    timeout(TIMEOUT, jobs.stop_leasing()).await.unwrap();
    let failure = timeout(TIMEOUT, waiting).await.unwrap().unwrap_err();
    assert_eq!((failure.code(), failure.to_wire().leader_address.as_str()), (ErrorCode::NotLeader, ""));
    assert_eq!(code(jobs.work(work(1, 0), None).await), ErrorCode::NotLeader);
    let queue = jobs.status().queues.remove(0);
    assert_eq!((queue.leased, queue.pending), (0, 1), "the next leader has nothing to wait for");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_is_limited_to_the_response_size() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    // The usual size limit would trim these jobs, because no group holds them yet.
    jobs.configure(&facts(wire::TopicConfig { retention_bytes: 0, ..topic(JOBS) }));
    for at in 0..12u8 {
        let mut builder = BatchBuilder::new();
        builder.push(&Record { payload: vec![at; 1 << 20].into(), ..Default::default() }).unwrap();
        jobs.produce(produce_to(JOBS), builder.build(Compression::None, None)).await.unwrap();
    }
    let (first, batches) = jobs.work(work(100, 0), None).await.unwrap();
    let size: usize = batches.iter().map(|batch: &Batch| batch.header.batch_size()).sum();
    assert!(size <= limits::FETCH_SIZE_MAX && first.leases.len() == 7, "{size} bytes, {} jobs", first.leases.len());
    let (second, _) = jobs.work(work(100, 0), None).await.unwrap();
    assert_eq!(second.leases.iter().map(|lease| lease.offset).collect::<Vec<_>>(), (7..12).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_worker_request_is_rejected_with_its_field() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let failure = [
        ("group", wire::Work { group: String::new(), ..work(1, 0) }),
        ("worker", wire::Work { worker: "a b".into(), ..work(1, 0) }),
        ("jobs_max", work(0, 0)),
    ];
    for (field, request) in failure {
        assert_eq!(jobs.work(request, None).await.unwrap_err().field, field);
    }
    assert_eq!(jobs.ack(ack(&[])).await.unwrap_err().field, "leases");
    let lease = Lease { offset: 3, attempt: 1, ..Default::default() };
    assert_eq!(jobs.nack(nack(std::slice::from_ref(&lease), u32::MAX)).await.unwrap_err().field, "delay_ms");
    assert_eq!(jobs.ack(ack(&[lease])).await.unwrap().lost.len(), 1);
    for at in 0..limits::QUEUE_GROUP_COUNT_MAX {
        assert!(jobs.add_group(&format!("g{at}"), true).await.unwrap());
    }
    assert_eq!(jobs.add_group("g", true).await.unwrap_err().field, "group");
    assert_eq!(jobs.work(work(1, 0), None).await.unwrap_err().field, "group");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_prefers_to_end_at_a_batch_boundary() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    for _ in 0..4 {
        put_jobs(&jobs, 6).await;
    }
    let work_some = async |job_count_max| {
        let (leased, batches) = jobs.work(work(job_count_max, 20_000), None).await.unwrap();
        (leased.leases.len(), batches.len())
    };
    // A grant stops at a batch boundary only if it has at least half of the requested jobs.
    assert_eq!(work_some(4).await, (4, 1));
    assert_eq!(work_some(5).await, (5, 2));
    assert_eq!(work_some(5).await, (3, 1));
    assert_eq!(work_some(100).await, (12, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_read_from_disk_reach_two_groups_complete_and_in_order() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    // No group holds these jobs yet, so size retention would drop them.
    jobs.configure(&facts(wire::TopicConfig { retention_bytes: 0, ..topic(JOBS) }));
    let big = "j".repeat(128 << 10);
    // More than the log keeps in memory.
    let count = 2 * limits::RECENT_SIZE_MAX / big.len();
    for first in (0..count).step_by(4) {
        let payloads = (first..first + 4).map(|at| format!("{at} {big}"));
        jobs.produce(produce_to(JOBS), batch_of(payloads, None)).await.unwrap();
    }
    assert!(!jobs.group().log().is_recent(arqon_proto::Offset(0)));
    for group in ["g", "h"] {
        jobs.add_group(group, false).await.unwrap();
    }
    let mut seen = [0, 0];
    while seen[0] < count as u64 {
        for (group, next) in ["g", "h"].into_iter().zip(&mut seen) {
            let request = wire::Work { group: group.into(), ..work(30, 20_000) };
            let (leased, batches) = timeout(TIMEOUT, jobs.work(request, None)).await.unwrap().unwrap();
            let payloads = payloads(&batches);
            for lease in &leased.leases {
                let (_, payload) = payloads.iter().find(|(offset, _)| *offset == lease.offset).unwrap();
                assert_eq!((lease.offset, payload.starts_with(&format!("{next} j"))), (*next, true));
                *next += 1;
            }
            let ack = wire::Ack { group: group.into(), ..ack(&leased.leases) };
            assert!(jobs.ack(ack).await.unwrap().lost.is_empty());
        }
    }
    assert_eq!(seen, [count as u64; 2]);
}
