//! Acknowledged writes and leases survive leader changes and restarts.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    NodeId, RetryLayer, WorkRequestId, wire,
    wire::{ErrorCode, list_offsets::At},
};
use arqon_raft::ProposeError;
use tokio::time::{sleep, timeout};

use super::{
    cluster::*,
    queue::{ack, put_jobs, result_of, take, work},
};
use crate::Partition;

/// Moves the leadership of `topic` to another node.
pub async fn move_leader(cluster: &Cluster, topic: &str) -> Partition {
    let old = cluster.leader(topic).await;
    let own = old.group().status().leader.unwrap();
    let successor = NodeId(own.0 % 3 + 1);
    let mut status = old.group().watch();
    timeout(TIMEOUT, async {
        while old.group().status().is_leader {
            old.group().transfer_leader(successor).await.unwrap();
            // A lagging successor does not take over, so retry.
            let _ = timeout(Duration::from_secs(2), status.wait_for(|status| !status.is_leader)).await;
        }
    })
    .await
    .unwrap();
    cluster.leader(topic).await
}

/// Retries a batch until it is known to be stored, as an SDK does.
pub async fn send(shared: &Arc<Shared>, at: u64) {
    let batch = batch_of((at * 2..at * 2 + 2).map(|at| format!("event {at}")), Some((1, at * 2)));
    loop {
        let leader = shared.leader(EVENTS).await;
        match leader.produce(produce_to(EVENTS), batch.clone()).await {
            Ok(_) => return,
            Err(cause) => match cause.code() {
                ErrorCode::Duplicate => return assert_eq!(cause.to_wire().duplicates.len(), 2),
                ErrorCode::NotLeader | ErrorCode::UnknownOutcome | ErrorCode::Overloaded => {
                    sleep(Duration::from_millis(u64::from(cause.retry_after_ms.max(5)))).await;
                }
                other => panic!("{other:?}: {}", cause.message),
            },
        }
    }
}

