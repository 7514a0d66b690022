//! The queue leader's event loop: takes requests, builds one control entry from all pending work, proposes it and
//! handles its outcome. While that entry has only acks, one more with only grants may follow it (ADR 51).

mod apps;
mod build;
mod outcomes;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use arqon_proto::wire;
use arqon_raft::{Applied, ProposeError};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesOrdered};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    admin::AdminRequests,
    delivery::{granter::Granter, parked::ParkedSkipper},
    dispatch::earlier,
    ending::{cancel::Cancellations, finalizer::Finalizer, notices::Notices},
    entry::InFlightEntry,
    inspection::{reports::Reports, step_writes::StepWrites},
    leases::{receipts::Undelivered, settle::Settlements, timers::Timers},
    requests::Request,
    rig::{RigKeeper, is_lost_pulse_due},
    telemetry::{attempt_spans::AttemptSpans, runs::RunTracker},
};
use crate::{Replica, error::unknown_outcome, term::Leading};

/// Extra time that a poll may wait if the in-flight entry kept it from checking the queue.
const POLL_GRACE: Duration = Duration::from_secs(1);
/// How long to wait for the outcome of the last entry after the term ends.
const LAST_ENTRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a control entry was rejected by backpressure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why [`QueueLeader::run`] returned.
pub(crate) enum Exit {
    Closed,
    NotLeader,
    /// The outcome of the last entry is unknown.
    Unknown,
}

/// The queue leader's state for one term.
pub(crate) struct QueueLeader<'a> {
    replica: &'a Arc<Replica>,
    leading: Leading,
    timers: Timers<'a>,
    runs: RunTracker<'a>,
    spans: AttemptSpans<'a>,
    granter: Granter<'a>,
    reports: Reports,
    step_writes: StepWrites,
    settlements: Settlements<'a>,
    admin: AdminRequests<'a>,
    cancellations: Cancellations<'a>,
    notices: Notices,
    parked: ParkedSkipper<'a>,
    finalizer: Finalizer,
    /// Only for an exclusive queue.
    rig: Option<RigKeeper<'a>>,
    undelivered: Undelivered,
    /// The proposed entries, oldest first, and an outcome for each.
    in_flight: VecDeque<InFlightEntry>,
    outcomes: FuturesOrdered<BoxFuture<'static, Result<Applied, ProposeError>>>,
    /// Earliest time for the next entry after backpressure.
    retry_at: Option<Instant>,
    /// Set when the node is shutting down: no more jobs are granted.
    is_draining: bool,
    /// Callers waiting until no entry is in flight.
    drain_waiters: Vec<oneshot::Sender<()>>,
}

impl<'a> QueueLeader<'a> {
    pub(crate) fn new(replica: &'a Arc<Replica>, leading: Leading) -> Self {
        Self {
            replica,
            leading,
            timers: Timers::new(replica),
            runs: RunTracker::new(replica),
            spans: AttemptSpans::new(replica),
            granter: Granter::new(replica),
            reports: Reports::default(),
            step_writes: StepWrites::default(),
            settlements: Settlements::new(replica),
            admin: AdminRequests::new(replica),
            cancellations: Cancellations::new(replica),
            notices: Notices::default(),
            parked: ParkedSkipper::new(replica),
            finalizer: Finalizer::default(),
            rig: RigKeeper::new(replica),
            undelivered: Undelivered::default(),
            in_flight: VecDeque::new(),
            outcomes: FuturesOrdered::new(),
            retry_at: None,
            is_draining: false,
            drain_waiters: Vec::new(),
        }
    }

