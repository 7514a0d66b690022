//! Pulses without evidence that the hardware is off.
//!
//! | opens one | closes it |
//! |---|---|
//! | the rig is released during the pulse | a late report of its own gateway |
//! | its gateway reports that it cannot confirm | a gateway that claims the rig, and whose silence hook succeeds |
//! | a recovery or restore, which may have lost pulses | an administrator's acknowledgement |
//! | the raise from a format that did not record them | |

use std::time::Duration;

use arqon_proto::{
    Feature, limits,
    planted::{self, Bug},
    wire::{self, OpenPulse, RigHolder, SilenceStep, rig_command::Command},
};
use arqon_spine_core::{
    error::{Error, invalid},
    state::{PartitionState, REASON_SIZE_MAX, truncated},
};
use tokio::time::{Instant, timeout_at};

use super::{RigKeeper, is_reporter, is_vacant};
use crate::{Replica, error::overloaded, settings::Settings};

/// For this long after a gateway with a hook was heard of, an open pulse holds back jobs, so that it can claim the rig.
const HOOK_WAIT: Duration = Duration::from_secs(2);
/// How long a read of the rig waits for the pulse that a recovery or restore opens.
const LOST_PULSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a recovery or restore has yet to open its pulse.
pub(crate) fn is_lost_pulse_due(replica: &Replica) -> bool {
    let settings = replica.settings();
    is_due(&settings, replica.machine.lock().state.rig().status())
}

fn is_due(settings: &Settings, rig: &wire::RigState) -> bool {
    settings.recoveries > rig.recoveries
}

fn lost_pulse(replica: &Replica, recoveries: u32) -> OpenPulse {
    let reason = "the queue was restored or recovered, so its log may lack pulses".to_owned();
    OpenPulse { recoveries, reason, time_ms: replica.services.now_ms(), ..Default::default() }
}

/// The pulse for the entry that raises a log from `format`, if that may have had pulses without recording the open ones.
/// It also stands for a restore that is due.
pub(crate) fn unrecorded_pulse(replica: &Replica, format: u32) -> Option<wire::RigCommand> {
    // A log below the first format with rigs is new, and has leased no job.
    let is_unrecorded = (Feature::Rigs.format()..Feature::OpenPulses.format()).contains(&format);
    (replica.topic.exclusive && is_unrecorded).then(|| {
        let reason = "the queue was upgraded from a version that did not record open pulses".to_owned();
        let pulse = OpenPulse { reason, ..lost_pulse(replica, replica.settings().recoveries) };
        wire::RigCommand { command: Some(Command::Open(pulse)) }
    })
}

/// Adds the pulse that is due to a status that cannot wait for it. It has no id yet.
pub(crate) fn with_lost_pulse(replica: &Replica, mut rig: wire::RigState) -> wire::RigState {
    let settings = replica.settings();
    if is_due(&settings, &rig) {
        rig.open.push(lost_pulse(replica, settings.recoveries));
    }
    rig
}

/// Waits until no such pulse is due. Until then, the rig's state would wrongly show that the hardware is off.
///
/// # Errors
/// OVERLOADED if the pulse is not opened in time.
pub(crate) async fn await_lost_pulse(replica: &Replica) -> Result<(), Error> {
    let deadline = Instant::now() + LOST_PULSE_TIMEOUT;
    let mut readable = replica.group.readable();
    while is_lost_pulse_due(replica) {
        if !matches!(timeout_at(deadline, readable.changed()).await, Ok(Ok(()))) {
            return Err(overloaded(format_args!(
                "{} has not recorded its restore or recovery yet; retry shortly",
                replica.name()
            )));
        }
    }
    Ok(())
}

pub(super) fn close_through(last: u64) -> Command {
    Command::Close(wire::ClosePulses { first: 0, last, used: None })
}

/// Closes the open pulse that a late report is about.
pub(super) fn close_reported(
    rig: &wire::RigState,
    request: &wire::ReportPulse,
    report: wire::RigReport,
) -> Option<Command> {
    let is_reported =
        |pulse: &&OpenPulse| pulse.holder.as_ref().is_some_and(|holder| has_fired(holder, request, report.number));
    let pulse = rig.open.iter().filter(|pulse| pulse.merged == 0).find(is_reported)?;
    Some(Command::Close(wire::ClosePulses { first: pulse.id, last: pulse.id, used: report.used }))
}

fn has_fired(holder: &RigHolder, request: &wire::ReportPulse, number: u32) -> bool {
    is_reporter(holder, request) && holder.pulse.is_some_and(|pulse| pulse.number == number)
}

fn hook_failed(worker: &str, error: &str) -> Command {
    Command::SilenceFailed(truncated(&format!("{worker}: {error}"), REASON_SIZE_MAX).to_owned())
}

