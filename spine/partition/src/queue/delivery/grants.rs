//! Assigns jobs to waiting workers. Jobs are read before they are granted, so that a grant always fits in one response.

mod dispatched;
mod plain;
mod reading;
mod replayed;
mod selection;
mod signing;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_proto::{
    Batch, LeaseKey, limits,
    wire::{self, OffsetRange, OrderedJob, QueueGrant, Withdrawal},
};
use arqon_raft::Readable;
use arqon_spine_core::{
    error::{Error, invalid},
    state::LeaseOwner,
};
use tokio::time::Instant;

pub(crate) use self::reading::preload;
use super::{
    candidates::{Selector, Target},
    job_batch::{GrantStamp, JobBatch},
    schema_routing::SchemaRouting,
    waiting::WorkerQueue,
};
use crate::{
    Replica,
    error::overloaded,
    job_offer::OFFER_COUNT_MAX,
    queue::{
        dispatch::{self, Dispatcher, limits::Limits, split::Split},
        leases::timers::GroupTimers,
        replays::{scan_budget::ScanBudget, selection::ReplayJobs},
        requests::WorkRequest,
    },
    replay::Replay,
};

/// Bytes of batches that one entry's grants hold in memory until it is committed.
const GRANTED_SIZE_MAX: usize = 4 * limits::FETCH_SIZE_MAX;

/// Bits of a queue id that hold the index of the entry before its creation. The other bits identify the partition.
const INDEX_BITS: u32 = 40;

/// A worker's ticket and request, and its jobs or why it is rejected.
type Served = (u64, WorkRequest, Result<Granted, Error>);

/// Jobs for one worker.
pub(crate) struct Granted {
    pub leases: Vec<wire::Lease>,
    pub batches: Vec<Batch>,
    pub ranges: Vec<OffsetRange>,
    /// The ordered jobs among them. Later jobs with the same keys wait until these are done.
    ordered: Vec<OrderedJob>,
    /// Id of the queue, which the grant creates if needed; 0 if queues have no ids.
    pub queue_id: u64,
    /// Start offset of the queue, if this grant creates it.
    start: Option<u64>,
    /// Whether undelivered jobs before these stay undelivered.
    any_order: bool,
    /// Whether the worker may hand over without marking its steps.
    unmarked: bool,
    /// The live jobs among them that wait for their parents, by current offset, ascending.
    pub steps: Vec<(u64, GrantStamp)>,
    /// The offsets of the live ordered jobs among them, if keys may have moved between partitions.
    pub in_order: Vec<u64>,
    /// The replay that the jobs belong to; `None` for live jobs.
    pub replay: Option<wire::ReplayLease>,
}

impl Granted {
    pub(crate) fn command(&self, owner: &LeaseOwner) -> QueueGrant {
        QueueGrant {
            ranges: self.ranges.clone(),
            worker: owner.worker.clone(),
            operator_id: owner.operator_id.clone(),
            operator_version: owner.operator_version.clone(),
            operator: owner.operator.to_string(),
            lease_ms: owner.lease_ms,
            queue_id: self.queue_id,
            start: self.start,
            ordered: self.ordered.clone(),
            request: owner.request.0,
            any_order: self.any_order,
            unmarked: self.unmarked,
        }
    }
}

/// Jobs that were skipped instead of granted. They go into the entry before the grants.
#[derive(Default)]
pub(crate) struct Skipped {
    /// By group: jobs that wait for earlier jobs with the same key.
    pub held: BTreeMap<String, Vec<OrderedJob>>,
    /// Jobs that expired before their first attempt.
    pub expired: Vec<Withdrawal>,
    /// By group: jobs that expired after a failed attempt.
    pub ended: BTreeMap<String, Vec<(u64, u32)>>,
    /// For replays and new paused groups: the offset before which no more jobs are delivered.
    pub passes: Vec<(String, wire::QueuePass)>,
}

impl Skipped {
    fn count(&self) -> usize {
        self.expired.len() + self.held.values().map(Vec::len).chain(self.ended.values().map(Vec::len)).sum::<usize>()
    }
}

