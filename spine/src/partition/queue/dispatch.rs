//! Chooses jobs where log order is not enough: with routing, fairness, limits (ADR 37) or a canary (ADR 45).
//!
//! ```text
//!   retries, and jobs that their key allows again       first, oldest first
//!   lanes whose needs the worker meets                  by priority, then the one that was served longest ago
//!      '-- a job whose key is at its limit --> throttled, and its lane moves on
//! ```
//!
//! With a canary, each version has its own cursor in every lane and passes over the other's jobs. A job whose schema is
//! for other workers is set aside, in a lane for that schema (`dispatch/routing.rs`).
//!
//! The grants say `any_order`, so skipping a job changes no replicated state. Everything here is the leader's own, and
//! a new leader finds its place in each lane by passing over the jobs that are settled or outstanding.

pub(super) mod limits;
mod routing;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{limits::OUTSTANDING_COUNT_MAX, wire::Canary};
use roaring::RoaringTreemap;
use tokio::time::Instant;

use self::limits::{KeyLimiter, Limits};
use super::{
    delivery::{
        candidates::{Admission, Candidate, Route, Selector},
        job_batch::JobBatch,
        schema_routing::SchemaRouting,
        waiting::WorkerQueue,
    },
    requests::Labels,
};
use crate::{
    partition::{Replica, canary},
    state::{Jobs, LaneKey, PartitionState, Queue, REPLAY_GROUP, iter_from},
};

/// A round ends after throttling this many jobs, because acknowledgements wait in the meantime.
const THROTTLED_PER_ROUND_MAX: usize = 10_000;
/// The same for the jobs that are for other workers, for each version of a canary.
const DIVERTED_PER_ROUND_MAX: usize = 2_000;
/// Extra urgent jobs that a round considers once some have turned out to be for another schema.
const URGENT_LOOK_AHEAD: usize = 256;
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
    cursors: BTreeMap<Lane, Cursor>,
    canary: Option<Arc<Canary>>,
    /// Urgent jobs that are known to be for the old version, and for the canary, on their first attempt.
    assigned: [RoaringTreemap; 2],
    /// The jobs of the lanes that have a schema. None is empty.
    set_aside: BTreeMap<Lane, RoaringTreemap>,
    /// Urgent jobs that were not for some worker, by schema.
    urgent_schemas: BTreeMap<Arc<str>, RoaringTreemap>,
    turn_count: u64,
    /// When the last lease was due under the queue's rate limit.
    pub(crate) last_due: Option<Instant>,
    pub(crate) keys: KeyLimiter,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    key: LaneKey,
    /// Whether this is the canary's part of the lane.
    is_canary: bool,
    /// For the part that is set aside: the schema of its jobs.
    schema: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    /// The lane's jobs before this offset are delivered, held or throttled.
    next: u64,
    /// The value of `turn_count` when the lane was last served, or first seen.
    turn: u64,
}

impl Dispatcher {
    pub(crate) fn canary(&self) -> Option<&Canary> {
        self.canary.as_deref()
    }

    /// Whether jobs are waiting for the workers of their schemas.
    pub(crate) fn routes_schemas(&self) -> bool {
        !self.set_aside.is_empty() || !self.urgent_schemas.is_empty()
    }

