//! A pulse: one use of the hardware behind an exclusive queue.

mod ending;

use std::{fmt, sync::Arc, time::Duration};

use arqon_proto::wire::{self, ErrorCode, frame::Body};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use self::ending::{End, Ending};
use super::{exclusive::ExclusiveLease, leases::Grant, shared::Shared};
use crate::{error::Error, interlock::Interlock, silence::SilenceHook};

/// Redelivery delay when the leader does not pace the job itself.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a pulse takes from its queue's budget.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    /// Number of runs.
    pub runs: u64,
    /// Energy.
    pub joules: f64,
    /// Time of use. In a worst case it is also a timeout, unless it is zero.
    pub time: Duration,
}

impl Default for Cost {
    /// One run, and nothing else.
    fn default() -> Self {
        Self { runs: 1, joules: 0.0, time: Duration::ZERO }
    }
}

impl Cost {
    /// `None` if the energy is negative or not finite.
    fn to_wire(self) -> Option<wire::Cost> {
        (self.joules.is_finite() && self.joules >= 0.0).then(|| wire::Cost {
            runs: self.runs,
            microjoules: (self.joules * 1e6).round() as u64,
            microseconds: u64::try_from(self.time.as_micros()).unwrap_or(u64::MAX),
        })
    }
}

/// Why a job may not fire. The hardware must not be started.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub struct Refusal {
    /// The cause, such as `BUDGET_EXCEEDED`, `OPERATOR_STOPPED` or `EFFECT_UNKNOWN`.
    pub error: Error,
    /// The delay with which to [postpone](crate::Job::postpone) the job. `None` if it can never fire and should fail.
    pub retry_in: Option<Duration>,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let retry_in = match (&error, error.code()) {
            (_, Some(ErrorCode::BudgetExceeded)) => error.retry_after().map(|_| Duration::ZERO),
            // The leader delays the first, and writes the result of the second.
            (_, Some(ErrorCode::OperatorStopped | ErrorCode::EffectUnknown)) => Some(Duration::ZERO),
            (Error::Invalid { field, .. } | Error::Server { field, .. }, _)
                if ["joules", "pulse", "replay"].contains(&&**field) =>
            {
                None
            }
            _ => Some(RETRY_DELAY),
        };
        Self { error, retry_in }
    }
}

/// Why the hardware must be silenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Interruption {
    /// `arqon operator stop --now`.
    #[error("the pulse was interrupted by an emergency stop")]
    Stopped,
    /// The job was cancelled, settled or dropped, or its lease was not renewed in time.
    #[error("the pulse was interrupted because the job was cancelled or its lease was lost")]
    LeaseLost,
    /// The time of the worst case has passed.
    #[error("the pulse was interrupted because it took longer than the time that it had reserved")]
    OutOfTime,
}

/// Tells whether a [`Pulse`] may continue. Clones can be moved to other threads, such as an audio callback.
#[derive(Clone, Debug)]
pub struct PulseSignal {
    grant: Arc<Grant>,
    lease: Arc<ExclusiveLease>,
    interlock: Arc<Interlock>,
    stop_count: u64,
    deadline: Option<Instant>,
}

impl PulseSignal {
    /// `Some` once the hardware must be silenced. Reads the clock itself and needs no runtime, so it is also right after
    /// the process was paused. Check it at least every 100 ms.
    #[must_use]
    pub fn interruption(&self) -> Option<Interruption> {
        if self.interlock.has_stopped_since(self.stop_count) {
            Some(Interruption::Stopped)
        } else if self.grant.is_lost(0) || self.grant.has_ended(0) {
            Some(Interruption::LeaseLost)
        } else {
            self.deadline.filter(|deadline| *deadline <= Instant::now()).map(|_| Interruption::OutOfTime)
        }
    }

    /// Whether this gateway may still touch the device. Once this is `false`, for example after the process was frozen,
    /// another gateway may be using it: call [`Pulse::leave_open`] instead of switching it off.
    #[must_use]
    pub fn holds_rig(&self) -> bool {
        let is_released = self.grant.has_ended(0) && self.lease.state().is_pulse_over;
        !is_released && self.lease.holds_rig()
    }

