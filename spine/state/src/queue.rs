//! Work queues on a jobs partition: tracks, per group, which jobs are waiting, leased or settled.
//!
//! ```text
//!            settled                 leased, pending or settled            never granted
//!   |------------------------------|----------------------------------|-------------------->
//!   log start                    floor                              next            log end
//!
//!   (never granted) --grant--> leased --ack--> settled
//!                    ^           | nack, expire, end
//!                    |           v
//!                    '--grant-- pending --dead-letter--> settled
//! ```
//!
//! Each non-zero priority has its own *next* offset, which may be ahead of or behind the default one. Jobs that wait
//! for an earlier job with the same key are skipped and tracked individually (`order.rs`).
//!
//! A grant with `any_order` moves no *next* offset. Until the floor has passed its jobs, all grants must be of that kind.
//!
//! A new group starts at the log start, with the jobs settled that its leader names as ended. Deleting a group removes
//! its state, except for which jobs had ended by then.
//!
//! A lease command carries the attempt number it refers to. A stale command has no effect and is reported as lost.
//! Lease deadlines are not replicated: the leader tracks them.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use arqon_proto::{
    DecodeError, Feature, WorkRequestId,
    lifecycle::SAMPLE_OFFSET_FIRST,
    wire::{
        ControlRecord, JobEnd, JobEndKind, JobReport, LeaseState, OffsetRange, OffsetSet, PendingState, PriorityNext,
        QueueState, ReplaySkips, queue_command::Command,
    },
};

use super::{
    CommandOutcome, QueueOutcome,
    history::{DeliveryEnd, History},
    jobs::Jobs,
    offsets::Offsets,
    order::Order,
    priorities::PriorityLookup,
    ranges::Ranges,
};

/// Name prefix reserved for the groups of replays.
pub const REPLAY_GROUP: &str = "replay/";

/// The owner of a set of leases, and their duration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseOwner {
    /// The request that fetched the jobs. Declared first because it is the quickest field to tell owners apart.
    pub request: WorkRequestId,
    pub worker: String,
    pub operator_id: String,
    pub operator_version: String,
    /// `TYPE@VERSION`; empty if unknown.
    pub operator: Arc<str>,
    pub lease_ms: u32,
}

/// A job that is leased to a worker.
#[derive(Clone, Debug, PartialEq)]
pub struct Lease {
    /// Number of deliveries, including this one.
    pub attempt: u32,
    pub owner: Arc<LeaseOwner>,
    pub history: History,
}

impl Lease {
    /// As [`Pending::started`], including this delivery.
    pub fn started(&self) -> u32 {
        self.attempt.saturating_sub(self.history.unstarted())
    }
}

/// A job that was delivered and is waiting for its next attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Pending {
    /// Number of deliveries so far.
    pub attempt: u32,
    /// Retry delay, measured from the command.
    pub delay_ms: u32,
    pub history: History,
    /// Set if the job will not be retried and only its result remains to be written.
    pub end: Option<Arc<JobEnd>>,
    /// For a job cancelled while running: its lease duration. The job stays unsettled, and its key locked, until the
    /// worker releases the lease or stops renewing it. 0: nothing to wait for.
    pub hold_ms: u32,
    /// As in the owner of its last lease.
    pub operator: Arc<str>,
}

impl Pending {
    /// Number of deliveries that a worker started. Only these count towards the attempt limit.
    pub fn started(&self) -> u32 {
        self.attempt.saturating_sub(self.history.unstarted())
    }

    /// Whether the job gets another attempt.
    ///
    /// A first crash may have been caused by another job, so it is never final: the job is retried alone, past the
    /// limit if need be. A limit of 1 is strict, since it promises that no job starts twice.
    pub fn has_attempt_left(&self, attempts_max: u32) -> bool {
        self.end.is_none() && (self.started() < attempts_max || (self.history.crashes() == 1 && attempts_max > 1))
    }
}

/// One group's queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Queue {
    /// Distinguishes this queue from others that had the same group name; 0 if created before queues had ids.
    id: u64,
    is_named: bool,
    next: u64,
    settled: Offsets,
    leases: Ranges<Lease>,
    pending: BTreeMap<u64, Pending>,
    /// Like `next`, for each non-zero priority.
    next_by_priority: BTreeMap<i32, u64>,
    order: Order,
    /// For replays: the number of jobs delivered.
    job_count: u64,
    skips: Option<ReplaySkips>,
    /// The offset after the highest job that was granted out of order.
    any_order_end: u64,
    unmarked_end: u64,
    /// The latest report of each outstanding job that has one, without its log and items.
    reports: BTreeMap<u64, JobReport>,
}

