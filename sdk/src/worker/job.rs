//! One leased job, to be settled exactly once.

use std::{
    borrow::Borrow,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::{limits, wire};
use bytes::Bytes;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::{sync::oneshot, task::coop::unconstrained, time::timeout};
use uuid::Uuid;
use wire::ErrorCode;

use super::{
    leases::Grant,
    next_jobs::SlotTransfer,
    orphans,
    pulse::{Cost, Pulse, Refusal},
    reporter::{Reporter, truncated},
    result_queue::{Completion, QueuedResult, Stored},
    settlement::{SettleRequest, Settlement},
    shared::Shared,
    steps::{Lease, Steps},
};
use crate::{
    error::{Error, invalid_name},
    event::{Event, NewEvent},
    job_scope::JobScope,
    jobs::handle::JobOutcome,
};

/// Backoff after the first failed attempt. Doubles with each attempt.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum retry backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Returns a job that the application never started.
const UNSTARTED: Settlement = Settlement::Unstarted { delay_ms: 0 };
/// The header for vendor-specific W3C trace data.
const TRACESTATE: &str = "tracestate";
/// Timeout for finding out which attempt's result was stored.
const RESULT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest reason that is kept, in bytes.
const REASON_SIZE_MAX: usize = 1 << 10;

/// A job leased to this worker. The lease is renewed until the value is dropped. Dropping a job without settling it
/// (completing, acking, failing or returning it) counts as a failed attempt, as with [`Job::fail`].
pub struct Job {
    /// The job itself.
    pub event: Event,
    /// The attempt number, starting at 1. Only deliveries that reached application code count.
    pub attempt: u32,
    /// Whether the queue allows no further attempt, so that a retry dead-letters the job.
    pub is_last_attempt: bool,
    token: Bytes,
    grant: Arc<Grant>,
    /// The index of this job's lease in the grant.
    index: u32,
    shared: Arc<Shared>,
    /// After this time the job is no longer passed to the application.
    pub(crate) expires_at: Option<tokio::time::Instant>,
    /// When the application got the job.
    delivered_at: Option<tokio::time::Instant>,
    /// Created by the first report, so that other jobs do not pay for it.
    reporter: OnceLock<Reporter>,
    /// Created on first use, too.
    steps: OnceLock<Steps>,
    /// Set if the request that completed this job has leased more.
    transfer: OnceLock<Arc<SlotTransfer>>,
}

/// The replay that a reprocessed historical job belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Its name and number.
    pub id: String,
    /// The topic that receives the results, overriding the one the worker passes.
    pub results_topic: String,
    /// Whether external side effects, such as payments, email or hardware, are allowed.
    pub effects: bool,
}

impl Replay {
    /// The scope in which its jobs are handled.
    #[must_use]
    pub fn scope(&self) -> JobScope {
        if self.effects { JobScope::ReplayWithEffects } else { JobScope::ReplayWithoutEffects }
    }

    pub(crate) fn new(lease: wire::ReplayLease) -> Self {
        Self { id: lease.id, results_topic: lease.results_topic, effects: lease.effects }
    }
}

/// The outcome of completing a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completed {
    /// Offset of the stored result in the job's partition of the results topic, if known.
    pub offset: Option<u64>,
    /// Whether a result from another attempt or a cancellation was already stored. If so, this one was not written.
    pub duplicate: bool,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event = &self.event;
        write!(f, "Job({}/{}@{} attempt {})", event.topic, event.partition, event.offset, self.attempt)
    }
}

