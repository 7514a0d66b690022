//! The [`Rig`] trait, for operators that drive hardware.

use arqon_sdk::{
    Cost, Event, Job, NewEvent, Pulse, Refusal, Replay, Replays, SilenceHook,
    executor::{Attempt, End, QueueSettings},
};

use super::{
    AttemptError, JobError,
    handler::{Handler, end_of},
};
use crate::json;

/// An operator that drives hardware, from an exclusive queue. Run it with [`crate::run_rig`].
///
/// ```
/// use arqon_operators::{AttemptError, Rig, RigJob};
/// use arqon_sdk::{Cost, NewEvent};
/// # fn set_lamp(_is_on: bool) {}
///
/// struct Lamp;
///
/// impl Rig for Lamp {
///     async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
///         if !job.has_effects() {
///             return Ok(NewEvent::new(r#"{"simulated": true}"#));
///         }
///         let pulse = job.fire(Cost { joules: 5.0, ..Cost::default() }).await?;
///         // A task of its own, because this future is dropped when the lease is lost.
///         let flash = tokio::spawn(async move {
///             set_lamp(true);
///             let ended = tokio::time::timeout(std::time::Duration::from_secs(1), pulse.signal().interrupted()).await;
///             set_lamp(false);
///             pulse.confirm_silent();
///             ended.ok()
///         });
///         match flash.await.map_err(|error| job.interrupted(error))? {
///             Some(interruption) => Err(job.interrupted(interruption)),
///             None => Ok(NewEvent::new("{}").calibration("2026-12")),
///         }
///     }
///
///     fn replay_safe(&self) -> bool {
///         true
///     }
/// }
/// ```
pub trait Rig: Send + Sync + 'static {
    /// Produces the result of `job`, as [`crate::Operator::run`] does. It must call [`RigJob::fire`] before it starts the
    /// hardware. A [replay-safe](Rig::replay_safe) rig uses a simulation unless the job [has effects](RigJob::has_effects).
    ///
    /// # Errors
    /// The job failed, should be retried, or waits.
    fn run(&self, job: RigJob<'_>) -> impl Future<Output = Result<NewEvent, AttemptError>> + Send;

    /// Whether this version also takes replay jobs. By default it does if it is [replay-safe](Rig::replay_safe).
    fn replays(&self) -> Replays {
        if self.replay_safe() { Replays::Also } else { Replays::No }
    }

    /// Whether it leaves the hardware alone, and has no other side effects, unless the job
    /// [has effects](RigJob::has_effects). By default it gets no other job; see [`crate::Operator::replay_safe`].
    fn replay_safe(&self) -> bool {
        false
    }

    /// The hook that switches the device off when a pulse is interrupted or open, also a predecessor's. It needs an
    /// exclusive queue. See [`arqon_sdk::Client::set_silence_hook`].
    fn silence_hook(&self) -> Option<SilenceHook> {
        None
    }

    /// Resolves when the device is available. Until then jobs wait in the queue, in order.
    fn ready(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Whether `job` may fire again after a fault: its payload is a JSON object with `"repeatable": true`.
#[must_use]
pub fn is_repeatable(job: &Event) -> bool {
    json::member(&job.payload, "repeatable") == Some("true")
}

/// A job that a [`Rig`] works on.
#[derive(Clone, Copy, Debug)]
pub struct RigJob<'a>(&'a Job);

impl<'a> RigJob<'a> {
    /// The job's event.
    #[must_use]
    pub fn event(self) -> &'a Event {
        &self.0.event
    }

    /// The attempt number, starting at 1.
    #[must_use]
    pub fn attempt(self) -> u32 {
        self.0.attempt
    }

    /// Whether the job belongs to a replay, with or without effects.
    #[must_use]
    pub fn is_replay(self) -> bool {
        self.0.replay().is_some()
    }

    pub(crate) fn replay(self) -> Option<&'a Replay> {
        self.0.replay()
    }

    /// `false` for the job of a replay that was started without `--allow-effects`.
    #[must_use]
    pub fn has_effects(self) -> bool {
        self.0.has_effects()
    }

    /// See [`is_repeatable`].
    #[must_use]
    pub fn is_repeatable(self) -> bool {
        is_repeatable(self.event())
    }

    /// See [`Job::fire`].
    ///
    /// # Errors
    /// The error to return from [`Rig::run`]: the job waits for the budget or for a stop to be lifted, or fails.
    pub async fn fire(self, worst_case: Cost) -> Result<Pulse, AttemptError> {
        self.0.fire(worst_case, self.is_repeatable()).await.map_err(|refusal| self.refused(&refusal))
    }

    /// See [`Job::fire_within_budget`].
    pub(crate) async fn fire_within_budget(self, worst_case: Cost) -> Result<Pulse, AttemptError> {
        self.0.fire_within_budget(worst_case, self.is_repeatable()).await.map_err(|refusal| self.refused(&refusal))
    }

    fn refused(self, refusal: &Refusal) -> AttemptError {
        tracing::warn!(topic = &*self.event().topic, offset = self.event().offset, %refusal, "the job may not fire");
        match refusal.retry_in {
            Some(delay) => AttemptError::postponed(delay, refusal.to_string()),
            None => JobError::failed(refusal.to_string()).into(),
        }
    }

    /// The error for a pulse that had started and did not complete. A repeatable job is retried, up to the queue's attempt
    /// limit. Any other ends with `EFFECT_UNKNOWN` and `cause`.
    #[must_use]
    pub fn interrupted(self, cause: impl std::fmt::Display) -> AttemptError {
        tracing::warn!(topic = &*self.event().topic, offset = self.event().offset, %cause, "the pulse did not complete");
        JobError::retry_later(self.attempt(), cause.to_string()).into()
    }
}

pub(super) struct RigHandler<R>(pub(super) R);

impl<R: Rig> Handler for RigHandler<R> {
    const IS_RIG: bool = true;

    fn configure(&self, settings: &mut QueueSettings) {
        settings.replays = self.0.replays();
        settings.worker.replay_safe = self.0.replay_safe();
        settings.silence = self.0.silence_hook();
    }

    async fn handle(&self, attempts: &[Attempt]) -> Result<Vec<End>, End> {
        Ok(vec![end_of(self.0.run(RigJob(attempts[0].job())).await)])
    }

    fn when_ready(&self) -> impl Future<Output = ()> + Send {
        self.0.ready()
    }
}
