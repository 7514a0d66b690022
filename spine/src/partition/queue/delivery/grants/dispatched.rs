//! Grants for a group whose jobs a [`Dispatcher`] chooses.

use arqon_proto::Offset;

use super::{Grants, Served};
use crate::partition::queue::{
    delivery::{candidates::Target, schema_routing::SchemaRouting, waiting::WorkerQueue},
    dispatch::{Dispatcher, Round, RoundInput, earlier, limits::Limits},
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
            let mut running = self.running_jobs(group);
            running.extend(group_timers.unreleased());
            self.count_keys(dispatcher, &running);
        }
        let waiting = || worker_queue.values().filter(|waiting| accepts(waiting));
        let mut workers: Vec<Labels> = waiting().map(|waiting| waiting.labels.clone()).collect();
        workers.sort_unstable();
        workers.dedup();
        let (replica, end) = (self.replica, self.readable.next_offset.0);
        let input = RoundInput {
            limits,
            offsets: target.floor.max(replica.queue_start().0)..end,
            ready: &group_timers.ready,
            unreleased_count: group_timers.unreleased().count(),
            workers: &workers,
            wanted_count: waiting().map(|waiting| waiting.job_count_max).sum(),
        };
        let mut round = Round::new(replica, group, dispatcher, routing, &input);
        let out = self.serve_workers((group, target), &mut round, worker_queue, accepts, None);
        self.wake_at = earlier(self.wake_at, round.wake_at());
        // The queue's own cursor does not say where the next jobs are.
        group_timers.read_ahead = Some(Offset(round.position.unwrap_or(end)));
        out
    }
}
