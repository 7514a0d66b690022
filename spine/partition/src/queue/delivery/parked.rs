//! Advances groups past parked offsets, from which no job is delivered. Default-priority grants do this as a side
//! effect. Without them, for example when all jobs have a priority, parked offsets would hold back the group's floor
//! and block retention forever.

use std::time::Duration;

use arqon_proto::wire::{QueuePass, queue_command::Command};
use arqon_spine_core::state::{Jobs, Queue, iter_from, ranges_of};
use tokio::time::Instant;

use crate::{Replica, queue::entry::Entry};

/// Minimum interval between entries written only for this purpose.
const OWN_ENTRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of offsets scanned per group and entry.
const SCAN_COUNT_MAX: usize = 10_000;

/// Adds the commands that move groups past parked offsets.
pub(crate) struct ParkedSkipper<'a> {
    replica: &'a Replica,
    /// Earliest time for an entry whose only purpose is to skip parked offsets.
    next_own_entry_at: Option<Instant>,
}

impl<'a> ParkedSkipper<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, next_own_entry_at: None }
    }

    /// When the next entry for this purpose alone is allowed, if that is after `now`.
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        self.next_own_entry_at.filter(|at| *at > now)
    }

    /// Must be called before grants are added to the entry.
    pub(crate) fn add_to(&mut self, entry: &mut Entry, now: Instant) {
        let is_only_purpose = entry.is_empty();
        if is_only_purpose && self.next_own_entry_at.is_some_and(|at| now < at) {
            return;
        }
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        let mut has_more = false;
        for (group, queue) in shared.state.live_queues().filter(|(_, queue)| is_skippable(jobs, queue, queue.floor())) {
            if queue.floor() < queue.next() {
                // Jobs cancelled while another group held them are still in their priority queues.
                let passed = iter_from(jobs.parked(), queue.floor()).take_while(|offset| *offset < queue.next());
                let left = passed
                    .take(SCAN_COUNT_MAX)
                    .filter(|offset| is_skippable(jobs, queue, *offset) && !queue.is_settled(*offset));
                entry.jobs().handled.extend(ranges_of(left.map(|offset| (offset, 0))));
                continue;
            }
            let has_priority = |offset| jobs.by_priority().values().any(|offsets| offsets.contains(offset));
            // Jobs that were granted out of order are settled ahead of the queue's cursor.
            let is_passed =
                |offset| has_priority(offset) || is_skippable(jobs, queue, offset) || queue.is_settled(offset);
            let next = (queue.floor()..).take(SCAN_COUNT_MAX);
            let count = next.take_while(|offset| is_passed(*offset)).count();
            has_more |= count == SCAN_COUNT_MAX;
            let pass = QueuePass {
                end: queue.floor() + count as u64,
                start: queue.floor(),
                queue_id: queue.id(),
                ..Default::default()
            };
            entry.add_internal(group, Command::Pass(pass));
        }
        if is_only_purpose && !entry.is_empty() && !has_more {
            self.next_own_entry_at = Some(now + OWN_ENTRY_INTERVAL);
        }
    }
}

/// Whether the offset is parked and its job is neither outstanding nor being withdrawn.
fn is_skippable(jobs: &Jobs, queue: &Queue, offset: u64) -> bool {
    jobs.is_parked(offset) && !jobs.withdrawn().contains_key(&offset) && !queue.is_outstanding(offset)
}
