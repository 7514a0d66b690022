//! The queue leader's event loop: takes requests, builds one control entry from all pending work, proposes it and
//! handles its outcome. While that entry has only acks, one more with only grants may follow it (ADR 51).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{
    Batch, Offset,
    wire::{self, queue_command::Command},
};
use arqon_raft::{Applied, ProposeError};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesOrdered};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    admin::AdminRequests,
    delivery::{
        grants::{self, Grants},
        known_workers::KnownWorkers,
        parked::ParkedSkipper,
        polling_groups::PollingGroups,
        schema_routing::{SchemaRouting, default_schema},
        waiting::WaitingWorkers,
    },
    dispatch::{Dispatcher, earlier},
    ending::{cancel::Cancellations, finalizer::Finalizer, notices::Notices},
    entry::{Assignment, Entry, InFlightEntry, Waiter, leases_in, ranges_in, without},
    inspection::{
        explain::{self, GroupFacts, WaitingJob},
        reports::Reports,
    },
    leases::{
        receipts::{GrantedLeases, Undelivered},
        resent::ResentRequests,
        settle::Settlements,
        timers::{GroupTimers, Timers},
    },
    replays::ReplayDelivery,
    requests::{Request, leased},
    rig::{RigKeeper, is_lost_pulse_due},
    telemetry::{attempt_spans::AttemptSpans, runs::RunTracker},
};
use crate::{
    error::Error,
    partition::{
        Replica,
        error::{overloaded, unknown_outcome},
        term::Leading,
    },
    quotas::QueueSlots,
    state::{QueueOutcome, REPLAY_GROUP},
};

/// Workers that may wait for jobs at once.
const WAITING_COUNT_MAX: usize = 10_000;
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
    workers: WaitingWorkers,
    polling_groups: PollingGroups,
    known_workers: KnownWorkers,
    /// Groups that got their first job in another partition.
    new_groups: BTreeSet<String>,
    /// For the groups that have routing, fairness or limits.
    dispatchers: BTreeMap<String, Dispatcher>,
    /// When a limit will allow the waiting workers more jobs.
    dispatch_at: Option<Instant>,
    /// Whether the tenant's quota kept a job from a worker in the last entry.
    lacks_slots: bool,
    reports: Reports,
    settlements: Settlements<'a>,
    admin: AdminRequests<'a>,
    cancellations: Cancellations<'a>,
    notices: Notices,
    replay_delivery: ReplayDelivery<'a>,
    parked: ParkedSkipper<'a>,
    finalizer: Finalizer,
    /// Only for an exclusive queue.
    rig: Option<RigKeeper<'a>>,
    slots: QueueSlots,
    /// The last group that got jobs while slots were short. The groups after it go first next time.
    last_served: String,
    resent: ResentRequests,
    undelivered: Undelivered,
    /// The proposed entries, oldest first, and an outcome for each.
    in_flight: VecDeque<InFlightEntry>,
    outcomes: FuturesOrdered<BoxFuture<'static, Result<Applied, ProposeError>>>,
    /// Earliest time for the next entry after backpressure.
    retry_at: Option<Instant>,
    /// This partition's share of the gauge of leased jobs.
    leased_count: i64,
    /// Set when the node is shutting down: no more jobs are granted.
    is_draining: bool,
    /// Callers waiting until no entry is in flight.
    drain_waiters: Vec<oneshot::Sender<()>>,
}

