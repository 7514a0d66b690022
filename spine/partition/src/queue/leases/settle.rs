//! Acks, nacks and renewals that wait for the next entry.

use std::{collections::VecDeque, time::Duration};

use arqon_proto::wire::{self, queue_command::Command};
use arqon_spine_core::error::Error;
use tokio::time::Instant;

use super::timers::{Timers, millis};
use crate::{
    Replica,
    queue::{
        entry::{Entry, InFlightEntry, Waiter},
        requests::{Settle, SettleKind},
        rig::RigKeeper,
    },
    term::Leading,
};

/// How long an ack waits for the entry of the next job. A caller that awaits each result submits within this time.
const LINGER: Duration = Duration::from_millis(5);
/// This many leases are worth an entry of their own.
const LINGER_COUNT_MAX: usize = 64;

/// Queued acks, nacks and renewals, in arrival order.
pub(crate) struct Settlements<'a> {
    replica: &'a Replica,
    queued: VecDeque<Settle>,
}

impl<'a> Settlements<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, queued: VecDeque::new() }
    }

    /// Queues a request for the next entry. Responds immediately to one that only reports started jobs.
    pub(crate) fn push(
        &mut self,
        mut settle: Settle,
        in_flight: &VecDeque<InFlightEntry>,
        leading: &Leading,
        timers: &mut Timers<'_>,
    ) {
        // Its worker may get the next job behind the entry in flight, and would then wait for this ack.
        settle.lingers_since.take_if(|_| !in_flight.is_empty());
        let SettleKind::Renew { unstarted, only_tells: true } = &settle.kind else {
            return self.queued.push_back(settle);
        };
        // An entry in flight may end leases that are still in the state.
        let ends_leases = |command: &wire::QueueCommand| {
            matches!(command.command, Some(Command::Expire(_) | Command::End(_) | Command::Delete(_)))
        };
        let mut commands = in_flight.iter().flat_map(|entry| &entry.record.queue);
        if commands.any(ends_leases) || leading.is_over() {
            return self.queued.push_back(settle);
        }
        let shared = self.replica.machine.lock();
        let queue = settle.queue(&shared.state);
        let (held, lost) = settle.split(queue);
        if let Some(queue) = queue {
            timers.by_group.entry(settle.group.clone()).or_default().record_report(
                queue,
                &held,
                unstarted,
                settle.connection,
            );
        }
        let _ = settle.reply.send(Ok(wire::Settled { lost }));
    }

    /// Until when the queued requests may wait; `None` if there are none, or one may not.
    pub(crate) fn linger_deadline(&self) -> Option<Instant> {
        let mut count = 0;
        for settle in &self.queued {
            count += settle.leases.len();
            settle.lingers_since.filter(|_| count <= LINGER_COUNT_MAX)?;
        }
        Some(self.queued.front()?.lingers_since? + LINGER)
    }

    /// Adds queued requests to the entry until it is full.
    pub(crate) fn add_to(
        &mut self,
        entry: &mut Entry,
        timers: &mut Timers<'_>,
        rig: &mut Option<RigKeeper<'_>>,
        now: Instant,
    ) {
        while entry.has_capacity()
            && let Some(settle) = self.queued.pop_front()
        {
            rig.iter_mut().for_each(|rig| rig.observe(&settle, now));
            self.add_one(settle, entry, timers, now);
        }
    }

    /// Adds the leases that are still held to the entry, or responds immediately if there are none. Renewed leases
    /// restart at `now`. Otherwise a renewal that waited long for the previous commit could expire in this same entry.
    fn add_one(&self, settle: Settle, entry: &mut Entry, timers: &mut Timers<'_>, now: Instant) {
        let (ranges, lost);
        {
            let shared = self.replica.machine.lock();
            let queue = settle.queue(&shared.state);
            (ranges, lost) = settle.split(queue);
            if let (Some(queue), Some(group_timers)) = (queue, timers.by_group.get_mut(&settle.group)) {
                group_timers.update_holds(queue, &lost, matches!(settle.kind, SettleKind::Renew { .. }), now);
            }
            if let (SettleKind::Renew { unstarted, .. }, Some(queue)) = (&settle.kind, queue) {
                let group_timers = timers.by_group.entry(settle.group.clone()).or_default();
                for (first, end, lease) in ranges.iter().flat_map(|range| queue.leased_within(range)) {
                    group_timers.leases.set(first, end, now + millis(lease.owner.lease_ms));
                }
                group_timers.record_report(queue, &ranges, unstarted, settle.connection);
            }
        }
        if ranges.is_empty() {
            let _ = settle.reply.send(Ok(wire::Settled { lost }));
            return;
        }
        let command = match settle.kind {
            SettleKind::Ack => Command::Ack(wire::QueueAck { ranges }),
            SettleKind::Nack { delay_ms, unstarted, ref reason } => {
                // Every failed attempt has a reason, so that attempts can be distinguished.
                let reason = if reason.is_empty() { "given back without a reason" } else { reason };
                let reason = if unstarted { String::new() } else { reason.to_owned() };
                Command::Nack(wire::QueueNack { ranges, delay_ms, unstarted, reason })
            }
            SettleKind::Renew { .. } => Command::Renew(wire::QueueRenew { ranges }),
        };
        let group = settle.group.clone();
        entry.add(&group, command, Waiter::Settle { settle, lost });
    }

    pub(crate) fn fail_all(&mut self, error: &Error) {
        for settle in self.queued.drain(..) {
            let _ = settle.reply.send(Err(error.clone()));
        }
    }
}