/// The offsets as ranges of equal attempt, in the order given.
pub fn ranges_of(leases: impl IntoIterator<Item = (u64, u32)>) -> Vec<OffsetRange> {
    let mut out = Vec::new();
    for (offset, attempt) in leases {
        push_range(&mut out, offset, 1, attempt);
    }
    out
}

/// Appends `count` offsets starting at `first`, extending the last range if they are contiguous with it.
pub fn push_range(out: &mut Vec<OffsetRange>, first: u64, count: u32, attempt: u32) {
    match out.last_mut() {
        Some(last) if last.attempt == attempt && first.checked_sub(last.first) == Some(u64::from(last.count)) => {
            last.count += count;
        }
        _ => out.push(OffsetRange { first, count, attempt }),
    }
}

/// Calls `with` for each part of `range` as either held or not, in order.
fn split_range(range: &OffsetRange, held: impl Iterator<Item = (u64, u64)>, mut with: impl FnMut(u64, u64, bool)) {
    let end = range.first + u64::from(range.count);
    let mut next = range.first;
    for (from, to) in held {
        if next < from {
            with(next, from, false);
        }
        with(from, to, true);
        next = to;
    }
    if next < end {
        with(next, end, false);
    }
}

impl Queue {
    fn starting_at(id: u64, offset: u64) -> Self {
        Self {
            id,
            is_named: false,
            next: offset,
            settled: Offsets::starting_at(offset),
            leases: Ranges::default(),
            pending: BTreeMap::new(),
            next_by_priority: BTreeMap::new(),
            order: Order::default(),
            job_count: 0,
            skips: None,
            any_order_end: 0,
            unmarked_end: 0,
            reports: BTreeMap::new(),
        }
    }

    /// A queue that never delivers the jobs in `ended`.
    fn skipping(id: u64, offset: u64, ended: &Offsets) -> Self {
        let mut queue = Self::starting_at(id, offset);
        queue.settled.extend(ended);
        queue.next = queue.floor();
        queue.any_order_end = queue.settled.above().max().map_or(0, |last| last.saturating_add(1));
        queue
    }

    /// Distinguishes this queue from others that had the same group name.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether the group was created by name, rather than by its first worker.
    pub fn is_named(&self) -> bool {
        self.is_named
    }

    /// Lowest offset that was never granted.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Like [`Self::next`], for the jobs of a non-zero priority.
    pub fn next_of(&self, priority: i32) -> u64 {
        self.next_by_priority.get(&priority).copied().unwrap_or(0)
    }

    /// Per-key ordering state.
    pub fn order(&self) -> &Order {
        &self.order
    }

    /// For a replay: the number of distinct jobs delivered.
    pub fn job_count(&self) -> u64 {
        self.job_count
    }

    /// For a replay: the jobs that it has skipped, if any.
    pub fn skips(&self) -> Option<&ReplaySkips> {
        self.skips.as_ref()
    }

    /// The offset after the highest job that was granted out of order; 0 if none was.
    pub fn any_order_end(&self) -> u64 {
        self.any_order_end
    }

    /// From this offset on, jobs were granted only to workers that mark the steps which they hand over to.
    pub fn unmarked_end(&self) -> u64 {
        self.unmarked_end
    }

    /// The latest report on an outstanding job, with the latest progress of that attempt.
    pub fn report(&self, offset: u64) -> Option<&JobReport> {
        self.reports.get(&offset)
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.pending.is_empty() || !self.reports.is_empty() || self.leases.iter().any(|(.., lease)| lease.attempt > 1)
    }

    /// Whether the group is done with the job.
    pub fn is_settled(&self, offset: u64) -> bool {
        self.settled.contains(offset)
    }

    /// All jobs below this offset are settled.
    pub fn floor(&self) -> u64 {
        self.settled.floor()
    }

    /// The settled jobs above [`Self::floor`].
    pub fn settled_above_floor(&self) -> &roaring::RoaringTreemap {
        self.settled.above()
    }

