//! The run loop: register, lease, run, publish, acknowledge, deregister.

use std::{pin::pin, sync::Arc, time::Duration};

use arqon_proto::wire::{self, ErrorCode};
use arqon_sdk::{VersionPin, heartbeat::Registered};
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    sync::watch,
    task::JoinError,
    time::{Instant, sleep, timeout},
};

use super::{
    bus::{Bus, Lease, Queue},
    handler::Handler,
    job::{is_fatal, run_jobs},
    options::{RunOptions, check_registration},
    registration::register,
    tasks::{Stop, Task, TaskSource, run_tasks},
};
use crate::Error;

/// Timeout for deregistering, so that an unreachable bus does not delay shutdown.
const DEREGISTER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Minimum interval between registrations when the bus does not know the operator.
const REGISTRATION_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// [`super::run`], generic over the bus.
pub(crate) async fn run_on<B: Bus, Q: Queue, O: Handler<Q::Lease>>(
    bus: B,
    queue: Q,
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    check_registration(&registration)?;
    let mut version_pin = VersionPin::default();
    if !registration.app.is_empty() {
        registration.app_queues =
            vec![wire::AppQueue { topic: options.jobs_topic.clone(), group: options.group.clone() }];
        version_pin = VersionPin::new(&format!("{}@{}", registration.app, registration.version));
    }
    let job_count_max = options.parallelism * queue.batch_size();
    registration.resource_limits.get_or_insert_default().max_parallel_jobs = job_count_max;
    let mut shutdown = pin!(shutdown.fuse());

    let bus = Arc::new(bus);
    let operator = Arc::new(operator);
    let options = Arc::new(options);
    let start = async {
        bus.check_topic(&options.jobs_topic).await?;
        bus.check_worker(&options.jobs_topic, &options.group).await?;
        bus.check_topic(&options.results_topic).await?;
        register(bus.heartbeat(), registration, options.metrics.clone()).await
    };
    let registered = tokio::select! {
        () = &mut shutdown => return Ok(()),
        started = start => Arc::new(started?),
    };

    let released = queue.released();
    let leasing = Leasing {
        queue,
        bus: bus.clone(),
        operator: operator.clone(),
        registered: registered.clone(),
        options: options.clone(),
        pause: PAUSE_MIN,
        registered_at: Instant::now(),
    };
    let batches = stream::unfold(leasing, |mut leasing| async move { Some((leasing.next().await, leasing)) }).boxed();
    let parallelism = options.parallelism as usize;
    let drain = options.drain;
    let signals = shutdown.into_stream().map(|()| Stop::End);
    let result = run_tasks(&mut Batches { batches, operator, options, version_pin }, parallelism, drain, signals).await;
    // Deregistering counts open leases as failed attempts, so unstarted jobs must be returned first.
    let _is_released = timeout(DEREGISTER_TIMEOUT, released).await;
    bus.wait_for_pulses().await;
    match timeout(DEREGISTER_TIMEOUT, registered.leave()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot deregister the operator"),
        Err(_) => tracing::warn!("timed out deregistering the operator"),
    }
    Ok(result?)
}

/// An operator's source of tasks.
struct Batches<L, O> {
    /// A stream keeps the pending lease request alive when [`TaskSource::next`] is cancelled.
    batches: BoxStream<'static, Result<Vec<L>, arqon_sdk::Error>>,
    operator: Arc<O>,
    options: Arc<RunOptions>,
    version_pin: VersionPin,
}

type Ended = Result<(), arqon_sdk::Error>;

impl<L: Lease, O: Handler<L>> TaskSource<Ended, arqon_sdk::Error> for Batches<L, O> {
    async fn next(&mut self, stop: watch::Receiver<Stop>) -> Result<Option<Task<Ended>>, arqon_sdk::Error> {
        let batch = self.batches.next().await.transpose()?;
        Ok(batch.map(|leases| {
            let jobs = run_jobs(self.operator.clone(), self.options.clone(), leases, stop);
            self.version_pin.clone().run(jobs).boxed()
        }))
    }

    fn ended(&mut self, output: Result<Ended, JoinError>) -> Ended {
        output.unwrap_or_else(|error| {
            tracing::error!(%error, "a job's task died; the job is redelivered when its lease expires");
            Ok(())
        })
    }

    fn close(&mut self) -> Task<()> {
        self.batches = stream::empty().boxed();
        self.options.metrics.set_leasing(false);
        Box::pin(async {})
    }
}

/// Leases jobs and recovers from lease errors.
struct Leasing<B, Q, O> {
    bus: Arc<B>,
    queue: Q,
    operator: Arc<O>,
    registered: Arc<Registered>,
    options: Arc<RunOptions>,
    pause: Duration,
    registered_at: Instant,
}

impl<B: Bus, Q: Queue, O: Handler<Q::Lease>> Leasing<B, Q, O> {
    /// The next batch, once the operator is ready for one.
    async fn next(&mut self) -> Result<Vec<Q::Lease>, arqon_sdk::Error> {
        loop {
            {
                let mut ready = pin!(self.operator.when_ready());
                if ready.as_mut().now_or_never().is_none() {
                    self.options.metrics.set_leasing(false);
                    self.queue.pause();
                    tokio::select! {
                        () = ready => {}
                        never = self.queue.report_not_ready() => match never {},
                    }
                }
            }
            let leased = async {
                self.queue.open().await?;
                self.options.metrics.set_leasing(true);
                self.queue.next().await
            };
            match leased.await {
                Ok(batch) => {
                    self.pause = PAUSE_MIN;
                    return Ok(batch);
                }
                Err(error) => {
                    self.options.metrics.set_leasing(false);
                    self.recover(error).await?;
                }
            }
        }
    }

    /// Prepares for a retry, or returns the error if it is permanent.
    async fn recover(&mut self, error: arqon_sdk::Error) -> Result<(), arqon_sdk::Error> {
        if is_fatal(&error)
            || matches!(error, arqon_sdk::Error::Invalid { .. })
            || error.code() == Some(ErrorCode::ValidationError)
        {
            return Err(error);
        }
        if error.code() == Some(ErrorCode::TargetNotFound) {
            self.register_again(error).await?;
        } else {
            tracing::warn!(topic = self.options.jobs_topic, %error, "cannot lease jobs; retrying");
        }
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }

    /// Handles a not-found error. A missing topic is permanent. Otherwise the operator is unknown, because it missed
    /// heartbeats or the bus has not read its registration yet.
    async fn register_again(&mut self, error: arqon_sdk::Error) -> Result<(), arqon_sdk::Error> {
        match self.bus.check_topic(&self.options.jobs_topic).await {
            Err(unknown) if unknown.code() == Some(ErrorCode::TargetNotFound) => return Err(unknown),
            Err(_) => return Ok(()),
            Ok(()) => {}
        }
        if self.registered_at.elapsed() < REGISTRATION_PAUSE {
            return Ok(());
        }
        tracing::info!(%error, "registering again");
        self.registered_at = Instant::now();
        match self.registered.register().await {
            Err(error) if is_fatal(&error) => Err(error),
            // Retried on the next rejection, or by the heartbeat.
            _ => Ok(()),
        }
    }
}
