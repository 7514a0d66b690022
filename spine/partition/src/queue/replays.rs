//! Delivers replay jobs with the queue's spare capacity: after all live jobs, and only to workers that accept them.

pub(crate) mod fed;
pub(super) mod needs;
pub(crate) mod progress;
pub(super) mod samples;
pub(super) mod scan_budget;
pub(super) mod selection;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{
    Batch, Offset,
    wire::{self, queue_command::Command},
};
use arqon_spine_core::state::{REPLAY_GROUP, ranges_of};
use arqon_storage::ReadError;
use tokio::{sync::oneshot, time::Instant};

use self::selection::ReplayJobs;
use super::{
    delivery::{grants::Grants, waiting::WorkerQueue},
    dispatch::Dispatcher,
    entry::{Assignment, Entry},
    leases::timers::Timers,
};
use crate::{
    Replays, Replica,
    log::read_ahead::PendingRead,
    replay::{Replay, replay_number},
};

/// Maximum number of jobs that one entry grants for a replay.
const JOB_COUNT_MAX: usize = 1_000;
/// Pause between scans, to yield the CPU.
const SCAN_PAUSE: Duration = Duration::from_millis(1);
/// The rate limit is enforced over `RATE_WINDOW`, in steps of `RATE_STEP`.
const RATE_WINDOW: Duration = Duration::from_secs(1);
const RATE_STEP: Duration = Duration::from_millis(250);
/// After this long without live work, a replay has the queue to itself.
const LIVE_IDLE_AFTER: Duration = Duration::from_secs(1);
/// Read at a time for a replay, in bytes.
const READ_SIZE: usize = 256 << 10;
/// Pause after the log could not be read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The replays of this partition, in one term of its leader.
pub(crate) struct ReplayDelivery<'a> {
    replica: &'a Replica,
    known: Arc<Replays>,
    running: Vec<RunningReplay>,
    /// Set while a replay is still scanning for its next jobs.
    is_scanning: bool,
    /// The read in progress and its replay number. Reads of old data have lower priority than appends.
    reading: Option<(u64, PendingRead)>,
    retry_at: Option<Instant>,
    /// When live work was last seen, and the end offset of the jobs at that time.
    live_at: Option<Instant>,
    jobs_end: u64,
}

/// A replay's rate limiter and loaded jobs.
struct RunningReplay {
    replay: Replay,
    /// Token bucket: the jobs that the rate limit allows, and since when more have been accruing.
    allowed: f64,
    since: Instant,
    /// Jobs per second; 0 means unlimited.
    rate: f64,
    replay_jobs: ReplayJobs,
}

impl RunningReplay {
    fn new(replica: &Replica, replay: Replay, now: Instant) -> Option<Self> {
        let replay_jobs = ReplayJobs::new(replica, &replay).inspect_err(|cause| {
            tracing::warn!(replay = replay.id, %cause, "this version cannot compile the filter of a replay");
        });
        Some(Self { replay_jobs: replay_jobs.ok()?, replay, allowed: 0.0, since: now, rate: 0.0 })
    }

    /// How many jobs may be granted now, and how many of them as first attempts. The job limit does not count retries.
    fn allowance(&mut self, job_count: u64, is_live_idle: bool, now: Instant) -> (usize, usize) {
        let rate = self.replay.rate(is_live_idle);
        if self.rate == 0.0 {
            (self.allowed, self.since) = (0.0, now);
        }
        self.rate = rate;
        let left = self.replay.job_count_max.map_or(u64::MAX, |limit| limit.saturating_sub(job_count));
        let mut count = JOB_COUNT_MAX;
        if rate > 0.0 {
            let gathered = self.allowed + now.duration_since(self.since).as_secs_f64() * rate;
            self.allowed = gathered.min((rate * RATE_WINDOW.as_secs_f64()).max(1.0));
            self.since = now;
            // Grant in batches: a single job costs the worker and this node nearly as much as several.
            count = if self.allowed < step(rate) { 0 } else { count.min(self.allowed as usize) };
        }
        (count, left.min(count as u64) as usize)
    }

    /// When a rate-limited replay may grant its next job.
    fn next_at(&self) -> Option<Instant> {
        let missing = step(self.rate) - self.allowed;
        (self.rate > 0.0 && missing > 0.0).then(|| self.since + Duration::from_secs_f64(missing / self.rate))
    }
}

fn step(rate: f64) -> f64 {
    (rate * RATE_STEP.as_secs_f64()).max(1.0)
}

