//! Grants for a group whose jobs are delivered in log order.

use std::collections::VecDeque;

use arqon_proto::{Offset, limits};
use tokio::time::Instant;

use super::{Grants, Served};
use crate::queue::{
    delivery::{
        candidates::{self, Admission, Candidate, Candidates, Route, Selector, Target},
        job_batch::JobBatch,
        schema_routing::SchemaRouting,
        waiting::WorkerQueue,
    },
    dispatch,
    leases::timers::GroupTimers,
    requests::{Labels, WorkRequest},
};

impl Grants<'_> {
    /// Makes plain grants. Returns `None`, and has changed nothing, if the next job needs a dispatcher.
    pub(super) fn grant_in_log_order(
        &mut self,
        (group, target): (&str, Target),
        is_known: bool,
        routing: &SchemaRouting<'_>,
        (worker_queue, accepts): (&mut WorkerQueue, impl Fn(&WorkRequest) -> bool),
        group_timers: &mut GroupTimers,
    ) -> Option<Vec<Served>> {
        let wanted_count = worker_queue.values().map(|waiting| waiting.job_count_max).sum();
        let end = if is_known && !self.replica.topic.exclusive {
            self.load_uncommitted()
        } else {
            self.readable.next_offset.0
        };
        let mut candidates = self.candidates((group, target), group_timers, wanted_count, end);
        if dispatch::would_pass_over(self.replica, group, &candidates.redeliveries) {
            return None;
        }
        let size_before = self.size;
        let skipped_before = self.skipped.count();
        let beyond = candidates.fresh.back().map(|(_, end)| *end);
        let mut selector =
            InLogOrder { candidates: &mut candidates, routing, labels: Labels::default(), is_blocked: false };
        let out = self.serve_workers((group, target), &mut selector, worker_queue, accepts, None);
        if selector.is_blocked {
            if out.is_empty() && self.skipped.count() == skipped_before {
                return None;
            }
            self.wake_at = Some(Instant::now());
        }
        if self.size > size_before
            && let Some(next) = candidates.fresh.front().map(|(next, _)| *next).or(beyond)
            && next < candidates.end
            && !self.replica.group.log().is_recent(Offset(next))
        {
            group_timers.read_ahead = Some(Offset(next));
            self.next.push((next, self.size - size_before));
        }
        Some(out)
    }

    /// The jobs before `end` that are available to the group, in log order within each priority.
    fn candidates(
        &self,
        (group, target): (&str, Target),
        group_timers: &mut GroupTimers,
        wanted_count: usize,
        end: u64,
    ) -> Candidates {
        let log_start = self.replica.queue_start().0;
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        let Some(queue) = shared.state.queue(group) else {
            let (fresh, _) = candidates::fresh(jobs, jobs.by_priority(), None, (target.floor, end), wanted_count);
            let free_count = limits::OUTSTANDING_COUNT_MAX;
            return Candidates { target, redeliveries: VecDeque::new(), fresh, free_count, end };
        };
        let next = |offset: &u64| Candidate::retry(queue, *offset);
        let free = queue.order().free().chain(candidates::freed(queue, group, self.commands));
        let free = free.map(|offset| Candidate::first_attempt(offset, true));
        let redeliveries = group_timers.ready.iter().filter_map(next).chain(free).take(wanted_count).collect();
        let from = log_start.max(group_timers.scanned);
        let (fresh, scanned) = candidates::fresh(jobs, jobs.by_priority(), Some(queue), (from, end), wanted_count);
        group_timers.scanned = scanned;
        let free_count = limits::OUTSTANDING_COUNT_MAX.saturating_sub(queue.outstanding_count());
        Candidates { target, redeliveries, fresh, free_count, end }
    }
}

/// Plain candidates, up to the first job whose schema is for another worker.
struct InLogOrder<'a> {
    candidates: &'a mut Candidates,
    routing: &'a SchemaRouting<'a>,
    labels: Labels,
    /// Whether it has met such a job.
    is_blocked: bool,
}

impl Selector for InLogOrder<'_> {
    fn set_worker(&mut self, labels: &Labels) {
        self.labels.clone_from(labels);
    }

    fn first(&mut self) -> Option<Candidate> {
        self.candidates.first()
    }

    fn route_first(&mut self, batch: &JobBatch, _: bool) -> Route {
        if self.candidates.first().is_none_or(|job| self.routing.allows_job(&self.labels, batch, job.offset)) {
            return Route::Here;
        }
        self.is_blocked = true;
        Route::Stop
    }

    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission {
        self.candidates.admit_first(key)
    }

    fn take_first(&mut self) {
        self.candidates.take_first();
    }

    fn skip_first(&mut self) {
        self.candidates.skip_first();
    }
}