impl Job {
    /// Takes one of the worker's job slots.
    pub(crate) fn new(
        event: Event,
        lease: wire::Lease,
        grant: Arc<Grant>,
        index: u32,
        shared: Arc<Shared>,
        expires_at: Option<tokio::time::Instant>,
    ) -> Self {
        let attempt = if lease.begun > 0 { lease.begun } else { lease.attempt };
        let token = lease.token;
        let reporter = OnceLock::new();
        Self {
            event,
            attempt,
            is_last_attempt: lease.last,
            token,
            grant,
            index,
            shared,
            expires_at,
            delivered_at: None,
            reporter,
            steps: OnceLock::new(),
            transfer: OnceLock::new(),
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn runs_at_most_once(&self) -> bool {
        self.shared.runs_at_most_once
    }

    /// Records that the application gets the job now.
    pub(crate) fn mark_delivered(&mut self, now: tokio::time::Instant) {
        self.grant.mark_delivered(self.index);
        self.delivered_at = Some(now);
    }

    /// The job's grant, and the index of its lease in it.
    pub(crate) fn lease(&self) -> (&Arc<Grant>, u32) {
        (&self.grant, self.index)
    }

    /// Whether the leader knows that the job has started.
    pub(crate) fn is_started(&self) -> bool {
        self.grant.is_started(self.index) && !self.is_lost()
    }

    /// The delivery count, including this delivery. Unlike [`Job::attempt`], it is never the same for two workers,
    /// because it also counts deliveries to a worker that exited before starting the job.
    #[must_use]
    pub fn delivery(&self) -> u32 {
        self.grant.reference(self.index).attempt
    }

    /// The replay that the job belongs to, or `None` for a live job.
    #[must_use]
    pub fn replay(&self) -> Option<&Replay> {
        self.grant.replay.as_ref()
    }

    /// The token of the lease, which goes with the job's result.
    #[must_use]
    pub fn lease_token(&self) -> &Bytes {
        &self.token
    }

    /// Whether the lease is lost: the job was cancelled, or another worker may have it now.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.grant.is_lost(self.index)
    }

    /// Resolves when the job is cancelled or its lease is lost; in an exclusive queue, also when the lease could not be
    /// renewed and is about to end. Use it in a `select!` with long-running work. After a
    /// cancellation, later jobs with the same key wait until this one is settled or dropped.
    pub async fn lost(&self) {
        self.grant.wait_lost(self.index).await;
    }

    /// Reports that `done` of `total` steps are finished, for `arqon job show`. See [`Reporter::progress`].
    pub fn progress(&self, done: u64, total: u64, message: &str) {
        self.own_reporter().progress(done, total, message);
    }

    /// Appends `text` to this attempt's log, for `arqon job logs`. See [`Reporter::log`].
    pub fn log(&self, text: &str) {
        self.own_reporter().log(text);
    }

    /// Sends an item to the job's readers. See [`Reporter::item`].
    ///
    /// # Errors
    /// As [`Reporter::item`].
    pub fn item(&self, json: &[u8]) -> Result<(), Error> {
        self.own_reporter().item(json)
    }

    /// The result of a job that has yielded items. See [`Reporter::items_result`].
    #[must_use]
    pub fn items_result(&self) -> NewEvent {
        self.own_reporter().items_result()
    }

    /// A handle with [`Job::progress`] and [`Job::log`], for other threads and tasks. Settling the job first sends
    /// what has been reported, waiting up to 3 s.
    #[must_use]
    pub fn reporter(&self) -> Reporter {
        self.own_reporter().clone()
    }

    fn own_reporter(&self) -> &Reporter {
        self.reporter.get_or_init(|| Reporter::new(self.shared.reports.clone(), self.grant.clone(), self.index))
    }

    fn unflushed_reporter(&self) -> Option<&Reporter> {
        self.reporter.get().filter(|reporter| !reporter.is_flushed())
    }

    /// Records steps and checkpoints, from which the job's next attempt resumes and its replays run.
    #[must_use]
    pub fn steps(&self) -> &Steps {
        self.steps.get_or_init(|| {
            let job = Event { payload: Bytes::new(), ..self.event.clone() };
            let lease =
                Lease { session: self.shared.session.clone(), grant: self.grant.clone(), index: self.index, job };
            Steps::new(lease, self.delivered_at.unwrap_or_else(tokio::time::Instant::now))
        })
    }

    pub(crate) fn used_steps(&self) -> Option<&Steps> {
        self.steps.get()
    }

    /// Whether the job may have external side effects: it is live, or its replay allows them.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        self.replay().is_none_or(|replay| replay.effects)
    }