/// The leader is cut off while it transfers its leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_refuses_a_write_does_not_redirect_to_itself() {
    let cluster = Cluster::start(1).await;
    let refusal = ProposeError::NotLeader { leader: None };
    let failure = cluster.leader(EVENTS).await.replica().propose_error(&refusal, false).to_wire();
    assert_eq!((failure.code(), failure.leader_address.as_str()), (ErrorCode::NotLeader, ""));
    assert!(failure.retry_after_ms > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_that_resends_over_changes_of_leader_writes_each_event_once() {
    let cluster = Cluster::start(3).await;
    let shared = cluster.shared.clone();
    let sender = tokio::spawn(async move {
        for at in 0..300 {
            send(&shared, at).await;
        }
    });
    for _ in 0..3 {
        move_leader(&cluster, EVENTS).await;
    }
    timeout(Duration::from_secs(60), sender).await.unwrap().unwrap();
    let leader = cluster.leader(EVENTS).await;
    let wanted: Vec<_> = (0..600).map(|at| (at, format!("event {at}"))).collect();
    assert_eq!(payloads(&drain(&leader).await), wanted);
    for replica in cluster.replicas(EVENTS) {
        let mut readable = replica.group().readable();
        timeout(TIMEOUT, readable.wait_for(|readable| readable.next_offset.0 == 600)).await.unwrap().unwrap();
        assert_eq!(replica.machine_checkpoint(), leader.machine_checkpoint(), "replicas differ");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_survive_a_change_of_leader_and_no_job_is_handed_out_twice() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 10).await;
    let held = take(&jobs, 4).await;
    let short = wire::Work { lease_ms: 1_500, ..work(1, 0) };
    let (short, _) = jobs.work(short, None).await.unwrap();
    jobs.add_group("idle", true).await.unwrap();
    let waiting = {
        let other_group = wire::Work { group: "idle".into(), ..work(1, 30_000) };
        let jobs = jobs.clone();
        // Nothing is left for this group once it has had all jobs.
        let _ = jobs.work(wire::Work { group: "idle".into(), ..work(10, 0) }, None).await.unwrap();
        tokio::spawn(async move { jobs.work(other_group, None).await })
    };

    let next = move_leader(&cluster, JOBS).await;
    assert_ne!(next.group().replica(), jobs.group().replica());
    let redirected = timeout(TIMEOUT, waiting).await.unwrap().unwrap();
    assert_eq!(code(redirected), ErrorCode::NotLeader, "a worker must not wait at the old leader");
    assert_eq!(code(jobs.ack(ack(&held)).await), ErrorCode::NotLeader);

    let (rest, _) = next.work(work(100, 20_000), None).await.unwrap();
    assert_eq!(rest.leases.iter().map(|lease| lease.offset).collect::<Vec<_>>(), (5..10).collect::<Vec<_>>());
    let results = cluster.leader(RESULTS).await;
    for lease in held.iter().chain(&rest.leases) {
        result_of(&results, lease).await.unwrap();
    }
    assert!(next.ack(ack(&held)).await.unwrap().lost.is_empty());
    assert!(next.ack(ack(&rest.leases)).await.unwrap().lost.is_empty());
    // The lease of the silent worker expires on the new leader.
    let again = take(&next, 1).await;
    assert_eq!((again[0].offset, again[0].attempt), (short.leases[0].offset, 2));
    result_of(&results, &again[0]).await.unwrap();
    assert_eq!(code(result_of(&results, &short.leases[0]).await), ErrorCode::Duplicate);
    assert!(next.ack(ack(&again)).await.unwrap().lost.is_empty());
    let queue = next.status().queues.into_iter().find(|queue| queue.group == "g").unwrap();
    assert_eq!((queue.floor, queue.leased), (10, 0));
}

/// The leader stops right after granting jobs, and its response is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_redelivers_the_jobs_of_a_lost_response() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 2).await;
    let name = WorkRequestId::new(u64::MAX);
    let asked = |name: WorkRequestId| wire::Work { request: name.0, ..work(1, 20_000) };
    let (lost, _) = jobs.work(asked(name), None).await.unwrap();
    let others = take(&jobs, 1).await;
    let next = move_leader(&cluster, JOBS).await;
    let again =
        timeout(TIMEOUT, next.work(asked(name.next_retry(RetryLayer::ToNode)), None)).await.unwrap().unwrap().0.leases;
    assert_eq!((again[0].offset, again[0].attempt, again[0].begun), (lost.leases[0].offset, 2, 1));
    assert_eq!(next.ack(ack(&lost.leases)).await.unwrap().lost.len(), 1);
    assert!(next.ack(ack(&others)).await.unwrap().lost.is_empty());
}

/// A consumer has read further on the new leader and returns to the old one, which is isolated and does not know that
/// it was deposed. The old leader may answer NOT_LEADER, but must not report where the log starts or ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_report_an_offset_as_out_of_range() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader(EVENTS).await;
    let beyond = || wire::Fetch { offset: 7, ..Default::default() };
    let earliest = || wire::ListOffsets { at: Some(At::Earliest(true)), ..Default::default() };
    assert_eq!(code(leader.fetch(beyond()).await), ErrorCode::OffsetOutOfRange);
    assert_eq!(leader.list_offsets(earliest()).await.unwrap().offset, 0);
    let own = leader.group().status().leader.unwrap();
    for (_, host) in (1..).zip(&cluster.hosts).filter(|(node, _)| NodeId(*node) != own) {
        host.shutdown().await;
    }
    assert_eq!(code(timeout(TIMEOUT, leader.fetch(beyond())).await.unwrap()), ErrorCode::NotLeader);
    assert_eq!(code(timeout(TIMEOUT, leader.list_offsets(earliest())).await.unwrap()), ErrorCode::NotLeader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_report_a_job_as_missing() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader(JOBS).await;
    let describe = wire::DescribeJob { offset: 7, ..Default::default() };
    let cancel = wire::CancelJob { offset: 7, ..Default::default() };
    let codes = async || {
        let (described, cancelled) = tokio::join!(leader.describe_job(&describe), leader.cancel_job(&cancel));
        [code(described), code(cancelled)]
    };
    assert_eq!(codes().await, [ErrorCode::OffsetOutOfRange; 2]);
    let own = leader.group().status().leader.unwrap();
    for (_, host) in (1..).zip(&cluster.hosts).filter(|(node, _)| NodeId(*node) != own) {
        host.shutdown().await;
    }
    assert_eq!(timeout(TIMEOUT, codes()).await.unwrap(), [ErrorCode::NotLeader; 2]);
}