impl RigKeeper<'_> {
    fn open_pulse(&self, holder: Option<RigHolder>, reason: &str) -> OpenPulse {
        let reason = truncated(reason, REASON_SIZE_MAX).to_owned();
        let time_ms = self.replica.services.now_ms();
        OpenPulse { holder, reason, time_ms, ..Default::default() }
    }

    /// Must precede the release of `holder`.
    pub(super) fn open_unreported(&self, state: &PartitionState, holder: &RigHolder) -> Option<Command> {
        // An operator type that never fires, such as an old shim, may drive the hardware during any job.
        let never_fires =
            !holder.operator_type.is_empty() && !state.rig().status().operator_types.contains(&holder.operator_type);
        let may_be_on = holder.firing || (never_fires && !self.is_returned && self.has_effects(&holder.group));
        (may_be_on && !planted::has(Bug::ForgetsOpenPulse)).then(|| {
            let topic = &self.replica.topic.name;
            let worker = &holder.worker;
            tracing::warn!(topic, worker, "a gateway did not report the end of its pulse; the hardware may be on");
            Command::Open(self.open_pulse(Some(holder.clone()), "its gateway did not report its end"))
        })
    }

    /// Opens one pulse after each recovery or restore.
    pub(super) fn open_lost_pulses(&self, state: &PartitionState) -> Option<Command> {
        let recoveries = self.replica.settings().recoveries;
        (recoveries > state.rig().status().recoveries).then(|| Command::Open(lost_pulse(self.replica, recoveries)))
    }

    /// See [`wire::LeftOpen`]. A gateway that was frozen may have started the hardware after a successor silenced it, so
    /// this replaces the pulse's earlier entry, and reopens the pulse if it was closed.
    pub(super) fn leave_open(
        &mut self,
        state: &PartitionState,
        request: &wire::ReportPulse,
        now: Instant,
    ) -> Vec<Command> {
        let Some(left) = &request.left_open else { return Vec::new() };
        let rig = state.rig().status();
        let lease = request.lease.unwrap_or_default();
        let current = rig.holder.clone().filter(|holder| has_fired(holder, request, left.number));
        let used = left.used.filter(|_| current.as_ref().is_some_and(|holder| holder.firing));
        if current.is_some() {
            self.heard_at = now;
        }
        let holder = current.unwrap_or_else(|| RigHolder {
            group: truncated(&request.group, limits::NAME_SIZE_MAX).to_owned(),
            queue_id: request.queue_id,
            offset: lease.offset,
            attempt: lease.attempt,
            worker: truncated(&left.worker, limits::NAME_SIZE_MAX).to_owned(),
            pulse: Some(wire::RigFire { number: left.number, ..Default::default() }),
            operator_type: rig.operator_types.last().cloned().unwrap_or_default(),
            ..Default::default()
        });
        let mut commands = vec![Command::Open(OpenPulse { used, ..self.open_pulse(Some(holder), &left.reason) })];
        commands.extend(close_reported(rig, request, wire::RigReport { number: left.number, ..Default::default() }));
        commands.extend(left.hook_failed.then(|| hook_failed(&left.worker, &left.reason)));
        commands
    }

    /// See [`wire::SilenceRig`]. With a `refusal`, the gateway may close only its own pulses.
    pub(super) fn silence(
        &mut self,
        state: &PartitionState,
        request: wire::SilenceRig,
        refusal: Option<Error>,
        now: Instant,
    ) -> Result<Vec<Command>, Error> {
        let rig = state.rig().status();
        let held = rig.holder.as_ref().filter(|holder| holder.worker == request.worker);
        let claimed = held.filter(|holder| holder.claim == request.claim);
        let is_own = |pulse: &&OpenPulse| {
            pulse.merged == 0 && pulse.holder.as_ref().is_some_and(|it| it.worker == request.worker)
        };
        let own: Vec<_> = rig.open.iter().filter(is_own).map(|pulse| pulse.id).collect();
        let only_own = request.only_own || refusal.is_some();
        Ok(match (request.step(), claimed) {
            (SilenceStep::Unspecified, _) => return Err(invalid("step", "unknown step")),
            (SilenceStep::Claim, None) if only_own && own.is_empty() => refusal.map_or(Ok(Vec::new()), Err)?,
            (SilenceStep::Claim, None) => {
                self.expect_hook(now);
                // The response to its last claim may have been lost.
                let is_available = is_vacant(state) || held.is_some_and(|holder| holder.claim != 0);
                let holder = RigHolder {
                    worker: request.worker,
                    lease_ms: request.lease_ms.clamp(limits::LEASE_MS_MIN, limits::LEASE_MS_MAX),
                    claim: request.claim,
                    claimed_through: rig.last_open_id,
                    ..Default::default()
                };
                Vec::from_iter((is_available && !rig.open.is_empty()).then(|| self.hand_to(holder, now)))
            }
            (SilenceStep::Hold, _) if held.is_some() => {
                self.heard_at = now;
                Vec::new()
            }
            (SilenceStep::Done, Some(_)) if only_own => {
                let close = |id| Command::Close(wire::ClosePulses { first: id, last: id, used: None });
                own.into_iter().map(close).chain([Command::Release(true)]).collect()
            }
            (SilenceStep::Done, Some(holder)) => vec![close_through(holder.claimed_through), Command::Release(true)],
            (SilenceStep::Failed, Some(_)) => {
                vec![hook_failed(&request.worker, &request.error), Command::Release(true)]
            }
            _ => Vec::new(),
        })
    }

    pub(super) fn expect_hook(&mut self, now: Instant) {
        self.hook_expected_until = Some(now + HOOK_WAIT);
    }

    /// Whether an open pulse keeps jobs from starting.
    pub(super) fn awaits_silence(&self, state: &PartitionState) -> bool {
        let rig = state.rig().status();
        let has_hook = self.hook_expected_until.is_some() || !rig.silence_error.is_empty();
        !rig.open.is_empty() && (has_hook || self.replica.settings().queue.require_silence)
    }

    /// Says so, if an open pulse keeps jobs from starting.
    pub(in crate::queue) fn obstacle(&self, state: &PartitionState) -> Option<String> {
        self.awaits_silence(state).then(|| {
            let topic = &self.replica.topic.name;
            let error = &state.rig().status().silence_error;
            let failure = if error.is_empty() { String::new() } else { format!(" and the silence hook failed ({error})") };
            format!("a pulse is open{failure}, so the hardware may be on; check it, then run `arqon queue acknowledge {topic} --reason TEXT`")
        })
    }
}
