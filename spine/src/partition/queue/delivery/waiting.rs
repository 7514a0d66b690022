//! Workers waiting for jobs, in one FIFO queue per group.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::partition::queue::{leases::deadlines::Deadlines, requests::WorkRequest};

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

    pub(crate) fn join(&mut self, group: String, waiting: WorkRequest) {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.polls.set(ticket, waiting.deadline);
        self.group_of.insert(ticket, group.clone());
        self.by_group.entry(group).or_default().insert(ticket, waiting);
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