/// The new leader has the batch. After OUT_OF_ORDER from the deposed one, the producer would write it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_report_a_batch_as_unwritten() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader(EVENTS).await;
    let batch = |producer, sequence| batch_of(["x".to_owned()], Some((producer, sequence)));
    leader.produce(produce_to(EVENTS), batch(1, 0)).await.unwrap();
    let out_of_order = || leader.produce(produce_to(EVENTS), batch(1, 5));
    let unknown = || leader.produce(produce_to(EVENTS), batch(2, 5));
    assert_eq!(
        (code(out_of_order().await), code(unknown().await)),
        (ErrorCode::OutOfOrder, ErrorCode::UnknownProducer)
    );
    let own = leader.group().status().leader.unwrap();
    for (_, host) in (1..).zip(&cluster.hosts).filter(|(node, _)| NodeId(*node) != own) {
        host.shutdown().await;
    }
    assert_eq!(code(timeout(TIMEOUT, out_of_order()).await.unwrap()), ErrorCode::NotLeader);
    assert_eq!(code(timeout(TIMEOUT, unknown()).await.unwrap()), ErrorCode::NotLeader);
    assert_eq!(
        code(timeout(TIMEOUT, leader.produce(produce_to(EVENTS), batch(1, 0))).await.unwrap()),
        ErrorCode::Duplicate
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_producer_state_survive_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let events = cluster.leader(EVENTS).await;
    put_jobs(&jobs, 5).await;
    let held = take(&jobs, 2).await;
    let event = || batch_of(["once".into()], Some((1, 0)));
    events.produce(produce_to(EVENTS), event()).await.unwrap();
    let before = jobs.machine_checkpoint();
    drop((jobs, events));
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    let events = cluster.leader(EVENTS).await;
    assert_eq!(jobs.machine_checkpoint(), before);
    assert_eq!(code(events.produce(produce_to(EVENTS), event()).await), ErrorCode::Duplicate);
    let rest = take(&jobs, 3).await;
    assert!(rest.iter().all(|lease| lease.offset >= 2 && lease.attempt == 1));
    assert!(jobs.ack(ack(&held)).await.unwrap().lost.is_empty());
    assert_eq!(jobs.status().queues[0].floor, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_fails_waiting_requests() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let waiting = tokio::spawn({
        let jobs = jobs.clone();
        async move { jobs.work(work(1, 30_000), None).await }
    });
    // The ack is queued behind the worker's request, so the worker is waiting once it returns.
    put_jobs(&jobs, 1).await;
    let first = waiting.await.unwrap().unwrap().0;
    let waiting = tokio::spawn({
        let jobs = jobs.clone();
        async move { jobs.work(work(1, 30_000), None).await }
    });
    assert!(jobs.ack(ack(&first.leases)).await.unwrap().lost.is_empty());
    timeout(TIMEOUT, jobs.shutdown()).await.unwrap();
    assert_eq!(code(timeout(TIMEOUT, waiting).await.unwrap().unwrap()), ErrorCode::NotLeader);
    assert!(jobs.produce(produce_to(JOBS), batch_of(["late".into()], None)).await.is_err());
    assert!(jobs.work(work(1, 0), None).await.is_err());
}

impl Partition {
    fn machine_checkpoint(&self) -> bytes::Bytes {
        self.replica().machine.lock().state.checkpoint()
    }
}