    /// Leased jobs, by offset.
    pub fn leases(&self) -> &Ranges<Lease> {
        &self.leases
    }

    /// Jobs that wait for their next attempt, by offset.
    pub fn pending(&self) -> &BTreeMap<u64, Pending> {
        &self.pending
    }

    /// Leased and pending jobs.
    pub fn outstanding_count(&self) -> usize {
        self.leases.len() + self.pending.len()
    }

    /// Whether the job is leased or pending.
    pub fn is_outstanding(&self, offset: u64) -> bool {
        self.leases.get(offset).is_some() || self.pending.contains_key(&offset)
    }

    /// Whether `offset` is leased under `attempt`.
    pub fn is_leased(&self, offset: u64, attempt: u32) -> bool {
        self.leases.get(offset).is_some_and(|lease| lease.attempt == attempt)
    }

    /// The parts of `range` that are leased under its attempt: first offset, offset after the
    /// last, and the lease.
    pub fn leased_within(&self, range: &OffsetRange) -> impl Iterator<Item = (u64, u64, &Lease)> {
        let attempt = range.attempt;
        // No job has offset `u64::MAX`, so saturating loses none.
        let end = range.first.saturating_add(u64::from(range.count));
        self.leases.within(range.first, end).filter(move |(_, _, lease)| lease.attempt == attempt)
    }

    /// Whether all of `range` is leased under its attempt.
    pub fn is_all_leased(&self, range: &OffsetRange) -> bool {
        let end = range.first.checked_add(u64::from(range.count));
        end.is_some_and(|end| self.leases.has_all(range.first, end, |lease| lease.attempt == range.attempt))
    }

    fn grant(
        &mut self,
        range: &OffsetRange,
        owner: &Arc<LeaseOwner>,
        priorities: &mut PriorityLookup,
        lost: &mut Vec<OffsetRange>,
    ) {
        let lease = Lease { attempt: range.attempt, owner: owner.clone(), history: History::default() };
        let end = range.first + u64::from(range.count);
        if range.attempt > 1 {
            return (range.first..end).for_each(|offset| self.redeliver(offset, &lease, lost));
        }
        let mut at = range.first;
        let mut rejected = Vec::new();
        while at < end {
            let special = self.first_prioritized_or_held(at, end, priorities);
            rejected.extend(self.grant_default_priority(at, special.map_or(end, |(offset, _)| offset), priorities));
            let Some((offset, priority)) = special else { break };
            at = offset + 1;
            if !self.grant_prioritized_or_held(offset, priority, priorities) {
                rejected.push((offset, at));
            }
        }
        split_range(range, rejected.into_iter(), |first, end, is_rejected| match is_rejected {
            true => push_range(lost, first, (end - first) as u32, range.attempt),
            false => self.leases.insert(first, end, &lease),
        });
    }

    /// Grants jobs for the first time without passing over any other.
    fn grant_in_any_order(&mut self, range: &OffsetRange, owner: &Arc<LeaseOwner>, lost: &mut Vec<OffsetRange>) {
        let lease = Lease { attempt: range.attempt, owner: owner.clone(), history: History::default() };
        for offset in range.first..range.first + u64::from(range.count) {
            if self.is_settled(offset) || self.is_outstanding(offset) {
                push_range(lost, offset, 1, range.attempt);
                continue;
            }
            self.order.release(offset);
            self.leases.insert(offset, offset + 1, &lease);
            self.any_order_end = self.any_order_end.max(offset + 1);
        }
    }

    /// The first job in `from..to` that has a priority or is held for its key, and its priority.
    fn first_prioritized_or_held(&self, from: u64, to: u64, priorities: &mut PriorityLookup) -> Option<(u64, i32)> {
        let other = priorities.first_within(from, to);
        let held = self.order.held().first_within(from, other.map_or(to, |(offset, _)| offset));
        held.map(|offset| (offset, 0)).or(other)
    }

    fn redeliver(&mut self, offset: u64, lease: &Lease, lost: &mut Vec<OffsetRange>) {
        match self.pending.remove(&offset) {
            Some(pending) if pending.attempt + 1 == lease.attempt && pending.end.is_none() => {
                self.leases.insert(offset, offset + 1, &Lease { history: pending.history, ..lease.clone() });
            }
            other => {
                self.pending.extend(other.map(|pending| (offset, pending)));
                push_range(lost, offset, 1, lease.attempt);
            }
        }
    }