impl<'a> ReplayDelivery<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self {
            replica,
            known: Arc::default(),
            running: Vec::new(),
            is_scanning: false,
            reading: None,
            retry_at: None,
            live_at: None,
            jobs_end: 0,
        }
    }

    /// Syncs the running replays with the metadata, and deletes the queues of those that have ended.
    pub(crate) fn sync_with_metadata(&mut self, entry: &mut Entry, now: Instant) {
        let known = self.replica.replays.borrow().clone();
        if Arc::ptr_eq(&known, &self.known) {
            return;
        }
        let partition = self.replica.partition.0;
        let mut before = std::mem::take(&mut self.running);
        let follow = |state| {
            let replay = Replay::new(state, partition)?;
            match before.iter().position(|running| running.replay.state.number == state.number) {
                Some(at) => Some(RunningReplay { replay, ..before.swap_remove(at) }),
                None => RunningReplay::new(self.replica, replay, now),
            }
        };
        self.running = known.running.iter().filter_map(follow).collect();
        // A replay that this node does not know yet may have been started by another leader.
        let is_over = |number| number < known.next_number && known.running.iter().all(|state| state.number != number);
        let shared = self.replica.machine.lock();
        let groups = shared.state.queues().map(|(group, _)| group).filter(|group| group.starts_with(REPLAY_GROUP));
        for group in groups.filter(|group| replay_number(group).is_none_or(is_over)) {
            entry.add_internal(group, Command::Delete(wire::QueueDelete {}));
        }
        drop(shared);
        self.known = known;
    }

    /// For replays cut short by retention, drops the deleted jobs that were waiting for a retry or for their key.
    pub(crate) fn drop_trimmed(&self, entry: &mut Entry) {
        let replays = self.running.iter().map(|running| &running.replay);
        for replay in replays.filter(|replay| replay.is_cut_short) {
            let log_start = self.replica.log_start().0;
            let shared = self.replica.machine.lock();
            let Some(queue) = shared.state.queue(&replay.group) else { continue };
            let pending = queue.pending().range(..log_start).map(|(offset, pending)| (*offset, pending.attempt));
            let ranges = ranges_of(pending.take(JOB_COUNT_MAX));
            if !ranges.is_empty() {
                entry.add_internal(&replay.group, Command::Bury(wire::QueueBury { ranges }));
            }
            let held = queue.order().held().each_within(0, log_start).map(|(offset, ())| (offset, 0));
            ranges_of(held.take(JOB_COUNT_MAX)).into_iter().for_each(|range| entry.jobs().handled.push(range));
        }
    }

    /// Resets replays to their committed positions after an entry was not written.
    pub(crate) fn rewind(&mut self, timers: &mut Timers<'_>) {
        self.reading = None;
        // Queues that the entry was to delete may still exist.
        self.known = Arc::default();
        for running in &mut self.running {
            running.replay_jobs.replace(Vec::new());
            if let Some(group_timers) = timers.by_group.get_mut(&running.replay.group) {
                group_timers.scanned = 0;
            }
        }
    }

    /// When the next paused or rate-limited replay may continue.
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        if self.is_scanning {
            return Some(now + SCAN_PAUSE);
        }
        let is_running = |running: &&RunningReplay| !running.replay.is_paused();
        let paced = self.running.iter().filter(is_running).filter_map(RunningReplay::next_at);
        // Do not miss a deadline that has just passed.
        paced.chain(self.retry_at).min().map(|at| at.max(now + SCAN_PAUSE))
    }

    /// Whether there has been no live work for a while.
    fn is_live_idle(&mut self, serves_live: bool, jobs_end: u64, now: Instant) -> bool {
        let has_grown = self.jobs_end > 0 && jobs_end > self.jobs_end;
        self.jobs_end = jobs_end;
        if serves_live || has_grown {
            self.live_at = Some(now);
        }
        self.live_at.is_none_or(|at| now.duration_since(at) >= LIVE_IDLE_AFTER)
    }

    /// Waits for the read in progress, or forever if there is none.
    pub(crate) async fn read(&mut self) {
        let Some((number, reading)) = &mut self.reading else { return std::future::pending().await };
        let number = *number;
        let read = reading.await;
        self.reading = None;
        self.on_read(number, read, Instant::now());
    }

    fn on_read(
        &mut self,
        number: u64,
        read: Result<Result<Vec<Batch>, ReadError>, oneshot::error::RecvError>,
        now: Instant,
    ) {
        let running = self.running.iter_mut().find(|running| running.replay.state.number == number);
        match (read, running) {
            (Ok(Ok(batches)), Some(running)) if !batches.is_empty() => {
                running.replay_jobs.replace(batches);
            }
            (read, Some(running)) => {
                let error = read.ok().and_then(Result::err).map(|cause| self.replica.read_error(cause).message);
                tracing::warn!(replay = running.replay.id, error, "cannot read the next jobs of a replay; will retry");
                self.retry_at = Some(now + RETRY_PAUSE);
            }
            (_, None) => {}
        }
    }

    /// Grants replay jobs to waiting workers. Removes the served workers and returns each with its ticket.
    pub(crate) fn serve(
        &mut self,
        grants: &mut Grants<'_>,
        workers: &mut BTreeMap<String, WorkerQueue>,
        timers: &mut Timers<'_>,
        dispatchers: &mut BTreeMap<String, Dispatcher>,
        live: &[Assignment],
    ) -> Vec<(u64, Assignment)> {
        let replica = self.replica;
        let now = Instant::now();
        let mut out = Vec::new();
        let is_live_idle = self.is_live_idle(!live.is_empty(), replica.group.readable().borrow().next_offset.0, now);
        let Self { running, reading, retry_at, .. } = self;
        retry_at.take_if(|at| *at <= now);
        if !running.is_empty() {
            for Assignment { group, granted, .. } in live {
                grants.also_running.push((group.clone(), granted.leases.iter().map(|lease| lease.offset).collect()));
            }
            let cancelled =
                timers.by_group.iter().map(|(group, timers)| (group.clone(), timers.unreleased().collect()));
            grants.also_running.extend(cancelled);
        }
        let mut first_served = None;
        for (at, running) in running.iter_mut().enumerate().filter(|(_, running)| !running.replay.is_paused()) {
            let group = running.replay.group.clone();
            let first = running.replay.first;
            let (job_count, floor, next) = {
                let shared = replica.machine.lock();
                let queue = shared.state.queue(&group);
                queue.map_or((0, first, first), |queue| (queue.job_count(), queue.floor(), queue.next()))
            };
            let (mut left, mut new_left) = running.allowance(job_count, is_live_idle, now);
            // Wait until the loss of trimmed jobs is recorded. Advancing now would hide it.
            if floor < replica.log_start().0 && !running.replay.is_cut_short {
                continue;
            }
            let group_timers = timers.by_group.entry(group.clone()).or_default();
            group_timers.scanned = group_timers.scanned.max(next).max(replica.log_start().0);
            grants.replay_jobs = std::mem::take(&mut running.replay_jobs);
            for (name, worker_queue) in workers.iter_mut() {
                for (ticket, waiting, granted) in
                    grants.grant_replay_jobs(&running.replay, worker_queue, group_timers, dispatchers, left, new_left)
                {
                    match granted {
                        Ok(granted) => {
                            left -= granted.leases.len().min(left);
                            new_left -= granted.leases.iter().filter(|lease| lease.attempt == 1).count().min(new_left);
                            running.allowed -= granted.leases.len() as f64;
                            out.push((
                                ticket,
                                Assignment { group: group.clone(), worker_group: name.clone(), waiting, granted },
                            ));
                        }
                        Err(cause) => waiting.reject(cause),
                    }
                }
            }
            running.replay_jobs = std::mem::take(&mut grants.replay_jobs);
            first_served = first_served.or((grants.scan_budget.job_count > 0).then_some(at));
            let is_used_up =
                running.replay_jobs.end() <= group_timers.scanned && group_timers.scanned < running.replay.end;
            if is_used_up && !running.replay.spec().is_child() && reading.is_none() && retry_at.is_none() {
                let log = replica.group.log();
                let through = replica.group.readable().borrow().index;
                let offset = Offset(group_timers.scanned);
                let local = |through| replica.services.read_ahead().read(log, offset, through, READ_SIZE);
                let read = |through| replica.start_remote_read(offset, READ_SIZE).unwrap_or_else(|| local(through));
                *reading = through.map(|through| (running.replay.state.number, read(through)));
            }
        }
        // Rotate for fairness: the first replay may have used up all workers and the whole scan budget.
        if let Some(at) = first_served {
            running[at..].rotate_left(1);
        }
        if !running.is_empty() {
            let waits_for = |running: &RunningReplay| {
                Some((running.replay.state.number, running.replay_jobs.unmet_needs.waits_for.clone()?))
            };
            replica.replay_waits.send_replace(running.iter().filter_map(waits_for).collect());
        }
        self.is_scanning = grants.scan_budget.is_exhausted;
        out
    }
}
