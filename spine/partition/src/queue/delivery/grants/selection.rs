//! Selects the jobs for one worker from those that a [`Selector`] offers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_proto::{
    limits,
    wire::{OrderedJob, Withdrawal},
};
use arqon_spine_core::error::Error;
use tokio::time::Instant;

use super::{Grants, expired};
use crate::{
    queue::{
        delivery::{
            candidates::{Admission, Candidate, Route, Selector, Target},
            job_batch::{GrantStamp, JobBatch},
        },
        requests::{PollKind, WorkRequest},
    },
    replay::Replay,
};

/// Maximum number of jobs that one entry marks as expired.
const EXPIRED_COUNT_MAX: usize = 1_000;
/// Maximum number of jobs per group that one entry holds back behind earlier jobs with the same key.
const HELD_COUNT_MAX: usize = 10_000;

/// The jobs for one worker, and the batches that contain them.
#[derive(Default)]
pub(super) struct Selection {
    pub jobs: Vec<(Candidate, GrantStamp)>,
    /// The fresh jobs among them that have an ordering key.
    pub ordered: Vec<OrderedJob>,
    /// By base offset.
    pub batches: BTreeMap<u64, Arc<JobBatch>>,
    pub any_order: bool,
    /// For a watch: whether a poll would have got a job.
    pub is_ready: bool,
    size: usize,
}

/// What to do with the job that a selector offers.
pub(super) enum Decision {
    Grant(GrantStamp),
    Skip,
    /// The selector has already moved on.
    Next,
    /// This worker gets no more jobs.
    Stop,
}