    /// Grants default-priority jobs for the first time. Returns the part of the range that lies below `next`.
    fn grant_default_priority(&mut self, first: u64, end: u64, priorities: &mut PriorityLookup) -> Option<(u64, u64)> {
        let fresh = first.max(self.next).min(end);
        if fresh < end {
            self.pass(fresh, priorities);
            self.next = end;
        }
        (first < fresh).then_some((first, fresh))
    }

    /// Skips the default-priority jobs before `end`: they are no longer in the log, or will not be delivered.
    fn pass(&mut self, end: u64, priorities: &mut PriorityLookup) {
        let mut first = self.next;
        while first < end {
            let special = self.first_prioritized_or_held(first, end, priorities).map_or(end, |(offset, _)| offset);
            if first < special {
                self.settle_unless_outstanding(first, special);
            }
            first = special + 1;
        }
    }

    /// A job leaves its priority queue when it expires for any group, but this group may still be working on it.
    fn settle_unless_outstanding(&mut self, first: u64, end: u64) {
        if self.leases.first_within(first, end).is_none() && self.pending.range(first..end).next().is_none() {
            return self.settled.insert_range(first, end);
        }
        for offset in first..end {
            if !self.is_outstanding(offset) {
                self.settled.insert(offset);
            }
        }
    }

    /// Grants a held or prioritized job for the first time. Returns `false` if it is no longer due a first grant.
    fn grant_prioritized_or_held(&mut self, offset: u64, priority: i32, priorities: &mut PriorityLookup) -> bool {
        let is_held = self.order.release(offset);
        let next = if priority == 0 { self.next } else { self.next_of(priority) };
        if offset < next {
            return is_held;
        }
        if priority == 0 {
            self.pass(offset, priorities);
            self.next = offset + 1;
        } else {
            priorities.for_each_with(priority, next, offset, |passed| {
                if !self.order.is_held(passed) {
                    self.settled.insert(passed);
                }
            });
            self.next_by_priority.insert(priority, offset + 1);
        }
        // Logs of older leaders have grants of cancelled jobs.
        !self.settled.contains(offset)
    }

    /// Stops the job from being delivered.
    fn withdraw(&mut self, offset: u64) {
        // A job that was already delivered is ended by a queue command.
        if self.is_outstanding(offset) {
            return;
        }
        self.order.end(offset, offset + 1);
        // Jobs at or above `next` are skipped when the queue reaches them.
        if offset < self.next {
            self.settled.insert(offset);
            self.settled.advance_floor();
        }
    }

    /// Settles the jobs that another group has finished, except those that this one is running or ending.
    fn settle_finished(&mut self, finished: &Offsets) {
        let above = finished.above() - self.settled.above();
        for offset in (self.floor()..finished.floor()).chain(above) {
            let is_ending = self.pending.get(&offset).is_some_and(|pending| pending.end.is_some());
            if !is_ending && !self.is_settled(offset) && self.leases.get(offset).is_none() {
                self.pending.remove(&offset);
                self.settle(offset, offset + 1);
                self.any_order_end = self.any_order_end.max(offset + 1);
            }
        }
        self.settled.advance_floor();
    }

    /// Ends the current leases in `range` and returns them. Adds the rest of the range to `lost`.
    fn end_leases(&mut self, range: &OffsetRange, lost: &mut Vec<OffsetRange>) -> Vec<(u64, u64, Lease)> {
        let held: Vec<_> = self.leased_within(range).map(|(first, end, lease)| (first, end, lease.clone())).collect();
        split_range(range, held.iter().map(|(first, end, _)| (*first, *end)), |first, end, is_held| {
            if !is_held {
                push_range(lost, first, (end - first) as u32, range.attempt);
            }
        });
        for (first, end, _) in &held {
            self.leases.remove(*first, *end);
        }
        held
    }

    /// Moves the leased jobs in `range` to pending, for a retry.
    fn requeue(&mut self, range: &OffsetRange, delay_ms: u32, delivery_end: &DeliveryEnd, lost: &mut Vec<OffsetRange>) {
        for (first, end, Lease { history, owner, .. }) in self.end_leases(range, lost) {
            let pending = Pending {
                attempt: range.attempt,
                delay_ms,
                history: history.with(delivery_end),
                end: None,
                hold_ms: 0,
                operator: owner.operator.clone(),
            };
            self.pending.extend((first..end).map(|offset| (offset, pending.clone())));
        }
    }