    /// Marks the canary's workers. If the canary has changed, the jobs that were passed over are looked at again.
    pub(crate) fn set_canary(&mut self, canary: Option<&Arc<Canary>>, workers: &mut WorkerQueue) {
        if self.canary.as_ref() != canary {
            (self.canary, self.assigned) = (canary.cloned(), Default::default());
            self.rewind();
        }
        for worker in workers.values_mut() {
            let owner = &worker.owner;
            worker.labels.is_canary =
                canary.is_some_and(|it| canary::is_promoted(it.promotion(), &owner.operator, &owner.operator_id));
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
        self.cursors.clear();
        self.set_aside.clear();
        self.keys.release_all();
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
        let (lanes, by_priority) = (self.jobs.lanes(), self.jobs.by_priority());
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

/// A job that goes before the lanes.
struct Urgent {
    job: Candidate,
    needs: Arc<str>,
    /// Empty until it has kept the job from a worker.
    schema: Arc<str>,
    /// Its key, if it is throttled.
    throttled_key: Option<u64>,
    /// Whether it is for the canary; `None` until its key has been read.
    is_for_canary: Option<bool>,
}

impl Urgent {
    fn is_for(&self, labels: &Labels, routing: &SchemaRouting<'_>) -> bool {
        self.is_for_canary.is_none_or(|is_for_canary| is_for_canary == labels.is_canary)
            && labels.meet(&self.needs)
            && routing.allows(labels, &self.schema)
    }
}

/// The order in which lanes are served.
type Turn = (Reverse<i32>, u64, Lane);

/// Where the current job is.
enum Source {
    Urgent(usize),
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
    end: u64,
    urgent: VecDeque<Urgent>,
    /// The lanes that have a fresh job, with its offset.
    lanes: BTreeMap<Turn, u64>,
    /// How many more leases the queue's limit allows, and how many more first deliveries its state can hold.
    allowed_count: usize,
    free_count: usize,
    labels: Labels,
    current: Option<(Candidate, Source)>,
    current_key: Option<u64>,
    /// Jobs that this round has throttled.
    throttled_count: usize,
    /// Jobs that the old version and the canary have passed over in this round.
    diverted_counts: [usize; 2],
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
        input: &RoundInput<'_>,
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
            end: input.offsets.end,
            urgent: VecDeque::new(),
            lanes: BTreeMap::new(),
            allowed_count: input.limits.queue.allowance(leased_count, dispatcher.last_due, now),
            free_count: OUTSTANDING_COUNT_MAX.saturating_sub(view.queue.map_or(0, Queue::outstanding_count)),
            labels: Labels::default(),
            current: None,
            current_key: None,
            throttled_count: 0,
            diverted_counts: [0; 2],
            wake_at: None,
            position: None,
            dispatcher,
            routing,
        };
        if round.allowed_count > 0 {
            round.dispatcher.keys.sweep(&input.limits.key, now);
            round.find_urgent(&view, input);
            round.find_lanes(&view, input.offsets.start);
        }
        round
    }

    fn find_urgent(&mut self, view: &View<'_>, input: &RoundInput<'_>) {
        let (Dispatcher { keys, canary, assigned, urgent_schemas, .. }, limit, group) =
            (&mut *self.dispatcher, &self.limits.key, self.group);
        assigned.iter_mut().for_each(|jobs| _ = jobs.remove_range(..input.offsets.start));
        urgent_schemas.retain(|_, jobs| {
            jobs.remove_range(..input.offsets.start);
            !jobs.is_empty()
        });
        let routing = self.routing;
        let wanted = |job: Candidate, throttled_key| {
            let needs = view.jobs.lanes().needs_of(job.offset);
            let known = urgent_schemas.iter().find(|(_, jobs)| jobs.contains(job.offset));
            let schema = known.map(|(schema, _)| schema.clone()).unwrap_or_default();
            let is_for_canary = match canary.as_deref() {
                None => Some(false),
                // A job that has failed gets its other attempts from the old version.
                Some(canary) if job.started > 1 => Some(canary::gets_job(canary, group, &needs, &schema, false)),
                Some(_) => assigned.iter().position(|jobs| jobs.contains(job.offset)).map(|side| side == 1),
            };
            let urgent = Urgent { job, needs, schema, throttled_key, is_for_canary };
            input.workers.iter().any(|labels| urgent.is_for(labels, routing)).then_some(urgent)
        };
        let unblocked = view.queue.into_iter().flat_map(|queue| queue.order().free());
        let returning = input.ready.iter().copied().chain(unblocked).filter(|offset| !keys.is_throttled(*offset));
        let is_unwanted =
            |(schema, _): &(&Arc<str>, _)| !input.workers.iter().any(|labels| routing.allows(labels, schema));
        let unwanted = Vec::from_iter(urgent_schemas.iter().filter(is_unwanted).map(|(_, jobs)| jobs));
        let returning = returning.filter(|offset| !unwanted.iter().any(|jobs| jobs.contains(*offset)));
        let count_max = input.wanted_count + if unwanted.is_empty() { 0 } else { URGENT_LOOK_AHEAD };
        let returning = returning.filter_map(|offset| view.candidate(offset, input.ready));
        let mut urgent: Vec<_> = returning.filter_map(|job| wanted(job, None)).take(count_max).collect();
        let mut ended = Vec::new();
        for (key, offsets) in keys.throttled() {
            let allowance = keys.allowance(limit, *key, self.now).min(input.wanted_count);
            let due = keys.next_due(limit, *key, self.now).filter(|due| *due > self.now);
            self.wake_at = earlier(self.wake_at, due);
            let jobs = offsets.iter().filter_map(|offset| {
                let job = view.candidate(*offset, input.ready);
                ended.extend(job.is_none().then_some((*key, *offset)));
                wanted(job?, Some(*key))
            });
            urgent.extend(jobs.take(allowance));
        }
        ended.into_iter().for_each(|(key, offset)| keys.release(key, offset));
        urgent.sort_by_key(|urgent| urgent.job.offset);
        self.urgent = urgent.into();
    }

    fn find_lanes(&mut self, view: &View<'_>, floor: u64) {
        let plain = |priority| LaneKey { priority, ..LaneKey::default() };
        let is_open = |offsets: &RoaringTreemap| offsets.max().is_some_and(|last| last >= floor);
        let priorities = view.jobs.by_priority().iter().filter(|(_, offsets)| is_open(offsets));
        let listed = view.jobs.lanes().iter().filter(|(_, offsets)| is_open(offsets)).map(|(lane, _)| lane.clone());
        let known = std::mem::take(&mut self.dispatcher.cursors);
        let lanes = priorities.map(|(priority, _)| plain(*priority)).chain([plain(0)]).chain(listed);
        let sides = if self.dispatcher.canary.is_some() { &[true, false][..] } else { &[false] };
        let lanes = lanes
            .flat_map(|key| sides.iter().map(move |&is_canary| Lane { key: key.clone(), is_canary, schema: None }));
        for lane in lanes.chain(Vec::from_iter(self.dispatcher.set_aside.keys().cloned())) {
            // A new lane queues behind those that are waiting. Otherwise a stream of new keys would starve them.
            let cursor = known.get(&lane).copied().unwrap_or(Cursor { next: 0, turn: self.dispatcher.turn_count });
            self.advance(view, lane, Cursor { next: cursor.next.max(floor), ..cursor });
        }
    }

    /// Moves a lane's cursor to its next fresh job, and queues the lane if there is one.
    fn advance(&mut self, view: &View<'_>, lane: Lane, cursor: Cursor) {
        let head = match lane.schema {
            None => view.head(&lane.key, cursor.next, self.end),
            Some(_) => self.dispatcher.first_set_aside(view, &lane, cursor.next),
        };
        self.lanes.extend(head.map(|head| ((Reverse(lane.key.priority), cursor.turn, lane.clone()), head)));
        self.dispatcher.cursors.insert(lane, Cursor { next: head.unwrap_or(self.end.max(cursor.next)), ..cursor });
    }

    /// When to choose again even if nothing else changes.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let due = self.limits.queue.next_due(self.dispatcher.last_due, self.now).filter(|due| *due > self.now);
        // The workers that jobs wait for may go away.
        earlier(earlier(self.wake_at, due), self.dispatcher.routes_schemas().then(|| self.now + RECHECK_DELAY))
    }