// The event loop.
impl<'a> QueueLeader<'a> {
    pub(crate) fn new(replica: &'a Arc<Replica>, leading: Leading) -> Self {
        Self {
            replica,
            leading,
            timers: Timers::new(replica),
            runs: RunTracker::new(replica),
            spans: AttemptSpans::new(replica),
            workers: WaitingWorkers::default(),
            polling_groups: PollingGroups::default(),
            known_workers: KnownWorkers::default(),
            new_groups: BTreeSet::new(),
            dispatchers: BTreeMap::new(),
            dispatch_at: None,
            lacks_slots: false,
            reports: Reports::default(),
            settlements: Settlements::new(replica),
            admin: AdminRequests::new(replica),
            cancellations: Cancellations::new(replica),
            notices: Notices::default(),
            replay_delivery: ReplayDelivery::new(replica),
            parked: ParkedSkipper::new(replica),
            finalizer: Finalizer::default(),
            rig: RigKeeper::new(replica),
            slots: QueueSlots::new(replica.services.quotas(&replica.topic.tenant)),
            last_served: String::new(),
            resent: ResentRequests::default(),
            undelivered: Undelivered::default(),
            in_flight: VecDeque::new(),
            outcomes: FuturesOrdered::new(),
            retry_at: None,
            leased_count: 0,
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
        let mut settings = self.replica.settings.subscribe();
        loop {
            if self.leading.is_over() {
                self.await_last_entry().await;
                return Exit::NotLeader;
            }
            readable.borrow_and_update();
            replays.borrow_and_update();
            let now = Instant::now();
            self.timers.expire_delays(now);
            self.finalizer.start(self.replica, &self.timers, now);
            if self.in_flight.is_empty() {
                if self.retry_at.is_none_or(|at| at <= now) {
                    self.build(now).await;
                }
                // Runs after the entry is built, so that a poll with no wait still checks the queue once.
                self.expire_polls(now);
                if self.in_flight.is_empty() {
                    self.drain_waiters.drain(..).for_each(|waiting| _ = waiting.send(()));
                }
            } else {
                if self.may_grant_behind_acks() {
                    let loaded = self.preload().await;
                    self.grant_and_propose(loaded, Entry::default());
                }
                if let Some(overdue) = now.checked_sub(POLL_GRACE) {
                    self.expire_polls(overdue);
                }
            }
            let wake = self.next_wake(now);
            let is_idle = self.in_flight.is_empty();
            let wants_jobs = (is_idle && self.workers.count() > 0) || self.may_grant_behind_acks();
            let awaits_format = is_idle && self.rig.is_some() && is_lost_pulse_due(self.replica);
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
                () = self.replica.jobs_appended.notified(), if wants_jobs => {}
                _ = replays.changed(), if is_idle => {}
                _ = settings.changed(), if is_idle => {}
                () = self.slots.offered(), if is_idle => {}
                () = self.replay_delivery.read(), if is_idle => {}
                () = tokio::time::sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
    }

    /// The last entry may commit even though the term has ended. If so, this node still delivers its jobs.
    async fn await_last_entry(&mut self) {
        self.reject_workers(&self.replica.not_leader());
        while let Ok(Some(outcome)) = timeout(LAST_ENTRY_TIMEOUT, self.outcomes.next()).await {
            self.on_outcome(outcome);
        }
    }

    fn reject_workers(&mut self, cause: &Error) {
        self.workers.take_all().for_each(|waiting| waiting.reject(cause.clone()));
    }

    pub(crate) fn accept(&mut self, request: Request) {
        match request {
            Request::Work { waiting, .. } if self.is_draining => waiting.reject(self.replica.stopping_error()),
            Request::Work { waiting, .. } if self.workers.count() >= WAITING_COUNT_MAX => {
                waiting.reject(overloaded(format_args!(
                    "too many workers are waiting for jobs from {}",
                    self.replica.name()
                )));
            }
            Request::Work { group, mut waiting } => {
                self.resent.add(&waiting.owner);
                self.known_workers.record(&group, &waiting, &self.replica.replays.borrow());
                if waiting.job_count_max == 0 {
                    waiting.respond_empty(self.replica);
                } else {
                    waiting.other_groups = self.polling_groups.record(self.replica, &group, &waiting);
                    self.workers.join(group, waiting);
                }
            }
            Request::Settle(settle) => {
                self.runs.on_report(&settle, &self.timers);
                self.settlements.push(settle, &self.in_flight, &self.leading, &mut self.timers);
            }
            Request::DeleteGroup(delete) => self.admin.push_delete(delete),
            Request::Pause(pause) => self.admin.push_pause(pause),
            Request::AddGroup(group) => _ = self.new_groups.insert(group),
            Request::Cancel(cancel) => self.cancellations.push(cancel),
            Request::Report(request, first, reply) => self.reports.push(request, first, reply),
            Request::Explain(job, reply) => drop(reply.send(self.explain(&job))),
            Request::ObserveCanary(promotion, reply) => {
                let pools = self.known_workers.pools(self.replica, &self.workers, &promotion);
                let running = Some(self.runs.running(&promotion));
                let _ = reply.send(wire::CanaryObservation { pools, running, finished: None });
            }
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
                self.reject_workers(&self.replica.stopping_error());
                while let Ok(lost) = self.undelivered.receiver.try_recv() {
                    self.timers.revoke_undelivered(&lost, Instant::now());
                }
                self.drain_waiters.push(reply);
            }
        }
    }

    /// Why each group that may run the job is not running it. Without any group, the only answer has an empty name.
    fn explain(&self, job: &WaitingJob) -> Vec<(String, wire::JobWait)> {
        let live = Vec::from_iter(self.replica.machine.lock().state.live_queues().map(|(group, _)| group.to_owned()));
        let mut groups: BTreeSet<&str> =
            live.iter().map(String::as_str).chain(self.known_workers.groups(Instant::now())).collect();
        groups.extend(groups.is_empty().then_some(""));
        let explain_for = |name: &str| {
            let routing = SchemaRouting::new(self.replica, name, &self.known_workers);
            routing.load();
            let state = &self.replica.machine.lock().state;
            let facts = GroupFacts {
                routing: &routing,
                name,
                workers: &self.known_workers,
                timers: self.timers.by_group.get(name),
                dispatcher: self.dispatchers.get(name),
                lacks_slots: self.lacks_slots,
                rig: self.rig.as_ref(),
            };
            (name.to_owned(), explain::explain(self.replica, state, &facts, job))
        };
        groups.into_iter().map(explain_for).collect()
    }

    /// Responds to polls that have timed out.
    fn expire_polls(&mut self, now: Instant) {
        for waiting in self.workers.remove_due(now) {
            waiting.respond_empty(self.replica);
        }
    }

    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let dead_retry = self.finalizer.retry_at(now);
        if !self.in_flight.is_empty() {
            let overdue = self.workers.first_deadline().map(|at| at + POLL_GRACE);
            return [dead_retry, overdue].into_iter().flatten().min();
        }
        let retry = self.retry_at.filter(|at| *at > now);
        // Ignore timers during backpressure, since no entry can be proposed.
        let due = earlier(self.timers.first_deadline(), self.dispatch_at).filter(|_| retry.is_none());
        let replay = if self.may_grant() { self.replay_delivery.next_wake(now) } else { None };
        let pass = self.parked.next_wake(now);
        let rig = self.rig.as_ref().and_then(|rig| rig.next_wake(now));
        [dead_retry, retry, due, replay, pass, rig, self.workers.first_deadline()].into_iter().flatten().min()
    }