    /// The scope for its handler: in `job.scope().run(handler)`, a replayed job cannot write to the bus by accident.
    #[must_use]
    pub fn scope(&self) -> JobScope {
        self.replay().map_or(JobScope::Live, Replay::scope)
    }

    /// Records in the log that the job is about to use the hardware, and reserves `worst_case` from the queue's budget.
    /// Needs an exclusive queue and [`crate::WorkerOptions::operator_id`]. A job may fire several times, one after the
    /// other.
    ///
    /// From here on, a job that is not `repeatable` is never delivered again. If it gets no result, the Spine ends it
    /// with the error `EFFECT_UNKNOWN`.
    ///
    /// ```no_run
    /// # async fn sweep() {}
    /// # fn silence() {}
    /// # async fn example(job: arqon_sdk::Job) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::{Cost, NewEvent};
    /// let pulse = match job.fire(Cost { joules: 2.0, ..Cost::default() }, false).await {
    ///     Ok(pulse) => pulse,
    ///     Err(refusal) => match refusal.retry_in {
    ///         Some(delay) => return job.postpone(delay).await,
    ///         None => return job.fail(refusal.to_string()).await,
    ///     },
    /// };
    /// tokio::select! {
    ///     () = sweep() => pulse.finish(Cost { joules: 1.4, ..Cost::default() }),
    ///     interruption = pulse.signal().interrupted() => {
    ///         silence();
    ///         pulse.confirm_silent();
    ///         return job.fail(interruption.to_string()).await;
    ///     }
    /// }
    /// job.finish(NewEvent::new("{}")).await.map(drop)
    /// # }
    /// ```
    ///
    /// # Errors
    /// The [`Refusal`] says whether the job should wait or fail.
    pub async fn fire(&self, worst_case: Cost, repeatable: bool) -> Result<Pulse, Refusal> {
        Pulse::begin(&self.shared, &self.grant, worst_case, repeatable).await
    }

    /// Like [`Job::fire`], for a job whose time is only an upper limit: if that exceeds the whole budget, it reserves the
    /// time that is left instead of failing, and is interrupted after that.
    ///
    /// # Errors
    /// As [`Job::fire`].
    pub async fn fire_within_budget(&self, mut worst_case: Cost, repeatable: bool) -> Result<Pulse, Refusal> {
        let rig = self.shared.silencer().read_rig().await?;
        if let Some(limit) = rig.budget.and_then(|budget| budget.microseconds)
            && worst_case.time > Duration::from_micros(limit)
        {
            // A time of zero would mean no timeout.
            let left = limit.saturating_sub(rig.spent.unwrap_or_default().microseconds).max(1);
            worst_case.time = Duration::from_micros(left);
        }
        self.fire(worst_case, repeatable).await
    }

