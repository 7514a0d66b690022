//! Exclusive queues, on the leader: decides when the rig is free and whether a pulse is allowed.
//!
//! A lease can end while its worker is still driving the hardware, for example when the job is cancelled or the
//! operator's heartbeats stop. So the next job is granted only when the rig is released, which happens when:
//!
//! - the worker has settled or returned the job and reported its pulse, or never started the job; or
//! - the lease has ended and nothing was heard of it for a whole lease period. By then a worker that still runs has
//!   stopped by its own clock. A new leader starts that period again.
//!
//! A release says nothing about the hardware: a pulse that was not reported stays open (`open_pulses.rs`).

pub(super) mod budget;
mod open_pulses;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use arqon_proto::wire::{self, RigHolder, queue_command::Command as QueueCommand, rig_command::Command};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{PartitionState, REPLAY_GROUP, ranges_of},
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    entry::{Assignment, Entry},
    leases::timers::millis,
    requests::{Settle, SettleKind},
};
use crate::{Replica, replay::Replay};

pub(crate) use self::open_pulses::{await_lost_pulse, is_lost_pulse_due, unrecorded_pulse, with_lost_pulse};

/// How long a group gets no jobs after a pulse exceeded the budget, unless the budget changes. Otherwise the job would
/// be leased and returned in a tight loop.
const BUDGET_PAUSE: Duration = Duration::from_secs(10);
/// The same for a stopped operator. Once the stop is committed, it gets no jobs anyway.
const STOP_PAUSE: Duration = Duration::from_secs(1);

pub(crate) type RigReply = oneshot::Sender<Result<wire::RigState, Error>>;

/// A request about the rig.
pub(crate) enum RigRequest {
    Fire(wire::Fire, Clearance),
    Report(wire::ReportPulse),
    Budget(wire::BudgetChange),
    /// With the reason why the gateway may close only its own pulses, if there is one.
    Silence(wire::SilenceRig, Option<Error>),
    /// The id of the last pulse to close.
    Acknowledge(u64),
}

/// What the node knows about the operator that wants to fire.
pub struct Clearance {
    /// The limits in its registration.
    pub limits: wire::ResourceLimits,
    /// Set if its type is stopped, or it lacks a required approval.
    pub stopped: Option<Error>,
}

/// The rig's state for one term.
pub(crate) struct RigKeeper<'a> {
    replica: &'a Replica,
    queued: VecDeque<(RigRequest, RigReply)>,
    /// Waits for the entry in flight.
    proposed: Option<RigReply>,
    /// When the holder was last heard of.
    heard_at: Instant,
    /// The holder's worker has finished with the job, or never got it.
    is_returned: bool,
    /// When the holder's pulse began, if that was in this term.
    fired_at: Option<Instant>,
    /// The holder's latest pulse that was reported, so that a delayed request cannot begin it.
    reported_number: u32,
    /// Until when a gateway with a silence hook is expected to claim the rig.
    hook_expected_until: Option<Instant>,
    /// Groups that get no jobs until then.
    paused: BTreeMap<String, Instant>,
    /// By group: why the budget refused its last pulse.
    refusals: BTreeMap<String, String>,
}

fn is_lease(holder: &RigHolder, group: &str, queue_id: u64, lease: wire::LeaseRef) -> bool {
    holder.claim == 0
        && holder.group == group
        && (queue_id == 0 || queue_id == holder.queue_id)
        && (holder.offset, holder.attempt) == (lease.offset, lease.attempt)
}

fn is_reporter(holder: &RigHolder, request: &wire::ReportPulse) -> bool {
    is_lease(holder, &request.group, request.queue_id, request.lease.unwrap_or_default())
}

/// Whether the rig has no holder and no job is leased.
fn is_vacant(state: &PartitionState) -> bool {
    state.rig().holder().is_none() && state.queues().all(|(_, queue)| queue.leases().is_empty())
}