    fn may_grant(&self) -> bool {
        self.workers.count() > 0 && self.rig.as_ref().is_none_or(RigKeeper::is_free)
    }

    /// An ack cannot invalidate a grant. Rigs, limits and replays count leases, so they wait for its outcome.
    fn may_grant_behind_acks(&self) -> bool {
        self.in_flight.len() == 1
            && self.workers.count() > 0
            && self.rig.is_none()
            && self.dispatchers.keys().all(|group| group == REPLAY_GROUP)
            && self.resent.is_empty()
            && self.replica.replays.borrow().running.is_empty()
            && self.in_flight[0].has_only_acks()
    }

    /// Leadership has ended: redirects all pending requests to the next leader.
    pub(crate) fn step_down(&mut self) {
        self.set_leased_count(0);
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
        self.rig.iter_mut().for_each(|rig| rig.fail_all(&unknown));
        self.reject_workers(&error);
    }
}

// Building an entry.
impl QueueLeader<'_> {
    /// Collects all pending work, if any, into one entry and proposes it.
    async fn build(&mut self, now: Instant) {
        let mut entry = Entry::default();
        self.dispatch_at = None;
        for group in std::mem::take(&mut self.new_groups) {
            let pass = Grants::new(self.replica, Vec::new(), BTreeSet::new(), &[]).create_queue(&group);
            pass.into_iter().for_each(|pass| entry.add_internal(&group, Command::Pass(pass)));
        }
        self.admin.add_deletes(&mut entry, &self.workers);
        if !entry.waiters.is_empty() {
            // Other pending requests may concern these groups, so they wait for the next entry.
            return self.propose(entry);
        }
        self.resent.revoke_abandoned(self.replica, &mut self.workers, &mut self.timers, now);
        let loaded = self.preload().await;
        self.reports.add_to(self.replica, &mut entry);
        self.settlements.add_to(&mut entry, &mut self.timers, &mut self.rig, now);
        self.runs.revoke_hung(&mut self.timers, now);
        self.timers.add_expired(&mut entry, now);
        self.rig.iter_mut().for_each(|rig| rig.add_to(&mut entry, now));
        self.finalizer.add_to(&mut entry, &self.timers);
        self.admin.add_pauses(&mut entry);
        self.cancellations.add_to(&mut entry, &self.timers, &self.finalizer, now);
        self.replay_delivery.sync_with_metadata(&mut entry, now);
        self.replay_delivery.drop_trimmed(&mut entry);
        self.parked.add_to(&mut entry, now);
        self.grant_and_propose(loaded, entry);
    }

    async fn preload(&mut self) -> Vec<Batch> {
        let mut loaded = Vec::new();
        for offset in self.next_jobs() {
            loaded.extend(grants::preload(self.replica, offset).await);
        }
        loaded
    }

    fn grant_and_propose(&mut self, loaded: Vec<Batch>, mut entry: Entry) {
        let slot_count = self.slots.reserve();
        let (left_count, lacks_slots) = self.add_grants(loaded, slot_count, &mut entry);
        self.slots.settle(slot_count - left_count, lacks_slots);
        self.lacks_slots = lacks_slots;
        if !entry.is_empty() {
            self.propose(entry);
        }
    }

    fn propose(&mut self, Entry { record, waiters, pauses, .. }: Entry) {
        self.outcomes.push_back(self.leading.propose(record.clone()).boxed());
        self.in_flight.push_back(InFlightEntry { record, waiters, pauses });
    }

    /// Grants at most `slot_count` jobs. Returns how many slots are left, and whether more were needed.
    fn add_grants(&mut self, loaded: Vec<Batch>, slot_count: usize, entry: &mut Entry) -> (usize, bool) {
        if !self.may_grant() || !entry.has_capacity() {
            return (slot_count, false);
        }
        let withdrawn = entry.record.jobs.iter().flat_map(|jobs| {
            let handled = jobs.handled.iter().flat_map(|range| range.first..range.first + u64::from(range.count));
            jobs.withdrawn.iter().map(|job| job.offset).chain(handled)
        });
        let withdrawn = withdrawn.collect();
        let mut grants = Grants::new(self.replica, loaded, withdrawn, &entry.record.queue);
        grants.slot_count = slot_count;
        if let Some(rig) = &self.rig {
            (grants.allowed_count, grants.paused_groups) = (1, rig.paused_groups());
        }
        let mut served = Vec::new();
        let WaitingWorkers { by_group, polls, group_of, .. } = &mut self.workers;
        self.dispatchers.retain(|group, _| {
            group == REPLAY_GROUP || by_group.contains_key(group) || self.timers.by_group.contains_key(group)
        });
        let mut groups: Vec<_> = by_group.iter_mut().collect();
        let first = groups.partition_point(|(group, _)| **group <= self.last_served);
        groups.rotate_left(first);
        for (group, worker_queue) in groups {
            let mut no_timers = GroupTimers::default();
            let group_timers = self.timers.by_group.get_mut(group).unwrap_or(&mut no_timers);
            let routing = SchemaRouting::new(self.replica, group, &self.known_workers);
            for (ticket, waiting, granted) in
                grants.grant_live_jobs(group, &routing, worker_queue, group_timers, &mut self.dispatchers)
            {
                polls.remove(ticket);
                group_of.remove(&ticket);
                match granted {
                    Ok(granted) => {
                        served.push(Assignment { group: group.clone(), worker_group: group.clone(), waiting, granted })
                    }
                    Err(cause) => waiting.reject(cause),
                }
            }
        }
        if let Some(last) = served.last().filter(|_| grants.lacks_slots) {
            self.last_served.clone_from(&last.group);
        }
        for (ticket, replayed) in
            self.replay_delivery.serve(&mut grants, by_group, &mut self.timers, &mut self.dispatchers, &served)
        {
            polls.remove(ticket);
            group_of.remove(&ticket);
            served.push(replayed);
        }
        by_group.retain(|_, worker_queue| !worker_queue.is_empty());
        // Grants advance past skipped jobs, so those are recorded first.
        let mut skipped = grants.take_skipped();
        let slots = (grants.slot_count, grants.lacks_slots);
        self.dispatch_at = grants.wake_at;
        grants.read_ahead();
        let passes = std::mem::take(&mut skipped.passes);
        // A group's first grant may be the command that creates its queue.
        let is_served = |group: &String| served.iter().any(|served| served.group == *group);
        let held = std::mem::take(&mut skipped.held);
        let (mut held, others): (BTreeMap<_, _>, _) = held.into_iter().partition(|(group, _)| is_served(group));
        skipped.held = others;
        entry.add_skipped(skipped);
        for served in served {
            let (group, mut command) = (served.group.clone(), served.granted.command(&served.waiting.owner));
            command.ordered.extend(held.remove(&group).unwrap_or_default());
            self.rig.iter_mut().for_each(|rig| rig.acquire(&served, entry, Instant::now()));
            entry.add(&group, Command::Grant(command), Waiter::Grant(Box::new(served)));
        }
        for (group, pass) in passes {
            entry.add_internal(&group, Command::Pass(pass));
        }
        slots
    }

    /// The next offset of each group that has waiting workers.
    fn next_jobs(&mut self) -> BTreeSet<Offset> {
        let log_start = self.replica.queue_start();
        let shared = self.replica.machine.lock();
        let mut next_of = |group: &String| {
            let group_timers = self.timers.by_group.get_mut(group);
            let (ahead, scanned) =
                group_timers.map_or((None, 0), |group_timers| (group_timers.read_ahead.take(), group_timers.scanned));
            let ordinary = shared.state.queue(group).map(|queue| Offset(queue.next().max(scanned)));
            ahead.or(ordinary).unwrap_or(log_start)
        };
        self.workers.by_group.keys().map(|group| next_of(group).max(log_start)).collect()
    }
}