    /// When the lease is lost unless it is renewed, for a watchdog outside this process.
    #[must_use]
    pub fn lease_deadline(&self) -> Option<Instant> {
        self.lease.valid_until()
    }

    /// Resolves when the hardware must be silenced.
    pub async fn interrupted(&self) -> Interruption {
        tokio::select! {
            biased;
            () = self.interlock.stopped_since(self.stop_count) => Interruption::Stopped,
            () = self.grant.wait_lost_or(0, Grant::has_ended) => Interruption::LeaseLost,
            () = sleep_until(self.deadline.unwrap_or_else(Instant::now)), if self.deadline.is_some() => Interruption::OutOfTime,
        }
    }
}

/// Permission to use the hardware, from [`crate::Job::fire`].
///
/// The thread that drives the hardware should own it, and end it once it knows the state of the hardware:
///
/// | the hardware | call |
/// |---|---|
/// | is off | [`Pulse::finish`], or [`Pulse::confirm_silent`] if the worst case stays spent |
/// | never started | [`Pulse::abandon`] |
/// | may be on | [`Pulse::leave_open`] |
///
/// Dropping it is like `leave_open`.
pub struct Pulse {
    signal: PulseSignal,
    runtime: Handle,
    /// How it has ended, if the application has said so.
    end: Option<End>,
    /// Taken when dropped.
    ending: Option<Ending>,
}

impl fmt::Debug for Pulse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pulse").field("end", &self.end).finish_non_exhaustive()
    }
}

impl Pulse {
    pub(super) async fn begin(
        shared: &Arc<Shared>,
        grant: &Arc<Grant>,
        worst_case: Cost,
        repeatable: bool,
    ) -> Result<Self, Refusal> {
        let cost = worst_case.to_wire().ok_or_else(|| Error::invalid("joules", "must be finite and not negative"))?;
        let mut pulse = Self::prepare(shared, grant).await?;
        let ending = pulse.ending.as_mut().expect("only a drop takes it");
        let number = ending.number;
        let hook = ending.silencer.hook();
        let fire = wire::Fire {
            topic: shared.queue.topic.clone(),
            group: grant.queue_partition.group.to_string(),
            queue_id: grant.queue_partition.queue_id,
            lease: Some(grant.reference(0)),
            pulse: Some(wire::RigFire { number, worst_case: Some(cost), repeatable }),
            operator_id: pulse.signal.lease.gateway.operator_id.clone(),
            worker: pulse.signal.lease.gateway.worker.clone(),
            has_hook: hook.is_some(),
        };
        let request = ending.silencer.call(Body::Fire(fire.into()));
        let rig = tokio::select! {
            rig = request => rig?,
            interruption = pulse.signal.interrupted() => return Err(refusal(interruption)),
        };
        // A lease that was stored without an operator type has no record of open pulses, so there may be one.
        if let Some(hook) = hook.as_ref().filter(|_| rig.holder.is_none_or(|holder| holder.operator_type.is_empty()))
            && let Some(Err(error)) = ending.silencer.run(hook, || pulse.signal.holds_rig()).await
        {
            let error = Error::server(ErrorCode::OperatorStopped, format!("the silence hook failed: {error}"));
            return Err(Refusal { error, retry_in: Some(RETRY_DELAY) });
        }
        if let Some(interruption) = pulse.signal.interruption() {
            return Err(refusal(interruption));
        }
        (pulse.end, ending.cost) = (None, cost);
        pulse.signal.deadline = Instant::now().checked_add(worst_case.time).filter(|_| !worst_case.time.is_zero());
        hook.into_iter().for_each(|hook| ending.watch(hook, pulse.signal.clone()));
        Ok(pulse)
    }

