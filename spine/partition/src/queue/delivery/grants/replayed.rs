//! Grants for replays, within the queue's limits and the needs of its jobs.
//!
//! A limit may protect a service that all versions call, so a replayed job counts against the limits of every group.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{lifecycle::SAMPLE_OFFSET_FIRST, limits, wire};
use arqon_spine_core::state::{Jobs, REPLAY_GROUP};
use tokio::time::Instant;

use super::{Grants, Served, next_of, selection::Decision};
use crate::{
    queue::{
        delivery::{
            candidates::{self, Admission, Candidate, Candidates, Selector, Target},
            job_batch::JobBatch,
            waiting::WorkerQueue,
        },
        dispatch::{Dispatcher, earlier, limits::Limits},
        leases::timers::GroupTimers,
        requests::{Labels, WorkRequest},
    },
    replay::Replay,
};

/// After a replay has skipped this many jobs, its position is committed even without a grant.
const SKIPPED_COUNT_MIN: u64 = 10_000;
/// How soon to look again at a job that waits for something that does not wake the leader.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A replay's candidates in log order, for as long as the limits allow.
pub(super) struct Limited<'a> {
    pub(super) candidates: Candidates,
    limits: Limits,
    /// Empty if there are no limits.
    dispatchers: Vec<&'a mut Dispatcher>,
    allowed_count: usize,
    now: Instant,
    current_key: Option<u64>,
    /// When a rate allows the next job.
    pub(super) wake_at: Option<Instant>,
}

