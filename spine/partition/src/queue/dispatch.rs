//! Chooses jobs where log order is not enough: with routing, fairness, limits (ADR 37) or several versions.
//!
//! ```text
//!   retries, and jobs that their key allows again       first, oldest first
//!   lanes whose needs the worker meets                  by priority, then the one that was served longest ago
//!      '-- a job whose key is at its limit --> throttled, and its lane moves on
//! ```
//!
//! Each version (`dispatch/split.rs`) has its own cursor in every lane and passes over the others' jobs. A job whose
//! schema is for other workers is set aside, in a lane for that schema (`dispatch/routing.rs`).
//!
//! The grants say `any_order`, so skipping a job changes no replicated state. Everything here is the leader's own, and
//! a new leader finds its place in each lane by passing over the jobs that are settled or outstanding.
//!
//! The order of the lanes (`dispatch/cursors.rs`) and of the throttled keys (`dispatch/throttled.rs`) is kept between
//! rounds, so a round does not visit them all. A job that is offered but neither taken nor skipped keeps its position.

mod classes;
mod cursors;
pub(super) mod limits;
mod routing;
pub(super) mod split;
#[cfg(test)]
mod tests;
mod throttled;
mod urgent;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{limits::OUTSTANDING_COUNT_MAX, wire::Canary};
use arqon_spine_core::state::{Jobs, LaneKey, PartitionState, Queue, REPLAY_GROUP, iter_from};
use roaring::RoaringTreemap;
use tokio::time::Instant;

use self::{
    classes::Class,
    cursors::{Cursors, Turn},
    limits::{KeyLimiter, Limits},
    split::{Side, Split},
    throttled::Throttled,
    urgent::Urgent,
};
use super::{
    delivery::{
        candidates::{Admission, Candidate, Route, Selector},
        job_batch::JobBatch,
        schema_routing::SchemaRouting,
        waiting::WorkerQueue,
    },
    requests::Labels,
};
use crate::Replica;

/// A round ends after throttling this many jobs, because acknowledgements wait in the meantime.
const THROTTLED_PER_ROUND_MAX: usize = 10_000;
/// The same for the jobs that are for other workers, for each side.
const DIVERTED_PER_ROUND_MAX: usize = 2_000;
/// How soon to look again when the limiter can track no more keys, or jobs wait for the workers of a schema.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Whether a group's jobs from `floor` on must be chosen here. Plain grants would pass over jobs that are undelivered,
/// or repeat some that were granted out of order.
pub(crate) fn is_needed(jobs: &Jobs, queue: Option<&Queue>, floor: u64, limits: &Limits) -> bool {
    *limits != Limits::default()
        || jobs.lanes().all().max().is_some_and(|last| last >= floor)
        || queue.is_some_and(|queue| queue.any_order_end() > floor)
}

/// Whether a plain grant of these jobs would settle an earlier one that was never delivered. A dispatcher can leave
/// such a job behind one that it has held.
pub(crate) fn would_pass_over(replica: &Replica, group: &str, jobs: &VecDeque<Candidate>) -> bool {
    if !jobs.iter().any(|job| job.is_unblocked) {
        return false;
    }
    let start = replica.queue_start().0;
    let shared = replica.machine.lock();
    let view = View::new(&shared.state, group);
    let Some(queue) = view.queue else { return false };
    let mut last_by_priority = BTreeMap::<i32, u64>::new();
    for job in jobs.iter().filter(|job| job.is_unblocked) {
        let listed = view.jobs.by_priority().iter().find(|(_, offsets)| offsets.contains(job.offset));
        let last = last_by_priority.entry(listed.map_or(0, |(priority, _)| *priority)).or_default();
        *last = job.offset.max(*last);
    }
    last_by_priority.into_iter().any(|(priority, last)| {
        let next = if priority == 0 { queue.next() } else { queue.next_of(priority) };
        view.head(&LaneKey { priority, ..LaneKey::default() }, next.max(queue.floor()).max(start), last).is_some()
    })
}

/// What the leader remembers about one group between entries.
#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    cursors: Cursors,
    split: Split,
    /// Urgent jobs whose side is known, on their first attempt.
    assigned: BTreeMap<Side, RoaringTreemap>,
    /// Urgent jobs that were not for some worker, by schema.
    urgent_schemas: BTreeMap<Arc<str>, RoaringTreemap>,
    /// When the last lease was due under the queue's rate limit.
    pub(crate) last_due: Option<Instant>,
    pub(crate) keys: KeyLimiter,
}

