//! Retention deletes the same segments on every replica, and never those that a queue still needs.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{
    JoinedJobs, Offset, Record,
    wire::{self, ErrorCode},
};
use arqon_spine_core::error::Error;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, EVENTS, JOBS, RESULTS, Received, TIMEOUT, batch_of, code, drain, facts, produce_to, topic},
    jobs::{put, take_one},
    queue::{ack, put_jobs, result_of, take},
};
use crate::{Partition, PartitionSpec, Replays, TrimBefore};

/// Writes `count` incompressible records of 100 kB, to fill segments.
pub async fn fill(partition: &Partition, topic: &str, count: u64) {
    try_fill(partition, topic, count).await.unwrap();
}

pub async fn try_fill(partition: &Partition, topic: &str, count: u64) -> Result<(), Error> {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..count {
        let text: String = (0..100_000).map(|_| char::from(random.next_u32() as u8 % 94 + 33)).collect();
        partition.produce(produce_to(topic), batch_of([text], None)).await?;
    }
    Ok(())
}

pub async fn trimmed(partition: &Partition) -> u64 {
    let moved = async {
        loop {
            match partition.status().log_start {
                0 => sleep(Duration::from_millis(20)).await,
                start => return start,
            }
        }
    };
    timeout(TIMEOUT, moved).await.expect("the log is trimmed in time")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn size_retention_trims_every_replica_and_fetches_report_the_log_start() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(EVENTS).await;
    fill(&leader, EVENTS, 60).await;
    let mut starts = Vec::new();
    for replica in cluster.replicas(EVENTS) {
        starts.push(trimmed(&replica).await);
    }
    assert_eq!(starts, vec![starts[0]; 3], "the log start is the same everywhere");
    let gone = leader.fetch(wire::Fetch { offset: 0, ..Default::default() }).await;
    assert_eq!(gone.as_ref().unwrap_err().to_wire().log_start, starts[0]);
    assert_eq!(code(gone), ErrorCode::OffsetOutOfRange);
    let (_, kept) = leader.fetch(wire::Fetch { offset: starts[0], ..Default::default() }).await.unwrap();
    assert_eq!(kept[0].header.base_offset.0, starts[0]);
    drop(leader);
    cluster.restart().await;
    let leader = cluster.leader(EVENTS).await;
    assert!(leader.status().log_start >= starts[0], "the log start does not go back");
    assert_eq!(leader.status().committed, 60);
}

/// A worker keeps one job leased while producers fill the topic. The error names the hold, and writes resume as soon as
/// it is released.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_topic_names_the_holding_group_and_recovers_when_it_advances() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let known = batch_of(["known".to_owned()], Some((9, 0)));
    jobs.produce(produce_to(JOBS), known.clone()).await.unwrap();
    let held = take(&jobs, 1).await;
    let mut failure = None;
    for _ in 0..200 {
        if let Err(error) = try_fill(&jobs, JOBS, 1).await {
            failure = Some(error);
            break;
        }
    }
    let failure = failure.expect("a limit of 1 MiB is reached");
    assert_eq!((failure.code(), failure.field.as_str()), (ErrorCode::TopicFull, JOBS));
    assert!(failure.message.contains("a.jobs/0") && failure.message.contains("queue group \"g\""), "{failure:?}");
    assert!(failure.message.contains("to offset 0") && failure.retry_after_ms > 0, "{failure:?}");
    assert!(failure.message.contains("`arqon group delete a.jobs g`"), "{failure:?}");
    let status = jobs.full_status();
    let holder = &status.holders[0];
    assert_eq!((holder.kind.as_str(), holder.name.as_str(), holder.floor), ("queue", "g", 0));
    assert_eq!((holder.records, holder.size), (status.committed, status.size));
    assert_eq!((status.log_start, status.refuses.as_str()), (0, failure.message.as_str()));
    // A retry of a stored batch is still reported as a duplicate.
    assert_eq!(code(jobs.produce(produce_to(JOBS), known).await), ErrorCode::Duplicate);
    // All other jobs are settled; the first one still holds everything.
    let rest = take(&jobs, status.committed as usize - 1).await;
    assert!(jobs.ack(ack(&rest)).await.unwrap().lost.is_empty());
    assert_eq!(code(try_fill(&jobs, JOBS, 1).await), ErrorCode::TopicFull);
    assert!(jobs.ack(ack(&held)).await.unwrap().lost.is_empty());
    fill(&jobs, JOBS, 1).await;
    assert!(trimmed(&jobs).await <= status.committed);
    assert_eq!(jobs.full_status().refuses, "");
}