/// The grants of one control entry.
pub(crate) struct Grants<'a> {
    replica: &'a Replica,
    readable: Readable,
    key: Option<LeaseKey>,
    now_ms: u64,
    /// The time by which jobs are due.
    job_time_ms: u64,
    held_time_ms: u64,
    size: usize,
    // The batches that `size` counts for the current queue, by base offset. Its workers share their memory.
    granted_batches: BTreeSet<u64>,
    new_group_count: usize,
    // Loaded batches, by base offset.
    read: BTreeMap<u64, Arc<JobBatch>>,
    // The batches after the readable ones. They are kept out of `read`, which feeds a cache that outlives this term.
    uncommitted: Vec<Arc<JobBatch>>,
    // Bytes that were not read in advance.
    read_size: usize,
    // For groups that read from disk: the next offset, and the bytes granted this time.
    next: Vec<(u64, usize)>,
    skipped: Skipped,
    // Jobs that this very entry withdraws before it grants any.
    withdrawn: BTreeSet<u64>,
    // The commands that precede the grants in this entry.
    commands: &'a [wire::QueueCommand],
    // By group: keys of the jobs that this entry grants or skips. Later jobs with these keys wait.
    busy: BTreeMap<String, BTreeSet<u64>>,
    // Loaded jobs of the replay being served.
    pub(crate) replay_jobs: ReplayJobs,
    pub(crate) scan_budget: ScanBudget,
    // While replays are served, by group: the jobs that this entry grants, and cancelled ones that may still be running.
    pub(crate) also_running: Vec<(String, Vec<u64>)>,
    // How many more jobs may be granted, and the groups that get none. Only an exclusive queue restricts these.
    pub(crate) allowed_count: usize,
    pub(crate) paused_groups: Vec<String>,
    // How many more jobs the tenant's quota allows, and whether it has kept a job from a waiting worker.
    pub(crate) slot_count: usize,
    pub(crate) lacks_slots: bool,
    // When a limit will allow more jobs.
    pub(crate) wake_at: Option<Instant>,
    // The tickets of watches for which a job is ready: at most `wake_count` for each group and set of labels.
    pub(crate) ready_watches: Vec<u64>,
    pub(crate) wake_count: usize,
}

impl<'a> Grants<'a> {
    /// `loaded` has the batches that were read in advance.
    pub(crate) fn new(
        replica: &'a Replica,
        loaded: Vec<Batch>,
        withdrawn: BTreeSet<u64>,
        commands: &'a [wire::QueueCommand],
    ) -> Self {
        let readable = *replica.group.readable().borrow();
        let key = replica.services.lease_keys().last().cloned();
        let read = loaded.into_iter().map(|batch| (batch.header.base_offset.0, JobBatch::new(batch))).collect();
        Self {
            replica,
            readable,
            key,
            now_ms: replica.services.now_ms(),
            job_time_ms: replica.services.times_ms().0,
            held_time_ms: replica.services.held_time_ms(),
            size: 0,
            granted_batches: BTreeSet::new(),
            new_group_count: 0,
            read,
            uncommitted: Vec::new(),
            read_size: 0,
            next: Vec::new(),
            skipped: Skipped::default(),
            withdrawn,
            commands,
            busy: BTreeMap::new(),
            replay_jobs: ReplayJobs::default(),
            also_running: Vec::new(),
            scan_budget: ScanBudget::new(Instant::now()),
            allowed_count: usize::MAX,
            paused_groups: Vec::new(),
            slot_count: 0,
            lacks_slots: false,
            wake_at: None,
            ready_watches: Vec::new(),
            wake_count: 1,
        }
    }

    /// Adds jobs that directly follow the applied ones, and will share an entry with these grants.
    pub(crate) fn add_offered(&mut self, batch: Batch) {
        self.uncommitted = vec![JobBatch::new(batch)];
        self.allowed_count = OFFER_COUNT_MAX;
    }