impl Dispatcher {
    pub(crate) fn canary(&self) -> Option<&Canary> {
        self.split.canary.as_deref()
    }

    /// Whether jobs are waiting for the workers of their schemas.
    pub(crate) fn routes_schemas(&self) -> bool {
        !self.cursors.set_aside().is_empty() || !self.urgent_schemas.is_empty()
    }

    /// Marks each worker's side. If the split has changed, the jobs that were passed over are looked at again.
    pub(crate) fn set_split(&mut self, split: Split, workers: &mut WorkerQueue) {
        if self.split != split {
            self.split = split;
            self.assigned.clear();
            self.rewind();
        }
        for worker in workers.values_mut() {
            worker.labels.side = self.split.side_of_worker(&worker.owner);
        }
    }

    /// Counts a lease against the limits.
    pub(crate) fn record_lease(&mut self, limits: &Limits, key: Option<u64>, offset: u64, now: Instant) {
        self.last_due = limits.queue.next_due(self.last_due, now);
        if limits.key.is_set() {
            self.keys.record_lease(&limits.key, key, offset, now);
        }
    }

    /// Forgets which jobs were chosen, because their entry was not committed.
    pub(crate) fn rewind(&mut self) {
        self.cursors = Cursors::default();
        self.keys.throttled = Throttled::default();
    }
}

/// The state of one group, under the lock.
struct View<'a> {
    jobs: &'a Jobs,
    queue: Option<&'a Queue>,
}

impl<'a> View<'a> {
    fn new(state: &'a PartitionState, group: &str) -> Self {
        Self { jobs: state.jobs(), queue: state.queue(group) }
    }

    /// Whether the job was never delivered or held, and is still wanted.
    fn is_fresh(&self, offset: u64) -> bool {
        let is_taken =
            |queue: &Queue| queue.is_settled(offset) || queue.is_outstanding(offset) || queue.order().is_held(offset);
        !self.jobs.is_parked(offset) && !self.queue.is_some_and(is_taken)
    }

    /// The first fresh job of a lane in `from..end`. Jobs without needs or a share form one lane for each priority.
    fn head(&self, lane: &LaneKey, from: u64, end: u64) -> Option<u64> {
        let lanes = self.jobs.lanes();
        let by_priority = self.jobs.by_priority();
        let listed = match lane {
            LaneKey { share: 0, priority: 0, needs } if needs.is_empty() => {
                let is_listed =
                    |offset| lanes.all().contains(offset) || by_priority.values().any(|jobs| jobs.contains(offset));
                return (from..end).find(|offset| !is_listed(*offset) && self.is_fresh(*offset));
            }
            LaneKey { share: 0, priority, needs } if needs.is_empty() => by_priority.get(priority)?,
            _ => lanes.get(lane)?,
        };
        iter_from(listed, from).take_while(|offset| *offset < end).find(|offset| self.is_fresh(*offset))
    }

    /// The job as a candidate, if only a limit can keep it from being granted. `ready` has the retries that are due.
    fn candidate(&self, offset: u64, ready: &BTreeSet<u64>) -> Option<Candidate> {
        match self.queue {
            Some(queue) if queue.order().is_free(offset) => Some(Candidate::first_attempt(offset, true)),
            Some(queue) if queue.pending().get(&offset).is_some_and(|pending| pending.end.is_none()) => {
                Candidate::retry(queue, offset).filter(|_| ready.contains(&offset))
            }
            _ => self.is_fresh(offset).then(|| Candidate::first_attempt(offset, false)),
        }
    }
}

/// Where the current job is.
enum Source {
    Urgent,
    Lane(Turn),
}

/// What a [`Round`] starts from.
pub(crate) struct RoundInput<'a> {
    pub limits: Limits,
    /// The offsets that may hold undelivered jobs.
    pub offsets: std::ops::Range<u64>,
    /// Pending jobs whose retry is due.
    pub ready: &'a BTreeSet<u64>,
    /// Cancelled jobs that may still be running.
    pub unreleased_count: usize,
    /// The different label sets of the waiting workers, and how many jobs they want in all.
    pub workers: &'a [Labels],
    pub wanted_count: usize,
}

