//! Job cancellation.
//!
//! ```text
//!   request --an entry stops delivery of the job--> its result is written --> an entry records it --> response
//!                                                      '--a worker's result exists--> response: already done
//! ```
//!
//! Edges and topic backups read that record, so they treat the job as cancelled as soon as the client is told.
//!
//! If the job has just been rewritten at another offset when the entry is applied, the cancellation is retried there.
//!
//! A worker that is running the job gets a notice. If later jobs wait for it, because of its key or a concurrency limit,
//! the job is settled only when that worker releases it or its lease ends (`GroupTimers::holds`). The result, the
//! record and the response do not wait for that.

use std::collections::BTreeSet;

use arqon_proto::{
    limits,
    wire::{self, queue_command::Command},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::ranges_of,
};
use tokio::time::Instant;

use super::{
    dead_letter_writer::{EndedJob, Finalized},
    finalizer::Finalizer,
    notices::{Notice, Recipient},
};
use crate::{
    Replica,
    error::overloaded,
    jobs::job_stamps::read_job_stamp,
    log::records::without_waiting,
    queue::{
        dispatch::limits::Limits,
        entry::{Entry, Waiter},
        leases::timers::{Timers, millis},
        requests::Cancel,
    },
};

/// Cancellation requests in progress.
pub(crate) struct Cancellations<'a> {
    replica: &'a Replica,
    /// Requests that wait for the next entry.
    queued: Vec<Cancel>,
    /// Requests whose entry is in flight or committed, with group (empty if none has received the job) and offset.
    ending: Vec<(String, u64, Cancel)>,
}

/// How to handle a cancellation request.
enum Plan {
    Reject(Error),
    /// The job has already ended; `true` if it was cancelled.
    Done(bool),
    /// Its result is being written, or is a cancellation that the next entry records.
    Wait(String),
    /// These groups have it leased or pending, under these attempts.
    End(Vec<(String, u32)>),
    Withdraw(u64),
}