fn is_still_leased(state: &PartitionState, holder: &RigHolder) -> bool {
    let queue = state.queue(&holder.group).filter(|queue| queue.id() == holder.queue_id);
    queue.is_some_and(|queue| queue.is_leased(holder.offset, holder.attempt))
}

fn add(entry: &mut Entry, command: Command) {
    entry.record.rig.push(wire::RigCommand { command: Some(command) });
}

impl<'a> RigKeeper<'a> {
    /// `None` unless the queue is exclusive.
    pub(crate) fn new(replica: &'a Replica) -> Option<Self> {
        replica.topic.exclusive.then(|| Self {
            replica,
            queued: VecDeque::new(),
            proposed: None,
            heard_at: Instant::now(),
            is_returned: false,
            fired_at: None,
            reported_number: 0,
            hook_expected_until: None,
            paused: BTreeMap::new(),
            refusals: BTreeMap::new(),
        })
    }

    pub(crate) fn push(&mut self, request: RigRequest, reply: RigReply) {
        self.queued.push_back((request, reply));
    }

    /// Takes note of an ack, nack or renewal that is about to be added to an entry. Its lease may be lost.
    pub(crate) fn observe(&mut self, settle: &Settle, now: Instant) {
        let shared = self.replica.machine.lock();
        let Some(holder) = shared.state.rig().holder() else { return };
        if settle.leases.iter().any(|lease| is_lease(holder, &settle.group, settle.queue_id, *lease)) {
            match settle.kind {
                SettleKind::Renew { .. } => self.heard_at = now,
                SettleKind::Ack | SettleKind::Nack { .. } => self.is_returned = true,
            }
        }
    }

    /// Adds at most one request, since each is checked against the applied state, and releases the rig if it may.
    /// Must be called after settlements and expiries are added.
    pub(crate) fn add_to(&mut self, entry: &mut Entry, now: Instant) {
        self.paused.retain(|_, until| *until > now);
        self.hook_expected_until.take_if(|until| *until <= now);
        let replica = self.replica;
        let shared = replica.machine.lock();
        let state = &shared.state;
        if let Some(lost) = self.open_lost_pulses(state) {
            return add(entry, lost);
        }
        while let Some((request, reply)) = self.queued.pop_front() {
            if let RigRequest::Fire(fire, _) = &request
                && self.pass_over(state, fire, entry)
            {
                return drop(reply.send(Err(error(ErrorKind::LeaseLost, "another group has finished this job"))));
            }
            match self.decide(state, request, now) {
                Ok(commands) if commands.is_empty() => drop(reply.send(Ok(state.rig().status().clone()))),
                Ok(commands) => {
                    self.proposed = Some(reply);
                    return commands.into_iter().for_each(|command| add(entry, command));
                }
                Err(cause) => drop(reply.send(Err(cause))),
            }
        }
        let Some(holder) = state.rig().holder() else { return };
        // Nothing else is leased, so an expiry is that of the holder.
        self.is_returned |= entry
            .record
            .queue
            .iter()
            .any(|it| matches!(it.command, Some(QueueCommand::Expire(wire::QueueExpire { unstarted: true, .. }))));
        let has_lapsed = !is_still_leased(state, holder) && now >= self.heard_at + millis(holder.lease_ms);
        // If nothing else holds back the next job, a pulse that was left open gets one lease period to end by itself.
        let may_be_on =
            holder.firing || (holder.left_open && !state.rig().status().open.is_empty() && !self.awaits_silence(state));
        if has_lapsed || (self.is_returned && !may_be_on) {
            self.open_unreported(state, holder).into_iter().for_each(|open| add(entry, open));
            add(entry, Command::Release(true));
        }
    }