    /// Writes the result to the job's partition of `results_topic` and acknowledges the job. If the worker of a busy
    /// queue is already waiting for its next job, this call asks for it too, and may return up to 50 ms later.
    ///
    /// If an earlier attempt already stored a result, that result is kept and the job is done. A replayed job's result
    /// goes to the replay's results topic. The broker sets the result's cause. A result without a trace context
    /// inherits the job's `traceparent` and `tracestate` header. Use [`NewEvent::outcome`] to state whether the job
    /// succeeded; otherwise that is inferred from the payload. If the queue allows large payloads, a payload above the
    /// size limit is stored as an artifact.
    ///
    /// # Errors
    /// If the result exceeds a limit or the write fails, the job stays leased and can be completed with another result.
    /// [`Error::LeaseLost`] if it was already settled. `AUTHORIZATION_DENIED` if the token lacks a permission for the
    /// result, or lacked one for an artifact before a failed result: the worker stops, and no attempt is consumed.
    #[expect(clippy::manual_async_fn, reason = "the future of an `async fn` holds a second copy of each argument")]
    pub fn complete(
        &self,
        results_topic: &str,
        mut result: NewEvent,
    ) -> impl Future<Output = Result<Completed, Error>> {
        // A worker may hold thousands of these futures, so the steps that few jobs need are boxed.
        async move {
            if self.grant.has_ended(self.index) {
                return Err(Error::LeaseLost);
            }
            let results_topic = self.replay().map_or(results_topic, |replay| &replay.results_topic);
            if results_topic.is_empty() || results_topic != self.shared.results_topic {
                arqon_proto::check_topic(results_topic).map_err(invalid_name)?;
            }
            let mut outcome = self.prepare_result(&mut result)?;
            let run_time = self.delivered_at.map(|at| at.elapsed()).unwrap_or_default();
            if result.is_large() || self.grant.exclusive.is_some() || self.unflushed_reporter().is_some() {
                Box::pin(self.send_before_result(&mut result, &mut outcome)).await?;
            }
            let queued = self.queue_result(results_topic, &result, outcome, run_time)?;
            match queued.stored().await {
                Ok(Stored { offset, is_settled, transfer }) => {
                    transfer.into_iter().for_each(|transfer| _ = self.transfer.set(transfer));
                    if is_settled {
                        self.grant.end(self.index);
                    } else {
                        Box::pin(self.ack_stored()).await;
                    }
                    Ok(Completed { offset: Some(offset), duplicate: false })
                }
                Err(error) => Box::pin(self.on_result_refused(&result, error)).await,
            }
        }
    }

    /// Gives a result its id and trace context, and returns the outcome for its stamp.
    fn prepare_result(&self, result: &mut NewEvent) -> Result<wire::Outcome, Error> {
        result.id.get_or_insert_with(|| Uuid::now_v7().into_bytes());
        let outcome = result.take_outcome()?;
        if outcome == wire::Outcome::Failed
            && let Some(denied) = self.shared.denial.explains_failure()
        {
            return Err(denied);
        }
        if let Some(steps) = self.used_steps() {
            steps.mark(result);
        }
        inherit_trace(&self.event, result);
        Ok(outcome)
    }

    /// Sends what a reader of the result must find: its large payload, the cost of a pulse, and the job's reports.
    async fn send_before_result(&self, result: &mut NewEvent, outcome: &mut wire::Outcome) -> Result<(), Error> {
        let has_failed = !arqon_proto::Outcome::of(*outcome, &result.schema, &result.payload).is_success();
        if result.is_large() {
            // The Spine cannot infer the outcome from an artifact.
            if has_failed {
                *outcome = wire::Outcome::Failed;
            }
            *result =
                super::large_payloads::store(&self.shared.session, &self.shared.topic, std::mem::take(result)).await?;
        }
        result.checked(|_| ())?;
        if let Some(lease) = &self.grant.exclusive {
            lease.reported().await;
            lease.state().has_failed = has_failed;
        }
        if let Some(reporter) = self.unflushed_reporter() {
            reporter.flush().await;
        }
        Ok(())
    }

    fn queue_result(
        &self,
        results_topic: &str,
        result: &NewEvent,
        outcome: wire::Outcome,
        run_time: Duration,
    ) -> Result<QueuedResult, Error> {
        let completion =
            Completion { token: self.token.clone(), lease: self.grant.reference(self.index), outcome, run_time };
        result.checked(|record| {
            self.shared.results.add(results_topic, &self.grant.queue_partition, &record, completion)
        })?
    }

    async fn on_result_refused(&self, result: &NewEvent, error: Error) -> Result<Completed, Error> {
        if let Error::Server { code: ErrorCode::Duplicate | ErrorCode::LeaseLost, .. } = &error
            && let Some(link) = orphans::link_of(result).filter(|_| self.replay().is_none())
        {
            orphans::cancel_if_orphaned(&self.shared.session, &self.event, &link).await;
        }
        match error {
            Error::Server { code: ErrorCode::Duplicate, details, .. } => {
                let offset = details.duplicates.first().and_then(|known| known.offset);
                let completed = self.identify_duplicate(&result.id.unwrap_or_default(), offset).await;
                self.ack_stored().await;
                Ok(completed)
            }
            Error::Server { code: ErrorCode::LeaseLost, .. } => Err(Error::LeaseLost),
            error if error.is_denied() => Err(self.shared.denial.set(error)),
            error => Err(error),
        }
    }