    /// Serves a group's waiting workers while jobs and space last. Removes the served and rejected workers.
    pub(crate) fn grant_live_jobs(
        &mut self,
        group: &str,
        routing: &SchemaRouting<'_>,
        worker_queue: &mut WorkerQueue,
        group_timers: &mut GroupTimers,
        dispatchers: &mut BTreeMap<String, Dispatcher>,
    ) -> Vec<Served> {
        let replays = self.replica.replays.borrow().clone();
        let accepts_live_jobs = |waiting: &WorkRequest| waiting.accepts_live_jobs(group, &replays);
        let next = next_of(worker_queue, 0, accepts_live_jobs);
        let (is_paused, is_known) = {
            let shared = self.replica.machine.lock();
            (shared.state.jobs().is_paused(group), shared.state.queue(group).is_some())
        };
        if next.is_none() || (is_paused && is_known) || !self.may_serve(group) {
            return Vec::new();
        }
        let Some(target) = self.target(group) else {
            return std::mem::take(worker_queue)
                .into_iter()
                .map(|(ticket, waiting)| (ticket, waiting, Err(self.too_many_groups())))
                .collect();
        };
        if is_paused {
            // Normally the first grant creates the queue. Create it now, or nothing would retain the group's jobs.
            self.start_queue(group, target);
            return Vec::new();
        }
        let split = Split::of(&replays, &self.replica.topic.name, group);
        let routes_schemas = dispatchers.get(group).is_some_and(Dispatcher::routes_schemas);
        let limits = self.dispatch_limits(group, target);
        if limits.is_none() && !split.is_active() && !routes_schemas {
            dispatchers.remove(group);
            let workers = (&mut *worker_queue, accepts_live_jobs);
            if let Some(served) = self.grant_in_log_order((group, target), is_known, routing, workers, group_timers) {
                return served;
            }
        }
        let dispatcher = dispatchers.entry(group.to_owned()).or_default();
        dispatcher.set_split(split, worker_queue);
        let workers = (worker_queue, accepts_live_jobs);
        self.grant_dispatched((group, target, limits.unwrap_or_default()), dispatcher, routing, workers, group_timers)
    }

    /// Creates the group's queue without a grant.
    fn start_queue(&mut self, group: &str, target: Target) {
        let Target { queue_id, floor, .. } = target;
        let pass = wire::QueuePass { end: floor, start: floor, queue_id, ..Default::default() };
        self.skipped.passes.push((group.to_owned(), pass));
    }

    /// Serves the waiting workers that `accepts` selects, in order, until one fails or the jobs or the space run out.
    fn serve_workers<S: Selector>(
        &mut self,
        queue: (&str, Target),
        selector: &mut S,
        worker_queue: &mut WorkerQueue,
        accepts: impl Fn(&WorkRequest) -> bool,
        replay: Option<&Replay>,
    ) -> Vec<Served> {
        self.granted_batches.clear();
        let mut out = Vec::new();
        let mut next = 0;
        let mut idle_labels = Vec::new();
        let mut ready_counts = BTreeMap::new();
        while self.size < GRANTED_SIZE_MAX
            && self.allowed_count > 0
            && (S::ANY_ORDER || selector.first().is_some())
            && let Some(ticket) =
                next_of(worker_queue, next, |waiting| !idle_labels.contains(&waiting.labels) && accepts(waiting))
            && let Some(waiting) = worker_queue.remove(&ticket)
        {
            next = ticket + 1;
            if !waiting.is_wanted() {
                out.push((ticket, waiting, Err(self.replica.not_leader())));
                continue;
            }
            selector.set_worker(&waiting.labels);
            let key = self.key.clone().ok_or_else(|| overloaded("the cluster has no lease key yet"));
            match key.and_then(|key| Ok((key, self.select(queue, selector, &waiting, replay)?))) {
                Ok((_, selection)) if selection.is_ready => {
                    self.ready_watches.push(ticket);
                    let count = ready_counts.entry(waiting.labels.clone()).or_insert(0);
                    *count += 1;
                    idle_labels.extend((*count >= self.wake_count).then(|| waiting.labels.clone()));
                    worker_queue.insert(ticket, waiting);
                }
                Ok((_, selection)) if selection.jobs.is_empty() => {
                    idle_labels.push(waiting.labels.clone());
                    worker_queue.insert(ticket, waiting);
                    // Live jobs in log order are the same for all workers.
                    if !S::ANY_ORDER && replay.is_none() {
                        break;
                    }
                }
                Ok((key, selection)) => {
                    let granted = self.sign(&key, queue, selection, &waiting, replay);
                    out.push((ticket, waiting, Ok(granted)));
                }
                Err(cause) => {
                    out.push((ticket, waiting, Err(cause)));
                    break;
                }
            }
        }
        out
    }

