//! One attempt of a job, and the ways in which it ends.
//!
//! | the bus answers a result with | what follows |
//! |---|---|
//! | an outage, or `OVERLOADED` | the result is sent again, so that finished work is not repeated |
//! | a rejection by a limit, schema or policy | a failed result that says so |
//! | a request to try later | the job is postponed |
//! | a missing permission or topic | the executor stops |

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Outcome, limits::NACK_DELAY_MS_MAX};
use futures_util::future::OptionFuture;
use tokio::{
    sync::{Mutex as AsyncMutex, watch},
    task::coop::unconstrained,
    time::{sleep, timeout},
};

use super::{Interrupt, Queue, Stage, drain::LAST_REQUESTS_TIMEOUT, is_fatal, is_rejection, results};
use crate::{
    error::{Error, timed_out},
    event::NewEvent,
    worker::{
        STOPPED,
        job::{Completed, Job},
        steps::Steps,
    },
};

/// The pause before a result is sent again.
const RESEND_DELAY: Duration = Duration::from_millis(250);
/// How long an attempt without a timeout waits for the steps that its code has left running.
const RUNNING_STEP_TIMEOUT: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_millis(NACK_DELAY_MS_MAX as u64);

/// How user code has ended an attempt. Delays are capped at 24 hours.
#[derive(Clone, Debug)]
pub enum End {
    /// The job's result, which may itself report a failure.
    Result(NewEvent),
    /// The job fails with this message, and is not retried.
    Failed(String),
    /// The attempt fails. After the queue's last attempt, the job is dead-lettered.
    Retry {
        /// By default the queue's backoff.
        delay: Option<Duration>,
        /// Kept with the job.
        reason: String,
    },
    /// The job is not at fault, and returns to its queue for this long without using an attempt.
    Postponed(Duration),
    /// The job returns to the head of its queue without using an attempt, and no other is leased in its place.
    Unavailable {
        /// For how long.
        pause: Duration,
        /// What the jobs that wait show meanwhile.
        reason: Option<String>,
    },
    /// A timeout fails the job. A stop uses no attempt, unless jobs run at most once.
    Interrupted(Interrupt),
}

/// What has become of a job.
#[derive(Clone, Debug)]
pub enum Ended {
    /// Its result is stored. See [`Attempt::outcome`].
    Stored {
        /// Set if the bus has rejected the result, and this error was stored instead.
        rejection: Option<String>,
    },
    /// It already had a result.
    Duplicate,
    /// It is done, and its queue has no results.
    Acknowledged,
    /// It has used an attempt.
    Retried {
        /// The time until its next one.
        delay: Duration,
        /// There is none, so it is dead-lettered.
        is_last: bool,
    },
    /// It has returned to its queue without using an attempt.
    Postponed,
    /// It was cancelled, its lease was lost, or this attempt had already ended.
    Lost,
    /// The bus has not confirmed the end. The job runs again, at the latest when its lease expires.
    Unsettled(Error),
}

/// One attempt of a job. The job is held until all clones are dropped, and the attempt fails if none has ended it.
#[derive(Clone)]
pub struct Attempt(Arc<Shared>);

struct Shared {
    job: Job,
    queue: Queue,
    result: AsyncMutex<ResultState>,
    calls: Mutex<Option<String>>,
    has_ended: AtomicBool,
    /// The executor has requeued the job while its code was running.
    is_revoked: AtomicBool,
    /// The drain waits until this is dropped.
    open: Mutex<Option<watch::Receiver<()>>>,
}

#[derive(Default)]
struct ResultState {
    /// The first result that was sent. It may have been written, so no other result may replace it.
    sent: Option<NewEvent>,
    stored: Option<Completed>,
}

impl Attempt {
    pub(super) fn new(job: Job, queue: &Queue) -> Self {
        Self(Arc::new(Shared {
            job,
            queue: queue.clone(),
            result: AsyncMutex::default(),
            calls: Mutex::default(),
            has_ended: false.into(),
            is_revoked: false.into(),
            open: Mutex::new(Some(queue.0.open.subscribe())),
        }))
    }

    /// For the job's event, reports and pulses. Settle it only through [`Attempt::end`].
    #[must_use]
    pub fn job(&self) -> &Job {
        &self.0.job
    }

