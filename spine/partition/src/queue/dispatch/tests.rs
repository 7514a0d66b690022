//! Compares the indexes of lanes and throttled keys with full scans, and counts what a round visits.

use std::{
    cell::Cell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::{
    Batch, BatchKind, FORMAT_NEWEST, Header, Offset, encode_job_stamps,
    wire::{self, JobStamp, queue_command::Command},
};
use arqon_spine_core::state::{LaneKey, PartitionState, Queue, ranges_of};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use super::{
    Candidate, View,
    classes::Class,
    cursors::{Cursors, Lane},
    limits::{KeyLimiter, Limit},
    split::Side,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// A partition with the group `g`.
struct Log {
    state: PartitionState,
    end: u64,
}

impl Log {
    fn new() -> Self {
        let mut log = Self { state: PartitionState::default(), end: 0 };
        log.run(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST }));
        log.run(Command::Pass(wire::QueuePass::default()));
        log
    }

    fn run(&mut self, command: Command) {
        let queue = vec![wire::QueueCommand { group: "g".into(), command: Some(command) }];
        self.state.apply_control(wire::ControlRecord { queue, ..Default::default() }, &Header::new(BatchKind::Control));
    }

    fn put(&mut self, share: u32, needs: &str, priority: i32) {
        let mut header = Header::new(BatchKind::Data);
        header.record_count = 1;
        header.base_offset = Offset(self.end);
        let stamps = encode_job_stamps([Some(JobStamp { share, needs: needs.into(), priority, ..Default::default() })]);
        self.state.apply(&Batch { header, stamps, records: Default::default() }).unwrap();
        self.end += 1;
    }

    fn grant(&mut self, offset: u64) {
        let ranges = ranges_of([(offset, 1)]);
        self.run(Command::Grant(wire::QueueGrant { ranges, any_order: true, ..Default::default() }));
    }

    fn ack(&mut self, offset: u64) {
        self.run(Command::Ack(wire::QueueAck { ranges: ranges_of([(offset, 1)]) }));
    }

    fn finish(&mut self, offset: u64) {
        self.grant(offset);
        self.ack(offset);
    }

    fn queue(&self) -> &Queue {
        self.state.queue("g").unwrap()
    }

    fn view(&self) -> View<'_> {
        View::new(&self.state, "g")
    }
}

fn first_job(cursors: &mut Cursors, view: &View<'_>, accepts: impl Fn(&Class) -> bool) -> Option<(Lane, u64)> {
    loop {
        let (.., lane) = cursors.first(None, &accepts)?;
        if let Some(head) = cursors.head(view, &lane) {
            return Some((lane, head));
        }
    }
}

/// The model of [`Cursors`], which visits every lane for every job.
#[derive(Default)]
struct Scan {
    /// The next offset and the turn of each lane.
    lanes: BTreeMap<Lane, (u64, u64)>,
    turn_count: u64,
}

impl Scan {
    fn refresh(&mut self, log: &Log, sides: &[Side]) {
        let jobs = log.state.jobs();
        let plain =
            jobs.by_priority().iter().map(|(&priority, jobs)| (LaneKey { priority, ..LaneKey::default() }, jobs));
        let all = plain.chain(jobs.lanes().iter().map(|(key, jobs)| (key.clone(), jobs)));
        let open = all.filter(|(_, jobs)| jobs.max() >= Some(log.queue().floor())).map(|(key, _)| key);
        let known = std::mem::take(&mut self.lanes);
        for key in open.chain([LaneKey::default()]) {
            for &side in sides {
                let lane = Lane { key: key.clone(), side, schema: None };
                self.lanes.insert(lane.clone(), known.get(&lane).copied().unwrap_or((0, self.turn_count)));
            }
        }
    }

    fn first_job(&self, log: &Log, end: u64, accepts: impl Fn(&Class) -> bool) -> Option<(Lane, u64)> {
        let heads = self.lanes.iter().filter(|(lane, _)| accepts(&lane.class())).filter_map(|(lane, &(next, turn))| {
            let head = log.view().head(&lane.key, next.max(log.queue().floor()), end)?;
            Some((Reverse(lane.key.priority), turn, lane.clone(), head))
        });
        heads.min().map(|(.., lane, head)| (lane, head))
    }
}

fn random_needs(random: &mut StdRng) -> &'static str {
    ["", "", "big", "gpu"][random.random_range(0..4usize)]
}

