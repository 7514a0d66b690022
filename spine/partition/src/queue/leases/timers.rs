//! Lease and retry timers of a queue. They are local to the leader: a new leader restarts each outstanding lease and
//! delay at its full length.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::{
    Offset,
    wire::{self, LeaseRef, queue_command::Command},
};
use arqon_spine_core::{
    operators::DeadInstance,
    state::{Pending, Queue, push_range, ranges_of},
};
use tokio::time::Instant;

use super::{
    deadlines::{Deadlines, RangeDeadlines},
    receipts::GrantedLeases,
    started::StartedJobs,
};
use crate::{
    Replica,
    metrics::add,
    queue::entry::{ENTRY_RANGE_COUNT_MAX, Entry, without},
};

/// The timers of all groups of a partition.
pub(crate) struct Timers<'a> {
    replica: &'a Replica,
    pub by_group: BTreeMap<String, GroupTimers>,
}

impl<'a> Timers<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, by_group: BTreeMap::new() }
    }

    /// Gives each outstanding lease and delay its full length from now.
    pub(crate) fn start(&mut self, now: Instant) {
        let replica = self.replica;
        let shared = replica.machine.lock();
        for (group, queue) in shared.state.queues() {
            let group_timers = self.by_group.entry(group.to_owned()).or_default();
            for (first, end, lease) in queue.leases().iter() {
                group_timers.leases.set(first, end, now + millis(lease.owner.lease_ms));
            }
            for (offset, pending) in queue.pending() {
                group_timers.wait(*offset, pending, replica.attempts_max(), now);
            }
        }
    }

    /// The earliest deadline of any lease, retry delay or key hold.
    pub(crate) fn first_deadline(&self) -> Option<Instant> {
        let groups = self.by_group.values();
        groups
            .flat_map(|group_timers| {
                [group_timers.leases.first(), group_timers.delays.first(), group_timers.holds.first()]
            })
            .flatten()
            .min()
    }

    /// Ends the retry delays and key holds that are due.
    pub(crate) fn expire_delays(&mut self, now: Instant) {
        for group_timers in self.by_group.values_mut() {
            while let Some(offset) = group_timers.delays.pop_due(now) {
                group_timers.ready.insert(offset);
            }
            while group_timers.holds.pop_due(now).is_some() {}
        }
    }

    /// Expires the leases of an operator instance now.
    pub(crate) fn revoke_operator(&mut self, dead: &DeadInstance) {
        let now = Instant::now();
        let shared = self.replica.machine.lock();
        for (group, queue) in shared.state.queues() {
            let Some(group_timers) = self.by_group.get_mut(group) else { continue };
            let own =
                queue.leases().iter().filter(|(.., lease)| dead.held(&lease.owner.operator_id, &lease.owner.worker));
            own.for_each(|(first, end, _)| group_timers.leases.set(first, end, now));
        }
    }

    /// Revokes the unstarted leases of a closed connection, whose worker is most likely gone.
    pub(crate) fn revoke_connection(&mut self, connection: u64) {
        let now = Instant::now();
        let shared = self.replica.machine.lock();
        for (group, group_timers) in &mut self.by_group {
            if let Some(queue) = shared.state.queue(group) {
                group_timers.revoke_connection(queue, connection, now);
            }
        }
    }

    /// Revokes the leases of a response that never reached its worker.
    pub(crate) fn revoke_undelivered(&mut self, lost: &GrantedLeases, now: Instant) {
        let shared = self.replica.machine.lock();
        let Some(queue) = shared.state.queue(&lost.group).filter(|queue| queue.id() == lost.queue_id) else {
            return;
        };
        let group_timers = self.by_group.entry(lost.group.clone()).or_default();
        for (first, end, _) in lost.ranges.iter().flat_map(|range| queue.leased_within(range)) {
            group_timers.revoke(first, end, now);
        }
    }

    /// Counts a suspect as unstarted from its grant on. Another suspect may kill the worker before it can report this
    /// one as waiting, and a second crash would be final.
    pub(crate) fn await_isolated_start(&mut self, group: &str, granted: &[wire::Lease]) {
        if let [lease] = granted
            && lease.alone
            && let Some(group_timers) = self.by_group.get_mut(group)
        {
            group_timers.started.mark_unstarted(lease.offset, lease.offset + 1, 0);
        }
    }

    /// Adds commands for the leases that have expired.
    pub(crate) fn add_expired(&mut self, entry: &mut Entry, now: Instant) {
        let shared = self.replica.machine.lock();
        for (group, group_timers) in &mut self.by_group {
            if !entry.has_capacity() {
                return;
            }
            let leases = shared.state.queue(group).map(Queue::leases);
            let mut due: Vec<_> = group_timers.leases.due(now).take(ENTRY_RANGE_COUNT_MAX).collect();
            due.sort_unstable();
            // Keyed by whether the jobs were unstarted, and by lease owner.
            let mut expired: BTreeMap<(bool, &str), Vec<wire::OffsetRange>> = BTreeMap::new();
            for (first, end) in due {
                let mut is_leased = false;
                for (from, to, lease) in leases.iter().flat_map(|leases| leases.within(first, end)) {
                    is_leased = true;
                    for (from, to, unstarted) in group_timers.started.split(from, to) {
                        let worker = if unstarted { "" } else { lease.owner.worker.as_str() };
                        let ranges = expired.entry((unstarted, worker)).or_default();
                        push_range(ranges, from, (to - from) as u32, lease.attempt);
                    }
                }
                if !is_leased {
                    group_timers.end_leases(first, end);
                }
            }
            for ((unstarted, worker), ranges) in expired {
                let reason = if worker.is_empty() { String::new() } else { format!("worker {worker} fell silent") };
                let crashed = !unstarted;
                entry.add_internal(group, Command::Expire(wire::QueueExpire { ranges, unstarted, reason, crashed }));
            }
        }
    }

    /// Updates the timers and metrics for the `ranges` on which a committed command took effect.
    pub(crate) fn update(&mut self, group: &str, command: &Command, ranges: &[wire::OffsetRange], now: Instant) {
        let group_timers = self.by_group.entry(group.to_owned()).or_default();
        for range in ranges {
            Self::update_range(self.replica, group_timers, group, command, range, now);
        }
    }

    fn update_range(
        replica: &Replica,
        group_timers: &mut GroupTimers,
        group: &str,
        command: &Command,
        range: &wire::OffsetRange,
        now: Instant,
    ) {
        let metrics = &replica.metrics;
        let first = range.first;
        let attempt = range.attempt;
        let count = range.count as usize;
        let end = first + count as u64;
        let mut wait = || {
            group_timers.end_leases(first, end);
            let attempts_max = replica.attempts_max();
            let shared = replica.machine.lock();
            // A job that became pending in this entry cannot also have been granted again in it.
            for (offset, pending) in
                shared.state.queue(group).iter().flat_map(|queue| queue.pending().range(first..end))
            {
                group_timers.wait(*offset, pending, attempts_max, now);
            }
        };
        match command {
            Command::Grant(grant) => {
                if !group_timers.ready.is_empty() {
                    (first..end).for_each(|offset| _ = group_timers.ready.remove(&offset));
                }
                group_timers.leases.set(first, end, now + millis(grant.lease_ms));
                add(&metrics.granted_count, count);
                add(&metrics.redelivered_count, if attempt > 1 { count } else { 0 });
            }
            Command::Ack(_) => group_timers.end_leases(first, end),
            Command::Nack(_) | Command::End(_) => wait(),
            Command::Expire(_) => {
                wait();
                add(&metrics.expired_count, count);
            }
            Command::Renew(_) => {
                let shared = replica.machine.lock();
                // A later command of the same entry may have ended some.
                let leases = shared.state.queue(group).into_iter().flat_map(|queue| queue.leased_within(range));
                for (first, end, lease) in leases {
                    group_timers.leases.set(first, end, now + millis(lease.owner.lease_ms));
                }
            }
            Command::Bury(_) => (first..end).for_each(|offset| _ = group_timers.dead.remove(&offset)),
            // These commands do not refer to jobs.
            Command::Delete(_) | Command::RaiseFormat(_) | Command::Hold(_) | Command::Pass(_) => {}
        }
    }
}