    pub(crate) async fn run(
        &mut self,
        needs_barrier: bool,
        status: &mut watch::Receiver<arqon_raft::Status>,
        requests: &mut mpsc::Receiver<Request>,
    ) -> Exit {
        if needs_barrier && self.leading.barrier().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
            return Exit::Unknown;
        }
        self.timers.start(Instant::now());
        self.runs.start(Instant::now());
        self.spans.resume();
        self.count_leased();
        let mut readable = self.replica.group.readable();
        let mut replays = self.replica.replays.subscribe();
        let mut fed_jobs = self.replica.fed_jobs.subscribe();
        let mut settings = self.replica.settings.subscribe();
        loop {
            if self.leading.is_over() {
                self.await_last_entry().await;
                return Exit::NotLeader;
            }
            let seen_end = readable.borrow_and_update().next_offset;
            let has_replays = !replays.borrow_and_update().running.is_empty();
            let now = Instant::now();
            self.timers.expire_delays(now);
            self.finalizer.start(self.replica, &self.timers, now);
            if self.in_flight.is_empty() {
                if self.retry_at.is_none_or(|at| at <= now) {
                    self.build(now).await;
                }
                // Runs after the entry is built, so that a poll with no wait still checks the queue once.
                self.granter.expire_polls(now);
                if self.in_flight.is_empty() {
                    self.drain_waiters.drain(..).for_each(|waiting| _ = waiting.send(()));
                }
            } else {
                if self.may_grant_behind_acks() {
                    self.grant_behind_acks().await;
                }
                if let Some(overdue) = now.checked_sub(POLL_GRACE) {
                    self.granter.expire_polls(overdue);
                }
            }
            let wake = self.next_wake(now);
            let is_idle = self.in_flight.is_empty();
            let wants_jobs = (is_idle && self.granter.workers.count() > 0) || self.may_grant_behind_acks();
            let awaits_format = is_idle && self.rig.is_some() && is_lost_pulse_due(self.replica);
            let wants_offer = self.wants_offer();
            tokio::select! {
                Some(outcome) = self.outcomes.next() => {
                    if let Some(exit) = self.on_outcome(outcome) {
                        return exit;
                    }
                }
                request = requests.recv() => match request {
                    Some(request) => {
                        self.accept(request);
                        while let Ok(more) = requests.try_recv() {
                            self.accept(more);
                        }
                    }
                    None => return Exit::Closed,
                },
                results = next(self.finalizer.running.as_mut()) => {
                    self.cancellations.on_finalized(&results);
                    self.finalizer.ended(results);
                }
                Some(lost) = self.undelivered.receiver.recv() => self.timers.revoke_undelivered(&lost, Instant::now()),
                changed = status.changed() => {
                    if changed.is_err() {
                        return Exit::Closed;
                    }
                    status.borrow_and_update();
                }
                _ = readable.changed(), if wants_jobs || awaits_format => {}
                Some(offer) = self.replica.job_offers.next(), if wants_offer => self.accept_offer(offer, seen_end),
                () = self.replica.jobs_appended.notified(), if wants_jobs => {}
                _ = replays.changed(), if is_idle => {}
                _ = fed_jobs.changed(), if is_idle && has_replays => {}
                _ = settings.changed(), if is_idle => {}
                () = self.granter.slots.offered(), if is_idle => {}
                () = self.granter.replays.read(), if is_idle => {}
                () = tokio::time::sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
    }

    /// The last entry may commit even though the term has ended. If so, this node still delivers its jobs.
    async fn await_last_entry(&mut self) {
        self.granter.reject_workers(&self.replica.not_leader());
        while let Ok(Some(outcome)) = timeout(LAST_ENTRY_TIMEOUT, self.outcomes.next()).await {
            self.on_outcome(outcome);
        }
    }

    pub(crate) fn accept(&mut self, request: Request) {
        match request {
            Request::Work { waiting, .. } if self.is_draining => waiting.reject(self.replica.stopping_error()),
            Request::Work { group, waiting } => self.granter.accept(group, waiting),
            Request::Settle(settle) => {
                self.runs.on_report(&settle, &self.timers);
                self.settlements.push(settle, &self.in_flight, &self.leading, &mut self.timers);
            }
            Request::DeleteGroup(delete) => self.admin.push_delete(delete),
            Request::Pause(pause) => self.admin.push_pause(pause),
            Request::AddGroup(group) => self.granter.new_groups.push(group),
            Request::Cancel(cancel) => self.cancellations.push(cancel),
            Request::Report(request, first, reply) => self.reports.push(request, first, reply),
            Request::StoreSteps(write) => self.step_writes.push(*write),
            Request::Explain(job, reply) => {
                drop(reply.send(self.granter.explain(&job, &self.timers, self.rig.as_ref())))
            }
            Request::ObserveCanary(promotion, reply) => {
                let pools = self.granter.pools(&promotion);
                let running = Some(self.runs.running(&promotion));
                let _ = reply.send(wire::CanaryObservation { pools, running, finished: None });
            }
            Request::ObserveApp(queue, ignored, reply) => _ = reply.send(self.observe_app(&queue, &ignored)),
            Request::FindStranded(reply) => drop(reply.send(self.stranded_jobs())),
            Request::Rig(request, reply) => {
                if let Some(rig) = &mut self.rig {
                    rig.push(*request, reply);
                }
            }
            Request::PollNotices(recipient, reply) => self.notices.poll(recipient, reply, Instant::now()),
            Request::ExpireOperator(gone) => self.timers.revoke_operator(&gone),
            Request::Disconnected(connection) => self.timers.revoke_connection(connection),
            Request::Drain(reply) => {
                self.is_draining = true;
                self.granter.reject_workers(&self.replica.stopping_error());
                while let Ok(lost) = self.undelivered.receiver.try_recv() {
                    self.timers.revoke_undelivered(&lost, Instant::now());
                }
                self.drain_waiters.push(reply);
            }
        }
    }

    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let dead_retry = self.finalizer.retry_at(now);
        if !self.in_flight.is_empty() {
            let overdue = self.granter.workers.first_deadline().map(|at| at + POLL_GRACE);
            return [dead_retry, overdue].into_iter().flatten().min();
        }
        let retry = self.retry_at.filter(|at| *at > now);
        // Ignore timers during backpressure, since no entry can be proposed.
        let due = earlier(self.timers.first_deadline(), self.granter.wake_at);
        let due = earlier(due, self.settlements.linger_deadline()).filter(|_| retry.is_none());
        let replay = if self.granter.may_grant(self.rig.as_ref()) { self.granter.replays.next_wake(now) } else { None };
        let pass = self.parked.next_wake(now);
        let rig = self.rig.as_ref().and_then(|rig| rig.next_wake(now));
        [dead_retry, retry, due, replay, pass, rig, self.granter.workers.first_deadline()].into_iter().flatten().min()
    }

    /// Leadership has ended: redirects all pending requests to the next leader.
    pub(crate) fn step_down(&mut self) {
        self.granter.set_leased_count(0);
        self.replica.fed_jobs.retain(&[]);
        let error = self.replica.not_leader();
        self.outcomes = FuturesOrdered::new();
        for waiter in self.in_flight.drain(..).flat_map(|in_flight| in_flight.waiters) {
            waiter.reject(unknown_outcome("another leader took over"));
        }
        self.settlements.fail_all(&error);
        self.admin.fail_all(&error);
        let unknown = unknown_outcome("another leader took over");
        self.cancellations.fail_all(&unknown);
        self.reports.fail_all(&unknown);
        self.replica.recent_reports.clear();
        self.step_writes.fail_all(&unknown);
        self.rig.iter_mut().for_each(|rig| rig.fail_all(&unknown));
        self.granter.reject_workers(&error);
    }
}

/// Awaits `future`, or stays pending forever if there is none.
async fn next<T>(future: Option<&mut BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