/// An abandoned group has a job that it never settles, and the administrator deletes the group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_topic_recovers_when_the_holding_group_is_deleted() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 1).await;
    let held = take(&jobs, 1).await;
    while try_fill(&jobs, JOBS, 1).await.is_ok() {}
    let failure = jobs.delete_group("g", false, false).await.unwrap_err();
    assert_eq!((failure.code(), failure.field.as_str()), (ErrorCode::ValidationError, "group"));
    assert!(failure.message.contains("1 jobs are leased"), "{failure:?}");
    assert!(jobs.delete_group("g", true, true).await.unwrap());
    assert_eq!(code(try_fill(&jobs, JOBS, 1).await), ErrorCode::TopicFull, "a dry run changes nothing");
    assert!(!jobs.delete_group("other", false, false).await.unwrap());
    assert!(jobs.delete_group("g", true, false).await.unwrap());
    fill(&jobs, JOBS, 1).await;
    assert_eq!(jobs.ack(ack(&held)).await.unwrap().lost.len(), 1, "its leases are gone");
    assert!(jobs.full_status().queues.is_empty());
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    assert!(jobs.full_status().queues.is_empty(), "it stays deleted");
    cluster.leader(RESULTS).await;
    let again = take(&jobs, 1).await;
    assert_eq!(
        (again[0].offset, again[0].attempt),
        (jobs.status().log_start, 1),
        "a re-created group starts at the log start"
    );
}

