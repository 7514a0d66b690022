//! Workers waiting for jobs, in one FIFO queue per group.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::queue::{
    leases::deadlines::Deadlines,
    requests::{PollKind, WorkRequest},
};

/// Watches have the tickets from here on, so they see only the jobs that no poll takes.
pub(crate) const WATCH_TICKET_MIN: u64 = 1 << 63;
/// How many of the first polls are searched for one of the same worker.
const SEARCHED_COUNT_MAX: usize = 8;

/// The waiting workers of one group, by ticket (arrival order).
pub(crate) type WorkerQueue = BTreeMap<u64, WorkRequest>;

/// The waiting workers of all groups of a partition.
#[derive(Default)]
pub(crate) struct WaitingWorkers {
    pub(crate) by_group: BTreeMap<String, WorkerQueue>,
    pub(crate) polls: Deadlines<u64>,
    pub(crate) group_of: BTreeMap<u64, String>,
    next_ticket: u64,
}

impl WaitingWorkers {
    /// Total number of waiting workers.
    pub(crate) fn count(&self) -> usize {
        self.group_of.len()
    }

    /// The earliest poll deadline.
    pub(crate) fn first_deadline(&self) -> Option<Instant> {
        self.polls.first()
    }

    pub(crate) fn join(&mut self, group: String, mut waiting: WorkRequest) {
        // The worker finishes its previous jobs sooner if this poll takes the turn of its other one.
        if waiting.kind == PollKind::Next
            && let Some(worker_queue) = self.by_group.get_mut(&group)
            && let Some((ticket, other)) = worker_queue
                .iter_mut()
                .take(SEARCHED_COUNT_MAX)
                .find(|(_, other)| other.kind == PollKind::Lease && other.owner.worker == waiting.owner.worker)
        {
            self.polls.set(*ticket, waiting.deadline);
            std::mem::swap(other, &mut waiting);
        }
        let ticket = self.next_ticket + if waiting.kind == PollKind::Watch { WATCH_TICKET_MIN } else { 0 };
        self.next_ticket += 1;
        self.polls.set(ticket, waiting.deadline);
        self.group_of.insert(ticket, group.clone());
        self.by_group.entry(group).or_default().insert(ticket, waiting);
    }

    /// Whether any request can take a job.
    pub(crate) fn has_polls(&self) -> bool {
        self.group_of.first_key_value().is_some_and(|(ticket, _)| *ticket < WATCH_TICKET_MIN)
    }

    /// Removes and returns the workers whose polls have timed out at `now`.
    pub(crate) fn remove_due(&mut self, now: Instant) -> Vec<WorkRequest> {
        let due: Vec<_> = self.polls.due(now).collect();
        due.into_iter().filter_map(|ticket| self.remove(ticket)).collect()
    }

    pub(crate) fn remove(&mut self, ticket: u64) -> Option<WorkRequest> {
        self.polls.remove(ticket);
        let group = self.group_of.remove(&ticket)?;
        let worker_queue = self.by_group.get_mut(&group)?;
        let waiting = worker_queue.remove(&ticket);
        if worker_queue.is_empty() {
            self.by_group.remove(&group);
        }
        waiting
    }

    /// Removes and returns all waiting workers.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = WorkRequest> + use<> {
        std::mem::take(self).by_group.into_values().flatten().map(|(_, waiting)| waiting)
    }
}