#[test]
fn lanes_are_served_in_the_order_of_a_full_scan() {
    for seed in 0..20u64 {
        let mut random = StdRng::seed_from_u64(seed);
        let has_canary = seed >= 10;
        let mut log = Log::new();
        let mut cursors = Cursors::default();
        let mut scan = Scan::default();
        for round in 0..300 {
            // The state may be ahead of the readable jobs.
            let end = log.end;
            for _ in 0..random.random_range(0..3) {
                log.put(2 * random.random_range(0..4u32), random_needs(&mut random), random.random_range(0..2));
            }
            let end = random.random_range(end..=log.end);
            cursors.refresh(&log.view(), log.queue().floor()..end, if has_canary { &[Side::Canary] } else { &[] });
            scan.refresh(&log, if has_canary { &[Side::Live, Side::Canary] } else { &[Side::Live] });
            let mut taken = Vec::new();
            for _ in 0..random.random_range(0..6) {
                let label = random_needs(&mut random);
                let is_canary = has_canary && random.random_bool(0.5);
                let accepts =
                    |class: &Class| (class.side == Side::Canary) == is_canary && ["", label].contains(&&*class.needs);
                let job = first_job(&mut cursors, &log.view(), accepts);
                assert_eq!(job, scan.first_job(&log, end, accepts), "seed {seed}, round {round}");
                // Some jobs are offered and not taken.
                let Some((lane, offset)) = job.filter(|_| random.random_bool(0.8)) else { continue };
                if has_canary && is_canary != (offset % 3 == 1) {
                    cursors.pass_head(&log.view(), &lane);
                    scan.lanes.get_mut(&lane).unwrap().0 = offset + 1;
                } else {
                    cursors.end_turn(&log.view(), &lane);
                    scan.turn_count += 1;
                    scan.lanes.insert(lane, (offset + 1, scan.turn_count));
                    taken.push(offset);
                }
            }
            if random.random_bool(0.02) {
                // The entry is not committed.
                cursors = Cursors::default();
                scan.lanes.clear();
                continue;
            }
            // Some jobs end while they wait, as by a cancellation.
            let ended = log.queue().floor() + random.random_range(0..4u64);
            taken.extend((ended < end && random.random_bool(0.3)).then_some(ended));
            taken.into_iter().for_each(|offset| log.finish(offset));
        }
        assert!(log.queue().floor() > 20, "seed {seed}");
    }
}

/// Runs a round for a one-slot worker without labels. Returns its job, and how many lanes and classes were visited.
fn serve_lane(log: &mut Log, cursors: &mut Cursors) -> (Option<u64>, usize) {
    cursors.visit_count = 0;
    cursors.refresh(&log.view(), log.queue().floor()..log.end, &[]);
    let class_count = Cell::new(0);
    let job = first_job(cursors, &log.view(), |class| {
        class_count.set(class_count.get() + 1);
        class.needs.is_empty()
    });
    if let Some((lane, offset)) = &job {
        cursors.end_turn(&log.view(), lane);
        log.finish(*offset);
    }
    (job.map(|(_, offset)| offset), cursors.visit_count + class_count.get())
}

#[test]
fn a_round_visits_few_of_many_waiting_unmatched_or_finished_lanes() {
    let mut log = Log::new();
    let mut cursors = Cursors::default();
    (2..5_002).for_each(|share| log.put(share, "gpu", 1));
    (2..10_002).for_each(|share| log.put(share, "", 0));
    assert_eq!(serve_lane(&mut log, &mut cursors).0, Some(5_000));
    for offset in 5_001..15_000 {
        assert_eq!(serve_lane(&mut log, &mut cursors), (Some(offset), 5));
    }
    assert_eq!(serve_lane(&mut log, &mut cursors), (None, 2));
    log.put(77, "", 0);
    assert_eq!(serve_lane(&mut log, &mut cursors), (Some(15_000), 6));
}

#[test]
fn a_merge_outdates_only_the_cursors_of_a_group_without_a_queue() {
    let mut log = Log::new();
    (2..2_000).for_each(|share| log.put(share, "", 0));
    for (offset, group) in [(0, "g"), (1, "new")] {
        let mut cursors = Cursors::default();
        cursors.refresh(&View::new(&log.state, group), 0..log.end, &[]);
        assert!(!cursors.is_outdated(&View::new(&log.state, group), 0));
        log.finish(offset);
        assert_eq!(cursors.is_outdated(&View::new(&log.state, group), 0), group == "new");
    }
}

#[test]
fn ended_jobs_are_forgotten_even_if_no_worker_asks_for_them() {
    let mut log = Log::new();
    let mut cursors = Cursors::default();
    let mut keys = KeyLimiter::default();
    for offset in 0..10u64 {
        log.put(2, "", 0);
        let lane = Lane { schema: Some(offset.to_string().into()), ..Lane::default() };
        cursors.add_set_aside(&log.view(), &lane, offset, 0);
        keys.throttled.insert(offset, lane.class(), offset);
    }
    (1..10).for_each(|offset| log.finish(offset));
    for _ in 0..2 {
        cursors.refresh(&log.view(), 0..log.end, &[]);
        keys.throttled.sweep(|offset| !log.view().is_fresh(offset));
    }
    assert_eq!((cursors.set_aside().len(), keys.throttled.offsets().len()), (1, 1));
}

