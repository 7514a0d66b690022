//! Replays of old jobs to another operator version, alongside live jobs.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{
    IN_ORDER_HEADER, NEEDS_HEADER, Offset, decode_stamps,
    lifecycle::{FED_OFFSET_FIRST, SAMPLE_OFFSET_FIRST},
    limits,
    wire::{self, ErrorCode, Lease, ReplayPhase, ReplayState, WorkReplays},
};
use tokio::time::{sleep, timeout};

use super::{
    cluster::*,
    jobs::{job, put},
    queue::{ack, nack, put_jobs, result_of, work},
    retention::fill,
};
use crate::{Operator, Partition, PartitionSpec, Replays, TrimBefore};

fn replay(first: u64, end: u64, change: impl FnOnce(&mut wire::ReplaySpec)) -> Arc<ReplayState> {
    let mut spec = wire::ReplaySpec {
        tenant: TENANT.into(),
        name: "again".into(),
        source: JOBS.into(),
        results: RESULTS.into(),
        ranges: vec![wire::ReplayRange { partition: 0, first, end }],
        operator_type: "genesis".into(),
        version: "2".into(),
        ..Default::default()
    };
    change(&mut spec);
    Arc::new(ReplayState { number: 7, spec: Some(spec), ..Default::default() })
}

fn with(replays: Replays) -> PartitionSpec {
    PartitionSpec { replays: Arc::new(replays), ..facts(topic(JOBS)) }
}

fn running(replay: Arc<ReplayState>) -> PartitionSpec {
    with(Replays { next_number: 100, running: vec![replay], ..Default::default() })
}

/// Requests jobs as a worker of the given version of the `genesis` operator.
async fn ask(
    jobs: &Partition,
    version: &str,
    replays: WorkReplays,
    count: u32,
    wait_ms: u32,
) -> (wire::Leased, Vec<String>) {
    let operator = Operator {
        id: "op".into(),
        version: version.into(),
        operator_type: "genesis".into(),
        is_approved: true,
        app: String::new(),
    };
    let request = wire::Work { replays: replays.into(), ..work(count, wait_ms) };
    let (leased, batches) = timeout(TIMEOUT, jobs.work(request, Some(operator))).await.unwrap().unwrap();
    let of_lease = |offset: &u64| leased.leases.iter().any(|lease| lease.offset == *offset);
    let payloads =
        payloads(&batches).into_iter().filter(|(offset, _)| of_lease(offset)).map(|(_, text)| text).collect();
    (leased, payloads)
}

fn offsets(leases: &[Lease]) -> Vec<u64> {
    leases.iter().map(|lease| lease.offset).collect()
}