    /// Registers the pulse locally, so that a stop that arrives during the request interrupts it.
    async fn prepare(shared: &Arc<Shared>, grant: &Arc<Grant>) -> Result<Self, Refusal> {
        let Some(lease) = grant.exclusive.clone() else {
            let reason = format!(
                "{} is not an exclusive queue; create one with `arqon topic create --exclusive`",
                shared.queue.topic
            );
            return Err(Error::invalid("topic", reason).into());
        };
        let Some(interlock) = lease.gateway.interlock.clone() else {
            return Err(Error::invalid(
                "operator_id",
                "is missing; only a registered operator may fire, so that it can be stopped",
            )
            .into());
        };
        lease.reported().await;
        let (activity, stop_count) = interlock.begin();
        let mut state = lease.state();
        state.activity = None;
        let stop_count = stop_count.ok_or_else(|| refusal(Interruption::Stopped))?;
        if state.has_left_open {
            return Err(Error::invalid("pulse", "of this job was left open, so it may not fire again").into());
        }
        if std::mem::replace(&mut state.is_firing, true) {
            return Err(Error::invalid("pulse", "is already in progress for this job; end it first").into());
        }
        state.pulse_count += 1;
        let number = state.pulse_count;
        drop(state);
        let signal = PulseSignal { grant: grant.clone(), lease, interlock, stop_count, deadline: None };
        let ending = Some(Ending::new(shared.clone(), signal.clone(), number, activity));
        // The leader may commit the pulse although its response never arrives.
        Ok(Self { signal, runtime: Handle::current(), end: Some(End::Unfired), ending })
    }

    /// The signal, for other threads.
    #[must_use]
    pub fn signal(&self) -> &PulseSignal {
        &self.signal
    }

    /// See [`PulseSignal::interruption`].
    #[must_use]
    pub fn interruption(&self) -> Option<Interruption> {
        self.signal.interruption()
    }

    /// Confirms that the hardware is off, and replaces the worst case in the budget by what the pulse has used. With an
    /// invalid energy, the worst case stays spent.
    pub fn finish(mut self, used: Cost) {
        self.end = Some(End::Silent(used.to_wire()));
    }

    /// Confirms that the hardware is off. The worst case stays spent.
    pub fn confirm_silent(mut self) {
        self.end = Some(End::Silent(None));
    }

    /// States the runs and energy used so far, in case the pulse is left open. Its time is then measured.
    pub fn set_used(&mut self, used: Cost) {
        if let Some((ending, used)) = self.ending.as_mut().zip(used.to_wire()) {
            ending.cost = used;
        }
    }

    /// Ends a pulse whose hardware may still be on. The gateway's [`SilenceHook`] runs; unless that succeeds, the pulse stays
    /// open in the log, with `reason`.
    pub fn leave_open(mut self, reason: impl Into<String>) {
        self.end = Some(End::Unconfirmed { reason: reason.into(), hook: None, has_failed: false });
    }

    /// Like [`Pulse::leave_open`], with a hook to use until the pulse is closed if the gateway has none. With `has_failed`,
    /// the caller has just tried it, and `reason` is its error.
    #[doc(hidden)]
    pub fn leave_open_with(mut self, reason: String, hook: SilenceHook, has_failed: bool) {
        self.end = Some(End::Unconfirmed { reason, hook: Some(hook), has_failed });
    }

    /// Ends a pulse that certainly never started the hardware, for example because the device could not be opened. It
    /// costs nothing, and the job may fire later.
    pub fn abandon(mut self) {
        self.end = Some(End::Unfired);
    }
}

fn refusal(interruption: Interruption) -> Refusal {
    match interruption {
        Interruption::Stopped => {
            let error = Error::server(
                ErrorCode::OperatorStopped,
                "this gateway has latched a stop until `arqon operator resume`",
            );
            Refusal { error, retry_in: Some(RETRY_DELAY) }
        }
        Interruption::LeaseLost | Interruption::OutOfTime => Error::LeaseLost.into(),
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        let Some(mut ending) = self.ending.take() else { return };
        let end = self.end.take().unwrap_or_else(|| End::Unconfirmed {
            reason: "its handler dropped it without confirmation".to_owned(),
            hook: None,
            has_failed: false,
        });
        ending.stop_watching();
        let mut state = self.signal.lease.state();
        (state.is_firing, state.report) = (false, Some(self.runtime.spawn(ending.end(end))));
    }
}
