//! The operator that forwards jobs to an external service, and how it handles each outcome.
//!
//! | the worker | the job |
//! |---|---|
//! | responds | gets its result |
//! | reports overload or failure (`outages`) | is requeued without using an attempt; leasing pauses for a while |
//! | rejects the credential (`rejections`) | is requeued without using an attempt, unless other jobs are accepted |
//! | refuses the job, or sends an invalid or oversized response | gets a result with `error` |
//! | is unreachable after all retries | is requeued without using an attempt; leasing pauses until the worker is back |
//! | closes the connection before responding | the same, with no immediate retry; uses an attempt if it is the cause |
//!
//! On an exclusive queue, `rig` overrides this for a request that may have been sent.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::{Event, Job, NewEvent, Replay, Replays};
use tokio::time::{Instant, sleep};

use super::{
    config::ShimConfig,
    delivery::Delivery,
    message::check_schema,
    outages::{InFlight, OutageTracker, RetryDecision, TransientFailure},
    rejections::{Decision, Rejections, Request},
};
use crate::{AttemptError, ConfigError, Error, JobError, Metrics, Operator, RigKeys};

const PROBE_PAUSE_MIN: Duration = Duration::from_millis(100);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of times the delay doubles after the worker is lost.
const DOUBLING_COUNT_MAX: u32 = 5;
/// The warning about a rejected credential is repeated this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A failed call to the worker.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No connection could be made: the worker has not seen the job.
    #[error("the worker cannot be reached: {0}")]
    Unreachable(String),
    /// The connection closed before the response was complete.
    #[error("the worker closed the connection: {0}")]
    Lost(String),
    /// A transient failure: the job was not done, but may succeed later.
    #[error("{reason}")]
    Transient {
        /// The kind of failure.
        failure: TransientFailure,
        /// For the log and the dead letter.
        reason: String,
        /// The retry delay that the worker requested, if any.
        retry_delay: Option<Duration>,
    },
    /// The worker or a proxy rejects the shim's credential, or forbids this job.
    #[error("{0}")]
    Rejected(String),
    /// The job failed permanently.
    #[error("{0}")]
    Failed(String),
}

impl CallError {
    pub(crate) fn reason(&self) -> &str {
        let (Self::Unreachable(reason)
        | Self::Lost(reason)
        | Self::Transient { reason, .. }
        | Self::Rejected(reason)
        | Self::Failed(reason)) = self;
        reason
    }
}

impl From<JobError> for CallError {
    fn from(error: JobError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A service that does the work of an operator.
pub trait Worker: Sized + Send + Sync + 'static {
    /// The shim's configuration type.
    type Config: AsRef<ShimConfig> + std::fmt::Debug + Send;
    /// A job encoded for the service.
    type Request: Send + Sync;
    /// The protocol name, such as `HTTP`.
    const PROTOCOL: &'static str;

    /// Creates the worker client from `config`. Reads files, but opens no connection.
    ///
    /// # Errors
    /// Names the first invalid key.
    fn new(config: &Self::Config) -> Result<Self, Error>;

    /// Lowers the size limit of responses to `size_max`.
    fn limit_responses(&mut self, size_max: usize);

    /// Prepares for an exclusive queue, where only pulses and the hook may reach the device.
    ///
    /// # Errors
    /// The client cannot be built.
    fn set_exclusive(&mut self) -> Result<(), Error>;

    /// Configures [`Worker::silence`], without calling it.
    ///
    /// # Errors
    /// Names the first invalid key.
    fn set_hook(&mut self, keys: &RigKeys) -> impl Future<Output = Result<(), ConfigError>> + Send;

    /// Makes the call that switches the device off.
    ///
    /// # Errors
    /// Anything but a clear success.
    fn silence(&self) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Checks at startup that the configuration matches the worker. An unreachable worker is not an error.
    ///
    /// # Errors
    /// The configuration does not match.
    fn check(&self) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Checks whether the worker can take jobs.
    ///
    /// # Errors
    /// The reason it cannot.
    fn probe(&self) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Like `probe`, but called before each job. Contacts the worker only if the last check is stale.
    ///
    /// # Errors
    /// As `probe`.
    fn check_health(&self) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Builds the request for `job`.
    ///
    /// # Errors
    /// The job cannot be encoded for the worker.
    fn request(
        &self,
        job: &Event,
        attempt: u32,
        replay: Option<&Replay>,
    ) -> impl Future<Output = Result<Self::Request, AttemptError>> + Send;

    /// Sends `request` and converts the response to the result of `job`. A pulse has a `delivery`, and its caller
    /// applies the timeout.
    ///
    /// # Errors
    /// The call produced no result.
    fn call(
        &self,
        job: &Event,
        request: &Self::Request,
        delivery: Option<&Delivery>,
    ) -> impl Future<Output = Result<NewEvent, CallError>> + Send;
}

/// A job that the outage and credential trackers have let through.
pub(super) struct Admission<'a> {
    in_flight: InFlight<'a>,
    sent: Request,
}

