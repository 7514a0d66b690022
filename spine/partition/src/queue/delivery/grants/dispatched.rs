//! Grants for a group whose jobs a [`Dispatcher`] chooses.

use arqon_proto::Offset;
use tokio::time::Instant;

use super::{Grants, Served};
use crate::queue::{
    delivery::{candidates::Target, schema_routing::SchemaRouting, waiting::WorkerQueue},
    dispatch::{Dispatcher, Round, RoundInput, earlier, limits::Limits, replayed_count},
    leases::timers::GroupTimers,
    requests::{Labels, WorkRequest},
};

impl Grants<'_> {
    /// Serves the waiting workers that `accepts` selects, each with the jobs that match its labels.
    pub(super) fn grant_dispatched(
        &mut self,
        (group, target, limits): (&str, Target, Limits),
        dispatcher: &mut Dispatcher,
        routing: &SchemaRouting<'_>,
        (worker_queue, accepts): (&mut WorkerQueue, impl Fn(&WorkRequest) -> bool),
        group_timers: &mut GroupTimers,
    ) -> Vec<Served> {
        if limits.key.is_set() {
            self.update_key_counts(group, dispatcher, group_timers);
        }
        let waiting = || worker_queue.values().filter(|waiting| accepts(waiting));
        let mut workers: Vec<Labels> = waiting().map(|waiting| waiting.labels.clone()).collect();
        workers.sort_unstable();
        workers.dedup();
        let replica = self.replica;
        let end = self.readable.next_offset.0;
        let input = RoundInput {
            limits,
            offsets: target.floor.max(replica.queue_start().0)..end,
            ready: &group_timers.ready,
            unreleased_count: group_timers.unreleased().count(),
            workers: &workers,
            wanted_count: waiting().map(|waiting| waiting.job_count_max.max(1)).sum(),
        };
        let mut round = Round::new(replica, group, dispatcher, routing, &input);
        let waiting_count = worker_queue.len();
        let out = self.serve_workers((group, target), &mut round, worker_queue, accepts, None);
        self.wake_at = earlier(self.wake_at, round.wake_at());
        if (1..waiting_count).contains(&worker_queue.len()) {
            // A round considers only the first urgent jobs, which may all have been for a worker that left without them.
            self.wake_at = earlier(self.wake_at, Some(Instant::now()));
        }
        // The queue's own cursor does not say where the next jobs are.
        group_timers.read_ahead = Some(Offset(round.position.unwrap_or(end)));
        out
    }

    /// Updates the number of running jobs of each key. Usually it is enough to subtract the settled ones.
    fn update_key_counts(&mut self, group: &str, dispatcher: &mut Dispatcher, group_timers: &GroupTimers) {
        let replica = self.replica;
        let shared = replica.machine.lock();
        let has_only_own_leases = replayed_count(&shared.state) == 0 && group_timers.unreleased().next().is_none();
        if has_only_own_leases && shared.state.queue(group).is_some_and(|queue| dispatcher.keys.release_settled(queue))
        {
            return;
        }
        drop(shared);
        let mut running = self.running_jobs(group);
        running.extend(group_timers.unreleased());
        self.count_keys(dispatcher, &running);
        dispatcher.keys.tracks_group = has_only_own_leases;
    }
}