    /// If another group has finished the job that wants to fire, settles it without a result. An empty pulse records that
    /// its group is a gateway's, which passes over all finished jobs from then on.
    fn pass_over(&mut self, state: &PartitionState, fire: &wire::Fire, entry: &mut Entry) -> bool {
        let lease = fire.lease.unwrap_or_default();
        let is_unfired =
            |holder: &RigHolder| is_lease(holder, &fire.group, fire.queue_id, lease) && holder.pulse.is_none();
        let is_finished = !fire.group.starts_with(REPLAY_GROUP)
            && state.is_finished_by_gateway(lease.offset)
            && state.rig().holder().is_some_and(is_unfired);
        if is_finished {
            add(entry, Command::Fire(wire::RigFire { number: 1, worst_case: None, repeatable: true }));
            add(entry, Command::Report(wire::RigReport { number: 1, used: None, unfired: true }));
            let ranges = ranges_of([(lease.offset, lease.attempt)]);
            entry.add_internal(&fire.group, QueueCommand::Ack(wire::QueueAck { ranges }));
            self.is_returned = true;
        }
        is_finished
    }

    /// The commands for a request, if it needs any.
    fn decide(&mut self, state: &PartitionState, request: RigRequest, now: Instant) -> Result<Vec<Command>, Error> {
        match request {
            RigRequest::Fire(fire, clearance) => self.fire(state, &fire, clearance, now).map(Vec::from_iter),
            RigRequest::Report(request) => Ok(self.report(state, &request, now)),
            RigRequest::Silence(request, refusal) => self.silence(state, request, refusal, now),
            RigRequest::Acknowledge(last) => Ok(vec![open_pulses::close_through(last)]),
            RigRequest::Budget(change) => {
                self.paused.clear();
                self.refusals.clear();
                Ok(vec![Command::Budget(change)])
            }
        }
    }

    fn report(&mut self, state: &PartitionState, request: &wire::ReportPulse, now: Instant) -> Vec<Command> {
        let Some(mut report) = request.report else { return self.leave_open(state, request, now) };
        let rig = state.rig().status();
        let holder = rig.holder.as_ref().filter(|holder| is_reporter(holder, request));
        if holder.is_some() {
            self.reported_number = self.reported_number.max(report.number);
        }
        let Some(pulse) = holder.filter(|holder| holder.firing).and_then(|holder| holder.pulse) else {
            return open_pulses::close_reported(rig, request, report).into_iter().collect();
        };
        // A pulse that states no time must not escape a budget of time.
        let cost = report.used.or(pulse.worst_case).unwrap_or_default();
        if let Some(fired_at) = self.fired_at
            && cost.microseconds == 0
            && rig.budget.is_some_and(|budget| budget.microseconds.is_some())
        {
            report.used = Some(wire::Cost { microseconds: (now - fired_at).as_micros() as u64, ..cost });
        }
        vec![Command::Report(report)]
    }

    fn fire(
        &mut self,
        state: &PartitionState,
        fire: &wire::Fire,
        clearance: Clearance,
        now: Instant,
    ) -> Result<Option<Command>, Error> {
        let rig = state.rig();
        let lease = fire.lease.unwrap_or_default();
        let pulse = fire.pulse.unwrap_or_default();
        let lost = || error(ErrorKind::LeaseLost, format_args!("the lease of job {} is lost", lease.offset));
        let holder = rig.holder().filter(|holder| is_lease(holder, &fire.group, fire.queue_id, lease));
        let holder = holder.filter(|holder| !self.is_returned && is_still_leased(state, holder)).ok_or_else(lost)?;
        let last = holder.pulse.map_or(0, |last| last.number);
        if pulse.number <= last.max(self.reported_number) || holder.left_open {
            // A resent request gets the same response.
            return if pulse.number == last && holder.firing { Ok(None) } else { Err(lost()) };
        }
        if !self.has_effects(&fire.group) {
            return Err(invalid("replay", "the job belongs to a replay that was started without --allow-effects"));
        }
        if !pulse.repeatable && holder.marked_by == 0 && rig.has_fired(&fire.group, lease.offset) {
            let message = format_args!("job {} may have fired before, and is not repeatable", lease.offset);
            return Err(error(ErrorKind::EffectUnknown, message));
        }
        if fire.has_hook {
            self.expect_hook(now);
        }
        let unconfirmed = || self.obstacle(state).map(|obstacle| error(ErrorKind::OperatorStopped, obstacle));
        if let Some(stopped) = clearance.stopped.or_else(unconfirmed) {
            self.paused.insert(fire.group.clone(), now + STOP_PAUSE);
            return Err(stopped);
        }
        let worst_case = pulse.worst_case.unwrap_or_default();
        self.refusals.remove(&fire.group);
        budget::check(&self.replica.topic.name, rig.status(), clearance.limits, worst_case).inspect_err(|cause| {
            if cause.retry_after_ms > 0 {
                self.paused.insert(fire.group.clone(), now + BUDGET_PAUSE);
                self.refusals.insert(fire.group.clone(), cause.message.clone());
            }
        })?;
        (self.heard_at, self.fired_at) = (now, Some(now));
        Ok(Some(Command::Fire(pulse)))
    }