impl Grants<'_> {
    pub(super) fn select<S: Selector>(
        &mut self,
        queue: (&str, Target),
        selector: &mut S,
        waiting: &WorkRequest,
        replay: Option<&Replay>,
    ) -> Result<Selection, Error> {
        let count_max = waiting.job_count_max.min(self.allowed_count);
        let mut selection = Selection { any_order: S::ANY_ORDER, ..Selection::default() };
        let mut last = None::<Arc<JobBatch>>;
        self.replay_jobs.unmet_needs.on_worker(&waiting.labels);
        while selection.jobs.len() < count_max
            && let Some(job) = selector.first()
        {
            // A suspect is granted by itself, so that the others can run on other workers meanwhile.
            if waiting.isolates && selection.jobs.first().is_some_and(|(first, _)| first.is_suspect || job.is_suspect) {
                break;
            }
            if self.withdrawn.contains(&job.offset) {
                selector.skip_first();
                continue;
            }
            // The job is usually in the same batch as the previous one.
            last = last.filter(|batch| batch.holds(job.offset));
            if replay.is_some() && !self.scan_budget.try_scan(last.is_none(), Instant::now) {
                break;
            }
            let batch = match last.take().map_or_else(|| self.read(job.offset), |batch| Ok(Some(batch))) {
                Ok(Some(batch)) => &*last.insert(batch),
                Ok(None) => break,
                // Grant the jobs found so far.
                Err(_) if !selection.jobs.is_empty() => break,
                Err(cause) => return Err(cause),
            };
            let filtered = replay.and_then(|replay| self.filter_replayed(replay, job, batch, &waiting.labels));
            match filtered.unwrap_or_else(|| self.decide(queue, selector, job, batch, replay.is_none())) {
                Decision::Grant(_) if waiting.kind == PollKind::Watch => {
                    selection.is_ready = true;
                    break;
                }
                Decision::Grant(stamp) if self.reserve(&mut selection, job, batch, count_max) => {
                    if stamp.order > 0 {
                        self.mark_key_busy(queue.0, stamp.order);
                        let ordered = OrderedJob { offset: job.offset, order: stamp.order };
                        selection.ordered.extend(job.is_fresh().then_some(ordered));
                    }
                    selection.jobs.push((job, stamp));
                    selector.take_first();
                }
                Decision::Skip => selector.skip_first(),
                Decision::Next if self.read_size < limits::FETCH_SIZE_MAX => {}
                Decision::Grant(_) | Decision::Next | Decision::Stop => break,
            }
        }
        self.allowed_count -= selection.jobs.len();
        self.slot_count -= selection.jobs.len();
        Ok(selection)
    }

    /// Checks a job's route, expiry, key order and limits, and records it if it is held or has expired.
    fn decide(
        &mut self,
        (group, target): (&str, Target),
        selector: &mut impl Selector,
        job: Candidate,
        batch: &JobBatch,
        is_live: bool,
    ) -> Decision {
        let stamp = batch.grant_stamp(job.offset);
        let ordered = OrderedJob { offset: job.offset, order: stamp.order };
        let is_ordered = stamp.order > 0 && job.is_fresh();
        match selector.route_first(batch, is_ordered) {
            Route::Here => {}
            Route::Elsewhere => return Decision::Next,
            Route::Hold if self.try_hold((group, target), ordered) => return Decision::Skip,
            Route::Hold | Route::Stop => return Decision::Stop,
        }
        if is_live && stamp.expires_ms > 0 && stamp.expires_ms <= self.job_time_ms {
            if self.skipped.expired.len() >= EXPIRED_COUNT_MAX {
                return Decision::Stop;
            }
            self.expire(group, job);
            return Decision::Skip;
        }
        if is_ordered && self.is_key_busy(group, stamp.order) {
            self.mark_key_busy(group, stamp.order);
            if !self.may_hold(group) {
                return Decision::Stop;
            }
            self.skipped.held.entry(group.to_owned()).or_default().push(ordered);
            return Decision::Skip;
        }
        match selector.admit_first(|| batch.key_hash(job.offset)) {
            Admission::Now => Decision::Grant(stamp),
            Admission::Skipped => Decision::Next,
            Admission::Stop => Decision::Stop,
        }
    }

    /// Adds the job's batch to the selection. Returns false if the quota or the response has no room for the job.
    fn reserve(&mut self, selection: &mut Selection, job: Candidate, batch: &Arc<JobBatch>, count_max: usize) -> bool {
        let count = selection.jobs.len();
        if count >= self.slot_count {
            self.lacks_slots = true;
            return false;
        }
        let header = &batch.batch.header;
        if selection.batches.contains_key(&header.base_offset.0) {
            return true;
        }
        // Half a batch costs the reader and the network as much as a whole one.
        let left = header.next_offset().0 - job.offset;
        if count >= count_max.div_ceil(2) && left > (count_max - count) as u64 {
            return false;
        }
        if !selection.batches.is_empty() && selection.size + batch.plain_size() > limits::FETCH_SIZE_MAX {
            return false;
        }
        selection.size += batch.plain_size();
        if self.granted_batches.insert(header.base_offset.0) {
            self.size += batch.plain_size();
        }
        selection.batches.insert(header.base_offset.0, batch.clone());
        true
    }

    /// Whether an earlier job with this ordering key has not ended.
    fn is_key_busy(&self, group: &str, order: u64) -> bool {
        self.busy.get(group).is_some_and(|busy| busy.contains(&order))
            || self.replica.machine.lock().state.queue(group).is_some_and(|queue| queue.order().is_busy(order))
    }

    /// Holds a job that is for another worker, which gets it once it is the first of its key.
    fn try_hold(&mut self, (group, target): (&str, Target), job: OrderedJob) -> bool {
        if target.start.is_some() {
            // Only an existing queue can hold a job.
            self.start_queue(group, target);
            return false;
        }
        let may_hold =
            self.may_hold(group) && (self.read_size < limits::FETCH_SIZE_MAX || self.skipped.held.is_empty());
        if may_hold {
            self.mark_key_busy(group, job.order);
            self.skipped.held.entry(group.to_owned()).or_default().push(job);
        }
        may_hold
    }

    /// Whether one more job may be held back for its key.
    fn may_hold(&self, group: &str) -> bool {
        let now = self.skipped.held.get(group).map_or(0, Vec::len);
        let shared = self.replica.machine.lock();
        let before = shared.state.queue(group).map_or(0, |queue| queue.order().held().len());
        now < HELD_COUNT_MAX && before + now < limits::HELD_COUNT_MAX
    }

    fn mark_key_busy(&mut self, group: &str, order: u64) {
        match self.busy.get_mut(group) {
            Some(busy) => _ = busy.insert(order),
            None => _ = self.busy.insert(group.to_owned(), BTreeSet::from([order])),
        }
    }

    /// Records a job that expired before a worker started it.
    fn expire(&mut self, group: &str, job: Candidate) {
        if job.attempt > 1 {
            self.skipped.ended.entry(group.to_owned()).or_default().push((job.offset, job.attempt - 1));
            return;
        }
        let end = Some(expired());
        self.skipped.expired.push(Withdrawal { offset: job.offset, due_ms: 0, end });
    }
}