/// The operator in front of one worker.
pub(crate) struct ShimOperator<W> {
    pub(crate) worker: W,
    job_schema: String,
    retries: u32,
    down_delay: Duration,
    /// The worker was unreachable, or has not been contacted yet.
    down: AtomicBool,
    pub(crate) outages: OutageTracker,
    rejections: Mutex<Rejections>,
    warned_at: Mutex<Option<Instant>>,
    pub(crate) metrics: Metrics,
    replays: Replays,
    replay_safe: bool,
}

impl<W: Worker> ShimOperator<W> {
    pub(crate) fn new(config: &W::Config) -> Result<Self, Error> {
        let worker = W::new(config)?;
        let config = config.as_ref();
        Ok(Self {
            worker,
            job_schema: config.job_schema(),
            retries: config.retries,
            down_delay: Duration::from_millis(u64::from(config.down_delay_ms)),
            down: AtomicBool::new(true),
            outages: OutageTracker::default(),
            rejections: Mutex::default(),
            warned_at: Mutex::default(),
            metrics: Metrics::new(),
            replays: config.replays(),
            replay_safe: config.replay_safe,
        })
    }

    async fn forward(&self, job: &Event, attempt: u32, replay: Option<&Replay>) -> Result<NewEvent, AttemptError> {
        let (request, admission) = self.admit(job, attempt, replay).await?;
        let outcome = self.call(job, &request).await;
        self.conclude(job, attempt, admission, outcome)
    }

    /// Builds the request for `job`, if it may be sent now.
    pub(super) async fn admit(
        &self,
        job: &Event,
        attempt: u32,
        replay: Option<&Replay>,
    ) -> Result<(W::Request, Admission<'_>), AttemptError> {
        check_schema(job, &self.job_schema)?;
        if let Err(reason) = self.worker.check_health().await {
            self.mark_worker_down(&reason);
            return Err(AttemptError::postponed(self.down_delay, reason));
        }
        let request = self.worker.request(job, attempt, replay).await?;
        let postponed = |delay| AttemptError::postponed(delay, "the shim is backing off after worker failures");
        let in_flight = self.outages.admit(job.id, Instant::now()).map_err(postponed)?;
        let admitted = self.rejections.lock().admit(job.id, Instant::now());
        let sent =
            admitted.map_err(|delay| AttemptError::postponed(delay, "the worker rejects the shim's credential"))?;
        Ok((request, Admission { in_flight, sent }))
    }

    /// Records the `outcome` of a call, and decides what happens to its job.
    pub(super) fn conclude(
        &self,
        job: &Event,
        attempt: u32,
        Admission { in_flight, sent }: Admission<'_>,
        outcome: Result<NewEvent, CallError>,
    ) -> Result<NewEvent, AttemptError> {
        match outcome {
            Ok(result) => {
                self.accepted(sent, true);
                in_flight.record_response(Instant::now());
                Ok(result)
            }
            Err(CallError::Rejected(reason)) => Err(self.rejected(job, sent, reason)),
            Err(CallError::Failed(message)) => {
                self.accepted(sent, false);
                in_flight.record_response(Instant::now());
                Err(JobError::Failed(message).into())
            }
            Err(CallError::Transient { failure, reason, retry_delay }) => {
                match in_flight.record_failure(failure, retry_delay, Instant::now()) {
                    RetryDecision::Postpone(delay) => Err(AttemptError::postponed(delay, reason)),
                    RetryDecision::UseAttempt => {
                        Err(JobError::retry(retry_delay.unwrap_or(Job::pause_after(attempt)), reason).into())
                    }
                }
            }
            Err(error @ CallError::Unreachable(_)) => {
                let reason = error.to_string();
                self.mark_worker_down(&reason);
                Err(AttemptError::postponed(self.down_delay, reason))
            }
            Err(error @ CallError::Lost(_)) => {
                let reason = error.to_string();
                self.mark_worker_down(&reason);
                // The worker died, because of this job or a concurrent one.
                match in_flight.record_failure(TransientFailure::Down, None, Instant::now()) {
                    RetryDecision::Postpone(delay) => Err(AttemptError::postponed(delay.max(self.down_delay), reason)),
                    RetryDecision::UseAttempt => {
                        let delay =
                            self.down_delay.saturating_mul(1 << attempt.saturating_sub(1).min(DOUBLING_COUNT_MAX));
                        Err(JobError::retry(delay, reason).into())
                    }
                }
            }
        }
    }