    fn settle(&mut self, first: u64, end: u64) {
        let is_new = self.settled.insert_new(first, end);
        assert!(is_new, "a job of {first} to {end} was outstanding and settled at once");
        if !self.order.is_empty() {
            self.order.end(first, end);
        }
        if !self.reports.is_empty() {
            self.reports.extract_if(first..end, |_, _| true).for_each(drop);
        }
    }

    /// Marks the leased or pending jobs in `range` as final: they will not be retried.
    fn end(&mut self, range: &OffsetRange, end: &Arc<JobEnd>, hold_ms: u32, lost: &mut Vec<OffsetRange>) {
        let mut others = Vec::new();
        for (first, to, Lease { history, owner, .. }) in self.end_leases(range, &mut others) {
            let end = Some(end.clone());
            let operator = owner.operator.clone();
            let pending = Pending { attempt: range.attempt, delay_ms: 0, history, end, hold_ms, operator };
            self.pending.extend((first..to).map(|offset| (offset, pending.clone())));
        }
        for offset in others.iter().flat_map(|range| range.first..range.first + u64::from(range.count)) {
            match self.pending.get_mut(&offset).filter(|pending| pending.attempt == range.attempt) {
                Some(pending) => pending.end = Some(end.clone()),
                None => push_range(lost, offset, 1, range.attempt),
            }
        }
    }

    fn command(
        &mut self,
        range: &OffsetRange,
        command: &Command,
        owner: &Arc<LeaseOwner>,
        priorities: &mut PriorityLookup,
        lost: &mut Vec<OffsetRange>,
    ) {
        let attempt = range.attempt;
        match command {
            Command::Grant(grant) if grant.any_order && attempt == 1 => self.grant_in_any_order(range, owner, lost),
            Command::Grant(_) => self.grant(range, owner, priorities, lost),
            Command::End(end) => self.end(range, &Arc::new(end.end.clone().unwrap_or_default()), end.hold_ms, lost),
            Command::Renew(_) => {
                split_range(
                    range,
                    self.leased_within(range).map(|(first, end, _)| (first, end)),
                    |first, end, is_held| {
                        if !is_held {
                            push_range(lost, first, (end - first) as u32, attempt);
                        }
                    },
                );
            }
            Command::Ack(_) => {
                let end = range.first + u64::from(range.count);
                if self.is_all_leased(range) && self.leases.remove(range.first, end) {
                    return self.settle(range.first, end);
                }
                for (first, end, _) in self.end_leases(range, lost) {
                    self.settle(first, end);
                }
            }
            Command::Nack(nack) => {
                let delivery_end = DeliveryEnd::new(nack.unstarted, &nack.reason, self.outstanding_count());
                self.requeue(range, nack.delay_ms, &delivery_end, lost);
            }
            Command::Expire(expire) => {
                let delivery_end = DeliveryEnd::new(expire.unstarted, &expire.reason, self.outstanding_count())
                    .crashed_if(expire.crashed);
                self.requeue(range, 0, &delivery_end, lost);
            }
            Command::Bury(_) => {
                for offset in range.first..range.first + u64::from(range.count) {
                    if self.pending.get(&offset).is_some_and(|pending| pending.attempt == attempt) {
                        self.pending.remove(&offset);
                        self.settle(offset, offset + 1);
                    } else {
                        push_range(lost, offset, 1, attempt);
                    }
                }
            }
            // These commands do not refer to jobs.
            Command::Delete(_) | Command::RaiseFormat(_) | Command::Hold(_) | Command::Pass(_) => {}
        }
    }
}

/// The queues of one partition, by group.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Queues {
    groups: BTreeMap<String, Queue>,
    /// The jobs that all live groups had settled when one of them was deleted, and those that were restored as ended.
    /// `None` until either happens.
    pub(crate) ended: Option<Offsets>,
}

impl Queues {
    pub(crate) fn get(&self, group: &str) -> Option<&Queue> {
        self.groups.get(group)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.groups.iter().map(|(group, queue)| (group.as_str(), queue))
    }

