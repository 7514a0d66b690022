//! Removes jobs that end without a worker's result. Jobs with no attempts left are dead-lettered. Every such job gets
//! a result that says what happened, and then a control entry removes it from the queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::wire::{self, queue_command::Command};
use arqon_spine_core::state::ranges_of;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::Instant;

use super::dead_letter_writer::{self, EndedJob, Finalized};
use crate::{
    Replica,
    queue::{entry::Entry, leases::timers::Timers},
};

/// Maximum number of jobs dead-lettered at a time.
const BATCH_COUNT_MAX: usize = 64;
/// Retry delay after dead-lettering a job fails, which is usually because a leader has changed.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Retry delay after further failures.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Tracks ended jobs from the write of their results until their removal from the queue.
#[derive(Default)]
pub(crate) struct Finalizer {
    pub(crate) running: Option<BoxFuture<'static, Vec<(EndedJob, Finalized)>>>,
    /// Jobs that have a result but are still in the queue.
    finalized: Vec<EndedJob>,
    /// Jobs whose result is a cancellation that no applied entry has recorded yet.
    cancelled: BTreeSet<u64>,
    retry_at: Option<Instant>,
}

impl Finalizer {
    /// Starts writing the next dead jobs, unless writes are in flight or the retry delay has not passed.
    pub(crate) fn start(&mut self, replica: &Arc<Replica>, timers: &Timers<'_>, now: Instant) {
        if self.running.is_some() || self.retry_at.is_some_and(|at| at > now) {
            return;
        }
        let dead = timers
            .by_group
            .iter()
            .flat_map(|(group, group_timers)| group_timers.dead.iter().map(move |job| (group, job)));
        let dead = dead
            .filter(|(group, (offset, _))| !self.has_result(group, **offset))
            // Its driver may never return, and failed writes would delay those of live jobs.
            .filter(|(group, (offset, _))| !replica.fed_jobs.is_missing(group, **offset))
            .map(|(group, (offset, attempt))| EndedJob { group: group.clone(), offset: *offset, attempt: *attempt });
        let shared = replica.machine.lock();
        // A job may expire for one group while another runs it. The first result wins, so let that worker go first.
        let is_leased = |offset| shared.state.live_queues().any(|(_, queue)| queue.leases().get(offset).is_some());
        let withdrawn = shared.state.jobs().withdrawn().keys();
        let withdrawn = withdrawn.filter(|offset| !self.has_result("", **offset) && !is_leased(**offset));
        let withdrawn = withdrawn.map(|offset| EndedJob { group: String::new(), offset: *offset, attempt: 0 });
        let jobs: Vec<_> = dead.chain(withdrawn).take(BATCH_COUNT_MAX).collect();
        drop(shared);
        if !jobs.is_empty() {
            self.running = Some(dead_letter_writer::write_all(replica.clone(), jobs).boxed());
        }
    }

    /// Whether the job has its result and only waits to leave the queue of `group`.
    pub(crate) fn has_result(&self, group: &str, offset: u64) -> bool {
        self.finalized.iter().any(|job| job.offset == offset && job.group == group)
    }

    /// Whether the next entry records the job as cancelled.
    pub(crate) fn records_cancellation(&self, offset: u64) -> bool {
        self.cancelled.contains(&offset)
    }

    /// Records the per-job outcome of the writes that were in flight.
    pub(crate) fn ended(&mut self, results: Vec<(EndedJob, Finalized)>) {
        self.running = None;
        let mut is_complete = true;
        for (job, finalized) in results {
            is_complete &= finalized != Finalized::Unwritten;
            if finalized == Finalized::Cancelled {
                self.cancelled.insert(job.offset);
            }
            if finalized != Finalized::Unwritten {
                self.finalized.push(job);
            }
        }
        let delay = if self.retry_at.is_none() { FIRST_RETRY_DELAY } else { RETRY_DELAY };
        self.retry_at = (!is_complete).then(|| Instant::now() + delay);
    }

    /// Adds commands that record the cancellations, and that remove the jobs whose results are stored, except those
    /// that still hold their key.
    pub(crate) fn add_to(&self, entry: &mut Entry, timers: &Timers<'_>) {
        for offset in &self.cancelled {
            entry.jobs().cancelled.push(*offset);
        }
        let mut finalized: BTreeMap<&str, BTreeMap<u64, u32>> = BTreeMap::new();
        let is_held = |job: &EndedJob| {
            timers.by_group.get(&job.group).is_some_and(|group_timers| group_timers.holds.contains(job.offset))
        };
        for job in self.finalized.iter().filter(|job| !is_held(job)) {
            finalized.entry(&job.group).or_default().insert(job.offset, job.attempt);
        }
        for (group, jobs) in finalized {
            if group.is_empty() {
                entry.jobs().ended.extend(jobs.into_keys());
            } else {
                entry.add_internal(group, Command::Bury(wire::QueueBury { ranges: ranges_of(jobs) }));
            }
        }
    }

    /// An applied entry has recorded these jobs as cancelled.
    pub(crate) fn on_cancelled(&mut self, offsets: &[u64]) {
        offsets.iter().for_each(|offset| _ = self.cancelled.remove(offset));
    }

    /// The jobs have left the queue of `group`.
    pub(crate) fn forget(&mut self, group: &str, offsets: &BTreeSet<u64>) {
        self.finalized.retain(|job| job.group != group || !offsets.contains(&job.offset));
    }

    /// The whole queue of `group` is gone.
    pub(crate) fn forget_group(&mut self, group: &str) {
        self.finalized.retain(|job| job.group != group);
    }

    /// When the retry delay ends, if it is still running at `now`.
    pub(crate) fn retry_at(&self, now: Instant) -> Option<Instant> {
        self.retry_at.filter(|at| *at > now)
    }
}