/// Producers are deployed before the first worker, and the topic has a size limit. Every acknowledged job is still
/// there when the worker starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unworked_jobs_block_size_retention() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let by_age = wire::TopicConfig { retention_ms: 3_600_000, ..topic(JOBS) };
    let keeping = PartitionSpec { keeps_unworked: true, ..facts(by_age) };
    jobs.configure(&keeping);
    let mut written = 0;
    let failure = loop {
        match try_fill(&jobs, JOBS, 1).await {
            Ok(()) => written += 1,
            Err(failure) => break failure,
        }
    };
    assert_eq!(failure.code(), ErrorCode::TopicFull);
    for part in ["no worker has received", "start a worker", "`arqon topic alter a.jobs --unworked-jobs drop`"] {
        assert!(failure.message.contains(part), "{failure:?}");
    }
    let status = jobs.full_status();
    let holder = &status.holders[0];
    assert_eq!((holder.kind.as_str(), holder.floor, holder.records), ("unworked", 0, written));
    // The first worker receives all of them, and its group takes over the hold.
    let taken = take(&jobs, written as usize).await;
    assert_eq!((taken[0].offset, jobs.full_status().holders[0].kind.as_str()), (0, "queue"));
    jobs.delete_group("g", true, false).await.unwrap();
    assert_eq!(code(try_fill(&jobs, JOBS, 1).await), ErrorCode::TopicFull);
    assert_eq!(jobs.full_status().dropped_unworked, 0);
    // Age retention still drops them, and counts them.
    cluster.shared.now_ms.fetch_add(7_200_000, Ordering::Relaxed);
    let start = trimmed(&jobs).await;
    let dropped = async {
        while jobs.full_status().dropped_unworked < start {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, dropped).await.expect("the dropped jobs are counted");
    // An explicit trim drops them too.
    while try_fill(&jobs, JOBS, 1).await.is_ok() {}
    let end = jobs.status().committed;
    assert!(jobs.trim(TrimBefore::Offset(Offset(end)), false).await.unwrap().0 > start);
    assert_eq!(jobs.full_status().dropped_unworked, start, "an explicit trim is not counted");
    jobs.configure(&PartitionSpec { keeps_unworked: false, ..keeping });
    fill(&jobs, JOBS, 30).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_nearly_full_stops_new_records_and_nothing_else() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 2).await;
    cluster.shared.is_disk_low.store(true, Ordering::Relaxed);
    let failure = jobs.produce(produce_to(JOBS), batch_of(["x".to_owned()], None)).await.unwrap_err();
    assert_eq!(failure.code(), ErrorCode::StorageFull);
    assert!(failure.message.contains("a.jobs/0") && failure.retry_after_ms > 0, "{failure:?}");
    assert_eq!(drain(&jobs).await.len(), 1, "reads still work");
    let taken = take(&jobs, 2).await;
    assert!(jobs.ack(ack(&taken)).await.unwrap().lost.is_empty(), "queues still work");
    cluster.shared.is_disk_low.store(false, Ordering::Relaxed);
    put_jobs(&jobs, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn age_retention_pauses_while_the_clock_is_wrong() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    let by_age = wire::TopicConfig { retention_ms: 1_000, retention_bytes: 0, ..topic(EVENTS) };
    events.configure(&facts(by_age));
    fill(&events, EVENTS, 30).await;
    cluster.shared.is_clock_wrong.store(true, Ordering::Relaxed);
    cluster.shared.now_ms.fetch_add(3_600_000, Ordering::Relaxed);
    let submissions = events.parts.submissions.downgrade();
    events.parts.retention.propose_log_start(&submissions).await;
    assert_eq!(events.status().log_start, 0);
    cluster.shared.is_clock_wrong.store(false, Ordering::Relaxed);
    events.parts.retention.propose_log_start(&submissions).await;
    assert!(trimmed(&events).await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_timestamps_never_decrease() {
    let mut cluster = Cluster::start(3).await;
    let write = async |partition: &Partition| {
        partition.produce(produce_to(EVENTS), batch_of(["x".to_owned()], None)).await.unwrap().time_ms
    };
    let first = write(&cluster.leader(EVENTS).await).await;
    cluster.shared.now_ms.store(first - 500_000, Ordering::Relaxed);
    assert_eq!(write(&cluster.leader(EVENTS).await).await, first);
    // A restarted leader gets the latest timestamp from the log.
    cluster.restart().await;
    assert_eq!(write(&cluster.leader(EVENTS).await).await, first);
    cluster.shared.now_ms.store(first + 5, Ordering::Relaxed);
    let leader = cluster.leader(EVENTS).await;
    assert_eq!(write(&leader).await, first + 5);
    let at = |time_ms| wire::ListOffsets { at: Some(wire::list_offsets::At::TimeMs(time_ms)), ..Default::default() };
    for (time_ms, offset) in [(0, 0), (first, 0), (first + 1, 3), (first + 5, 3), (first + 6, 4)] {
        assert_eq!(leader.list_offsets(at(time_ms)).await.unwrap().offset, offset, "{time_ms}");
    }
}

/// Four jobs are too old, in a log of one small segment. Each expires only when nothing holds it any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_retention_expires_the_batches_that_are_not_held() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let by_age = wire::TopicConfig { retention_ms: 3_600_000, retention_bytes: 0, ..topic(JOBS) };
    let strict = PartitionSpec { strict_retention: true, keeps_unworked: true, ..facts(by_age) };
    for count in [1, 2, 1] {
        put_jobs(&jobs, count).await;
    }
    cluster.shared.now_ms.fetch_add(7_200_000, Ordering::Relaxed);
    jobs.configure(&PartitionSpec { is_held_by_restore: true, ..strict.clone() });
    let holds: Vec<_> = jobs.full_status().holders.into_iter().map(|hold| hold.kind).collect();
    assert_eq!(holds, ["unworked", "restore"]);
    jobs.configure(&strict);
    let leases = take(&jobs, 2).await;
    assert_eq!(leases[0].offset, 0);
    jobs.ack(ack(&leases)).await.unwrap();
    assert_eq!(trimmed(&jobs).await, 1, "the second batch has an open job");
    assert_eq!(code(jobs.fetch(wire::Fetch::default()).await), ErrorCode::OffsetOutOfRange);
    assert_eq!(take(&jobs, 2).await[0].offset, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_holds_results_until_an_hour_after_its_end() {
    let cluster = Cluster::start(1).await;
    let results = cluster.leader(EVENTS).await;
    let advance = |ms: u64| cluster.shared.now_ms.fetch_add(ms, Ordering::Relaxed) + ms;
    let configure = |replay: &wire::ReplayState, retention_ms: u64| {
        let replays = Arc::new(Replays { compared: vec![Arc::new(replay.clone())], ..Default::default() });
        let config = wire::TopicConfig { retention_ms, retention_bytes: 0, ..topic(EVENTS) };
        results.configure(&PartitionSpec { strict_retention: true, replays, ..facts(config) });
    };
    fill(&results, EVENTS, 1).await;
    let created_ms = advance(7_200_000);
    fill(&results, EVENTS, 1).await;
    let mut replay = wire::ReplayState { created_ms, phase: wire::ReplayPhase::Paused.into(), ..Default::default() };
    configure(&replay, 0);
    let ended_ms = advance(7_200_000);
    configure(&replay, 20_000);
    assert_eq!(trimmed(&results).await, 1, "only the first result had expired when the replay started");
    assert_eq!(results.full_status().holders[0].kind, "replay", "the hold of a paused replay is shown");

    (replay.phase, replay.ended_ms) = (wire::ReplayPhase::Done.into(), ended_ms);
    configure(&replay, 20_000);
    advance(3_599_999);
    assert_eq!(results.full_status().holders[0].kind, "replay");
    advance(1);
    assert!(results.full_status().holders.is_empty());
    // New settings start the next round at once.
    configure(&replay, 10_000);
    let mut start = results.replica().machine.log_start();
    let expired = start.wait_for(|start| start.is_some_and(|start| start.offset == 2));
    assert!(timeout(TIMEOUT, expired).await.unwrap().is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_holds_results_until_its_follow_up_is_settled() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    let advance = || cluster.shared.now_ms.fetch_add(60_000, Ordering::Relaxed) + 60_000;
    let configure = |retention_ms: u64| {
        let config = wire::TopicConfig { retention_ms, retention_bytes: 0, ..topic(RESULTS) };
        results.configure(&PartitionSpec { strict_retention: true, ..facts(config) });
    };
    let finish_one = async || {
        let (_, lease) = take_one(&jobs).await;
        result_of(&results, &lease).await.unwrap();
        jobs.ack(ack(&[lease])).await.unwrap();
    };
    put_jobs(&jobs, 3).await;
    finish_one().await;
    let submitted_ms = advance();
    let joined = JoinedJobs { topic: JOBS.into(), topic_id: facts(topic(JOBS)).topic_id, jobs: vec![(0, 1), (0, 2)] };
    put(&jobs, [Record { headers: joined.to_headers(), ..Default::default() }]).await;
    finish_one().await;
    advance();
    configure(20_000);
    assert_eq!(trimmed(&results).await, 1, "only the first result had expired when the join was submitted");
    assert_eq!(results.full_status().holders[0].kind, "join");

    finish_one().await;
    let (_, follow_up) = take_one(&jobs).await;
    jobs.parts.holds.joins.list().await;
    assert_eq!(jobs.joins_status(&[JOBS.into()]).joins_ms, Some(submitted_ms), "a running follow-up still holds");
    assert_eq!(jobs.joins_status(&["other.jobs".into()]).joins_ms, None);
    jobs.ack(ack(&[follow_up])).await.unwrap();
    advance();
    configure(10_000);
    let mut start = results.replica().machine.log_start();
    let expired = start.wait_for(|start| start.is_some_and(|start| start.offset == 3));
    assert!(timeout(TIMEOUT, expired).await.unwrap().is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_is_kept_where_retention_will_trim() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    // A job with an option waits for the cluster format.
    put(&jobs, [super::jobs::job("held", "", &[(arqon_proto::JOB_ID_HEADER, "id")])]).await;
    let held = take(&jobs, 1).await;
    fill(&jobs, JOBS, 12).await;
    let log = jobs.group().log();
    let (point, _) = log.retention_point(0, None, Some(0), Offset(u64::MAX)).unwrap();
    let saved = async {
        while !log.checkpoints().contains(&(arqon_storage::CheckpointKind::Segment, point)) {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, saved).await.unwrap();
    jobs.nack(super::queue::nack(&held, 0)).await.unwrap();
    assert!(!arqon_raft::StateMachine::may_keep_checkpoint(&jobs.replica().machine), "it would quote the error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_needs_a_confirmation_and_the_settings_that_it_was_computed_from() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    let term = events.replica().require_leader().unwrap();
    let delete = async |revision| events.parts.submissions.delete(term, Some(revision), Default::default()).await;
    let before = events.replica().revision();
    delete(before).await.unwrap();
    events.configure(&facts(wire::TopicConfig { retention_ms: 77_000_000, ..topic(EVENTS) }));
    assert!(delete(before).await.unwrap_err().message.contains("have changed"));
    cluster.shared.is_unconfirmed.store(true, Ordering::Relaxed);
    assert!(delete(events.replica().revision()).await.unwrap_err().message.contains("until a quorum confirms"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_not_in_effect_while_an_older_deletion_runs() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    let deletion = events.replica().begin_deletion(events.replica().revision()).await.unwrap();
    events.older_deletions_ended().await;
    events.configure(&facts(wire::TopicConfig { retention_ms: 77_000_000, ..topic(EVENTS) }));
    let mut ended = std::pin::pin!(events.older_deletions_ended());
    assert!(futures_util::FutureExt::now_or_never(&mut ended).is_none());
    drop(deletion);
    ended.await;
}