    /// Keeps the log size and progress of a report, if its lease is valid.
    pub(crate) fn record_report(&mut self, report: JobReport) {
        let queue = self.groups.get_mut(&report.group);
        let Some(queue) = queue.filter(|queue| queue.is_leased(report.offset, report.delivery)) else { return };
        let earlier = queue.reports.remove(&report.offset).filter(|earlier| earlier.delivery == report.delivery);
        let (progress, time_ms) = match earlier {
            Some(earlier) if report.progress.is_none() => (earlier.progress, earlier.time_ms),
            _ => (report.progress, report.time_ms),
        };
        queue.reports.insert(report.offset, JobReport { log: String::new(), items: None, progress, time_ms, ..report });
    }

    /// Grants from before format 18 do not say whether their workers mark steps.
    pub(crate) fn assume_unmarked(&mut self, end: u64) {
        self.groups.values_mut().for_each(|queue| queue.unmarked_end = end);
    }

    /// Stops these jobs from being delivered to any group.
    pub(crate) fn withdraw(&mut self, jobs: impl Iterator<Item = u64> + Clone) {
        for queue in self.groups.values_mut() {
            jobs.clone().for_each(|offset| queue.withdraw(offset));
        }
    }

    /// Settles the finished jobs of an exclusive queue in the groups that fire.
    pub(crate) fn settle_finished(&mut self, fires: impl Fn(&str) -> bool, finished: &Offsets) {
        self.groups.iter_mut().filter(|(group, _)| fires(group)).for_each(|(_, queue)| queue.settle_finished(finished));
    }

    /// Settles a job that was just appended, in all live groups and in those to come.
    pub(crate) fn settle_restored(&mut self, offset: u64) {
        let ended = self.ended.get_or_insert_default();
        ended.insert(offset);
        ended.advance_floor();
        for (_, queue) in self.groups.iter_mut().filter(|(group, _)| !group.starts_with(REPLAY_GROUP)) {
            queue.settled.insert(offset);
            queue.settled.advance_floor();
            queue.any_order_end = queue.any_order_end.max(offset + 1);
        }
    }

    /// Marks the pending jobs in `ranges` for which `has_fired` holds as final, unless they have ended already.
    pub(crate) fn end_effect_unknown(&mut self, group: &str, ranges: &[OffsetRange], has_fired: impl Fn(u64) -> bool) {
        let Some(queue) = self.groups.get_mut(group) else { return };
        let end = || Arc::new(JobEnd { kind: JobEndKind::EffectUnknown.into(), reason: String::new() });
        for range in ranges {
            let jobs = queue.pending.range_mut(range.first..range.first.saturating_add(u64::from(range.count)));
            for (_, pending) in jobs.filter(|(offset, _)| has_fired(**offset)) {
                pending.end.get_or_insert_with(end);
            }
        }
    }

    /// The offset below which every group has settled all jobs; 0 if there are no groups. A replay of samples has no
    /// jobs in the log, and does not count.
    pub(crate) fn floor(&self) -> u64 {
        self.groups.values().map(Queue::floor).filter(|floor| *floor < SAMPLE_OFFSET_FIRST).min().unwrap_or(0)
    }

    /// The jobs that all live groups have settled, now or before one of them was deleted.
    pub(crate) fn settled_by_all(&self) -> Offsets {
        let live = self.iter().filter(|(group, _)| !group.starts_with(REPLAY_GROUP));
        let settled = live.map(|(_, queue)| queue.settled.clone()).reduce(|all, next| all.intersection(&next));
        let mut ended = self.ended.clone().unwrap_or_default();
        ended.extend(&settled.unwrap_or_default());
        ended
    }

    /// Applies the commands in order and reports the stale leases of each.
    pub(crate) fn apply(&mut self, record: &ControlRecord, jobs: &Jobs, format: u32) -> QueueOutcome {
        let commands = record.queue.iter().map(|command| {
            if matches!(command.command, Some(Command::Delete(_)))
                && format >= Feature::NewGroups.format()
                && !command.group.starts_with(REPLAY_GROUP)
            {
                self.ended = Some(self.settled_by_all());
            }
            let lost = command.command.as_ref().map(|inner| self.apply_command(&command.group, inner, jobs));
            CommandOutcome { lost: lost.unwrap_or_default() }
        });
        QueueOutcome { commands: commands.collect(), ..Default::default() }
    }

