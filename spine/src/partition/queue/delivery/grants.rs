//! Assigns jobs to waiting workers. Jobs are read before they are granted, so that a grant always fits in one response.

mod dispatched;
mod plain;
mod replayed;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    Batch, Feature, LeaseKey, Offset, limits,
    wire::{self, LeaseClaims, OffsetRange, OrderedJob, QueueGrant, Withdrawal},
};
use arqon_raft::Readable;
use bytes::BytesMut;
use tokio::time::Instant;

use super::{
    candidates::{self, Admission, Candidate, Candidates, Route, Selector, Target},
    job_batch::{GrantStamp, JobBatch},
    schema_routing::SchemaRouting,
    waiting::WorkerQueue,
};
use crate::{
    error::{Error, ErrorKind, error, invalid},
    partition::{
        Replica,
        error::overloaded,
        log::read_ahead::{self, ChunkKey},
        queue::{
            dispatch::{self, Dispatcher, earlier, limits::Limits},
            leases::{claims::claims, timers::GroupTimers},
            replays::{scan_budget::ScanBudget, selection::ReplayJobs},
            requests::WorkRequest,
        },
        replay::Replay,
    },
    state::{Jobs, LeaseOwner, ranges_of},
};

/// Bytes of batches that one entry's grants hold in memory until it is committed.
const GRANTED_SIZE_MAX: usize = 4 * limits::FETCH_SIZE_MAX;
/// Read at a time when looking for jobs, in bytes.
const READ_SIZE: usize = 256 << 10;
const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of bytes that offset, attempt and hops add to a token.
const OFFSET_GROWTH: usize = 36;

/// Bits of a queue id that hold the index of the entry before its creation. The other bits identify the partition.
const INDEX_BITS: u32 = 40;

/// Read ahead of the jobs that come next, in bytes.
const AHEAD_SIZE_MAX: usize = limits::FETCH_SIZE_MAX;

/// Maximum number of jobs that one entry marks as expired.
const EXPIRED_COUNT_MAX: usize = 1_000;
/// Maximum number of jobs per group that one entry holds back behind earlier jobs with the same key.
const HELD_COUNT_MAX: usize = 10_000;
/// After a replay has skipped this many jobs, its position is committed even without a grant.
const SKIPPED_COUNT_MIN: u64 = 10_000;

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
}