    /// Acknowledges a job whose result is stored.
    async fn ack_stored(&self) {
        if !self.grant.has_ended(self.index)
            && let Err(error) = self.settle(Settlement::Ack).await
        {
            // A worker that gets the job again will find it done.
            self.grant.end(self.index);
            tracing::debug!(job = ?self, %error, "the result is stored, but the ack failed");
        }
    }

    /// Checks whether an already stored result is our own write of `id`, whose receipt was lost. If that cannot be
    /// determined quickly, it is reported as a duplicate.
    async fn identify_duplicate(&self, id: &[u8; 16], offset: Option<u64>) -> Completed {
        let Event { topic, partition, offset: job, .. } = &self.event;
        // With time 0 the handle looks up the job's original offset, which is what results refer to.
        let handle = self.shared.session.job(topic.clone(), *partition, *job, 0);
        let result = match self.replay() {
            None => timeout(RESULT_LOOKUP_TIMEOUT, handle.own_result()).await.ok(),
            Some(_) => None,
        };
        match result {
            Some(Ok(JobOutcome::Result(result))) => {
                Completed { offset: Some(result.offset), duplicate: result.id != *id }
            }
            _ => Completed { offset, duplicate: true },
        }
    }

    /// Like [`Job::complete`], using the results topic of the job's topic.
    ///
    /// # Errors
    /// Same as [`Job::complete`].
    pub fn finish(&self, result: NewEvent) -> impl Future<Output = Result<Completed, Error>> {
        self.complete(&self.shared.results_topic, result)
    }

    /// Marks the job as done without a result.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], no permission, or no response in time.
    pub async fn ack(&self) -> Result<(), Error> {
        self.settle(Settlement::Ack).await
    }

    /// Acknowledges all `jobs` in as few requests as possible. Returns those that failed, each with the error that
    /// [`Job::ack`] would return; the list is empty if all were confirmed.
    pub async fn ack_all(jobs: Vec<Self>) -> Vec<(Self, Error)> {
        let mut failed = Vec::new();
        let mut held = jobs;
        if held.iter().any(|job| job.grant.has_ended(job.index)) {
            let (over, rest): (Vec<_>, Vec<_>) = held.into_iter().partition(|job| job.grant.has_ended(job.index));
            failed = over.into_iter().map(|job| (job, Error::LeaseLost)).collect();
            held = rest;
        }
        let settling = held.chunk_by(Self::can_batch_with).map(|jobs| settle(jobs, Settlement::Ack));
        let outcomes: Vec<_> = join_all(settling).await.into_iter().flatten().collect();
        if outcomes.iter().all(Result::is_ok) {
            free(held);
            return failed;
        }
        for (job, outcome) in held.into_iter().zip(outcomes) {
            if let Err(error) = outcome {
                failed.push((job, error));
            }
        }
        failed
    }

    /// Like [`Job::ack_all`], for shared jobs. Returns the [`Job::ack`] result of each.
    pub async fn ack_each(jobs: &[Arc<Self>]) -> Vec<Result<(), Error>> {
        let has_ended = |job: &Self| job.grant.has_ended(job.index);
        let batches = jobs.chunk_by(|one, other| one.can_batch_with(other) && has_ended(one) == has_ended(other));
        let settling = batches.map(|jobs| async move {
            match has_ended(&jobs[0]) {
                true => vec![Err(Error::LeaseLost); jobs.len()],
                false => settle(jobs, Settlement::Ack).await,
            }
        });
        join_all(settling).await.into_iter().flatten().collect()
    }