    fn apply_command(&mut self, group: &str, command: &Command, jobs: &Jobs) -> Vec<OffsetRange> {
        // A replay goes through its jobs in the order of the log.
        let is_replay = group.starts_with(REPLAY_GROUP);
        let no_priorities = BTreeMap::new();
        let priorities = &mut PriorityLookup::new(if is_replay { &no_priorities } else { jobs.by_priority() });
        let mut owner = Arc::default();
        let ranges = match command {
            Command::Grant(grant) => {
                owner = Arc::new(LeaseOwner {
                    worker: grant.worker.clone(),
                    operator_id: grant.operator_id.clone(),
                    operator_version: grant.operator_version.clone(),
                    operator: grant.operator.as_str().into(),
                    lease_ms: grant.lease_ms,
                    request: WorkRequestId(grant.request),
                });
                // A group starts at the offset that the leader specifies, or else at its first grant.
                let start = grant.start.or_else(|| grant.ranges.iter().map(|range| range.first).min());
                if let Some(start) = start
                    && !self.groups.contains_key(group)
                {
                    self.groups.insert(group.to_owned(), Queue::starting_at(grant.queue_id, start));
                }
                if let Some(queue) = self.groups.get_mut(group) {
                    grant.ordered.iter().for_each(|job| queue.order.hold(*job));
                    if grant.unmarked {
                        let ends = grant.ranges.iter().map(|range| range.first.saturating_add(u64::from(range.count)));
                        queue.unmarked_end = ends.fold(queue.unmarked_end, u64::max);
                    }
                }
                &grant.ranges
            }
            Command::Hold(hold) => {
                if let Some(queue) = self.groups.get_mut(group) {
                    hold.jobs.iter().for_each(|job| queue.order.hold(*job));
                }
                return Vec::new();
            }
            Command::End(end) => &end.ranges,
            Command::Pass(pass) => {
                let ended = pass.ended.as_ref().and_then(|ended| Offsets::from_message(ended).ok());
                let new = || Queue::skipping(pass.queue_id, pass.start, &ended.unwrap_or_default());
                let queue = self.groups.entry(group.to_owned()).or_insert_with(new);
                queue.is_named |= pass.named;
                queue.pass(pass.end, priorities);
                if let Some(skips) = &pass.skips {
                    queue.skips.get_or_insert_default().include(skips);
                }
                queue.next = queue.next.max(pass.end);
                queue.settled.advance_floor();
                return Vec::new();
            }
            Command::Ack(ack) => &ack.ranges,
            Command::Nack(nack) => &nack.ranges,
            Command::Renew(renew) => &renew.ranges,
            Command::Expire(expire) => &expire.ranges,
            Command::Bury(bury) => &bury.ranges,
            Command::Delete(_) => {
                self.groups.remove(group);
                return Vec::new();
            }
            Command::RaiseFormat(_) => return Vec::new(),
        };
        let Some(queue) = self.groups.get_mut(group) else { return ranges.clone() };
        let mut lost = Vec::new();
        ranges.iter().for_each(|range| queue.command(range, command, &owner, priorities, &mut lost));
        if is_replay && matches!(command, Command::Grant(_)) {
            let count = |ranges: &[OffsetRange]| -> u64 {
                ranges.iter().filter(|range| range.attempt == 1).map(|range| u64::from(range.count)).sum()
            };
            queue.job_count += count(ranges) - count(&lost);
        }
        queue.settled.advance_floor();
        lost
    }

    pub(crate) fn encode(&self) -> Vec<QueueState> {
        self.groups.iter().map(|(group, queue)| encode_queue(group, queue)).collect()
    }

    pub(crate) fn decode(states: Vec<QueueState>, ended: Option<&OffsetSet>) -> Result<Self, DecodeError> {
        let mut groups = BTreeMap::new();
        // Workers take many jobs at a time: their leases share one owner.
        let mut owners = HashSet::new();
        for state in states {
            let group = state.group.clone();
            if groups.insert(group, decode_queue(state, &mut owners)?).is_some() {
                return Err(DecodeError::Value { field: "queue given twice", value: groups.len() as u64 });
            }
        }
        Ok(Self { groups, ended: ended.map(Offsets::from_message).transpose()? })
    }
}

fn reason_strings(history: &History) -> Vec<String> {
    history.reasons().iter().map(ToString::to_string).collect()
}