impl Grants<'_> {
    /// Grants a replay's jobs to the workers in `worker_queue` that run its operator: at most `job_count_max`
    /// jobs, of which at most `new_count_max` are first deliveries.
    pub(crate) fn grant_replay_jobs(
        &mut self,
        replay: &Replay,
        worker_queue: &mut WorkerQueue,
        group_timers: &mut GroupTimers,
        dispatchers: &mut BTreeMap<String, Dispatcher>,
        job_count_max: usize,
        new_count_max: usize,
    ) -> Vec<Served> {
        let replays = self.replica.replays.borrow().clone();
        let accepts_replay =
            |waiting: &WorkRequest| waiting.accepts_replay_jobs(replay.spec(), &replays) && waiting.is_wanted();
        if next_of(worker_queue, 0, accepts_replay).is_none() || job_count_max == 0 || !self.may_serve(&replay.group) {
            return Vec::new();
        }
        // Another replay may have different samples at the same offsets.
        self.read.retain(|offset, _| *offset < SAMPLE_OFFSET_FIRST);
        let candidates = self.replay_candidates(replay, group_timers, new_count_max);
        let queue = (&*replay.group, candidates.target);
        let reserved_count = self.allowed_count.saturating_sub(job_count_max);
        self.allowed_count -= reserved_count;
        let mut limited = self.limited(candidates, dispatchers);
        let mut out = self.serve_workers(queue, &mut limited, worker_queue, accepts_replay, Some(replay));
        self.wake_at = earlier(self.wake_at, limited.wake_at);
        let candidates = limited.candidates;
        self.allowed_count += reserved_count;
        // The live queue reports the read error if it ever reaches this job.
        if let Some((ticket, waiting, Err(cause))) = out.pop_if(|(.., granted)| granted.is_err()) {
            tracing::debug!(replay = replay.id, error = cause.message, "cannot grant the next jobs of a replay");
            worker_queue.insert(ticket, waiting);
        }
        let leases = out.iter().flat_map(|(.., granted)| granted).flat_map(|granted| &granted.leases);
        let granted: Vec<u64> = leases.map(|lease| lease.offset).collect();
        let last = granted.iter().max().map_or(0, |last| last + 1);
        self.also_running.push((replay.group.clone(), granted));
        let next = candidates.fresh.front().map_or(candidates.end, |(next, _)| *next);
        group_timers.scanned = next;
        let known = self.replica.machine.lock().state.queue(&replay.group).map_or(replay.first, |queue| queue.next());
        // Counts are committed together with the position, so no leader counts a job again.
        let skips = self.replay_jobs.skips.take();
        if skips.is_some() || next >= known.max(last) + SKIPPED_COUNT_MIN || (next >= replay.end && known < replay.end)
        {
            let queue_id = candidates.target.queue_id;
            let pass = wire::QueuePass { end: next, start: replay.first, queue_id, skips, ..Default::default() };
            self.skipped.passes.push((replay.group.clone(), pass));
        }
        out
    }

    fn replay_candidates(
        &mut self,
        replay: &Replay,
        group_timers: &mut GroupTimers,
        new_count_max: usize,
    ) -> Candidates {
        let log_start = self.replica.log_start().0;
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        let queue = shared.state.queue(&replay.group);
        let from = replay.first.max(log_start).max(group_timers.scanned);
        // Use only loaded batches; do not wait for the disk.
        let end = self.replay_jobs.end().clamp(from, replay.end.max(from));
        // Take the whole range, since it is not known how many of the jobs the replay selects.
        let (fresh, _) = candidates::fresh(jobs, Jobs::default().by_priority(), queue, (from, end), usize::MAX);
        let Some(queue) = queue else {
            let target = Target { queue_id: self.new_queue_id(), start: Some(replay.first), floor: replay.first };
            let free_count = limits::OUTSTANDING_COUNT_MAX.min(new_count_max);
            return Candidates { target, redeliveries: VecDeque::new(), fresh, free_count, end };
        };
        let next = |offset: &u64| Candidate::retry(queue, *offset);
        let free: Vec<_> = queue.order().free().filter(|offset| *offset >= log_start).take(new_count_max).collect();
        let room = limits::OUTSTANDING_COUNT_MAX.saturating_sub(queue.outstanding_count());
        let free_count = room.min(new_count_max - free.len());
        let free = free.into_iter().map(|offset| Candidate::first_attempt(offset, true));
        let redeliveries = group_timers.ready.range(log_start..).filter_map(next).chain(free).collect();
        let target = Target { queue_id: queue.id(), start: None, floor: queue.floor() };
        Candidates { target, redeliveries, fresh, free_count, end }
    }

    /// Applies a replay's filter and sample, and the job's needs. `None` if they allow the job.
    pub(super) fn filter_replayed(
        &mut self,
        replay: &Replay,
        job: Candidate,
        batch: &JobBatch,
        labels: &Labels,
    ) -> Option<Decision> {
        if job.is_fresh() && !self.replay_jobs.is_wanted(self.replica, replay, batch, job.offset) {
            return Some(Decision::Skip);
        }
        let needs = batch.unmet_needs(job.offset, labels)?;
        Some(if self.skips_for_needs(replay, job, needs) { Decision::Skip } else { Decision::Stop })
    }

    /// The jobs that count against a group's concurrency limits: its own, and those of all replays.
    pub(super) fn running_jobs(&self, group: &str) -> Vec<u64> {
        let counts = |name: &str| name == group || name.starts_with(REPLAY_GROUP);
        let shared = self.replica.machine.lock();
        let queues = shared.state.queues().filter(|(name, _)| counts(name));
        let leased = queues.flat_map(|(_, queue)| queue.leases().each()).map(|(offset, _)| offset);
        let others = self.also_running.iter().filter(|(name, _)| counts(name)).flat_map(|(_, jobs)| jobs);
        leased.chain(others.copied()).collect()
    }

    /// Passes the keys of the `running` jobs to the limits per key.
    pub(super) fn count_keys(&mut self, dispatcher: &mut Dispatcher, running: &[u64]) {
        // Samples and fed jobs are not in the log.
        let end = self.readable.next_offset.0;
        dispatcher.keys.set_leases(running, |job| {
            if job < end { self.read(job).ok()??.key_hash(job) } else { self.replica.fed_jobs.key_hash(job) }
        });
    }

    pub(super) fn limited<'a>(
        &mut self,
        candidates: Candidates,
        dispatchers: &'a mut BTreeMap<String, Dispatcher>,
    ) -> Limited<'a> {
        let limits = Limits::of(self.replica);
        let now = Instant::now();
        let mut allowed_count = usize::MAX;
        let mut charged = Vec::new();
        if limits != Limits::default() {
            let shared = self.replica.machine.lock();
            // The last one limits the replays of a queue that has no live group.
            for group in shared.state.live_queues().map(|(group, _)| group).chain([REPLAY_GROUP]) {
                dispatchers.entry(group.to_owned()).or_default();
            }
            drop(shared);
            for (group, dispatcher) in dispatchers {
                let running = self.running_jobs(group);
                allowed_count = allowed_count.min(limits.queue.allowance(running.len(), dispatcher.last_due, now));
                if limits.key.is_set() {
                    self.count_keys(dispatcher, &running);
                    dispatcher.keys.sweep(&limits.key, now);
                }
                charged.push(dispatcher);
            }
        }
        Limited { candidates, limits, dispatchers: charged, allowed_count, now, current_key: None, wake_at: None }
    }

    /// Whether to skip a job whose `needs` the current worker does not meet. If so, it is counted.
    pub(super) fn skips_for_needs(&mut self, replay: &Replay, job: Candidate, needs: Arc<str>) -> bool {
        let is_overdue = self.replay_jobs.unmet_needs.is_overdue(self.replica, replay, &needs, self.held_time_ms);
        // A job that was delivered or held is part of the queue, and cannot be passed over.
        if is_overdue == Some(true) && replay.spec().may_skip && job.is_fresh() {
            let skips = self.replay_jobs.skips.get_or_insert_default();
            skips.unmet_needs += 1;
            if skips.needs.is_empty() {
                skips.needs = needs.to_string();
            }
            return true;
        }
        self.replay_jobs.unmet_needs.waits_for = is_overdue.and(Some(needs));
        self.wake_at = earlier(self.wake_at, Some(Instant::now() + RECHECK_DELAY));
        false
    }
}

impl Selector for Limited<'_> {
    fn first(&mut self) -> Option<Candidate> {
        self.candidates.first()
    }

    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission {
        let Limits { queue, key: limit } = self.limits;
        let now = self.now;
        self.current_key = limit.is_set().then(key).flatten();
        let is_key_free = |key| {
            self.dispatchers.iter().all(|group| !group.keys.is_full() && group.keys.allowance(&limit, key, now) > 0)
        };
        if self.allowed_count > 0 && self.current_key.is_none_or(is_key_free) {
            return Admission::Now;
        }
        let dues = self.dispatchers.iter().flat_map(|group| {
            [
                queue.next_due(group.last_due, now),
                self.current_key.and_then(|key| group.keys.next_due(&limit, key, now)),
            ]
        });
        self.wake_at = Some(dues.flatten().max().filter(|due| *due > now).unwrap_or(now + RECHECK_DELAY));
        Admission::Stop
    }

    fn take_first(&mut self) {
        let Some(job) = self.first() else { return };
        self.candidates.take_first();
        self.allowed_count -= 1;
        for dispatcher in &mut self.dispatchers {
            dispatcher.record_lease(&self.limits, self.current_key, job.offset, self.now);
        }
    }

    fn skip_first(&mut self) {
        self.candidates.skip_first();
    }
}