    /// Whether one request may settle both.
    fn can_batch_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared) && self.grant.queue_partition == other.grant.queue_partition
    }

    /// Fails this attempt. The job is retried with exponential backoff (about 1 s, 2 s, 4 s, up to a minute). After the
    /// topic's last allowed attempt it is dead-lettered with the failure reasons. `reason` is truncated to 1 KiB.
    ///
    /// # Errors
    /// Same as [`Job::ack`].
    pub async fn fail(&self, reason: impl AsRef<str>) -> Result<(), Error> {
        self.settle(self.failed(reason.as_ref())).await
    }

    /// The default retry backoff after attempt number `attempt` fails.
    #[must_use]
    pub fn pause_after(attempt: u32) -> Duration {
        Duration::from_millis(u64::from(pause_after(attempt)))
    }

    /// Like [`Job::fail`], with an explicit retry delay of at most 24 hours.
    ///
    /// # Errors
    /// Same as [`Job::ack`], or [`Error::Invalid`] for the delay.
    pub async fn retry(&self, delay: Duration, reason: impl AsRef<str>) -> Result<(), Error> {
        self.settle(Settlement::Nack { delay_ms: delay_ms(delay)?, reason: truncate_reason(reason.as_ref()).into() })
            .await
    }

    /// Returns an unstarted job to the queue for immediate redelivery. Does not consume an attempt.
    ///
    /// # Errors
    /// Same as [`Job::ack`].
    pub async fn put_back(&self) -> Result<(), Error> {
        self.postpone(Duration::ZERO).await
    }

    /// Like [`Job::put_back`], but redelivers after `delay` (at most 24 hours). Use it when the job itself is not at
    /// fault, for example when a service it needs is busy.
    ///
    /// # Errors
    /// Same as [`Job::ack`], or [`Error::Invalid`] for the delay.
    pub async fn postpone(&self, delay: Duration) -> Result<(), Error> {
        self.settle(Settlement::Unstarted { delay_ms: delay_ms(delay)? }).await
    }

    fn failed(&self, reason: &str) -> Settlement {
        Settlement::Nack { delay_ms: pause_after(self.attempt), reason: truncate_reason(reason).into() }
    }

    /// Returns the job for redelivery after `delay` (at most 24 hours). Consumes an attempt.
    ///
    /// # Errors
    /// As [`Job::ack`], or [`Error::Invalid`] for the delay.
    pub async fn nack(&self, delay: Duration) -> Result<(), Error> {
        self.retry(delay, "").await
    }

    fn warn_if_unfired(&self) {
        if self.grant.exclusive.as_ref().is_some_and(|lease| lease.has_succeeded_unfired()) && self.has_effects() {
            let shared = &self.shared;
            shared.idle_limits.report_unfired(&shared.queue.topic, shared.silencer(), &shared.reports.runtime);
        }
    }

    async fn settle(&self, settlement: Settlement) -> Result<(), Error> {
        if self.grant.has_ended(self.index) {
            return Err(Error::LeaseLost);
        }
        if let Some(lease) = &self.grant.exclusive {
            Box::pin(lease.reported()).await;
        }
        settle(std::slice::from_ref(self), settlement).await.pop().unwrap_or(Err(Error::Closed))
    }
}

fn inherit_trace(job: &Event, result: &mut NewEvent) {
    let headers_left = limits::HEADER_COUNT_MAX.saturating_sub(result.headers.len());
    // A Kafka producer's headers may be longer.
    let fits = |value: &str| value.len() <= limits::HEADER_VALUE_SIZE_MAX;
    if job.traceparent.is_empty() || headers_left == 0 || !result.traceparent.is_empty() || !fits(&job.traceparent) {
        return;
    }
    result.traceparent.clone_from(&job.traceparent);
    let is_free = headers_left > 1 && result.headers.iter().all(|(name, _)| name != TRACESTATE);
    let state = job.headers.get(TRACESTATE).filter(|state| is_free && fits(state));
    result.headers.extend(state.map(|state| (TRACESTATE.to_owned(), state.clone())));
}

