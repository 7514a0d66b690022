//! Handles the outcome of an entry: updates the timers, and responds to the requests that waited for it.

use std::collections::BTreeSet;

use arqon_proto::wire::{self, queue_command::Command};
use arqon_raft::{Applied, ProposeError};
use arqon_spine_core::state::{QueueOutcome, REPLAY_GROUP};
use prost::Message;
use tokio::time::Instant;

use super::{Exit, QueueLeader, RETRY_PAUSE};
use crate::queue::{
    delivery::schema_routing::default_schema,
    entry::{Assignment, InFlightEntry, Waiter, leases_in, ranges_in, without},
    leases::receipts::GrantedLeases,
    requests::leased,
    rig::RigKeeper,
};

impl QueueLeader<'_> {
    /// Handles the outcome of the oldest entry in flight.
    pub(super) fn on_outcome(&mut self, outcome: Result<Applied, ProposeError>) -> Option<Exit> {
        let in_flight = self.in_flight.pop_front()?;
        let applied = match outcome {
            Ok(applied) => applied,
            Err(cause) => return self.on_failure(in_flight, &cause),
        };
        self.retry_at = None;
        let outcome = QueueOutcome::decode(applied.outcome).expect("the state machine of this process encoded it");
        assert_eq!(
            outcome.commands.len(),
            in_flight.waiters.len(),
            "the state machine returns one outcome per command"
        );
        let now = Instant::now();
        if let Some(jobs) = in_flight.record.jobs {
            self.spans.on_steps(&jobs.steps);
            self.keep_recent(jobs.reports);
            self.finalizer.forget("", &jobs.ended.into_iter().collect());
            self.finalizer.on_cancelled(&jobs.cancelled);
            self.cancellations.on_cancelled(&jobs.cancelled);
            self.cancellations.on_withdrawn(&jobs.withdrawn, &outcome.withdrawn);
        }
        for pause in in_flight.pauses {
            let _ = pause.reply.send(Ok(()));
        }
        self.reports.respond(Ok(()));
        self.step_writes.respond(Ok(()));
        self.rig.iter_mut().for_each(RigKeeper::on_applied);
        let commands = in_flight.record.queue.into_iter().zip(in_flight.waiters).zip(outcome.commands);
        for ((command, waiter), outcome) in commands {
            let lost: BTreeSet<_> = leases_in(&outcome.lost).collect();
            if let Some(inner) = command.command {
                let ranges = without(ranges_in(&inner), &lost);
                if !ranges.is_empty() {
                    self.timers.update(&command.group, &inner, &ranges, now);
                }
                match &waiter {
                    Waiter::Grant(assignment) => self.runs.on_granted(assignment, &ranges, now),
                    // The linger is no part of the run time.
                    Waiter::Settle { settle, .. } => {
                        self.runs.on_command(&command.group, &inner, &ranges, settle.lingers_since.unwrap_or(now));
                    }
                    _ => self.runs.on_command(&command.group, &inner, &ranges, now),
                }
                self.spans.on_command(&command.group, &inner, &ranges);
                match inner {
                    Command::End(_) if !lost.is_empty() => self.cancellations.retry_lost(&command.group, &lost),
                    Command::Grant(_) if !lost.is_empty() => self.rig.iter_mut().for_each(RigKeeper::on_grant_lost),
                    Command::Grant(grant) if grant.start.is_some() && !command.group.starts_with(REPLAY_GROUP) => {
                        // Otherwise a job could end in one partition without waiting for a group that is busy in another.
                        self.replica.services.spread_groups(&self.replica.topic);
                    }
                    Command::Bury(bury) => {
                        // In an exclusive queue, another group may have finished the job meanwhile.
                        if let Some(timers) = self.timers.by_group.get_mut(&command.group) {
                            lost.iter().for_each(|(offset, _)| _ = timers.dead.remove(offset));
                        }
                        self.finalizer
                            .forget(&command.group, &leases_in(&bury.ranges).map(|(offset, _)| offset).collect());
                    }
                    Command::Delete(_) => {
                        self.timers.by_group.remove(&command.group);
                        self.granter.forget_group(&command.group);
                        self.finalizer.forget_group(&command.group);
                    }
                    _ => {}
                }
            }
            self.respond(waiter, lost);
        }
        self.count_leased();
        None
    }

    /// Passes the reports of an applied entry to the readers that follow their jobs.
    fn keep_recent(&self, reports: Vec<wire::JobReport>) {
        // No other entry with reports is in flight, so this one is the last of their zones.
        let entries =
            |report: &wire::JobReport| self.replica.machine.lock().state.report_zones().entries_of(report.first);
        if let Some(entries) = reports.first().and_then(entries) {
            self.replica.recent_reports.push(*entries.end(), reports);
        }
    }

    /// Handles a failed proposal of the in-flight entry.
    fn on_failure(&mut self, in_flight: InFlightEntry, cause: &ProposeError) -> Option<Exit> {
        let still_leads = !self.leading.is_over();
        // A leader that has not heard from a quorum recently rejects entries for a short time.
        let is_backpressure = match cause {
            ProposeError::Overloaded => true,
            ProposeError::NotLeader { .. } => still_leads,
            ProposeError::UnknownOutcome(_) | ProposeError::Stopped(_) => false,
        };
        let error = self.replica.propose_error(cause, true);
        for pause in in_flight.pauses {
            let _ = pause.reply.send(Err(error.clone()));
        }
        self.cancellations.fail_all(&error);
        self.reports.respond(Err(&error));
        self.step_writes.respond(Err(&error));
        self.rig.iter_mut().for_each(|rig| rig.fail_all(&error));
        for waiter in in_flight.waiters {
            match waiter {
                // Nothing was granted, so the worker keeps waiting.
                Waiter::Grant(served) if is_backpressure => {
                    self.granter.workers.join(served.worker_group, served.waiting)
                }
                waiter => waiter.reject(error.clone()),
            }
        }
        if is_backpressure {
            self.granter.rewind(&mut self.timers);
            self.count_leased();
            self.retry_at = Some(Instant::now() + RETRY_PAUSE);
            return None;
        }
        Some(if still_leads { Exit::Unknown } else { Exit::NotLeader })
    }

    fn respond(&mut self, waiter: Waiter, lost: BTreeSet<(u64, u32)>) {
        match waiter {
            Waiter::Cancel(notice) if lost.is_empty() => self.notices.post(*notice, Instant::now()),
            Waiter::Internal | Waiter::Cancel(_) => {}
            Waiter::Create(reply) => drop(reply.send(Ok(true))),
            Waiter::Delete(delete) => drop(delete.reply.send(Ok(true))),
            Waiter::Settle { settle, lost: mut all } => {
                all.extend(lost.into_iter().map(|(offset, attempt)| wire::LeaseRef { offset, attempt }));
                let _ = settle.reply.send(Ok(wire::Settled { lost: all }));
            }
            Waiter::Grant(served) => {
                let Assignment { group, waiting, mut granted, .. } = *served;
                if !lost.is_empty() {
                    granted.leases.retain(|lease| !lost.contains(&(lease.offset, lease.attempt)));
                }
                if waiting.reports_isolated_starts {
                    self.timers.await_isolated_start(&group, &granted.leases);
                }
                self.spans.on_granted(&group, &waiting.owner, &mut granted);
                let queue_id = granted.queue_id;
                let ranges = without(&granted.ranges, &lost);
                let leases =
                    GrantedLeases { group, queue_id, ranges, steps: granted.steps, in_order: granted.in_order };
                let receipt = self.undelivered.receipt(leases);
                let mut leased = leased(self.replica, granted.leases, queue_id);
                if granted.replay.is_none() {
                    leased.default_schema = default_schema(self.replica, &waiting.labels).unwrap_or_default();
                }
                let group_wait = waiting.group_wait.unwrap_or_default();
                let leased = wire::Leased { replay: granted.replay, group_wait, ..leased };
                self.replica.metrics.work_latency.record(waiting.since.elapsed());
                // If the worker is gone, dropping the receipt requeues the jobs.
                let _ = waiting.reply.send(Ok((leased, granted.batches, receipt)));
            }
        }
    }

    pub(super) fn count_leased(&mut self) {
        // The state lacks the grants in flight, whose slots must stay taken.
        if !self.in_flight.is_empty() {
            return;
        }
        let shared = self.replica.machine.lock();
        let count: usize = shared.state.queues().map(|(_, queue)| queue.leases().len()).sum();
        drop(shared);
        self.granter.set_leased_count(count as i64);
    }
}
