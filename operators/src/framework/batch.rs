//! Operators that process several jobs in one call.

use std::time::Duration;

use arqon_sdk::{
    Event, Job, NewEvent, Replay, Replays,
    executor::{Attempt, End, QueueSettings},
};

use super::{
    JobError, JobReporter,
    handler::{Handler, end_of},
};
use crate::ConfigError;

/// Maximum number of jobs in all concurrent batches, which is the SDK's limit for one worker.
const JOB_COUNT_MAX: u32 = 10_000;

/// What [`BatchOperator::run`] returns: the outcome of each job, in order, or the failure of the whole batch.
pub type BatchResults = Result<Vec<Result<NewEvent, JobError>>, JobError>;

/// An operator that processes jobs in batches, as for GPU inference. Run it with [`crate::run_batches`].
///
/// ```
/// use arqon_operators::{BatchJob, BatchOperator, BatchResults};
/// use arqon_sdk::NewEvent;
///
/// struct Upper;
///
/// impl BatchOperator for Upper {
///     async fn run(&self, jobs: &[BatchJob<'_>]) -> BatchResults {
///         Ok(jobs.iter().map(|job| Ok(NewEvent::new(job.event().payload.to_ascii_uppercase()))).collect())
///     }
/// }
/// ```
pub trait BatchOperator: Send + Sync + 'static {
    /// Produces one result or error for each of `jobs`, with the defaults of [`crate::Operator::run`].
    ///
    /// # Errors
    /// If it fails, panics or returns the wrong number of results, it is called again with each job alone, within the
    /// same attempt. The failure of a call with one job is that job's.
    fn run(&self, jobs: &[BatchJob<'_>]) -> impl Future<Output = BatchResults> + Send;

    /// How long one call of [`BatchOperator::run`] may take. After that it is dropped, and counts as failed. By default
    /// there is no limit.
    fn job_timeout(&self) -> Option<Duration> {
        None
    }

    /// Whether this version also takes replay jobs. By default it does if it is replay-safe. A batch has either live
    /// jobs or those of one replay.
    fn replays(&self) -> Replays {
        if self.replay_safe() { Replays::Also } else { Replays::No }
    }

    /// See [`crate::Operator::replay_safe`].
    fn replay_safe(&self) -> bool {
        false
    }
}

/// How batches are formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    pub(super) size: u32,
    pub(super) linger: Duration,
}

impl Batching {
    pub(super) const SINGLE: Self = Self::new(1, Duration::ZERO);

    /// Batches of up to `size` jobs, or those that arrive within `linger` after the first.
    #[must_use]
    pub const fn new(size: u32, linger: Duration) -> Self {
        Self { size, linger }
    }

    /// Checks that one worker may hold `parallelism` full batches.
    pub(super) fn check(self, parallelism: u32) -> Result<(), ConfigError> {
        let size = self.size;
        let size_max = JOB_COUNT_MAX / parallelism.max(1);
        if !(1..=size_max).contains(&size) {
            let reason = format!("is {size}, must be 1 to {size_max} with a parallelism of {parallelism}");
            return Err(ConfigError::new("batch_size", reason));
        }
        Ok(())
    }
}

/// A job that a [`BatchOperator`] works on.
#[derive(Clone, Copy, Debug)]
pub struct BatchJob<'a>(&'a Job);

impl<'a> BatchJob<'a> {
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

    /// The replay that the job belongs to, or `None` for a live job.
    #[must_use]
    pub fn replay(self) -> Option<&'a Replay> {
        self.0.replay()
    }

    /// For the job's progress and log.
    #[must_use]
    pub fn reporter(self) -> JobReporter {
        JobReporter(Some(self.0.reporter()))
    }
}

pub(super) struct BatchHandler<O>(pub(super) O);

impl<O: BatchOperator> Handler for BatchHandler<O> {
    fn configure(&self, settings: &mut QueueSettings) {
        settings.replays = self.0.replays();
        settings.worker.replay_safe = self.0.replay_safe();
        settings.handler.timeout = self.0.job_timeout();
    }

    async fn handle(&self, attempts: &[Attempt]) -> Result<Vec<End>, End> {
        let jobs: Vec<_> = attempts.iter().map(|attempt| BatchJob(attempt.job())).collect();
        let results = self.0.run(&jobs).await.map_err(|error| end_of(Err(error)))?;
        let count = jobs.len();
        if results.len() != count {
            return Err(End::Failed(format!("the operator returned {} results for {count} jobs", results.len())));
        }
        Ok(results.into_iter().map(end_of).collect())
    }
}