async fn settle(jobs: &Partition, leased: &wire::Leased) {
    let group = leased.replay.as_ref().map_or("g", |replay| &replay.group).to_owned();
    let ack = wire::Ack { group, queue_id: leased.queue_id, ..ack(&leased.leases) };
    assert!(jobs.ack(ack).await.unwrap().lost.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_serves_only_its_version_and_does_not_affect_the_live_queue() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    put_jobs(&jobs, 6).await;
    let (live, _) = ask(&jobs, "1", WorkReplays::None, 4, 0).await;
    for lease in &live.leases {
        result_of(&answers, lease).await.unwrap();
    }
    settle(&jobs, &live).await;
    jobs.configure(&running(replay(1, 5, |_| {})));
    // The old version gets no replay jobs, even if it accepts them.
    let (others, _) = ask(&jobs, "1", WorkReplays::Also, 1, 0).await;
    assert_eq!((offsets(&others.leases), others.replay), (vec![4], None));
    let (candidate, _) = ask(&jobs, "2", WorkReplays::Only, 3, 20_000).await;
    assert_eq!(offsets(&candidate.leases), [1, 2, 3]);
    let reported = candidate.replay.clone().unwrap();
    assert_eq!((reported.id.as_str(), reported.results_topic.as_str(), reported.effects), ("again@7", RESULTS, false));
    for lease in &candidate.leases {
        // Replay results are deduplicated separately from the live results of the same jobs.
        result_of(&answers, lease).await.unwrap();
        assert_eq!(code(result_of(&answers, lease).await), ErrorCode::Duplicate);
    }
    // Describing or cancelling a job refers to the live job, never to its replay.
    let known = jobs.describe_job(&wire::DescribeJob { offset: 1, ..Default::default() }).await.unwrap();
    let groups: Vec<_> = known.groups.iter().map(|group| &*group.group).collect();
    assert_eq!((known.state(), groups), (wire::JobState::Done, vec!["g"]));
    let cancel = wire::CancelJob { offset: 1, ..Default::default() };
    assert!(!timeout(TIMEOUT, jobs.cancel_job(&cancel)).await.unwrap().unwrap().cancelled);
    settle(&jobs, &candidate).await;
    drop((jobs, answers));
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    let answers = cluster.leader(RESULTS).await;
    jobs.configure(&running(replay(1, 5, |_| {})));
    let (rest, _) = ask(&jobs, "2", WorkReplays::Only, 3, 20_000).await;
    assert_eq!(offsets(&rest.leases), [4]);
    settle(&jobs, &rest).await;
    let part = reported_part(&cluster, |part| part.done).await;
    assert_eq!((part.jobs, part.cut_short), (4, false));
    let queues =
        |jobs: &Partition| jobs.status().queues.iter().map(|queue| queue.group.clone()).collect::<BTreeSet<_>>();
    assert_eq!(queues(&jobs), BTreeSet::from(["g".to_owned(), "replay/again@7".to_owned()]));
    // The replay ends: its queue is deleted, and the live queue continues where it was.
    jobs.configure(&with(Replays { next_number: 100, ..Default::default() }));
    let (live, _) = ask(&jobs, "1", WorkReplays::None, 9, 0).await;
    assert_eq!(offsets(&live.leases), [5]);
    assert_eq!(queues(&jobs), BTreeSet::from(["g".to_owned()]));
    let mut seen = BTreeSet::new();
    for batch in drain(&answers).await {
        for stamp in decode_stamps(&batch.stamps, batch.header.record_count).unwrap().unwrap().iter() {
            assert!(seen.insert((stamp.source.replay_id.clone(), stamp.offset)));
        }
    }
    assert_eq!(seen.iter().filter(|(replay, _)| replay == "again@7").count(), 3);
}

/// Waits for a progress report that satisfies `predicate`.
async fn reported_part(cluster: &Cluster, predicate: fn(&wire::ReplayPart) -> bool) -> wire::ReplayPart {
    let reported = async {
        loop {
            let parts = cluster.shared.replay_parts.lock().unwrap().clone();
            match parts.into_iter().find(predicate) {
                Some(part) => return part,
                None => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
            }
        }
    };
    timeout(TIMEOUT, reported).await.expect("the replay reports this progress in time")
}

/// Two jobs of one key, and two others.
async fn put_four(jobs: &Partition) {
    put(jobs, ["a", "a", "b", "c"].map(|key| job("", key, &[(IN_ORDER_HEADER, "key")]))).await;
}

/// Fails the first two deliverable jobs, which leaves the second job with key "a" held back.
async fn fail_two(jobs: &Partition) {
    let (leased, _) = ask(jobs, "2", WorkReplays::Only, 2, 20_000).await;
    assert_eq!(offsets(&leased.leases), [0, 2]);
    let nack = wire::Nack { group: leased.replay.unwrap().group, ..nack(&leased.leases, 0) };
    assert!(jobs.nack(nack).await.unwrap().lost.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_at_its_limit_retries_failed_jobs_and_skips_held_ones() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_four(&jobs).await;
    jobs.configure(&running(replay(0, 4, |spec| spec.job_count_max = 2)));
    fail_two(&jobs).await;
    let (again, _) = ask(&jobs, "2", WorkReplays::Only, 9, 20_000).await;
    assert_eq!(offsets(&again.leases), [0, 2]);
    settle(&jobs, &again).await;
    assert!(ask(&jobs, "2", WorkReplays::Only, 9, 0).await.0.leases.is_empty());
    assert_eq!(reported_part(&cluster, |part| part.done).await.jobs, 2);
}

/// The candidate's workers fail and stay down until their jobs have been trimmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trimmed_replay_drops_failed_and_held_jobs_and_continues() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_four(&jobs).await;
    fill(&jobs, JOBS, 15).await;
    let state = replay(0, 19, |_| {});
    jobs.configure(&running(state.clone()));
    fail_two(&jobs).await;
    let mut next = jobs.trim(TrimBefore::Offset(Offset(18)), false).await.unwrap().0;
    assert!(next > 4);
    let parts = vec![reported_part(&cluster, |part| part.cut_short).await];
    jobs.configure(&running(Arc::new(ReplayState { parts, ..(*state).clone() })));
    while next < 19 {
        let (leased, _) = ask(&jobs, "2", WorkReplays::Only, 1, 20_000).await;
        assert_eq!(offsets(&leased.leases), [next]);
        settle(&jobs, &leased).await;
        next += 1;
    }
    assert!(reported_part(&cluster, |part| part.done).await.cut_short);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replays_take_turns_at_one_worker() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 1_000).await;
    let running = [7, 8].map(|number| Arc::new(ReplayState { number, ..(*replay(0, 1_000, |_| {})).clone() })).into();
    jobs.configure(&with(Replays { next_number: 100, running, ..Default::default() }));
    let next = async || ask(&jobs, "2", WorkReplays::Only, 1, 20_000).await.0.replay.unwrap().id;
    // After this, both replays have jobs loaded.
    while next().await == "again@7" {}
    assert_eq!([next().await, next().await, next().await], ["again@7", "again@8", "again@7"]);
}