// Handling an entry's outcome.
impl QueueLeader<'_> {
    /// Handles the outcome of the oldest entry in flight.
    fn on_outcome(&mut self, outcome: Result<Applied, ProposeError>) -> Option<Exit> {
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
            self.finalizer.forget("", &jobs.ended.into_iter().collect());
            self.cancellations.on_withdrawn(&jobs.withdrawn, &outcome.withdrawn);
        }
        for pause in in_flight.pauses {
            let _ = pause.reply.send(Ok(()));
        }
        self.reports.respond(Ok(()));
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
                        self.dispatchers.remove(&command.group);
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
        self.rig.iter_mut().for_each(|rig| rig.fail_all(&error));
        for waiter in in_flight.waiters {
            match waiter {
                // Nothing was granted, so the worker keeps waiting.
                Waiter::Grant(served) if is_backpressure => self.workers.join(served.worker_group, served.waiting),
                waiter => waiter.reject(error.clone()),
            }
        }
        if is_backpressure {
            self.replay_delivery.rewind(&mut self.timers);
            self.dispatchers.values_mut().for_each(Dispatcher::rewind);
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
                let (queue_id, ranges) = (granted.queue_id, without(&granted.ranges, &lost));
                let receipt = self.undelivered.receipt(GrantedLeases { group, queue_id, ranges });
                let mut leased = leased(self.replica, granted.leases, queue_id);
                if granted.replay.is_none() {
                    leased.default_schema = default_schema(self.replica, &waiting.labels).unwrap_or_default();
                }
                let leased = wire::Leased { replay: granted.replay, other_groups: waiting.other_groups, ..leased };
                self.replica.metrics.work_latency.record(waiting.since.elapsed());
                // If the worker is gone, dropping the receipt requeues the jobs.
                let _ = waiting.reply.send(Ok((leased, granted.batches, receipt)));
            }
        }
    }

    fn count_leased(&mut self) {
        // The state lacks the grants in flight, whose slots must stay taken.
        if !self.in_flight.is_empty() {
            return;
        }
        let shared = self.replica.machine.lock();
        let count: usize = shared.state.queues().map(|(_, queue)| queue.leases().len()).sum();
        drop(shared);
        self.set_leased_count(count as i64);
    }

    fn set_leased_count(&mut self, count: i64) {
        let change = count - self.leased_count;
        self.leased_count = count;
        self.slots.set_running(count as u64);
        self.replica.metrics.leased_count.fetch_add(change, Relaxed);
    }
}

/// Awaits `future`, or stays pending forever if there is none.
async fn next<T>(future: Option<&mut BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
