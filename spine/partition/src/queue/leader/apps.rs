//! What a version of an app still has to do in this partition.

use arqon_proto::{
    pin_of,
    wire::{AppObservation, Promotion, queue_command::Command},
};
use arqon_spine_core::state::{PartitionState, Queue, REPLAY_GROUP};
use roaring::RoaringTreemap;

use super::QueueLeader;

/// Stranded jobs of one version that are reported at a time.
const STRANDED_COUNT_MAX: usize = 16_384;

impl QueueLeader<'_> {
    /// Every grant is either counted here, or chosen later and so by metadata that is no older than the reported phase.
    /// The joins that are `awaiting_answers` do not keep a version, since a question may stay open for days.
    pub(super) fn observe_app(&self, queue: &Promotion, awaiting_answers: &RoaringTreemap) -> AppObservation {
        let replays = self.replica.replays.borrow().clone();
        let record = replays.apps.iter().find(|app| app.name == queue.app).and_then(|app| app.version(&queue.version));
        let operator = queue.operator();
        let start = self.replica.queue_start().0;
        let end = self.replica.group.readable().borrow().next_offset.0;
        let shared = self.replica.machine.lock();
        let state = &shared.state;
        let pinned = state.jobs().pinned_to(pin_of(&queue.app, &queue.version));
        let running_jobs = self.jobs_held_by(state, &operator).len();
        let has_open_jobs = |group: &String| {
            let of_group = state.queue(group);
            let mut offsets = of_group.map_or(start, Queue::floor)..end;
            offsets.any(|job| !state.jobs().is_parked(job) && !of_group.is_some_and(|it| it.is_settled(job)))
        };
        AppObservation {
            phase: record.map_or(0, |record| record.phase),
            since_ms: record.map_or(0, |record| record.since_ms),
            pinned_jobs: pinned
                .map_or(0, |pinned| open_count(state, &(pinned - awaiting_answers), &queue.groups, start)),
            pinned_end: pinned.and_then(RoaringTreemap::max).map_or(0, |last| last + 1),
            running_jobs,
            has_open_jobs: state.jobs().scheduled_count() > 0 || queue.groups.iter().any(has_open_jobs),
            gets_live_jobs: if running_jobs > 0 { Some(true) } else { self.granter.admits(&operator) },
            awaiting_answers: awaiting_answers.intersection_len(state.jobs().joins()),
        }
    }

    /// A job is not stranded before it is due, while its group is paused, or while other workers have yet to take it.
    pub(super) fn stranded_jobs(&self) -> Vec<(String, RoaringTreemap)> {
        let replays = self.replica.replays.borrow().clone();
        let versions = replays.removed_queues.iter().chain(replays.app_queues.iter().map(|(_, queue)| queue));
        let served = self.granter.groups_served_without(&Vec::from_iter(versions.map(Promotion::operator)));
        let start = self.replica.queue_start().0;
        let shared = self.replica.machine.lock();
        let state = &shared.state;
        let mut stranded = Vec::new();
        for queue in &replays.removed_queues {
            let Some(pinned) = state.jobs().pinned_to(pin_of(&queue.app, &queue.version)) else { continue };
            if queue.groups.iter().any(|group| state.jobs().is_paused(group)) {
                continue;
            }
            let jobs = unsettled_in(state, pinned, &queue.groups, start) - unsettled_in(state, pinned, &served, start);
            let originals = jobs.into_iter().map(|job| state.jobs().original_offset(job).unwrap_or(job));
            let open = originals.filter(|job| !state.is_settled(*job)).take(STRANDED_COUNT_MAX);
            stranded.push((format!("{}@{}", queue.app, queue.version), open.collect()));
        }
        stranded
    }

    /// The live jobs that are leased to `TYPE@VERSION`, or about to be.
    fn jobs_held_by(&self, state: &PartitionState, operator: &str) -> RoaringTreemap {
        let mut jobs = RoaringTreemap::new();
        for (first, end, lease) in state.live_queues().flat_map(|(_, queue)| queue.leases().iter()) {
            if &*lease.owner.operator == operator {
                jobs.insert_range(first..end);
            }
        }
        for command in self.in_flight.iter().flat_map(|entry| &entry.record.queue) {
            if let Some(Command::Grant(grant)) = &command.command
                && grant.operator == operator
                && !command.group.starts_with(REPLAY_GROUP)
            {
                jobs.extend(grant.ranges.iter().flat_map(|range| range.first..range.first + u64::from(range.count)));
            }
        }
        jobs
    }
}

/// How many of `jobs` are scheduled, or unsettled in one of `groups`. A new group begins at `start`.
fn open_count(state: &PartitionState, jobs: &RoaringTreemap, groups: &[String], start: u64) -> u64 {
    ((jobs & state.jobs().scheduled()) | unsettled_in(state, jobs, groups, start)).len()
}

fn unsettled_in(state: &PartitionState, jobs: &RoaringTreemap, groups: &[String], start: u64) -> RoaringTreemap {
    let mut open = RoaringTreemap::new();
    for queue in groups.iter().map(|group| state.queue(group)) {
        let mut unsettled = jobs - state.jobs().parked();
        unsettled.remove_range(..queue.map_or(start, Queue::floor));
        if let Some(queue) = queue {
            unsettled -= queue.settled_above_floor();
        }
        open |= unsettled;
    }
    open
}
