//! Operators that process several jobs in one call.
//!
//! The run loop still handles each job on its own. The jobs of a batch share one future, which calls the operator and
//! runs for as long as any of them waits for it.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{Error, Event, Job, NewEvent, Replay, Replays};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::{
    AttemptError, JobError, JobReporter,
    bus::{Lease, Queue, SdkQueue},
    failed_result,
    handler::Handler,
    job::catch_panic,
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

    /// Whether this version also takes replay jobs. By default it takes none. A batch has either live jobs or those of
    /// one replay.
    fn replays(&self) -> Replays {
        Replays::No
    }
}

/// How batches are formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    size: u32,
    linger: Duration,
}

impl Batching {
    /// Batches of up to `size` jobs, or those that arrive within `linger` after the first.
    #[must_use]
    pub const fn new(size: u32, linger: Duration) -> Self {
        Self { size, linger }
    }

    /// The number of jobs in `parallelism` full batches.
    pub(super) fn job_count(self, parallelism: u32) -> Result<u32, ConfigError> {
        let (size, size_max) = (self.size, JOB_COUNT_MAX / parallelism.max(1));
        if !(1..=size_max).contains(&size) {
            let reason = format!("is {size}, must be 1 to {size_max} with a parallelism of {parallelism}");
            return Err(ConfigError::new("batch_size", reason));
        }
        Ok(size * parallelism)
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

struct Batch {
    jobs: Arc<[Job]>,
    results: Shared<BoxFuture<'static, Arc<BatchResults>>>,
    /// Held while one job of a failed batch runs alone.
    retrying: Mutex<()>,
    _permit: OwnedSemaphorePermit,
}

/// The lease of one job of a batch.
pub(super) struct Member {
    batch: Arc<Batch>,
    index: usize,
}

impl Member {
    fn leased(&self) -> &Job {
        &self.batch.jobs[self.index]
    }
}

impl Lease for Member {
    fn job(&self) -> &Event {
        &self.leased().event
    }

    fn attempt(&self) -> u32 {
        self.leased().attempt
    }

    async fn lost(&self) {
        self.leased().lost().await;
    }

    async fn complete(&self, results_topic: &str, result: NewEvent) -> Result<(), Error> {
        Lease::complete(self.leased(), results_topic, result).await
    }

    async fn nack(&self, delay: Duration, reason: &str) -> Result<(), Error> {
        Lease::nack(self.leased(), delay, reason).await
    }

    async fn postpone(&self, delay: Duration) -> Result<(), Error> {
        Lease::postpone(self.leased(), delay).await
    }
}

/// Leases batches, and returns their jobs one at a time.
pub(super) struct BatchQueue<O> {
    queue: SdkQueue,
    operator: Arc<O>,
    batching: Batching,
    /// One permit for each concurrent batch.
    permits: Arc<Semaphore>,
    /// The rest of the latest batch, in reverse order.
    members: Vec<Member>,
}

impl<O> BatchQueue<O> {
    pub(super) fn new(queue: SdkQueue, operator: Arc<O>, batching: Batching, parallelism: u32) -> Self {
        Self { queue, operator, batching, permits: Arc::new(Semaphore::new(parallelism as usize)), members: Vec::new() }
    }
}

impl<O: BatchOperator> Queue for BatchQueue<O> {
    type Lease = Member;

    fn batch_size(&self) -> u32 {
        self.batching.size
    }

    async fn open(&mut self) -> Result<(), Error> {
        self.queue.open().await
    }

    async fn next(&mut self) -> Result<Member, Error> {
        if let Some(member) = self.members.pop() {
            return Ok(member);
        }
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| Error::Closed)?;
        let jobs: Arc<[Job]> = self.queue.next_batch(self.batching.size as usize, self.batching.linger).await?.into();
        let (operator, called) = (self.operator.clone(), jobs.clone());
        let results = async move { Arc::new(call(&*operator, &called).await) }.boxed().shared();
        let batch = Arc::new(Batch { jobs, results, retrying: Mutex::new(()), _permit: permit });
        self.members = (1..batch.jobs.len()).rev().map(|index| Member { batch: batch.clone(), index }).collect();
        Ok(Member { batch, index: 0 })
    }

    fn pause(&mut self) {
        self.queue.pause();
    }

    fn released(&self) -> BoxFuture<'static, ()> {
        self.queue.released()
    }
}

/// Calls the operator. On success there is exactly one result for each job.
async fn call(operator: &impl BatchOperator, jobs: &[Job]) -> BatchResults {
    let (batch, count): (Vec<_>, _) = (jobs.iter().map(BatchJob).collect(), jobs.len());
    let results = catch_panic(&jobs[0].event, async { operator.run(&batch).await }).await.and_then(|results| {
        if results.len() == count {
            return Ok(results);
        }
        Err(JobError::failed(format!("the operator returned {} results for {count} jobs", results.len())))
    });
    if let Err(error) = &results
        && count > 1
    {
        tracing::warn!(topic = &*jobs[0].event.topic, count, "a batch failed; running its jobs one at a time");
        tracing::debug!(%error, "the batch's error");
    }
    results
}

pub(super) struct BatchHandler<O>(pub(super) Arc<O>);

impl<O: BatchOperator> Handler<Member> for BatchHandler<O> {
    async fn handle(&self, member: &Member) -> Result<NewEvent, AttemptError> {
        let Member { batch, index } = member;
        match &*batch.results.clone().await {
            Ok(results) => Ok(results[*index].clone()?),
            Err(error) if batch.jobs.len() == 1 => Err(error.clone().into()),
            Err(_) => {
                let _retrying = batch.retrying.lock().await;
                Ok(call(&*self.0, &batch.jobs[*index..=*index]).await?.remove(0)?)
            }
        }
    }

    async fn when_ready(&self) {}

    fn failure(&self, job: &Event, message: &str) -> NewEvent {
        failed_result(job, message)
    }
}