/// One group's timers, on this leader's monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct GroupTimers {
    pub(crate) leases: RangeDeadlines,
    pub(crate) started: StartedJobs,
    pub(crate) delays: Deadlines<u64>,
    /// Pending jobs that may be handed out now.
    pub(crate) ready: BTreeSet<u64>,
    /// Pending jobs with no attempts left, each with its delivery count.
    pub(crate) dead: BTreeMap<u64, u32>,
    /// Cancelled jobs that their worker has not released yet, with their lease deadlines. They stay unsettled until
    /// then.
    pub(crate) holds: Deadlines<u64>,
    /// There is no undelivered default-priority job before this offset.
    pub(crate) scanned: u64,
    /// Where the last grant ended, at any priority, if read-ahead was started from there.
    pub(crate) read_ahead: Option<Offset>,
}

impl GroupTimers {
    /// Schedules a job's next attempt, or marks it dead if it has none left.
    pub(crate) fn wait(&mut self, offset: u64, pending: &Pending, attempts_max: u32, now: Instant) {
        if pending.has_attempt_left(attempts_max) {
            return self.delays.set(offset, now + millis(pending.delay_ms));
        }
        self.dead.insert(offset, pending.attempt);
        if pending.hold_ms > 0 {
            self.holds.set(offset, now + millis(pending.hold_ms));
        }
    }