impl<'a> Cancellations<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, queued: Vec::new(), ending: Vec::new() }
    }

    pub(crate) fn push(&mut self, cancel: Cancel) {
        self.queued.push(cancel);
    }

    /// Adds commands for the queued requests, or responds to those that need none.
    pub(crate) fn add_to(&mut self, entry: &mut Entry, timers: &Timers<'_>, finalizer: &Finalizer, now: Instant) {
        for cancel in std::mem::take(&mut self.queued) {
            let end = cancel.end.clone();
            let (offset, plan) = self.plan(cancel.first, finalizer);
            let is_active = |(group, _): &(String, u32)| {
                let is_leased = self
                    .replica
                    .machine
                    .lock()
                    .state
                    .queue(group)
                    .is_some_and(|queue| queue.leases().get(offset).is_some());
                is_leased || timers.by_group.get(group).is_some_and(|timers| timers.dead.contains_key(&offset))
            };
            let only_if_waiting = matches!(end.kind(), wire::JobEndKind::Expired | wire::JobEndKind::Stranded);
            let group = match plan {
                Plan::End(groups) if only_if_waiting && groups.iter().any(is_active) => {
                    let _ = cancel.reply.send(Err(overloaded("the job is running, or is being dead-lettered")));
                    continue;
                }
                Plan::Reject(cause) => {
                    let _ = cancel.reply.send(Err(cause));
                    continue;
                }
                Plan::Done(is_cancelled) => {
                    let _ = cancel.reply.send(Ok(is_cancelled));
                    continue;
                }
                Plan::Wait(group) => group,
                Plan::End(groups) => {
                    // Groups that have not reached the job will skip it.
                    entry.jobs().handled.push(wire::OffsetRange { first: offset, count: 1, attempt: 0 });
                    for (group, attempt) in &groups {
                        self.add_end(group, wire::LeaseRef { offset, attempt: *attempt }, &end, timers, now, entry);
                    }
                    groups.into_iter().next().map(|(group, _)| group).unwrap_or_default()
                }
                Plan::Withdraw(due_ms) => {
                    entry.jobs().withdrawn.push(wire::Withdrawal { offset, due_ms, end: Some(end) });
                    String::new()
                }
            };
            self.ending.push((group, offset, cancel));
        }
    }

    /// Ends a job that `group` has leased or pending.
    fn add_end(
        &self,
        group: &str,
        job: wire::LeaseRef,
        end: &wire::JobEnd,
        timers: &Timers<'_>,
        now: Instant,
        entry: &mut Entry,
    ) {
        let ranges = ranges_of([(job.offset, job.attempt)]);
        let mut command = wire::QueueEnd { ranges, end: Some(end.clone()), hold_ms: 0 };
        let limits = Limits::of(self.replica);
        let is_limited = limits.queue.concurrency.or(limits.key.concurrency).is_some();
        let shared = self.replica.machine.lock();
        let leased = shared.state.queue(group).and_then(|queue| Some((queue, &queue.leases().get(job.offset)?.owner)));
        let Some((queue, owner)) = leased else { return entry.add_internal(group, Command::End(command)) };
        let is_unstarted =
            timers.by_group.get(group).is_some_and(|group_timers| group_timers.started.is_unstarted(job.offset));
        let is_awaited = is_limited || queue.order().is_ordered(job.offset);
        if is_awaited && !is_unstarted {
            command.hold_ms = owner.lease_ms;
        }
        let recipient = Recipient { queue_id: queue.id(), group: group.to_owned(), worker: owner.worker.clone() };
        let notice = Notice { recipient, lease: job, expires_at: now + millis(owner.lease_ms) };
        entry.add(group, Command::End(command), Waiter::Cancel(Box::new(notice)));
    }

    /// The current offset of the job published at `first`, and how to cancel it.
    fn plan(&self, first: u64, finalizer: &Finalizer) -> (u64, Plan) {
        let current = || self.replica.machine.lock().state.jobs().current_offset(first);
        let mut offset = current();
        loop {
            let plan = self.plan_at(first, offset, finalizer);
            // The job may have become due and moved meanwhile. A plan based on its old, now parked offset is invalid.
            match current() {
                same if same == offset => return (offset, plan),
                moved => offset = moved,
            }
        }
    }

    fn plan_at(&self, first: u64, offset: u64, finalizer: &Finalizer) -> Plan {
        let log_start = self.replica.log_start().0;
        let end = self.replica.group.readable().borrow().next_offset.0;
        if offset < log_start || first >= end {
            let message =
                format_args!("no such job: {} has jobs from offset {log_start} to {end}", self.replica.name());
            return Plan::Reject(error(ErrorKind::OutOfRange { log_start }, message));
        }
        // Read this before taking the state lock, because the log has its own lock.
        let due_ms = match without_waiting(self.replica, read_job_stamp(self.replica, offset)) {
            Ok(stamp) => stamp.due_ms,
            Err(cause) => return Plan::Reject(cause),
        };
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        if jobs.is_scheduled(offset) {
            return Plan::Withdraw(due_ms);
        }
        let done = Plan::Done(jobs.is_cancelled(offset));
        let mut held = Vec::new();
        let mut is_ending = None;
        let is_done = jobs.is_parked(offset) || shared.state.is_settled_by_groups(offset);
        for (group, queue) in shared.state.live_queues() {
            let pending = queue.pending().get(&offset);
            if let Some(lease) = queue.leases().get(offset) {
                held.push((group.to_owned(), lease.attempt));
            } else if let Some(pending) = pending.filter(|pending| pending.end.is_none()) {
                held.push((group.to_owned(), pending.attempt));
            } else if pending.is_some() {
                is_ending.get_or_insert_with(|| group.to_owned());
            }
        }
        match is_ending.or_else(|| jobs.withdrawn().contains_key(&offset).then(String::new)) {
            _ if !held.is_empty() => Plan::End(held),
            group if finalizer.records_cancellation(offset) => Plan::Wait(group.unwrap_or_default()),
            // Its result is stored, so there will be no later notification.
            Some(group) if finalizer.has_result(&group, offset) => done,
            Some(group) => Plan::Wait(group),
            None if is_done => done,
            None if jobs.withdrawn().len() >= limits::WITHDRAWN_COUNT_MAX => Plan::Reject(overloaded(
                "too many cancelled or expired jobs are waiting for their results to be written",
            )),
            None => Plan::Withdraw(0),
        }
    }

    /// Retries the cancellation of jobs that ended or moved to another attempt before the cancelling entry was applied.
    pub(crate) fn retry_lost(&mut self, group: &str, lost: &BTreeSet<(u64, u32)>) {
        let is_lost = |ending: &mut (String, u64, Cancel)| {
            ending.0 == group && lost.iter().any(|(offset, _)| *offset == ending.1)
        };
        let again = self.ending.extract_if(.., is_lost).map(|(_, _, cancel)| cancel);
        self.queued.extend(again);
    }

    /// Handles an entry that tried to withdraw `wanted` and succeeded for `withdrawn`.
    pub(crate) fn on_withdrawn(&mut self, wanted: &[wire::Withdrawal], withdrawn: &[u64]) {
        for lost in wanted.iter().filter(|wanted| !withdrawn.contains(&wanted.offset)) {
            let is_lost = |ending: &mut (String, u64, Cancel)| ending.0.is_empty() && ending.1 == lost.offset;
            // The job has moved to another offset.
            let again = self.ending.extract_if(.., is_lost).map(|(_, _, cancel)| cancel);
            self.queued.extend(again);
        }
    }

    /// Responds to the requests for jobs whose stored result is not a cancellation.
    pub(crate) fn on_finalized(&mut self, results: &[(EndedJob, Finalized)]) {
        for (job, _) in results.iter().filter(|(_, finalized)| *finalized == Finalized::Ended) {
            let is_this = |ending: &mut (String, u64, Cancel)| ending.0 == job.group && ending.1 == job.offset;
            for (_, _, cancel) in self.ending.extract_if(.., is_this) {
                let _ = cancel.reply.send(Ok(false));
            }
        }
    }

    /// Responds to the requests for the jobs that an applied entry has recorded as cancelled. `offsets` is sorted.
    pub(crate) fn on_cancelled(&mut self, offsets: &[u64]) {
        for (_, _, cancel) in self.ending.extract_if(.., |(_, offset, _)| offsets.binary_search(offset).is_ok()) {
            let _ = cancel.reply.send(Ok(true));
        }
    }

    /// Fails all cancellation requests. The outcome is unknown for those whose entry was in flight.
    pub(crate) fn fail_all(&mut self, cause: &Error) {
        for cancel in self.queued.drain(..).chain(self.ending.drain(..).map(|(_, _, cancel)| cancel)) {
            let _ = cancel.reply.send(Err(cause.clone()));
        }
    }
}