fn delay_ms(delay: Duration) -> Result<u32, Error> {
    let delay_ms = u32::try_from(delay.as_millis()).ok().filter(|delay_ms| *delay_ms <= limits::NACK_DELAY_MS_MAX);
    delay_ms.ok_or_else(|| {
        Error::invalid("delay", format!("is {} ms, the limit is {} ms", delay.as_millis(), limits::NACK_DELAY_MS_MAX))
    })
}

/// The backoff in ms after attempt number `attempt`. The jitter has only a few values, so jobs that fail together can
/// be nacked in one request and are still not all redelivered at once.
fn pause_after(attempt: u32) -> u32 {
    let pause = BACKOFF_MIN.saturating_mul(1 << attempt.saturating_sub(1).min(16)).min(BACKOFF_MAX);
    pause.as_millis() as u32 / 10 * rand::rng().random_range(8..=12)
}

fn truncate_reason(reason: &str) -> &str {
    truncated(reason, REASON_SIZE_MAX)
}

/// Settles jobs of one worker and partition, and returns the outcome of each.
async fn settle(jobs: &[impl Borrow<Job>], settlement: Settlement) -> Vec<Result<(), Error>> {
    let Some(first) = jobs.first().map(Borrow::borrow) else { return Vec::new() };
    let unflushed: Vec<_> = jobs.iter().map(Borrow::borrow).filter_map(Job::unflushed_reporter).collect();
    if !unflushed.is_empty() {
        Box::pin(join_all(unflushed.into_iter().map(Reporter::flush))).await;
    }
    if settlement == Settlement::Ack {
        // An exclusive queue leases one job at a time.
        first.warn_if_unfired();
    }
    let (reply, outcome) = oneshot::channel();
    first.shared.settle(SettleRequest {
        queue_partition: first.grant.queue_partition.clone(),
        leases: jobs.iter().map(Borrow::borrow).map(|job| job.grant.reference(job.index)).collect(),
        settlement,
        reply: Some(reply),
        releases_slots: false,
    });
    // One response wakes hundreds of these futures, often in one task. Tokio's budget would let only 128 of them proceed,
    // and the task would poll all the others in vain each time.
    let outcome = unconstrained(outcome).await.unwrap_or(Err(Error::Closed));
    let of_job = |job: &Job| {
        let outcome = match &outcome {
            Ok(lost) if lost.contains(job.grant.reference(job.index)) => Err(Error::LeaseLost),
            Ok(_) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        if matches!(outcome, Ok(()) | Err(Error::LeaseLost)) {
            job.grant.end(job.index);
        }
        outcome
    };
    jobs.iter().map(Borrow::borrow).map(of_job).collect()
}

/// Drops settled jobs and releases their slots together, so the next request can ask for that many jobs.
fn free(jobs: Vec<Job>) {
    let mut workers: Vec<(Arc<Shared>, usize)> = Vec::new();
    for job in &jobs {
        job.grant.free(job.index);
        match workers.last_mut() {
            Some((shared, count)) if Arc::ptr_eq(shared, &job.shared) => *count += 1,
            _ => workers.push((job.shared.clone(), 1)),
        }
    }
    drop(jobs);
    workers.into_iter().for_each(|(shared, count)| shared.slots.add_permits(count));
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.grant.is_freed(self.index) {
            return;
        }
        // A lost lease is returned too: if the job was cancelled, that unlocks its key.
        let must_return = !self.grant.has_ended(self.index);
        self.grant.end(self.index);
        if must_return {
            let is_started = self.grant.is_delivered(self.index);
            let request = SettleRequest {
                queue_partition: self.grant.queue_partition.clone(),
                leases: vec![self.grant.reference(self.index)],
                settlement: if is_started { self.failed("dropped by its worker") } else { UNSTARTED },
                reply: None,
                releases_slots: true,
            };
            let Some(reporter) = self.unflushed_reporter().cloned() else { return self.shared.settle(request) };
            let shared = self.shared.clone();
            self.shared.reports.runtime.spawn(async move {
                reporter.flush().await;
                shared.settle(request);
            });
        } else if !self.transfer.get().is_some_and(|transfer| transfer.take_slot()) {
            self.shared.slots.add_permits(1);
        }
    }
}