/// One group's choice of jobs for one entry.
pub(crate) struct Round<'a> {
    replica: &'a Replica,
    group: &'a str,
    dispatcher: &'a mut Dispatcher,
    routing: &'a SchemaRouting<'a>,
    limits: Limits,
    now: Instant,
    ready: &'a BTreeSet<u64>,
    workers: &'a [Labels],
    wanted_count: usize,
    /// By offset. The jobs of a throttled key are added when a worker reaches the first of them.
    urgent: BTreeMap<u64, Urgent>,
    /// No lane before this one is for a worker with the current labels.
    first_turn: Option<Turn>,
    /// How many more leases the queue's limit allows, and how many more first deliveries its state can hold.
    allowed_count: usize,
    free_count: usize,
    labels: Labels,
    current: Option<(Candidate, Source)>,
    current_key: Option<u64>,
    /// Jobs that this round has throttled.
    throttled_count: usize,
    /// Jobs that each side has passed over in this round.
    diverted_counts: BTreeMap<Side, usize>,
    wake_at: Option<Instant>,
    /// The offset after the last job that was taken from a lane.
    pub(crate) position: Option<u64>,
}

impl<'a> Round<'a> {
    /// The dispatcher's keys must know the current leases.
    pub(crate) fn new(
        replica: &'a Replica,
        group: &'a str,
        dispatcher: &'a mut Dispatcher,
        routing: &'a SchemaRouting<'a>,
        input: &RoundInput<'a>,
    ) -> Self {
        let now = Instant::now();
        if dispatcher.routes_schemas() {
            routing.load();
        }
        let shared = replica.machine.lock();
        let view = View::new(&shared.state, group);
        let leased_count =
            view.queue.map_or(0, |queue| queue.leases().len()) + input.unreleased_count + replayed_count(&shared.state);
        let mut round = Self {
            replica,
            group,
            limits: input.limits,
            now,
            ready: input.ready,
            workers: input.workers,
            wanted_count: input.wanted_count,
            urgent: BTreeMap::new(),
            first_turn: None,
            allowed_count: input.limits.queue.allowance(leased_count, dispatcher.last_due, now),
            free_count: OUTSTANDING_COUNT_MAX.saturating_sub(view.queue.map_or(0, Queue::outstanding_count)),
            labels: Labels::default(),
            current: None,
            current_key: None,
            throttled_count: 0,
            diverted_counts: BTreeMap::new(),
            wake_at: None,
            position: None,
            dispatcher,
            routing,
        };
        if round.allowed_count > 0 {
            round.refresh(&view, input.offsets.clone());
        }
        round
    }

    /// Catches up with the changes since the last round.
    fn refresh(&mut self, view: &View<'_>, offsets: std::ops::Range<u64>) {
        let floor = offsets.start;
        if self.dispatcher.cursors.is_outdated(view, floor) {
            self.dispatcher.rewind();
        }
        let ready = self.ready;
        let Dispatcher { cursors, split, keys, .. } = &mut *self.dispatcher;
        cursors.refresh(view, offsets, &split.other_sides());
        keys.throttled.sweep(|offset| view.candidate(offset, ready).is_none());
        keys.refresh(&self.limits.key, self.now);
        self.wake_at = keys.throttled.first_due();
        self.dispatcher.forget_settled(view, floor);
        self.urgent = self.find_returning(view);
    }

    /// Calls `with` under the lock of the partition's state.
    fn with_cursors<T>(&mut self, with: impl FnOnce(&mut Cursors, &View<'_>) -> T) -> T {
        let shared = self.replica.machine.lock();
        with(&mut self.dispatcher.cursors, &View::new(&shared.state, self.group))
    }

    /// When to choose again even if nothing else changes.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let due = self.limits.queue.next_due(self.dispatcher.last_due, self.now).filter(|due| *due > self.now);
        // The workers that jobs wait for may go away.
        earlier(earlier(self.wake_at, due), self.dispatcher.routes_schemas().then(|| self.now + RECHECK_DELAY))
    }