/// Takes jobs of a replay until there are `count`.
async fn take_all(jobs: &Partition, count: usize) -> (Vec<u64>, Vec<String>) {
    let mut taken = Vec::new();
    let mut texts = Vec::new();
    while taken.len() < count {
        let (leased, payloads) = ask(jobs, "2", WorkReplays::Only, 1_000, 20_000).await;
        assert!(!leased.leases.is_empty(), "{} of {count} jobs in time", taken.len());
        taken.extend(offsets(&leased.leases));
        texts.extend(payloads);
    }
    (taken, texts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_applies_its_filter_sample_and_limit() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 400).await;
    jobs.configure(&running(replay(0, 400, |spec| spec.filter = "data.job_id.endsWith('7')".into())));
    let (taken, payloads) = take_all(&jobs, 40).await;
    assert_eq!(taken.len(), 40);
    assert!(payloads.iter().all(|payload| payload.ends_with("7\"}")), "{payloads:?}");

    let sampled = async |number: u64| {
        let replay = replay(0, 400, |spec| spec.sample = 100_000);
        jobs.configure(&running(Arc::new(ReplayState { number, ..(*replay).clone() })));
        take_all(&jobs, 15).await.0
    };
    let first = sampled(8).await;
    let again = sampled(9).await;
    let alike = first.len().min(again.len());
    assert_eq!(first[..alike], again[..alike], "the same ones each time");

    let limited = replay(0, 400, |spec| spec.job_count_max = 5);
    jobs.configure(&running(Arc::new(ReplayState { number: 10, ..(*limited).clone() })));
    let (leased, _) = ask(&jobs, "2", WorkReplays::Only, 1_000, 20_000).await;
    assert_eq!(leased.leases.len(), 5);
    settle(&jobs, &leased).await;
    assert!(ask(&jobs, "2", WorkReplays::Only, 1, 100).await.0.leases.is_empty());

    let paused = ReplayState { number: 11, phase: ReplayPhase::Paused.into(), ..(*replay(0, 400, |_| {})).clone() };
    jobs.configure(&running(Arc::new(paused)));
    assert!(ask(&jobs, "2", WorkReplays::Only, 1, 100).await.0.leases.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_version_replaces_the_versions_that_it_retires() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    put_jobs(&jobs, 9).await;
    let promotion = |version: &str, retires: &str| wire::Promotion {
        topic: JOBS.into(),
        operator_type: "genesis".into(),
        version: version.into(),
        retires: vec![retires.into()],
        ..Default::default()
    };
    let gets = async |version: &str, replays| ask(&jobs, version, replays, 1, 0).await.0.leases.len();
    assert_eq!([gets("1", WorkReplays::None).await, gets("2", WorkReplays::Only).await], [1, 0]);
    jobs.configure(&with(Replays { promotions: vec![promotion("2", "1")], ..Default::default() }));
    assert_eq!([gets("1", WorkReplays::None).await, gets("2", WorkReplays::Only).await], [0, 1]);
    assert_eq!(gets("1.5", WorkReplays::None).await, 1, "version 1.5 was not retired");
    let both = vec![promotion("2", "1"), promotion("3", "2")];
    jobs.configure(&with(Replays { promotions: both, ..Default::default() }));
    assert_eq!([gets("1", WorkReplays::None).await, gets("2", WorkReplays::Only).await], [0, 0]);
    // Undo the promotions.
    jobs.configure(&with(Replays::default()));
    assert_eq!([gets("1", WorkReplays::None).await, gets("2", WorkReplays::Only).await], [1, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_jobs_are_counted_once_across_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let wanted = job(r#"{"n":1}"#, "", &[]);
    let gpu = job(r#"{"n":1}"#, "", &[(NEEDS_HEADER, "gpu")]);
    put(&jobs, [wanted.clone(), job("{}", "", &[]), job(r#"{"n":0}"#, "", &[]), gpu.clone(), gpu, wanted]).await;
    let state = replay(0, 6, |spec| (spec.filter, spec.may_skip) = ("data.n > 0".into(), true));
    jobs.configure(&running(state.clone()));
    let (first, _) = ask(&jobs, "2", WorkReplays::Only, 9, 20_000).await;
    assert_eq!(offsets(&first.leases), [0]);
    settle(&jobs, &first).await;
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    jobs.configure(&running(state.clone()));
    let waits = async {
        while jobs.replay_outlook(state.spec.as_ref().unwrap()).waits_for != "gpu" {
            assert!(ask(&jobs, "2", WorkReplays::Only, 9, 20).await.0.leases.is_empty());
        }
    };
    timeout(TIMEOUT, waits).await.unwrap();
    cluster.shared.now_ms.fetch_add(30_000, Ordering::Relaxed);
    let (last, _) = ask(&jobs, "2", WorkReplays::Only, 9, 20_000).await;
    assert_eq!(offsets(&last.leases), [5]);
    settle(&jobs, &last).await;
    let skips = wire::ReplaySkips { filter_errors: 1, unmet_needs: 2, needs: "gpu".into(), retried: 0 };
    assert_eq!(reported_part(&cluster, |part| part.done).await.skips, Some(skips));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_and_live_jobs_share_each_limit_of_the_queue() {
    let none = wire::QueueSettings::default();
    let hourly = Some(wire::Rate { count: 1, period_ms: 3_600_000 });
    for (queue, is_rate) in [
        (wire::QueueSettings { concurrency: 1, ..none }, false),
        (wire::QueueSettings { key_concurrency: 1, ..none }, false),
        (wire::QueueSettings { rate: hourly, ..none }, true),
        (wire::QueueSettings { key_rate: hourly, ..none }, true),
    ] {
        let cluster = Cluster::start(1).await;
        let jobs = cluster.leader(JOBS).await;
        // A label makes `put` wait until the partition has a format with limits.
        put(&jobs, [job("", "a", &[]), job("", "a", &[]), job("", "a", &[]), job("", "", &[(NEEDS_HEADER, "x")])])
            .await;
        settle(&jobs, &ask(&jobs, "1", WorkReplays::None, 1, 20_000).await.0).await;
        jobs.configure(&PartitionSpec { queue, ..running(replay(0, 3, |_| {})) });
        let live = async |wait_ms| ask(&jobs, "1", WorkReplays::None, 9, wait_ms).await.0;
        let replayed = async |wait_ms| ask(&jobs, "2", WorkReplays::Only, 9, wait_ms).await.0;
        let first = replayed(20_000).await;
        assert_eq!(offsets(&first.leases), [0], "{queue:?}");
        assert!(replayed(300).await.leases.is_empty() && live(0).await.leases.is_empty(), "{queue:?}");
        settle(&jobs, &first).await;
        let next = live(if is_rate { 0 } else { 20_000 }).await;
        assert_eq!((next.leases.len(), replayed(300).await.leases.len()), (usize::from(!is_rate), 0), "{queue:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_load_tests_deliver_their_own_samples() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let load_test = |number: u64| {
        let state = replay(SAMPLE_OFFSET_FIRST, SAMPLE_OFFSET_FIRST + 1, |spec| {
            spec.version = number.to_string();
            spec.samples = vec![format!("for {number}").into()];
        });
        Arc::new(ReplayState { number, ..(*state).clone() })
    };
    let start = async {
        // Once this is answered, both workers wait, so one entry serves them.
        ask(&jobs, "1", WorkReplays::None, 1, 0).await;
        jobs.configure(&with(Replays {
            next_number: 100,
            running: [2, 3].map(load_test).into(),
            ..Default::default()
        }));
    };
    let (two, three, ()) = tokio::join!(
        ask(&jobs, "2", WorkReplays::Only, 1, 20_000),
        ask(&jobs, "3", WorkReplays::Only, 1, 20_000),
        start
    );
    assert_eq!([two.1, three.1], [["for 2"], ["for 3"]]);
}

fn child() -> Arc<ReplayState> {
    replay(FED_OFFSET_FIRST, 2 * FED_OFFSET_FIRST, |spec| spec.parent = "pipeline".into())
}

fn fed_job(payload: &str) -> wire::Event {
    wire::Event { id: vec![1; 16].into(), key: "a".into(), payload: payload.to_owned().into(), ..Default::default() }
}

/// Returns the floor and the end of the window. All positions count from the child's first job.
fn feed(partition: &Partition, first: u64, jobs: Vec<wire::Event>) -> (u64, u64) {
    let first = FED_OFFSET_FIRST + first;
    let request = wire::FeedReplayRequest { name: "again".into(), number: 7, partition: 0, first, jobs };
    let window = partition.feed_replay(&request).unwrap();
    (window.floor - FED_OFFSET_FIRST, window.end - FED_OFFSET_FIRST)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_window_of_fed_jobs_has_no_gaps_is_bounded_and_is_freed() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    jobs.configure(&running(child()));
    let large = fed_job(&"x".repeat(limits::PAYLOAD_SIZE_MAX));
    assert_eq!(feed(&jobs, 1, vec![large.clone()]), (0, 0));
    assert_eq!(feed(&jobs, 0, vec![large.clone(); 9]), (0, 7));
    settle(&jobs, &ask(&jobs, "2", WorkReplays::Only, 1, 20_000).await.0).await;
    assert_eq!(feed(&jobs, 6, vec![large; 3]), (1, 8));
    let node_size = &cluster.shared.fed_size;
    node_size.fetch_add(limits::FED_SIZE_TOTAL, Ordering::Relaxed);
    assert_eq!(feed(&jobs, 8, vec![fed_job("small")]), (1, 8));
    jobs.configure(&with(Replays { next_number: 100, ..Default::default() }));
    let freed = async {
        while node_size.load(Ordering::Relaxed) != limits::FED_SIZE_TOTAL {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, freed).await.expect("the window is freed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fed_jobs_obey_their_needs_and_the_limit_per_key_across_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let queue = wire::QueueSettings { key_concurrency: 1, ..Default::default() };
    let spec = PartitionSpec { queue, ..running(child()) };
    let gpu = wire::Event { headers: [(NEEDS_HEADER.to_owned(), "gpu".to_owned())].into(), ..fed_job("2") };
    let fed = vec![fed_job("0"), fed_job("1"), gpu];
    let jobs = cluster.leader(JOBS).await;
    jobs.configure(&spec);
    feed(&jobs, 0, fed.clone());
    let (first, payloads) = ask(&jobs, "2", WorkReplays::Only, 9, 20_000).await;
    assert_eq!(payloads, ["0"]);
    drop(jobs);
    cluster.restart().await;
    let jobs = cluster.leader(JOBS).await;
    jobs.configure(&spec);
    let next = async |wait_ms| ask(&jobs, "2", WorkReplays::Only, 9, wait_ms).await;
    assert!(next(0).await.1.is_empty());
    assert_eq!(feed(&jobs, 0, fed), (0, 3));
    assert!(next(0).await.1.is_empty(), "the first job still has the key");
    settle(&jobs, &first).await;
    let (second, payloads) = next(20_000).await;
    assert_eq!(payloads, ["1"]);
    settle(&jobs, &second).await;
    assert!(next(0).await.1.is_empty(), "the worker has no gpu");
}