/// What to do with the next job.
enum Eligibility {
    Now,
    /// It must wait for earlier jobs with the same key.
    Held,
    Expired,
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
        }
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
            let (name, topic) = (self.replica.name(), &self.replica.topic.name);
            let message = format!(
                "{name} has reached its limit of queue groups; remove one with `arqon group delete {topic} \
                 GROUP`"
            );
            let full = || invalid("group", &message);
            return std::mem::take(worker_queue)
                .into_iter()
                .map(|(ticket, waiting)| (ticket, waiting, Err(full())))
                .collect();
        };
        if is_paused {
            // Normally the first grant creates the queue. Create it now, or nothing would retain the group's jobs.
            self.start_queue(group, target);
            return Vec::new();
        }
        let canary = replays.running_canary(&self.replica.topic.name, group);
        let routes_schemas = dispatchers.get(group).is_some_and(Dispatcher::routes_schemas);
        let limits = self.dispatch_limits(group, target);
        if limits.is_none() && canary.is_none() && !routes_schemas {
            dispatchers.remove(group);
            let workers = (&mut *worker_queue, accepts_live_jobs);
            if let Some(served) = self.grant_in_log_order((group, target), is_known, routing, workers, group_timers) {
                return served;
            }
        }
        let dispatcher = dispatchers.entry(group.to_owned()).or_default();
        dispatcher.set_canary(canary, worker_queue);
        let workers = (worker_queue, accepts_live_jobs);
        self.grant_dispatched((group, target, limits.unwrap_or_default()), dispatcher, routing, workers, group_timers)
    }

    /// Creates the group's queue without a grant.
    fn start_queue(&mut self, group: &str, target: Target) {
        let pass = wire::QueuePass { end: target.floor, start: target.floor, queue_id: target.queue_id, skips: None };
        self.skipped.passes.push((group.to_owned(), pass));
    }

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
        let candidates = self.replay_candidates(replay, group_timers, new_count_max);
        let (queue, reserved_count) =
            ((&*replay.group, candidates.target), self.allowed_count.saturating_sub(job_count_max));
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
            let pass = wire::QueuePass { end: next, start: replay.first, queue_id: candidates.target.queue_id, skips };
            self.skipped.passes.push((replay.group.clone(), pass));
        }
        out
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
        let (mut out, mut next, mut idle_labels) = (Vec::new(), 0, Vec::new());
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
            match self.serve(queue, selector, &waiting, replay) {
                Ok(granted) if granted.leases.is_empty() => {
                    idle_labels.push(waiting.labels.clone());
                    worker_queue.insert(ticket, waiting);
                    // Live jobs in log order are the same for all workers.
                    if !S::ANY_ORDER && replay.is_none() {
                        break;
                    }
                }
                Ok(granted) => out.push((ticket, waiting, Ok(granted))),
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

    fn replay_candidates(
        &mut self,
        replay: &Replay,
        group_timers: &mut GroupTimers,
        new_count_max: usize,
    ) -> Candidates {
        let log_start = self.replica.log_start().0;
        let shared = self.replica.machine.lock();
        let (jobs, queue) = (shared.state.jobs(), shared.state.queue(&replay.group));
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

    /// Takes the jobs that were skipped instead of granted.
    pub(crate) fn take_skipped(&mut self) -> Skipped {
        std::mem::take(&mut self.skipped)
    }

    /// Starts read-ahead for the groups that got jobs, while their grants are being committed.
    pub(crate) fn read_ahead(self) {
        let (log, Some(through)) = (self.replica.group.log(), self.readable.index) else { return };
        for (next, size_max) in &self.next {
            let offset = Offset(*next);
            let (mut rest, mut end, mut size) = (Vec::new(), *next, 0);
            while let Some(known) = self.loaded(end) {
                end = known.batch.header.next_offset().0;
                size += known.batch.header.batch_size();
                rest.push(known.batch.clone());
            }
            let more = (*size_max).clamp(READ_SIZE, AHEAD_SIZE_MAX).saturating_sub(size);
            let cache = self.replica.services.read_ahead();
            let reading = read_ahead::read_more(rest, log, Offset(end), through, more);
            cache.keep(ChunkKey { group: self.replica.group.id(), offset }, size + more, reading);
        }
    }

    fn loaded(&self, offset: u64) -> Option<&Arc<JobBatch>> {
        let (_, known) = self.read.range(..=offset).next_back()?;
        known.holds(offset).then_some(known)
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
        let format = shared.state.format();
        Some(Target {
            queue_id: if format >= Feature::TopicIds.format() { self.new_queue_id() } else { 0 },
            start: (format >= Feature::JobOptions.format()).then_some(log_start),
            floor: log_start,
        })
    }

    /// The command that creates the queue of a group that has none.
    pub(crate) fn create_queue(&mut self, group: &str) -> Option<wire::QueuePass> {
        let Target { queue_id, start, .. } = self.target(group)?;
        start.map(|start| wire::QueuePass { end: start, start, queue_id, skips: None })
    }

    /// The group's limits, if its jobs cannot simply be granted in log order.
    fn dispatch_limits(&self, group: &str, target: Target) -> Option<Limits> {
        let limits = Limits::of(self.replica);
        let state = &self.replica.machine.lock().state;
        let is_needed = dispatch::is_needed(state.jobs(), state.queue(group), target.floor, &limits);
        (is_needed && state.format() >= Feature::Routing.format()).then_some(limits)
    }

    /// Loads the jobs without stamps that directly follow the applied ones, and returns the offset after them. Applying
    /// them changes no queue state, and their grant follows them in this term's log, so it commits only if they do.
    fn load_uncommitted(&mut self) -> u64 {
        let (log, start) = (self.replica.group.log(), self.readable.next_offset);
        if self.uncommitted.is_empty()
            && log.is_recent(start)
            && let Some(last) = log.last()
        {
            let batches = log.read_data(start, last.index, READ_SIZE).unwrap_or_default();
            self.uncommitted.extend(batches.into_iter().take_while(|batch| batch.stamps.is_empty()).map(JobBatch::new));
        }
        self.uncommitted.last().map_or(start, |last| last.batch.header.next_offset()).0
    }

    /// The jobs before `end` that are available to the group, in log order within each priority.
    fn candidates(
        &self,
        (group, target): (&str, Target),
        group_timers: &mut GroupTimers,
        wanted_count: usize,
        end: u64,
    ) -> Candidates {
        let log_start = self.replica.queue_start().0;
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        let Some(queue) = shared.state.queue(group) else {
            let (fresh, _) = candidates::fresh(jobs, jobs.by_priority(), None, (target.floor, end), wanted_count);
            let free_count = limits::OUTSTANDING_COUNT_MAX;
            return Candidates { target, redeliveries: VecDeque::new(), fresh, free_count, end };
        };
        let next = |offset: &u64| Candidate::retry(queue, *offset);
        let free = queue.order().free().chain(candidates::freed(queue, group, self.commands));
        let free = free.map(|offset| Candidate::first_attempt(offset, true));
        let redeliveries = group_timers.ready.iter().filter_map(next).chain(free).take(wanted_count).collect();
        let from = log_start.max(group_timers.scanned);
        let (fresh, scanned) = candidates::fresh(jobs, jobs.by_priority(), Some(queue), (from, end), wanted_count);
        group_timers.scanned = scanned;
        let free_count = limits::OUTSTANDING_COUNT_MAX.saturating_sub(queue.outstanding_count());
        Candidates { target, redeliveries, fresh, free_count, end }
    }

    /// A unique queue id: any other queue of the group is created by another entry or in another Raft group.
    fn new_queue_id(&self) -> u64 {
        let index = self.readable.index.map_or(0, |index| index.0);
        (self.replica.group.id().0 << INDEX_BITS) | (index & ((1 << INDEX_BITS) - 1))
    }

    fn serve<S: Selector>(
        &mut self,
        (group, target): (&str, Target),
        candidates: &mut S,
        waiting: &WorkRequest,
        replay: Option<&Replay>,
    ) -> Result<Granted, Error> {
        let (owner, job_count_max) = (&waiting.owner, waiting.job_count_max.min(self.allowed_count));
        let key = self.key.clone().ok_or_else(|| overloaded("the cluster has no lease key yet"))?;
        let (mut jobs, mut ordered) = (Vec::<(Candidate, GrantStamp)>::new(), Vec::new());
        let mut batches: BTreeMap<u64, Arc<JobBatch>> = BTreeMap::new();
        let (mut size, mut last) = (0, None::<Arc<JobBatch>>);
        self.replay_jobs.unmet_needs.on_worker(&waiting.labels);
        while jobs.len() < job_count_max
            && let Some(job) = candidates.first()
        {
            let offset = job.offset;
            // A suspect is granted by itself, so that the others can run on other workers meanwhile.
            if waiting.isolates && jobs.first().is_some_and(|(first, _)| first.is_suspect || job.is_suspect) {
                break;
            }
            if self.withdrawn.contains(&offset) {
                candidates.skip_first();
                continue;
            }
            // The job is usually in the same batch as the previous one.
            last = last.filter(|known| known.holds(offset));
            if replay.is_some() && !self.scan_budget.try_scan(last.is_none(), Instant::now) {
                break;
            }
            let known = match last.take().map_or_else(|| self.read(offset), |known| Ok(Some(known))) {
                Ok(Some(known)) => &*last.insert(known),
                Ok(None) => break,
                // Grant the jobs found so far.
                Err(_) if !jobs.is_empty() => break,
                Err(cause) => return Err(cause),
            };
            let (batch, grant_stamp) = (&known.batch, known.grant_stamp(offset));
            let GrantStamp { expires_ms, order, .. } = grant_stamp;
            if let Some(replay) = replay
                && job.attempt == 1
                && !job.is_unblocked
                && !self.replay_jobs.is_wanted(self.replica, replay, known, offset)
            {
                candidates.skip_first();
                continue;
            }
            if let Some(replay) = replay
                && let Some(needs) = known.unmet_needs(offset, &waiting.labels)
            {
                if !self.skips_for_needs(replay, job, needs) {
                    break;
                }
                candidates.skip_first();
                continue;
            }
            match candidates.route_first(known, order > 0 && job.attempt == 1 && !job.is_unblocked) {
                Route::Here => {}
                Route::Elsewhere if self.read_size < limits::FETCH_SIZE_MAX => continue,
                Route::Hold if self.try_hold((group, target), OrderedJob { offset, order }) => {
                    candidates.skip_first();
                    continue;
                }
                Route::Elsewhere | Route::Hold | Route::Stop => break,
            }
            let is_expired = replay.is_none() && expires_ms > 0 && expires_ms <= self.now_ms;
            match if is_expired { Eligibility::Expired } else { self.eligibility(group, job, order) } {
                Eligibility::Now => {}
                Eligibility::Held if !self.may_hold(group) => break,
                Eligibility::Held => {
                    self.skipped.held.entry(group.to_owned()).or_default().push(OrderedJob { offset, order });
                    candidates.skip_first();
                    continue;
                }
                Eligibility::Expired if self.skipped.expired.len() >= EXPIRED_COUNT_MAX => break,
                Eligibility::Expired => {
                    self.expire(group, job);
                    candidates.skip_first();
                    continue;
                }
            }
            match candidates.admit_first(|| known.key_hash(offset)) {
                Admission::Now => {}
                Admission::Skipped if self.read_size < limits::FETCH_SIZE_MAX => continue,
                Admission::Skipped | Admission::Stop => break,
            }
            if jobs.len() >= self.slot_count {
                self.lacks_slots = true;
                break;
            }
            let base = batch.header.base_offset.0;
            if !batches.contains_key(&base) {
                // Half a batch costs the reader and the network as much as a whole one.
                let left = batch.header.next_offset().0 - offset;
                if jobs.len() >= job_count_max.div_ceil(2) && left > (job_count_max - jobs.len()) as u64 {
                    break;
                }
                if !batches.is_empty() && size + known.plain_size() > limits::FETCH_SIZE_MAX {
                    break;
                }
                size += known.plain_size();
                if self.granted_batches.insert(base) {
                    self.size += known.plain_size();
                }
                batches.insert(base, known.clone());
            }
            if order > 0 {
                self.mark_key_busy(group, order);
                ordered.extend((job.attempt == 1 && !job.is_unblocked).then_some(OrderedJob { offset, order }));
            }
            jobs.push((job, grant_stamp));
            candidates.take_first();
        }
        self.allowed_count -= jobs.len();
        self.slot_count -= jobs.len();
        jobs.sort_by_key(|(job, _)| job.offset);
        let mut claims = self.claims(group, target.floor, owner);
        if let Some(replay) = replay {
            claims.replay_id.clone_from(&replay.id);
            claims.results_topic.clone_from(&replay.spec().results);
            // A comparison searches the results from this time on.
            claims.log_time_ms = claims.log_time_ms.max(replay.state.created_ms);
        }
        // All tokens of a grant lie in one buffer.
        let mut tokens = BytesMut::with_capacity(jobs.len() * (key.token_size(&claims) + OFFSET_GROWTH));
        let reports_started = self.replica.machine.lock().state.format() >= Feature::DeliveryHistory.format();
        let lease =
            |&(Candidate { offset, attempt, started, is_suspect, .. }, grant_stamp): &(Candidate, GrantStamp)| {
                (claims.hops, claims.first) = (grant_stamp.hops, grant_stamp.first);
                // The attempt stored with the result is for people to read, so it counts only started attempts.
                (claims.offset, claims.attempt) = (offset, started);
                key.sign_into(&claims, &mut tokens);
                wire::Lease {
                    offset,
                    attempt,
                    lease_ms: owner.lease_ms,
                    token: tokens.split().freeze(),
                    begun: if reports_started { started } else { 0 },
                    alone: is_suspect && waiting.isolates,
                }
            };
        let leases = jobs.iter().map(lease).collect();
        let ranges = ranges_of(jobs.iter().map(|(job, _)| (job.offset, job.attempt)));
        let offsets: Vec<_> = jobs.iter().map(|(job, _)| Offset(job.offset)).collect();
        let batches = batches.values().flat_map(|known| known.parts_with(&offsets)).collect();
        let Target { queue_id, start, .. } = target;
        let replay = replay.map(|replay| wire::ReplayLease {
            id: replay.id.clone(),
            group: replay.group.clone(),
            results_topic: replay.spec().results.clone(),
            effects: replay.spec().effects,
        });
        Ok(Granted { leases, batches, ranges, ordered, queue_id, start, any_order: S::ANY_ORDER, replay })
    }

    /// Whether the job with this ordering key can be granted now.
    fn eligibility(&mut self, group: &str, job: Candidate, order: u64) -> Eligibility {
        if order == 0 || job.is_unblocked || job.attempt > 1 {
            return Eligibility::Now;
        }
        let is_busy = self.busy.get(group).is_some_and(|busy| busy.contains(&order)) || {
            let shared = self.replica.machine.lock();
            shared.state.queue(group).is_some_and(|queue| queue.order().is_busy(order))
        };
        if is_busy {
            self.mark_key_busy(group, order);
            return Eligibility::Held;
        }
        Eligibility::Now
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

    /// The claims that all tokens of a grant share.
    fn claims(&self, group: &str, floor: u64, owner: &LeaseOwner) -> LeaseClaims {
        let results_topic = self.replica.topic.results_topic.clone();
        LeaseClaims {
            operator_id: owner.operator_id.clone(),
            operator_version: owner.operator_version.clone(),
            operator: owner.operator.to_string(),
            granted_ms: if owner.operator.is_empty() { 0 } else { self.now_ms },
            ..claims(self.replica, group, floor, 0, 0, results_topic)
        }
    }

    /// `None` while the job is being downloaded. The workers then wait, and the leader looks again shortly.
    fn read(&mut self, offset: u64) -> Result<Option<Arc<JobBatch>>, Error> {
        let at = self.uncommitted.partition_point(|known| known.batch.header.next_offset().0 <= offset);
        if let Some(known) = self.uncommitted.get(at).filter(|known| known.holds(offset)) {
            return Ok(Some(known.clone()));
        }
        if self.loaded(offset).is_none()
            && let Some(batch) = self.replay_jobs.batch_of(offset)
        {
            self.read.insert(batch.header.base_offset.0, JobBatch::new(batch));
        }
        if self.loaded(offset).is_none() {
            let Some(batches) = read_committed(self.replica, Offset(offset), self.readable, READ_SIZE) else {
                self.wake_at = earlier(self.wake_at, Some(Instant::now() + DOWNLOAD_POLL_INTERVAL));
                return Ok(None);
            };
            for batch in batches? {
                self.read_size += batch.header.batch_size();
                self.read.entry(batch.header.base_offset.0).or_insert_with(|| JobBatch::new(batch));
            }
        }
        self.loaded(offset).cloned().map(Some).ok_or_else(|| {
            error(
                ErrorKind::Internal,
                format_args!("the log of {} does not contain offset {offset}", self.replica.name()),
            )
        })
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

/// The read-ahead batches for a group that continues at `offset`, or a new read if that needs the disk. Empty on
/// failure: the code that needs the jobs retries the read and reports the error.
pub(crate) async fn preload(replica: &Replica, offset: Offset) -> Vec<Batch> {
    let (log, readable) = (replica.group.log(), *replica.group.readable().borrow());
    let cache = replica.services.read_ahead().take(ChunkKey { group: replica.group.id(), offset });
    let reading = match (cache, readable.index) {
        (Some(reading), _) => reading,
        (None, Some(through)) if offset < readable.next_offset && !log.is_recent(offset) => {
            read_ahead::read_jobs(log, offset, through, READ_SIZE)
        }
        _ => return Vec::new(),
    };
    reading.await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Committed batches from the one that holds `offset` on. `None` while they are being downloaded.
fn read_committed(
    replica: &Replica,
    offset: Offset,
    readable: Readable,
    size_max: usize,
) -> Option<Result<Vec<Batch>, Error>> {
    if replica.is_remote(offset) {
        return replica.try_read_remote(offset, size_max);
    }
    let Some(through) = readable.index else { return Some(Ok(Vec::new())) };
    Some(replica.group.log().read_data(offset, through, size_max).map_err(|cause| replica.read_error(cause)))
}