    fn choose(&mut self) -> Option<(Candidate, Source)> {
        if let Some(job) = self.first_urgent() {
            return Some((job, Source::Urgent));
        }
        if self.free_count == 0 {
            return None;
        }
        loop {
            let is_for_worker = |class: &Class| class.is_for(&self.labels, self.routing);
            let turn = self.dispatcher.cursors.first(self.first_turn.as_ref(), is_for_worker)?;
            self.first_turn = Some(turn.clone());
            if let Some(head) = self.with_cursors(|cursors, view| cursors.head(view, &turn.2)) {
                return Some((Candidate::first_attempt(head, false), Source::Lane(turn)));
            }
        }
    }

    /// Removes the current job from this round, and from the throttled jobs. Returns it.
    fn pop(&mut self) -> Option<Candidate> {
        let (job, source) = self.current.take()?;
        match source {
            Source::Urgent => {
                let key = self.urgent.remove(&job.offset).and_then(|urgent| urgent.throttled_key);
                key.into_iter().for_each(|key| self.dispatcher.keys.throttled.remove(key, job.offset));
            }
            Source::Lane((.., lane)) => {
                self.position = Some(job.offset + 1);
                self.with_cursors(|cursors, view| cursors.end_turn(view, &lane));
            }
        }
        Some(job)
    }
}

impl Selector for Round<'_> {
    const ANY_ORDER: bool = true;

    fn set_worker(&mut self, labels: &Labels) {
        if self.labels != *labels {
            self.first_turn = None;
        }
        (self.labels, self.current) = (labels.clone(), None);
    }

    fn first(&mut self) -> Option<Candidate> {
        let may_skip = self.throttled_count < THROTTLED_PER_ROUND_MAX
            && self.diverted_counts.get(&self.labels.side).is_none_or(|count| *count < DIVERTED_PER_ROUND_MAX);
        if self.current.is_none() && self.allowed_count > 0 && may_skip {
            (self.current, self.current_key) = (self.choose(), None);
        }
        self.current.as_ref().map(|(job, _)| *job)
    }

    fn route_first(&mut self, batch: &JobBatch, is_ordered: bool) -> Route {
        let route = match self.route_by_version(batch, is_ordered) {
            Route::Here => self.route_by_schema(batch, is_ordered),
            route => route,
        };
        if route == Route::Elsewhere {
            // This round may end before the worker has found its next job.
            self.wake_at = Some(self.now);
            *self.diverted_counts.entry(self.labels.side).or_default() += 1;
        }
        route
    }

    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission {
        let Some((job, source)) = self.current.as_ref().filter(|_| self.limits.key.is_set()) else {
            return Admission::Now;
        };
        self.current_key = key();
        let Some(key) = self.current_key else { return Admission::Now };
        let offset = job.offset;
        let class = match source {
            Source::Urgent => self.urgent[&offset].class(self.labels.side),
            // A throttled job has a schema only if `urgent_schemas` lists it.
            Source::Lane((.., lane)) => Class { schema: Arc::default(), ..lane.class() },
        };
        // The jobs that the key has throttled so far go before this one.
        self.add_throttled(key);
        let keys = &self.dispatcher.keys;
        let was_throttled = keys.throttled.offsets().contains(offset);
        if !was_throttled && keys.is_full() {
            self.wake_at = earlier(self.wake_at, Some(self.now + RECHECK_DELAY));
            return Admission::Stop;
        }
        let is_next = was_throttled || !keys.has_throttled_jobs(key);
        if is_next && keys.allowance(&self.limits.key, key, self.now) > 0 {
            return Admission::Now;
        }
        self.pop();
        self.dispatcher.keys.throttled.insert(key, class, offset);
        // The next round looks at the key's throttled jobs, and at those behind this one if this round ends first.
        self.wake_at = Some(self.now);
        self.throttled_count += 1;
        Admission::Skipped
    }

    fn take_first(&mut self) {
        let Some(job) = self.pop() else { return };
        self.allowed_count -= 1;
        self.free_count -= usize::from(job.attempt == 1);
        self.dispatcher.record_lease(&self.limits, self.current_key, job.offset, self.now);
    }

    fn skip_first(&mut self) {
        self.pop();
    }
}

/// The leased jobs of all replays. They count against the limits of every group.
pub(crate) fn replayed_count(state: &PartitionState) -> usize {
    state.queues().filter(|(group, _)| group.starts_with(REPLAY_GROUP)).map(|(_, queue)| queue.leases().len()).sum()
}

/// The earlier of two times that may be unset.
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}