    /// Handles a request for lost leases. For cancelled jobs a renewal extends the hold, and anything else ends it.
    pub(crate) fn update_holds(&mut self, queue: &Queue, lost: &[LeaseRef], is_renewal: bool, now: Instant) {
        for lease in lost {
            let pending = queue.pending().get(&lease.offset).filter(|pending| pending.attempt == lease.attempt);
            match pending.filter(|_| self.holds.contains(lease.offset)) {
                Some(pending) if is_renewal => self.holds.set(lease.offset, now + millis(pending.hold_ms)),
                Some(_) => self.holds.remove(lease.offset),
                None => {}
            }
        }
    }

    /// Cancelled jobs that a worker may still be running. They count towards concurrency limits.
    pub(crate) fn unreleased(&self) -> impl Iterator<Item = u64> {
        self.dead.keys().copied().filter(|offset| self.holds.contains(*offset))
    }

    /// The leases of `first..end` are over.
    pub(crate) fn end_leases(&mut self, first: u64, end: u64) {
        self.leases.remove(first, end);
        self.started.forget(first, end);
    }

    /// Records a worker's report of its leases in `queue` and which of them are unstarted.
    pub(crate) fn record_report(
        &mut self,
        queue: &Queue,
        named: &[wire::OffsetRange],
        unstarted: &[wire::LeaseRef],
        connection: u64,
    ) {
        let unstarted: BTreeSet<_> = unstarted.iter().map(|lease| (lease.offset, lease.attempt)).collect();
        for range in without(named, &unstarted) {
            self.started.mark_started(range.first, range.first + u64::from(range.count));
        }
        for range in ranges_of(unstarted) {
            queue.leased_within(&range).for_each(|(first, end, _)| self.started.mark_unstarted(first, end, connection));
        }
    }

    /// Expires these leases now because no worker has the jobs. Jobs reported as started are left alone.
    pub(crate) fn revoke(&mut self, first: u64, end: u64, now: Instant) {
        self.started.mark_unstarted(first, end, 0);
        for (from, to, _) in self.started.split(first, end).into_iter().filter(|(.., unstarted)| *unstarted) {
            self.leases.set(from, to, now);
        }
    }

    /// Like `revoke`, for jobs prefetched over a connection that has closed. Only workers that name their requests
    /// keep the same connection while they work.
    fn revoke_connection(&mut self, queue: &Queue, connection: u64, now: Instant) {
        let held: Vec<_> = self.started.prefetched_on_connection(connection).collect();
        let leases = held.into_iter().flat_map(|(first, end)| queue.leases().within(first, end));
        for (first, end, _) in leases.filter(|(.., lease)| lease.owner.request.base_id() > 0) {
            self.revoke(first, end, now);
        }
    }
}

pub(crate) fn millis(ms: u32) -> Duration {
    Duration::from_millis(u64::from(ms))
}