    /// Calls the worker, and retries with backoff if the connection cannot be established.
    async fn call(&self, job: &Event, request: &W::Request) -> Result<NewEvent, CallError> {
        let mut pause = RETRY_PAUSE_MIN;
        let mut retries = self.retries;
        loop {
            match self.worker.call(job, request, None).await {
                Err(CallError::Unreachable(_)) if retries > 0 => {
                    retries -= 1;
                    sleep(pause).await;
                    pause = (pause * 2).min(RETRY_PAUSE_MAX);
                }
                other => return other,
            }
        }
    }

    fn accepted(&self, request: Request, is_success: bool) {
        let mut rejections = self.rejections.lock();
        rejections.accepted(request, is_success);
        self.report_credential(None);
    }

    fn rejected(&self, job: &Event, request: Request, reason: String) -> AttemptError {
        self.metrics.count_credential_rejection();
        let mut rejections = self.rejections.lock();
        let decision = rejections.rejected(request, Instant::now());
        self.report_credential(rejections.is_outage().then_some(&reason));
        match decision {
            Decision::Wait(delay) => AttemptError::postponed(delay, reason),
            Decision::Fail => {
                let topic = &*job.topic;
                let partition = job.partition;
                let offset = job.offset;
                tracing::warn!(topic, partition, offset, "job failed: the worker rejects it but accepts other jobs");
                JobError::Failed(reason).into()
            }
        }
    }

    /// Updates readiness, metrics and the log. `rejection` is why the credential is bad, or `None` if it is good.
    fn report_credential(&self, rejection: Option<&str>) {
        self.metrics.set_credential_rejected(rejection.is_some());
        let mut warned_at = self.warned_at.lock();
        match rejection {
            Some(reason) if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                *warned_at = Some(Instant::now());
                // The rest is the worker's own text, which may quote the credential or the job.
                let reason = reason.split_once(": ").map_or(reason, |(status, _)| status);
                tracing::warn!(
                    reason,
                    "the worker rejects the shim's credential; jobs wait and keep their attempts. Renew the \
                     credential, or list the status in final_statuses if it concerns single jobs"
                );
            }
            None if warned_at.take().is_some() => tracing::info!("the worker accepts the shim's credential again"),
            _ => {}
        }
    }

    /// How long no jobs should be leased.
    fn pause(&self) -> Option<Duration> {
        let now = Instant::now();
        self.outages.backoff(now).max(self.rejections.lock().pause(now))
    }

    fn mark_worker_down(&self, reason: &str) {
        if !self.down.swap(true, Ordering::Relaxed) {
            tracing::warn!(reason, "the worker is unavailable; leasing is paused until it recovers");
        }
    }
}

impl<W: Worker> Operator for ShimOperator<W> {
    async fn run(&self, job: &Event, attempt: u32) -> Result<NewEvent, JobError> {
        self.forward(job, attempt, None).await.map_err(JobError::from)
    }

    fn replays(&self) -> Replays {
        self.replays
    }

    /// `dispatch` decides, and its error names the configuration key.
    fn replay_safe(&self) -> bool {
        true
    }

    async fn dispatch(&self, job: &Event, attempt: u32, replay: Option<&Replay>) -> Result<NewEvent, AttemptError> {
        if !self.replay_safe && replay.is_some_and(|replay| !replay.effects) {
            let reason = "the worker may have external side effects, which this replay does not allow; set replay_safe = \
                          true in the shim's configuration if it has none, or use `arqon replay start --allow-effects`";
            return Ok(crate::replay_refusal(job, reason));
        }
        self.forward(job, attempt, replay).await
    }

    async fn ready(&self) {
        while let Some(backoff) = self.pause() {
            sleep(backoff).await;
        }
        let mut pause = PROBE_PAUSE_MIN;
        let mut last_reason = String::new();
        while self.down.load(Ordering::Relaxed) {
            match self.worker.probe().await {
                Ok(()) => {
                    self.down.store(false, Ordering::Relaxed);
                    tracing::info!("the worker is reachable");
                    if !self.rejections.lock().is_outage() {
                        self.report_credential(None);
                    }
                }
                Err(error) => {
                    let reason = error.reason();
                    if matches!(error, CallError::Rejected(_)) {
                        self.metrics.count_credential_rejection();
                        self.report_credential(Some(reason));
                    } else if reason != last_reason {
                        tracing::info!(reason, "waiting for the worker");
                        reason.clone_into(&mut last_reason);
                    }
                    sleep(pause).await;
                    pause = (pause * 2).min(PROBE_PAUSE_MAX);
                }
            }
        }
    }
}