    fn may_serve(&self, group: &str) -> bool {
        self.allowed_count > 0 && self.paused_groups.iter().all(|paused| paused != group)
    }

    /// Takes the jobs that were skipped instead of granted.
    pub(crate) fn take_skipped(&mut self) -> Skipped {
        std::mem::take(&mut self.skipped)
    }

    /// The group's queue; `None` if adding the group would exceed the group limit.
    fn target(&mut self, group: &str) -> Option<Target> {
        let log_start = self.replica.queue_start().0;
        let shared = self.replica.machine.lock();
        if let Some(queue) = shared.state.queue(group) {
            return Some(Target { queue_id: queue.id(), start: None, floor: queue.floor() });
        }
        if shared.state.queues().count() + self.new_group_count >= limits::QUEUE_GROUP_COUNT_MAX {
            return None;
        }
        self.new_group_count += 1;
        Some(Target { queue_id: self.new_queue_id(), start: Some(log_start), floor: log_start })
    }

    /// The command that creates the queue of a group or marks it as named, unless that changes nothing.
    pub(crate) fn create_queue(
        &mut self,
        group: &str,
        ended: Option<wire::OffsetSet>,
        named: bool,
    ) -> Result<Option<wire::QueuePass>, Error> {
        let Target { queue_id, start, floor } = self.target(group).ok_or_else(|| self.too_many_groups())?;
        let was_named = self.replica.machine.lock().state.queue(group).is_some_and(|queue| queue.is_named());
        let pass = wire::QueuePass { end: floor, start: floor, queue_id, skips: None, ended, named };
        Ok((start.is_some() || (named && !was_named)).then_some(pass))
    }

    fn too_many_groups(&self) -> Error {
        let name = self.replica.name();
        let topic = &self.replica.topic.name;
        let remedy = format!("remove one with `arqon group delete {topic} GROUP`");
        invalid("group", format!("{name} has reached its limit of queue groups; {remedy}"))
    }

    /// The group's limits, if its jobs cannot simply be granted in log order.
    fn dispatch_limits(&self, group: &str, target: Target) -> Option<Limits> {
        let limits = Limits::of(self.replica);
        let state = &self.replica.machine.lock().state;
        let is_needed = dispatch::is_needed(state.jobs(), state.queue(group), target.floor, &limits);
        is_needed.then_some(limits)
    }

    /// A unique queue id: any other queue of the group is created by another entry or in another Raft group.
    fn new_queue_id(&self) -> u64 {
        let index = self.readable.index.map_or(0, |index| index.0);
        (self.replica.group.id().0 << INDEX_BITS) | (index & ((1 << INDEX_BITS) - 1))
    }
}

/// The first worker in `worker_queue`, from `ticket` on, that satisfies `takes`.
fn next_of(worker_queue: &WorkerQueue, ticket: u64, takes: impl Fn(&WorkRequest) -> bool) -> Option<u64> {
    worker_queue.range(ticket..).find(|(_, waiting)| takes(waiting)).map(|(ticket, _)| *ticket)
}

/// The end reason of an expired job.
pub(crate) fn expired() -> wire::JobEnd {
    let reason = "its time was over while it waited for a worker".to_owned();
    wire::JobEnd { kind: wire::JobEndKind::Expired.into(), reason }
}