    fn has_effects(&self, group: &str) -> bool {
        let replays = self.replica.replays.borrow();
        let mut running = replays.running.iter().filter_map(|state| Replay::new(state, self.replica.partition.0));
        !group.starts_with(REPLAY_GROUP) || running.any(|replay| replay.group == group && replay.spec().effects)
    }

    /// Whether a job may be granted.
    pub(crate) fn is_free(&self) -> bool {
        let state = &self.replica.machine.lock().state;
        // The proposed request may claim the rig, or open a pulse.
        self.proposed.is_none()
            && is_vacant(state)
            && !self.awaits_silence(state)
            && self.open_lost_pulses(state).is_none()
    }

    /// Why the budget refused the group's last pulse, if it did.
    pub(crate) fn refusal(&self, group: &str) -> Option<&String> {
        self.refusals.get(group)
    }

    /// The groups that get no jobs at the moment.
    pub(crate) fn paused_groups(&self) -> Vec<String> {
        self.paused.keys().cloned().collect()
    }

    /// Gives the rig to the lease that this entry grants.
    pub(crate) fn acquire(&mut self, served: &Assignment, entry: &mut Entry, now: Instant) {
        let [lease] = &served.granted.leases[..] else { panic!("an exclusive queue grants one job at a time") };
        let operator = served.waiting.operator.as_ref();
        let holder = RigHolder {
            group: served.group.clone(),
            queue_id: served.granted.queue_id,
            offset: lease.offset,
            attempt: lease.attempt,
            worker: served.waiting.owner.worker.clone(),
            lease_ms: lease.lease_ms,
            operator_type: operator.map(|(operator_type, _)| operator_type.clone()).unwrap_or_default(),
            ..Default::default()
        };
        add(entry, self.hand_to(holder, now));
    }

    fn hand_to(&mut self, holder: RigHolder, now: Instant) -> Command {
        (self.heard_at, self.is_returned, self.fired_at, self.reported_number) = (now, false, None, 0);
        Command::Acquire(holder)
    }

    /// The grant had no effect, so no worker has the job.
    pub(crate) fn on_grant_lost(&mut self) {
        self.is_returned = true;
    }

    /// The entry in flight was applied.
    pub(crate) fn on_applied(&mut self) {
        if let Some(reply) = self.proposed.take() {
            let _ = reply.send(Ok(self.replica.machine.lock().state.rig().status().clone()));
        }
    }

    pub(crate) fn fail_all(&mut self, cause: &Error) {
        for reply in self.proposed.take().into_iter().chain(self.queued.drain(..).map(|(_, reply)| reply)) {
            let _ = reply.send(Err(cause.clone()));
        }
    }

    /// When the rig may be released or a group's pause ends, if that is after `now`.
    pub(crate) fn next_wake(&self, now: Instant) -> Option<Instant> {
        let lapses_at = self.replica.machine.lock().state.rig().holder().map(|it| self.heard_at + millis(it.lease_ms));
        self.paused.values().copied().chain(lapses_at).chain(self.hook_expected_until).filter(|at| *at > now).min()
    }
}
