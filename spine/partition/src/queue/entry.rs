//! A control entry of the queue leader: its commands, and the requests that wait for each of them.

use std::collections::BTreeSet;

use arqon_proto::wire::{self, queue_command::Command};
use arqon_spine_core::{error::Error, state::ranges_of};
use tokio::sync::oneshot;

use super::{
    delivery::grants::{Granted, Skipped, expired},
    ending::notices::Notice,
    requests::{DeleteGroup, Pause, Settle, WorkRequest},
};

/// Maximum number of ranges per control entry. The rest goes into the next entry.
pub(crate) const ENTRY_RANGE_COUNT_MAX: usize = 20_000;

/// The request that a command in the in-flight entry belongs to.
pub(crate) enum Waiter {
    Internal,
    Settle { settle: Settle, lost: Vec<wire::LeaseRef> },
    Grant(Box<Assignment>),
    Create(oneshot::Sender<Result<bool, Error>>),
    Delete(DeleteGroup),
    Cancel(Box<Notice>),
}

/// The jobs that one worker is granted.
pub(crate) struct Assignment {
    /// The group whose queue the jobs come from.
    pub group: String,
    /// The worker's own group. It differs from `group` for replay jobs.
    pub worker_group: String,
    pub waiting: WorkRequest,
    pub granted: Granted,
}

impl Waiter {
    pub(crate) fn reject(self, cause: Error) {
        match self {
            Self::Internal | Self::Cancel(_) => {}
            Self::Settle { settle, .. } => drop(settle.reply.send(Err(cause))),
            Self::Grant(served) => served.waiting.reject(cause),
            Self::Create(reply) => drop(reply.send(Err(cause))),
            Self::Delete(delete) => drop(delete.reply.send(Err(cause))),
        }
    }
}

/// A control entry under construction.
#[derive(Default)]
pub(crate) struct Entry {
    pub record: wire::ControlRecord,
    /// One for each queue command in `record`.
    pub waiters: Vec<Waiter>,
    pub pauses: Vec<Pause>,
    range_count: usize,
}

impl Entry {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.record.jobs.is_none() && self.record.rig.is_empty()
    }

    /// The entry's command for changes that apply to all groups.
    pub(crate) fn jobs(&mut self) -> &mut wire::JobsCommand {
        self.record.jobs.get_or_insert_default()
    }

    /// Adds a command that no request is waiting for.
    pub(crate) fn add_internal(&mut self, group: &str, command: Command) {
        self.add(group, command, Waiter::Internal);
    }

    pub(crate) fn add(&mut self, group: &str, command: Command, waiter: Waiter) {
        self.range_count += ranges_in(&command).len();
        self.record.queue.push(wire::QueueCommand { group: group.to_owned(), command: Some(command) });
        self.waiters.push(waiter);
    }

    /// Records the jobs that the grants of this entry skip.
    pub(crate) fn add_skipped(&mut self, skipped: Skipped) {
        for (group, jobs) in skipped.held {
            self.add_internal(&group, Command::Hold(wire::QueueHold { jobs }));
        }
        for (group, jobs) in skipped.ended {
            self.add_internal(
                &group,
                Command::End(wire::QueueEnd { ranges: ranges_of(jobs), end: Some(expired()), hold_ms: 0 }),
            );
        }
        if !skipped.expired.is_empty() {
            self.jobs().withdrawn.extend(skipped.expired);
        }
    }

    /// The jobs that this entry withdraws from all groups.
    pub(crate) fn withdrawn(&self) -> BTreeSet<u64> {
        let Some(jobs) = &self.record.jobs else { return BTreeSet::new() };
        let handled = leases_in(&jobs.handled).map(|(offset, _)| offset);
        jobs.withdrawn.iter().map(|job| job.offset).chain(handled).collect()
    }

    /// Whether another command fits. The entry may exceed the limit by at most one command.
    pub(crate) fn has_capacity(&self) -> bool {
        self.range_count < ENTRY_RANGE_COUNT_MAX
    }
}

/// A proposed entry whose outcome is not known yet.
pub(crate) struct InFlightEntry {
    pub(crate) record: wire::ControlRecord,
    pub(crate) waiters: Vec<Waiter>,
    pub(crate) pauses: Vec<Pause>,
}

impl InFlightEntry {
    pub(crate) fn has_only_acks(&self) -> bool {
        let wire::ControlRecord { queue, jobs, rig, .. } = &self.record;
        jobs.is_none() && rig.is_empty() && queue.iter().all(|it| matches!(it.command, Some(Command::Ack(_))))
    }
}

/// The jobs that a command names.
pub(crate) fn ranges_in(command: &Command) -> &[wire::OffsetRange] {
    match command {
        Command::Grant(grant) => &grant.ranges,
        Command::Ack(ack) => &ack.ranges,
        Command::Nack(nack) => &nack.ranges,
        Command::Renew(renew) => &renew.ranges,
        Command::Expire(expire) => &expire.ranges,
        Command::Bury(bury) => &bury.ranges,
        Command::End(end) => &end.ranges,
        Command::Delete(_) | Command::RaiseFormat(_) | Command::Hold(_) | Command::Pass(_) => &[],
    }
}

/// The offset and attempt of each lease in `ranges`.
pub(crate) fn leases_in(ranges: &[wire::OffsetRange]) -> impl Iterator<Item = (u64, u32)> + '_ {
    ranges.iter().flat_map(|range| (0..u64::from(range.count)).map(move |at| (range.first + at, range.attempt)))
}

/// The ranges without the leases of `lost`.
pub(crate) fn without(ranges: &[wire::OffsetRange], lost: &BTreeSet<(u64, u32)>) -> Vec<wire::OffsetRange> {
    if lost.is_empty() {
        return ranges.to_vec();
    }
    ranges_of(leases_in(ranges).filter(|lease| !lost.contains(lease)))
}