    /// Whether the job was cancelled, or another worker may have it now.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.is_revoked.load(SeqCst) || self.0.job.is_lost()
    }

    /// The outcome of the result that this attempt has stored.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        let state = self.0.result.try_lock().ok()?;
        state.stored.as_ref().filter(|stored| !stored.duplicate).and(state.sent.as_ref()).map(results::outcome_of)
    }

    /// Sets the side calls that the result lists, if the queue [records them](super::QueueSettings::records_calls).
    pub fn set_calls(&self, header: String) {
        *self.0.calls.lock() = Some(header);
    }

    /// Stores the result while user code still runs. If the outcome of an earlier call is unknown, it sends that result
    /// again instead. After one is stored, others are duplicates.
    ///
    /// # Errors
    /// As [`Job::complete`].
    pub async fn publish(&self, result: NewEvent) -> Result<Completed, Error> {
        if self.has_ended() {
            return Err(Error::LeaseLost);
        }
        self.store(&mut Some(result)).await
    }

    /// Ends the attempt, and waits for the bus: through outages, but only briefly once the drain is over.
    pub async fn end(&self, end: End) -> Ended {
        if self.0.has_ended.swap(true, SeqCst) { Ended::Lost } else { self.settle_in_time(end).await }
    }

    /// Like [`Attempt::end`], but returns at once. Attempts that end at about the same time share their requests.
    pub fn end_in_background(&self, end: End) {
        if !self.0.has_ended.swap(true, SeqCst) {
            self.0.queue.0.background.add(self.clone(), end, self.0.queue.hold_requeue());
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.has_ended.load(SeqCst)
    }

    /// Lets the drain end although user code still has this attempt.
    pub(super) fn abandon(&self) {
        self.0.open.lock().take();
    }

    /// Settles the job of a call that has timed out. In a batch any job may be the cause, so only the attempt fails.
    pub(super) async fn time_out(&self, is_batched: bool) {
        if self.has_ended() {
            return;
        }
        tracing::error!(job = ?self.0.job, "handler timed out; failing its job");
        if is_batched && self.0.result.lock().await.sent.is_none() {
            self.0.is_revoked.store(true, SeqCst);
            let reason = format!("{} for its batch", self.timeout_message());
            self.end(End::Retry { delay: Some(Duration::ZERO), reason }).await;
        } else if let Err(error) = self.store(&mut Some(self.failure(&self.timeout_message()))).await {
            tracing::warn!(%error, "cannot publish the result of a timed-out job");
        }
    }

    fn timeout_message(&self) -> String {
        let limit = self.0.queue.0.settings.handler_of(&self.0.job.event).timeout.unwrap_or_default();
        format!("the handler did not end within {} s", limit.as_secs_f64())
    }

    fn failure(&self, message: &str) -> NewEvent {
        results::failure(&self.0.queue.0.settings, &self.0.job.event, message)
    }

    pub(super) async fn settle_in_time(&self, end: End) -> Ended {
        let late = async {
            self.0.queue.reached(Stage::Overdue).await;
            sleep(LAST_REQUESTS_TIMEOUT).await;
        };
        let settled = tokio::select! {
            biased;
            settled = self.settle(end) => settled,
            () = late => Err(timed_out("settling the job", "the broker did not respond")),
        };
        match settled {
            Ok(ended) => ended,
            Err(Error::LeaseLost) => Ended::Lost,
            Err(error) => {
                tracing::warn!(job = ?self.0.job, %error, "cannot settle the job; it will be retried");
                if is_fatal(&error) {
                    self.0.queue.fail(error.clone());
                }
                Ended::Unsettled(error)
            }
        }
    }

    /// Waits for the steps that user code has left running, and applies a failure of a step that it may have caught.
    async fn after_steps(&self, steps: &Steps, end: End) -> End {
        if matches!(end, End::Interrupted(_)) {
            return end;
        }
        let limit = self.0.queue.0.settings.handler_of(&self.0.job.event).timeout.unwrap_or(RUNNING_STEP_TIMEOUT);
        tokio::select! {
            _ = timeout(limit, steps.effects_stored()) => {}
            () = self.0.job.lost() => {}
        }
        steps.failure().map_or(end, |reason| End::Failed(reason.to_owned()))
    }

    async fn settle(&self, mut end: End) -> Result<Ended, Error> {
        if let Some(steps) = self.0.job.used_steps() {
            end = Box::pin(self.after_steps(steps, end)).await;
        }
        let result = match end {
            End::Result(result) => result,
            End::Failed(message) => self.failure(&message),
            End::Interrupted(Interrupt::TimedOut) => self.failure(&self.timeout_message()),
            // Dropping the job unlocks its key.
            End::Interrupted(Interrupt::Lost) => return Ok(Ended::Lost),
            End::Interrupted(Interrupt::Stopped) if self.0.job.runs_at_most_once() => {
                return Box::pin(self.retry(Some(Duration::ZERO), STOPPED)).await;
            }
            End::Interrupted(Interrupt::Stopped) => return Box::pin(self.postpone(Duration::ZERO)).await,
            End::Retry { delay, reason } => return Box::pin(self.retry(delay, &reason)).await,
            End::Postponed(delay) => return Box::pin(self.postpone(delay)).await,
            End::Unavailable { pause, reason } => return Box::pin(self.wait_out(pause, reason)).await,
        };
        if self.0.queue.results_topic().is_empty() && self.0.job.replay().is_none() {
            return Box::pin(self.0.job.ack()).await.map(|()| Ended::Acknowledged);
        }
        self.conclude(result).await
    }

    async fn retry(&self, delay: Option<Duration>, reason: &str) -> Result<Ended, Error> {
        let Shared { job, queue, .. } = &*self.0;
        let backoff = queue.0.settings.handler_of(&job.event).backoff;
        let delay = delay.or_else(|| backoff.map(|backoff| backoff.delay(job.attempt)));
        let delay = delay.unwrap_or_else(|| Job::pause_after(job.attempt)).min(DELAY_MAX);
        job.retry(delay, reason).await?;
        Ok(Ended::Retried { delay, is_last: job.is_last_attempt })
    }

    async fn postpone(&self, delay: Duration) -> Result<Ended, Error> {
        self.0.job.postpone(delay.min(DELAY_MAX)).await.map(|()| Ended::Postponed)
    }

    /// The returned job keeps its slot in the worker for as long as this takes.
    async fn wait_out(&self, pause: Duration, reason: Option<String>) -> Result<Ended, Error> {
        let postponed = self.postpone(Duration::ZERO).await;
        tokio::select! {
            () = sleep(pause) => {}
            () = self.0.queue.reached(Stage::Draining) => {}
            Some(never) = OptionFuture::from(reason.map(|reason| self.0.job.report_not_ready(reason))) => match never {},
        }
        postponed
    }

    async fn conclude(&self, result: NewEvent) -> Result<Ended, Error> {
        let mut result = Some(result);
        let mut rejection = None;
        loop {
            let error = match self.store(&mut result).await {
                Ok(completed) if completed.duplicate => return Ok(Ended::Duplicate),
                Ok(_) => return Ok(Ended::Stored { rejection }),
                Err(error) => error,
            };
            if is_rejection(&error) && rejection.is_none() {
                // The error's text may quote the payload.
                tracing::error!(job = ?self.0.job, code = error.code_name(), "the result was rejected; failing its job");
                let message = format!("the result was rejected: {error}");
                result = Some(self.failure(&message));
                rejection = Some(message);
            } else if error.is_transient() {
                tracing::warn!(job = ?self.0.job, %error, "cannot publish the result; retrying");
                sleep(RESEND_DELAY).await;
            } else if let Some(delay) = error.retry_after() {
                tracing::warn!(job = ?self.0.job, %error, "cannot publish the result; the job is postponed");
                return Box::pin(self.postpone(delay)).await;
            } else {
                if matches!(error, Error::LeaseLost) {
                    tracing::warn!(job = ?self.0.job, "result discarded: the lease is lost");
                }
                return Err(error);
            }
        }
    }

    /// Takes `result` and writes it, unless an earlier one must be sent again.
    async fn store(&self, result: &mut Option<NewEvent>) -> Result<Completed, Error> {
        // One task stores hundreds of results at a time, which exceeds its budget.
        let mut state = unconstrained(self.0.result.lock()).await;
        if let Some(stored) = &state.stored {
            return Ok(Completed { duplicate: true, ..stored.clone() });
        }
        if state.sent.is_none() {
            state.sent = result.take().map(|result| self.with_defaults(result));
        }
        let sent = state.sent.clone().ok_or_else(|| Error::invalid("result", "was refused"))?;
        let outcome = self.0.job.complete(self.0.queue.results_topic(), sent).await;
        match &outcome {
            Ok(completed) => state.stored = Some(completed.clone()),
            Err(error) if is_rejection(error) => state.sent = None,
            Err(_) => {}
        }
        outcome
    }

    fn with_defaults(&self, result: NewEvent) -> NewEvent {
        let settings = &self.0.queue.0.settings;
        let result = results::with_defaults(result, &self.0.job, settings);
        if settings.records_calls { results::with_calls(result, self.0.calls.lock().as_deref()) } else { result }
    }
}
