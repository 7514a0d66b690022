//! Groups go on over offsets from which no job is handed out. A grant in the ordinary row does that on its way; where none
//! comes, as when all jobs have a priority, these offsets would hold the group's floor, and so the log, for ever.

use std::time::Duration;

use arqon_proto::wire::{QueuePass, queue_command::Command};
use tokio::time::Instant;

use super::{Lead, entry::Entry};
use crate::state::{Jobs, Queue, from_on, ranges_of};

/// How often an entry is written for this alone.
const OWN_ENTRY_INTERVAL: Duration = Duration::from_secs(1);
/// Offsets of a group that are looked at for one entry.
const LOOK_COUNT_MAX: usize = 10_000;

impl Lead<'_> {
    /// Belongs before the entry's grants.
    pub(super) fn put_parked(&mut self, now: Instant, entry: &mut Entry) {
        let is_alone = entry.is_empty();
        if is_alone && self.pass_at.is_some_and(|at| now < at) {
            return;
        }
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        let mut has_more = false;
        for (group, queue) in shared.state.live_queues().filter(|(_, queue)| is_free(jobs, queue, queue.floor())) {
            if queue.floor() < queue.next() {
                // Cancelled while another group had them, they still stand in the rows of their priorities.
                let passed = from_on(jobs.parked(), queue.floor()).take_while(|offset| *offset < queue.next());
                let left = passed
                    .take(LOOK_COUNT_MAX)
                    .filter(|offset| is_free(jobs, queue, *offset) && !queue.is_settled(*offset));
                entry.jobs().handled.extend(ranges_of(left.map(|offset| (offset, 0))));
                continue;
            }
            let is_beside = |offset| jobs.rows().values().any(|row| row.contains(offset));
            let next = (queue.floor()..).take(LOOK_COUNT_MAX);
            let count = next.take_while(|offset| is_beside(*offset) || is_free(jobs, queue, *offset)).count();
            has_more |= count == LOOK_COUNT_MAX;
            let pass = QueuePass { end: queue.floor() + count as u64, start: queue.floor(), queue_id: queue.id() };
            entry.put_own(group, Command::Pass(pass));
        }
        if is_alone && !entry.is_empty() && !has_more {
            self.pass_at = Some(now + OWN_ENTRY_INTERVAL);
        }
    }
}

/// Whether the offset is parked, and nothing is under way for its job.
fn is_free(jobs: &Jobs, queue: &Queue, offset: u64) -> bool {
    jobs.is_parked(offset) && !jobs.withdrawn().contains_key(&offset) && !queue.is_outstanding(offset)
}