/// Starts a round, and returns the offset and key of the first throttled job for a worker with this label.
fn first_throttled(keys: &mut KeyLimiter, limit: &Limit, now: Instant, label: &str) -> Option<(u64, u64)> {
    keys.refresh(limit, now);
    let accepts = |class: &Class| ["", label].contains(&&*class.needs);
    let (_, key) = keys.throttled.first_ready(accepts)?;
    let offered = keys.throttled.offer(key, 1, accepts, |offset| Some(Candidate::first_attempt(offset, false)));
    Some((offered[0].0.offset, key))
}

#[test]
fn throttled_jobs_are_offered_in_the_order_of_a_full_scan() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut keys = KeyLimiter::default();
        let mut limit = Limit::default();
        let mut now = Instant::now();
        let mut waiting = BTreeSet::<(u64, u64, &str)>::new();
        let mut running = Vec::<u64>::new();
        for round in 0..500u64 {
            if round % 50 == 1 {
                limit.concurrency = random.random_bool(0.7).then_some(random.random_range(1..3));
                limit.interval = random.random_bool(0.7).then_some(Duration::from_secs(random.random_range(1..20)));
            }
            if random.random_bool(0.4) {
                let key = random.random_range(0..8);
                let needs = random_needs(&mut random);
                keys.throttled.insert(key, Class { needs: needs.into(), ..Class::default() }, round);
                waiting.insert((round, key, needs));
            }
            now += Duration::from_secs(random.random_range(0..3));
            running.retain(|_| random.random_bool(0.9));
            keys.set_leases(&running, |_| unreachable!("every lease was recorded"));
            let label = random_needs(&mut random);
            let job = first_throttled(&mut keys, &limit, now, label);

            let mut allowed = waiting.iter().copied().filter(|(_, key, _)| keys.allowance(&limit, *key, now) > 0);
            let expected = allowed.find(|(.., needs)| ["", label].contains(needs));
            assert_eq!(job, expected.map(|(offset, key, _)| (offset, key)), "seed {seed}, round {round}");
            let dues = waiting.iter().filter_map(|(_, key, _)| keys.next_due(&limit, *key, now));
            assert_eq!(keys.throttled.first_due(), dues.filter(|due| *due > now).min(), "seed {seed}, round {round}");
            // Some jobs are offered and not taken.
            if let Some((offset, key, needs)) = expected.filter(|_| random.random_bool(0.8)) {
                keys.throttled.remove(key, offset);
                keys.record_lease(&limit, Some(key), offset, now);
                waiting.remove(&(offset, key, needs));
                running.push(offset);
            }
        }
    }
}

#[test]
fn a_round_visits_few_of_many_throttled_keys() {
    let limit = Limit { concurrency: Some(1), interval: Some(HOUR) };
    let start = Instant::now();
    let mut log = Log::new();
    let mut keys = KeyLimiter::default();
    keys.tracks_group = true;
    for key in 0..10_000 {
        log.grant(key);
        keys.record_lease(&limit, Some(key), key, start);
        let needs = if key < 5_000 { "gpu" } else { "" };
        keys.throttled.insert(key, Class { needs: needs.into(), ..Class::default() }, 10_000 + key);
    }
    let mut round = |log: &Log, now: Instant| {
        keys.throttled.visit_count = 0;
        assert!(keys.release_settled(log.queue()), "the leases need no recount");
        let job = first_throttled(&mut keys, &limit, now, "");
        (job.map(|(_, key)| key), keys.throttled.visit_count, keys.throttled.first_due())
    };
    // The keys wait for their rate, then for a slot, and then for a worker.
    assert_eq!(round(&log, start), (None, 10_000, Some(start + HOUR)));
    assert_eq!(round(&log, start), (None, 0, Some(start + HOUR)));
    assert_eq!(round(&log, start + HOUR), (None, 10_000, None));
    assert_eq!(round(&log, start + HOUR), (None, 0, None));
    log.ack(9_999);
    assert_eq!(round(&log, start + HOUR), (Some(9_999), 2, None));
    (0..9_999).for_each(|offset| log.ack(offset));
    assert_eq!(round(&log, start + HOUR), (Some(5_000), 10_001, None));
    assert_eq!(round(&log, start + HOUR), (Some(5_000), 2, None));
}