fn encode_queue(group: &str, queue: &Queue) -> QueueState {
    let leases = queue.leases.each().map(|(offset, lease)| LeaseState {
        offset,
        attempt: lease.attempt,
        worker: lease.owner.worker.clone(),
        operator_id: lease.owner.operator_id.clone(),
        operator_version: lease.owner.operator_version.clone(),
        lease_ms: lease.owner.lease_ms,
        unstarted: lease.history.unstarted(),
        reasons: reason_strings(&lease.history),
        request: lease.owner.request.0,
        crashes: lease.history.crashes(),
        operator: lease.owner.operator.to_string(),
    });
    let pending = queue.pending.iter().map(|(offset, pending)| PendingState {
        offset: *offset,
        attempt: pending.attempt,
        delay_ms: pending.delay_ms,
        unstarted: pending.history.unstarted(),
        reasons: reason_strings(&pending.history),
        end: pending.end.as_deref().cloned(),
        crashes: pending.history.crashes(),
        hold_ms: pending.hold_ms,
        operator: pending.operator.to_string(),
    });
    let ahead = queue.next_by_priority.iter().map(|(priority, next)| PriorityNext { priority: *priority, next: *next });
    QueueState {
        group: group.to_owned(),
        next: queue.next,
        floor: queue.floor(),
        settled: queue.settled.encode_above(),
        leases: leases.collect(),
        pending: pending.collect(),
        queue_id: queue.id,
        ahead: ahead.collect(),
        ordered: queue.order.encode(),
        job_count: queue.job_count,
        skips: queue.skips.clone(),
        any_order_end: queue.any_order_end,
        unmarked_end: queue.unmarked_end,
        named: queue.is_named,
        reports: queue.reports.values().cloned().collect(),
    }
}

fn decode_queue(state: QueueState, owners: &mut HashSet<Arc<LeaseOwner>>) -> Result<Queue, DecodeError> {
    let mut queue = Queue::starting_at(state.queue_id, state.next);
    queue.is_named = state.named;
    queue.job_count = state.job_count;
    queue.skips.clone_from(&state.skips);
    queue.any_order_end = state.any_order_end;
    queue.unmarked_end = state.unmarked_end;
    queue.reports = state.reports.into_iter().map(|report| (report.offset, report)).collect();
    queue.settled = Offsets::decode(state.floor, &state.settled, "settled jobs")?;
    queue.next_by_priority =
        state.ahead.iter().map(|priority_next| (priority_next.priority, priority_next.next)).collect();
    let check_outstanding = |queue: &Queue, offset: u64| {
        let is_free = !queue.is_outstanding(offset);
        // Those with a priority may be ahead.
        let is_granted =
            offset < queue.next.max(queue.any_order_end) || queue.next_by_priority.values().any(|next| offset < *next);
        if is_granted && !queue.settled.contains(offset) && is_free {
            Ok(())
        } else {
            Err(DecodeError::Value { field: "outstanding job", value: offset })
        }
    };
    for lease in state.leases {
        check_outstanding(&queue, lease.offset)?;
        let owner = LeaseOwner {
            worker: lease.worker,
            operator_id: lease.operator_id,
            operator_version: lease.operator_version,
            operator: lease.operator.into(),
            lease_ms: lease.lease_ms,
            request: WorkRequestId(lease.request),
        };
        let owner = match owners.get(&owner) {
            Some(known) => known.clone(),
            None => {
                let owner = Arc::new(owner);
                owners.insert(owner.clone());
                owner
            }
        };
        let history = History::new(lease.unstarted, lease.crashes, lease.reasons);
        queue.leases.insert(lease.offset, lease.offset + 1, &Lease { attempt: lease.attempt, owner, history });
    }
    for pending in state.pending {
        check_outstanding(&queue, pending.offset)?;
        let history = History::new(pending.unstarted, pending.crashes, pending.reasons);
        let end = pending.end.map(Arc::new);
        let attempt = pending.attempt;
        let delay_ms = pending.delay_ms;
        let hold_ms = pending.hold_ms;
        let operator = pending.operator.into();
        queue.pending.insert(pending.offset, Pending { attempt, delay_ms, history, end, hold_ms, operator });
    }
    let is_outstanding = |offset| queue.is_outstanding(offset);
    queue.order = Order::decode(state.ordered, is_outstanding);
    Ok(queue)
}
