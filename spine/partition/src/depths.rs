//! Queue depths: how many of a group's live jobs are ready, leased or waiting for a retry, and since when.
//!
//! ```text
//!   ready = retained jobs - settled - parked (scheduled, rewritten, duplicate, withdrawn) - leased - pending
//!           + pending jobs whose retry is due
//! ```
//!
//! These are operations on compressed bitmaps, so no job is read.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_spine_core::state::{Jobs, PartitionMachine, Queue, Ranges};
use roaring::RoaringTreemap;
use tokio::time::Instant;

/// The live jobs of one group in one partition.
#[derive(Debug, Default, PartialEq)]
pub struct QueueDepth {
    /// Empty for any group that has no queue in the partition yet.
    pub group: String,
    pub ready_count: u64,
    pub leased_count: u64,
    /// Jobs that wait for their retry delay.
    pub retrying_count: u64,
    pub is_paused: bool,
    /// The oldest ready job that was never delivered.
    pub(super) first_undelivered: Option<u64>,
    /// How long the oldest ready job has been ready. [`Depths::measure`] covers only retries, since the time of
    /// `first_undelivered` is in the log.
    pub age: Duration,
}

/// What queue depths need beyond the replicated state.
#[derive(Default)]
pub(crate) struct Depths {
    /// By group: when each pending job is due for its retry. The queue leader maintains it. Lock it before the state.
    retry_times: Mutex<BTreeMap<String, Ranges<Instant>>>,
    /// Offsets and time in ms since 1970 of the batches that held the oldest jobs at the last scrape. A queue that does
    /// not move therefore costs no disk reads.
    pub(super) batch_times: Mutex<Vec<(Range<u64>, u64)>>,
}

impl Depths {
    pub(super) fn retry_times(&self) -> MutexGuard<'_, BTreeMap<String, Ranges<Instant>>> {
        self.retry_times.lock()
    }

    /// Records when the jobs in `first..end` are due for a retry, or that they no longer wait for one.
    pub(super) fn set_retry_time(&self, group: &str, first: u64, end: u64, at: Option<Instant>) {
        let mut by_group = self.retry_times();
        let times = by_group.entry(group.to_owned()).or_default();
        times.remove(first, end);
        if let Some(at) = at {
            times.insert(first, end, &at);
        }
    }

    /// The depth that a new group would have, followed by those of the existing groups. `retained` is the range of
    /// committed offsets.
    pub(super) fn measure(
        &self,
        machine: &PartitionMachine,
        retained: &Range<u64>,
        attempts_max: u32,
        skips_ended_jobs: bool,
    ) -> Vec<QueueDepth> {
        let retry_times = self.retry_times();
        let now = Instant::now();
        let shared = machine.lock();
        let jobs = shared.state.jobs();
        let existing = shared.state.live_queues().map(|(group, queue)| (group, Some(queue)));
        let depth = |(group, queue): (&str, Option<&Queue>)| {
            let mut undelivered = undelivered(jobs, queue, retained);
            if queue.is_none() && skips_ended_jobs {
                shared.state.settled_jobs().remove_from(&mut undelivered);
            }
            let mut depth = QueueDepth {
                group: group.to_owned(),
                ready_count: undelivered.len(),
                leased_count: queue.map_or(0, |queue| queue.leases().len() as u64),
                is_paused: jobs.is_paused(group),
                first_undelivered: undelivered.min(),
                ..QueueDepth::default()
            };
            let times = retry_times.get(group);
            let pending = queue.into_iter().flat_map(Queue::pending);
            for (offset, pending) in pending.filter(|(_, pending)| pending.has_attempt_left(attempts_max)) {
                // The state is briefly ahead of the queue leader.
                let due = times.and_then(|times| times.get(*offset)).copied();
                match now.checked_duration_since(due.unwrap_or(now + Duration::from_millis(pending.delay_ms.into()))) {
                    Some(age) => (depth.ready_count, depth.age) = (depth.ready_count + 1, depth.age.max(age)),
                    None => depth.retrying_count += 1,
                }
            }
            depth
        };
        [("", None)].into_iter().chain(existing).map(depth).collect()
    }
}

/// The jobs that a group has yet to receive for the first time, at any priority.
pub(super) fn undelivered(jobs: &Jobs, queue: Option<&Queue>, retained: &Range<u64>) -> RoaringTreemap {
    let mut offsets = RoaringTreemap::new();
    offsets.insert_range(retained.start.max(queue.map_or(0, Queue::floor))..retained.end);
    if let Some(queue) = queue {
        offsets -= queue.settled_above_floor();
        offsets -= queue.leases().each().map(|(offset, _)| offset).collect::<RoaringTreemap>();
        offsets -= queue.pending().keys().collect::<RoaringTreemap>();
    }
    offsets -= jobs.parked();
    offsets
}
