//! The [`Operator`] trait, which turns a job into a result, and its error types.

use std::time::Duration;

use arqon_proto::provenance::REPLAY_REFUSED_HEADER;
use arqon_sdk::{Event, Job, NewEvent, Replay, Replays};

use super::failed_result;

/// Does the work of one operator type.
///
/// ```
/// use arqon_operators::{JobError, Operator};
/// use arqon_sdk::{Event, NewEvent};
///
/// struct Upper;
///
/// impl Operator for Upper {
///     async fn run(&self, job: &Event, _attempt: u32) -> Result<NewEvent, JobError> {
///         let text = std::str::from_utf8(&job.payload).map_err(|_| JobError::failed("payload is not UTF-8"))?;
///         Ok(NewEvent::new(text.to_uppercase()))
///     }
/// }
/// ```
pub trait Operator: Send + Sync + 'static {
    /// Produces the result of `job`. `attempt` starts at 1. Empty fields of the result get defaults: the schema from
    /// the options, the key and trace context from the job. Its id and type are always overwritten.
    ///
    /// The lease is renewed for as long as this runs. The future is dropped if the lease is lost or the process stops.
    /// It runs on the async runtime, so use `spawn_blocking` for long computations. A panic fails the job.
    ///
    /// # Errors
    /// [`JobError`] says whether the job failed permanently or should be retried.
    fn run(&self, job: &Event, attempt: u32) -> impl Future<Output = Result<NewEvent, JobError>> + Send;

    /// How long one attempt may take. After that its future is dropped, which ends its `Subprocess`es, and the job fails.
    /// By default there is no limit.
    fn job_timeout(&self) -> Option<Duration> {
        None
    }

    /// Whether this version also takes replay jobs, which are past jobs run again. By default it does if it is
    /// [replay-safe](Operator::replay_safe).
    fn replays(&self) -> Replays {
        if self.replay_safe() { Replays::Also } else { Replays::No }
    }

    /// Whether a replay job has no external side effects, such as email or payments, unless its replay allows them. By
    /// default it may have some, so the jobs of a replay without `--allow-effects` fail without reaching the operator.
    fn replay_safe(&self) -> bool {
        false
    }

    /// Like [`Operator::run`], for a replay job. A [replay-safe](Operator::replay_safe) operator must have no external
    /// side effects unless [`Replay::effects`] is set. By default the job is handled like a live job.
    ///
    /// # Errors
    /// As [`Operator::run`].
    fn run_replay(
        &self,
        job: &Event,
        attempt: u32,
        _replay: &Replay,
    ) -> impl Future<Output = Result<NewEvent, JobError>> + Send {
        self.run(job, attempt)
    }

    /// Called by the run loop for every job. Dispatches to [`Operator::run`], or to [`Operator::run_replay`] for a
    /// replay job. Override it to postpone jobs when a dependency, such as a backend service, cannot start them.
    ///
    /// # Errors
    /// As [`Operator::run`], or [`AttemptError::Postponed`].
    fn dispatch(
        &self,
        job: &Event,
        attempt: u32,
        replay: Option<&Replay>,
    ) -> impl Future<Output = Result<NewEvent, AttemptError>> + Send {
        async move {
            match replay {
                Some(replay) => Ok(self.run_replay(job, attempt, replay).await?),
                None => Ok(self.run(job, attempt).await?),
            }
        }
    }

    /// Resolves when the operator can take a job. No job is leased until then. By default it is always ready.
    fn ready(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// The result of a job that failed. The default is [`failed_result`].
    fn failed(&self, job: &Event, message: &str) -> NewEvent {
        failed_result(job, message)
    }
}

/// The result of a replayed job that is not run, because of its side effects. A pipeline replay then uses the recorded one.
#[must_use]
pub fn replay_refusal(job: &Event, reason: &str) -> NewEvent {
    failed_result(job, reason).outcome(arqon_sdk::Outcome::Failed).header(REPLAY_REFUSED_HEADER, "unsafe")
}

/// A job failure, either permanent or retryable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// Permanent failure. A failed result is published and the job is acknowledged.
    #[error("{0}")]
    Failed(String),
    /// Retryable failure. The job returns to its queue until it reaches the topic's attempt limit.
    #[error("{reason}")]
    Retry {
        /// Minimum time before redelivery.
        delay: Duration,
        /// Written to the log, and to the dead letter if this was the last attempt.
        reason: String,
    },
}

impl JobError {
    /// A permanent failure.
    #[must_use]
    pub fn failed(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }

    /// A retry with exponential backoff: about 1 s, 2 s, 4 s, up to a minute.
    #[must_use]
    pub fn retry_later(attempt: u32, reason: impl Into<String>) -> Self {
        Self::retry(Job::pause_after(attempt), reason)
    }

    /// A retry after `delay`.
    #[must_use]
    pub fn retry(delay: Duration, reason: impl Into<String>) -> Self {
        Self::Retry { delay, reason: reason.into() }
    }
}

/// The error of [`Operator::dispatch`]: the attempt failed, or the job was postponed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AttemptError {
    /// The attempt failed.
    #[error(transparent)]
    Ended(#[from] JobError),
    /// Work could not start, for a reason unrelated to the job. It is requeued without using an attempt.
    #[error("{reason}")]
    Postponed {
        /// Minimum time before redelivery.
        delay: Duration,
        /// Written to the log.
        reason: String,
    },
}

impl AttemptError {
    /// Requeues the job without using an attempt, for redelivery after `delay` at the earliest.
    #[must_use]
    pub fn postponed(delay: Duration, reason: impl Into<String>) -> Self {
        Self::Postponed { delay, reason: reason.into() }
    }
}

impl From<AttemptError> for JobError {
    fn from(attempt_error: AttemptError) -> Self {
        match attempt_error {
            AttemptError::Ended(error) => error,
            AttemptError::Postponed { delay, reason } => Self::Retry { delay, reason },
        }
    }
}

/// As [`Event::result_id`].
#[must_use]
pub fn result_id(job: &Event, group: &str) -> [u8; 16] {
    job.result_id(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(payload: &str) -> Event {
        Event {
            id: [7; 16],
            topic: "a.jobs".into(),
            tenant_id: "acme".into(),
            offset: 4,
            key: "k".into(),
            payload: payload.to_owned().into(),
            ..Event::default()
        }
    }

    #[test]
    fn result_ids_are_stable_across_attempts_and_unique_per_job() {
        let first = job("{}");
        assert_eq!(result_id(&first, "g"), result_id(&job("other payload"), "g"));
        let mut ids = vec![result_id(&first, "g"), result_id(&first, "h")];
        for change in [
            |job: &mut Event| job.offset = 5,
            |job: &mut Event| job.partition = 1,
            |job: &mut Event| job.topic = "b.jobs".into(),
            |job: &mut Event| job.tenant_id = "other".into(),
        ] {
            let mut other = job("{}");
            change(&mut other);
            ids.push(result_id(&other, "g"));
        }
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 6);
        assert_eq!(ids[0][6] >> 4, 8, "the UUID's version");
    }
}
