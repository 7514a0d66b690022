//! The bus traits that the run loop depends on, and their SDK implementations. Tests use a scripted bus.

use std::{convert::Infallible, sync::Arc, time::Duration};

use arqon_proto::{limits, wire};
use arqon_sdk::{
    Client, Error, Event, HookGuard, Job, NewEvent, Replay, Replays, SilenceHook, Worker, WorkerOptions,
    heartbeat::Heartbeat,
};
use futures_util::future::BoxFuture;
use tokio::{runtime::Handle, sync::watch};

use super::{
    Batching, instance_of, metrics::Metrics, options::RunOptions, reporter::JobReporter,
    tasks::complete_through_outages,
};
use crate::ConfigError;

/// Maximum redelivery delay of a job.
const DELAY_MAX: Duration = Duration::from_millis(limits::NACK_DELAY_MS_MAX as u64);
/// A shorter wait for the operator is not reported to the bus.
const NOT_READY_DELAY: Duration = Duration::from_millis(500);

/// The queue that jobs are leased from.
pub(crate) trait Queue: Send + 'static {
    type Lease: Lease;

    /// The most jobs that the operator gets in one call.
    fn batch_size(&self) -> u32 {
        1
    }

    /// Prepares to lease jobs. Fails if the bus would reject the lease requests.
    fn open(&mut self) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Waits for the next batch, which is never empty.
    fn next(&mut self) -> impl Future<Output = Result<Vec<Self::Lease>, Error>> + Send;

    /// Stops leasing until `next` is called, and returns prefetched jobs to the queue.
    fn pause(&mut self);

    /// Reports to the bus that the operator is not ready, until the future is dropped.
    fn report_not_ready(&mut self) -> impl Future<Output = Infallible> + Send {
        std::future::pending()
    }

    /// Resolves once the queue has been dropped and all its jobs have been returned to the bus.
    fn released(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// A leased job. Dropping it returns the job to the queue.
pub(crate) trait Lease: Send + Sync + 'static {
    fn job(&self) -> &Event;
    fn attempt(&self) -> u32;

    /// The replay to which the job belongs.
    fn replay(&self) -> Option<&Replay> {
        None
    }

    /// What [`JobReporter::current`] returns in the job's handler.
    fn current_reporter(&self) -> JobReporter {
        JobReporter::default()
    }

    /// Resolves when the lease is lost, so another worker may hold the job.
    fn lost(&self) -> impl Future<Output = ()> + Send;

    /// Publishes the result with the lease token and acknowledges the job. Succeeds if a result is already stored.
    fn complete(&self, results_topic: &str, result: NewEvent) -> impl Future<Output = Result<(), Error>> + Send;

    /// Nacks the job after a failed attempt. It is redelivered after `delay` at the earliest.
    fn nack(&self, delay: Duration, reason: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns the job before work on it has started. It is redelivered after `delay` at the earliest.
    fn postpone(&self, delay: Duration) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Bus operations other than leasing.
pub(crate) trait Bus: Send + Sync + 'static {
    /// The heartbeat that keeps the operator registered.
    fn heartbeat(&self) -> Arc<Heartbeat>;

    /// See [`Client::wait_for_pulses`].
    fn wait_for_pulses(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Fails when the topic does not exist or may not be used.
    fn check_topic(&self, topic: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Fails when the token lacks a permission for leasing the jobs of `topic` or publishing their results.
    fn check_worker(&self, _topic: &str, _group: &str) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }
}

/// `Bus` implemented with the SDK.
pub(crate) struct SdkBus {
    client: Client,
}

impl SdkBus {
    pub(crate) fn new(client: &Client) -> Self {
        Self { client: client.clone() }
    }
}

impl Bus for SdkBus {
    async fn wait_for_pulses(&self) {
        self.client.wait_for_pulses().await;
    }

    fn heartbeat(&self) -> Arc<Heartbeat> {
        self.client.heartbeat()
    }

    async fn check_topic(&self, topic: &str) -> Result<(), Error> {
        self.client.describe_topic(topic).await.map(|_| ())
    }

    async fn check_worker(&self, topic: &str, group: &str) -> Result<(), Error> {
        self.client.check_worker(topic, group).await
    }
}

/// `Queue` implemented with the SDK. An SDK worker prefetches jobs for as long as it exists, so one is kept only while
/// jobs are wanted.
pub(crate) struct SdkQueue {
    client: Client,
    topic: String,
    options: WorkerOptions,
    batching: Batching,
    replays: Replays,
    metrics: Metrics,
    limits: wire::ResourceLimits,
    worker: Option<Worker>,
    /// This queue holds one receiver, as does each worker that is still stopping.
    users: (watch::Sender<()>, watch::Receiver<()>),
}

impl SdkQueue {
    /// Gives `registration` an instance name if it has none. That name ties leases to this process, not to its replicas.
    pub(crate) fn new(
        client: &Client,
        registration: &mut wire::OperatorRegistration,
        options: &RunOptions,
        batching: Batching,
        replays: Replays,
        replay_safe: bool,
    ) -> Result<Self, ConfigError> {
        options.check()?;
        if registration.instance.is_empty() {
            registration.instance = instance_of(&registration.operator_id);
        }
        let worker = WorkerOptions {
            group: options.group.clone(),
            worker: registration.instance.clone(),
            operator_id: Some(registration.operator_id.clone()),
            parallelism: batching.job_count(options.parallelism)? as usize,
            lease: options.lease,
            replay_safe,
            ..WorkerOptions::default()
        };
        Ok(Self {
            client: client.clone(),
            topic: options.jobs_topic.clone(),
            options: worker,
            batching,
            replays,
            metrics: options.metrics.clone(),
            limits: registration.resource_limits.unwrap_or_default(),
            worker: None,
            users: watch::channel(()),
        })
    }

    pub(super) async fn set_silence_hook(&self, hook: Option<SilenceHook>) -> Result<Option<HookGuard>, Error> {
        let Some(hook) = hook else { return Ok(None) };
        self.client.set_silence_hook(&self.topic, &self.options, self.replays, hook).await.map(Some)
    }

    async fn worker(&mut self) -> Result<&mut Worker, Error> {
        let mut worker = match self.worker.take() {
            Some(worker) => worker,
            None => {
                let worker = self.client.replay_worker(&self.topic, self.options.clone(), self.replays).await?;
                worker.check_operator_limits(self.limits.max_runs, self.limits.max_energy_joules);
                self.metrics.set_approval(worker.approval());
                worker
            }
        };
        worker.isolate_without_timeout();
        Ok(self.worker.insert(worker))
    }
}

impl Queue for SdkQueue {
    type Lease = Job;

    async fn open(&mut self) -> Result<(), Error> {
        self.worker().await.map(drop)
    }

    fn batch_size(&self) -> u32 {
        self.batching.size
    }

    async fn next(&mut self) -> Result<Vec<Job>, Error> {
        let Batching { size, linger } = self.batching;
        let leased = self.worker().await?.next_batch_or_outage(size as usize, linger).await;
        if leased.as_ref().is_err_and(|error| !error.is_transient()) {
            self.pause();
        }
        // No other code holds the worker, so nothing else can have stopped it.
        leased?.ok_or(Error::Closed)
    }

    async fn report_not_ready(&mut self) -> Infallible {
        tokio::time::sleep(NOT_READY_DELAY).await;
        self.client.report_not_ready(&self.topic, &self.options, "its device or service is unavailable").await
    }

    fn pause(&mut self) {
        let (Some(mut worker), Ok(runtime)) = (self.worker.take(), Handle::try_current()) else { return };
        let user = self.users.1.clone();
        runtime.spawn(async move {
            worker.stop(Duration::MAX).await;
            drop(user);
        });
    }

    fn released(&self) -> BoxFuture<'static, ()> {
        let users = self.users.0.clone();
        Box::pin(async move { users.closed().await })
    }
}

impl Drop for SdkQueue {
    fn drop(&mut self) {
        self.pause();
    }
}

impl Lease for Job {
    fn job(&self) -> &Event {
        &self.event
    }

    fn attempt(&self) -> u32 {
        self.attempt
    }

    fn replay(&self) -> Option<&Replay> {
        Job::replay(self)
    }

    fn current_reporter(&self) -> JobReporter {
        JobReporter(Some(self.reporter()))
    }

    async fn lost(&self) {
        Job::lost(self).await;
    }

    async fn complete(&self, results_topic: &str, result: NewEvent) -> Result<(), Error> {
        complete_through_outages(self, results_topic, result).await.map(|_| ())
    }

    async fn nack(&self, delay: Duration, reason: &str) -> Result<(), Error> {
        self.retry(delay.min(DELAY_MAX), reason).await
    }

    async fn postpone(&self, delay: Duration) -> Result<(), Error> {
        Job::postpone(self, delay.min(DELAY_MAX)).await
    }
}