    fn choose(&self) -> Option<(Candidate, Source)> {
        let has_room = |job: &Candidate| self.free_count > 0 || job.attempt > 1;
        let urgent =
            self.urgent.iter().position(|urgent| has_room(&urgent.job) && urgent.is_for(&self.labels, self.routing));
        if let Some(index) = urgent {
            return Some((self.urgent[index].job, Source::Urgent(index)));
        }
        let is_for_worker = |lane: &Lane| {
            lane.is_canary == self.labels.is_canary
                && self.labels.meet(&lane.key.needs)
                && lane.schema.as_ref().is_none_or(|schema| self.routing.allows(&self.labels, schema))
        };
        let (turn, head) = self.lanes.iter().find(|((.., lane), _)| is_for_worker(lane))?;
        Some((Candidate::first_attempt(*head, false), Source::Lane(turn.clone()))).filter(|(job, _)| has_room(job))
    }

    /// Removes the current job from this round, and from the throttled jobs. Returns it.
    fn pop(&mut self) -> Option<Candidate> {
        let (job, source) = self.current.take()?;
        match source {
            Source::Urgent(index) => {
                let key = self.urgent.remove(index).and_then(|urgent| urgent.throttled_key);
                key.into_iter().for_each(|key| self.dispatcher.keys.release(key, job.offset));
            }
            Source::Lane(turn) => {
                self.lanes.remove(&turn);
                self.dispatcher.turn_count += 1;
                self.position = Some(job.offset + 1);
                let cursor = Cursor { next: job.offset + 1, turn: self.dispatcher.turn_count };
                let replica = self.replica;
                self.advance(&View::new(&replica.machine.lock().state, self.group), turn.2, cursor);
            }
        }
        Some(job)
    }
}

impl Selector for Round<'_> {
    const ANY_ORDER: bool = true;

    fn set_worker(&mut self, labels: &Labels) {
        (self.labels, self.current) = (labels.clone(), None);
    }

    fn first(&mut self) -> Option<Candidate> {
        let may_skip = self.throttled_count < THROTTLED_PER_ROUND_MAX
            && self.diverted_counts[usize::from(self.labels.is_canary)] < DIVERTED_PER_ROUND_MAX;
        if self.current.is_none() && self.allowed_count > 0 && may_skip {
            (self.current, self.current_key) = (self.choose(), None);
        }
        self.current.as_ref().map(|(job, _)| *job)
    }

    fn route_first(&mut self, batch: &JobBatch, is_ordered: bool) -> Route {
        let route = match self.route_by_canary(batch, is_ordered) {
            Route::Here => self.route_by_schema(batch, is_ordered),
            route => route,
        };
        if route == Route::Elsewhere {
            // This round may end before the worker has found its next job.
            self.wake_at = Some(self.now);
            self.diverted_counts[usize::from(self.labels.is_canary)] += 1;
        }
        route
    }

    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission {
        let Some((job, _)) = self.current.as_ref().filter(|_| self.limits.key.is_set()) else { return Admission::Now };
        self.current_key = key();
        let Some(key) = self.current_key else { return Admission::Now };
        let (keys, offset) = (&self.dispatcher.keys, job.offset);
        let was_throttled = keys.is_throttled(offset);
        if !was_throttled && keys.is_full() {
            self.wake_at = earlier(self.wake_at, Some(self.now + RECHECK_DELAY));
            return Admission::Stop;
        }
        let is_next = was_throttled || !keys.throttled().contains_key(&key);
        if is_next && keys.allowance(&self.limits.key, key, self.now) > 0 {
            return Admission::Now;
        }
        self.pop();
        self.dispatcher.keys.throttle(key, offset);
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
