//! What the run loop calls: an [`Operator`], a batch operator or a rig.

use arqon_sdk::{
    Event, NewEvent,
    executor::{Attempt, End, QueueSettings},
};

use super::{AttemptError, JobError, Operator, failed_result};

pub(super) trait Handler: Send + Sync + 'static {
    /// Whether it confirms emergency stops.
    const IS_RIG: bool = false;

    /// Adds what the operator declares about itself.
    fn configure(&self, settings: &mut QueueSettings);

    /// One end for each attempt, or the failure of the whole call. Only a batch operator gets several attempts.
    fn handle(&self, attempts: &[Attempt]) -> impl Future<Output = Result<Vec<End>, End>> + Send;

    /// See [`Operator::ready`].
    fn when_ready(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// See [`Operator::failed`].
    fn failure(&self, job: &Event, message: &str) -> NewEvent {
        failed_result(job, message)
    }
}

impl<O: Operator> Handler for O {
    fn configure(&self, settings: &mut QueueSettings) {
        settings.replays = self.replays();
        settings.worker.replay_safe = self.replay_safe();
        settings.handler.timeout = self.job_timeout();
    }

    async fn handle(&self, attempts: &[Attempt]) -> Result<Vec<End>, End> {
        let job = attempts[0].job();
        Ok(vec![end_of(self.dispatch(&job.event, job.attempt, job.replay()).await)])
    }

    fn when_ready(&self) -> impl Future<Output = ()> + Send {
        self.ready()
    }

    fn failure(&self, job: &Event, message: &str) -> NewEvent {
        self.failed(job, message)
    }
}

/// The end of an attempt for which the operator has returned `outcome`.
pub(super) fn end_of(outcome: Result<NewEvent, impl Into<AttemptError>>) -> End {
    match outcome.map_err(Into::into).inspect_err(|error| tracing::debug!(?error, "the operator returned an error")) {
        Ok(result) => End::Result(result),
        Err(AttemptError::Ended(JobError::Failed(message))) => End::Failed(message),
        Err(AttemptError::Ended(JobError::Retry { delay, reason })) => End::Retry { delay: Some(delay), reason },
        Err(AttemptError::Postponed { delay, .. }) => End::Postponed(delay),
    }
}
