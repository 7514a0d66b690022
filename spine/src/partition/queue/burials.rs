//! Jobs that end without a worker's result, on their way out of the queue. Those without attempts left go to the
//! dead-letter topic; all get a result that says what happened; then a control entry takes them out.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::Instant;

use super::{
    clock::Clock,
    dead::{self, Away, DeadJob},
};
use crate::partition::Replica;

/// Jobs taken to the dead-letter topic at a time.
const DEAD_COUNT_MAX: usize = 64;
/// Pause after a job could not be taken to the dead-letter topic.
const DEAD_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Burials {
    pub(super) running: Option<BoxFuture<'static, Vec<(DeadJob, Away)>>>,
    /// Jobs that have their result and are still in the queue, and whether it says that they were cancelled.
    pub(super) buried: Vec<(DeadJob, bool)>,
    retry_at: Option<Instant>,
}

impl Burials {
    /// Takes the next dead jobs away, unless some are on their way or a pause is not over.
    pub(super) fn start(&mut self, replica: &Arc<Replica>, clocks: &BTreeMap<String, Clock>, now: Instant) {
        if self.running.is_some() || self.retry_at.is_some_and(|at| at > now) {
            return;
        }
        let is_free =
            |group: &str, offset: u64| !self.buried.iter().any(|(job, _)| job.offset == offset && job.group == group);
        let dead = clocks.iter().flat_map(|(group, clock)| clock.dead.iter().map(move |job| (group, job)));
        let dead = dead
            .filter(|(group, (offset, _))| is_free(group, **offset))
            .map(|(group, (offset, attempt))| DeadJob { group: group.clone(), offset: *offset, attempt: *attempt });
        let shared = replica.machine.lock();
        // It has expired for one group while another works on it: that result is to come first, since the first one counts.
        let is_leased = |offset| shared.state.live_queues().any(|(_, queue)| queue.leases().get(offset).is_some());
        let withdrawn = shared.state.jobs().withdrawn().keys();
        let withdrawn = withdrawn.filter(|offset| is_free("", **offset) && !is_leased(**offset));
        let withdrawn = withdrawn.map(|offset| DeadJob { group: String::new(), offset: *offset, attempt: 0 });
        let jobs: Vec<_> = dead.chain(withdrawn).take(DEAD_COUNT_MAX).collect();
        drop(shared);
        if !jobs.is_empty() {
            self.running = Some(dead::take_away(replica.clone(), jobs).boxed());
        }
    }

    /// Those that ran have ended; of each it says whether the job is away.
    pub(super) fn ended(&mut self, results: Vec<(DeadJob, Away)>) {
        self.running = None;
        let mut is_complete = true;
        for (job, away) in results {
            is_complete &= away != Away::NotYet;
            if away != Away::NotYet {
                self.buried.push((job, away == Away::Cancelled));
            }
        }
        self.retry_at = if is_complete { None } else { Some(Instant::now() + DEAD_PAUSE) };
    }

    /// The jobs have left the queue of `group`.
    pub(super) fn forget(&mut self, group: &str, offsets: &BTreeSet<u64>) {
        self.buried.retain(|(job, _)| job.group != group || !offsets.contains(&job.offset));
    }

    /// The whole queue of `group` is gone.
    pub(super) fn forget_group(&mut self, group: &str) {
        self.buried.retain(|(job, _)| job.group != group);
    }

    /// When the pause ends, if one lasts at `now`.
    pub(super) fn retry_at(&self, now: Instant) -> Option<Instant> {
        self.retry_at.filter(|at| *at > now)
    }
}
