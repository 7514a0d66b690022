//! Publishes the single result of a job that an operator's handler runs.
//!
//! | the handler publishes | effect |
//! |---|---|
//! | for the first time | the event becomes the result |
//! | while the first outcome is unknown | the first result is resent |
//! | after a result is stored | ignored as a duplicate |
//! | after the job or its lease has ended | rejected |
//!
//! A returned result is published in the background while the handler runs the next job.

use std::{
    future::pending,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex as StdMutex;
use arqon_proto::{
    limits::{HEADER_COUNT_MAX, PAYLOAD_SIZE_MAX, RECORD_SIZE_MAX},
    provenance::CALLS_HEADER,
};
use arqon_sdk::{COMMIT_HEADER, Completed, Error, EventType, NewEvent, Outcome, wire::ErrorCode};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use pyo3::prelude::*;
use tokio::{
    sync::{Mutex, Notify, mpsc, watch},
    task::{AbortHandle, coop::unconstrained},
    time::{Instant, sleep, timeout_at},
};
use uuid::Uuid;

use crate::{
    event,
    job::{Held, Job},
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
    receipt::Receipt,
    shutdown::{self, Shutdown},
    worker::{self, Worker},
};

/// Grace period for a timed-out handler to return before the process is shut down.
const TIMEOUT_GRACE: Duration = Duration::from_secs(5);
/// Time for Python to cancel a timed-out batch and run its jobs singly, before they are requeued.
const BATCH_GRACE: Duration = Duration::from_secs(1);
/// Results that arrive within this time are published together, unless a handler runs out of jobs first.
const LINGER: Duration = Duration::from_millis(4);
/// The same while at least this many jobs are prefetched.
const DEEP_LINGER: Duration = Duration::from_millis(12);
const DEEP_PREFETCH_COUNT: usize = 200;
/// Without a running job, timeouts are checked no more often than this.
const IDLE_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The headers and bytes of a result that are left for what the SDK and the bus add.
const RESERVED_HEADER_COUNT: usize = 4;
const RESERVED_SIZE: usize = 8 << 10;

/// Publishes the results of one subscription and enforces its job timeout.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct ResultPublisher(ProcessLocal<Arc<Subscription>>);

struct Subscription {
    topic: String,
    group: String,
    schema: String,
    /// Default headers of results.
    provenance: Vec<(&'static str, String)>,
    /// The job timeout.
    limit: Duration,
    worker: Arc<worker::Shared>,
    /// Whether the worker prefetches jobs.
    prefetches: bool,
    shutdown: Arc<shutdown::Shared>,
    /// The jobs whose handlers are running, and some that have ended, oldest first.
    open: StdMutex<Vec<Weak<Shared>>>,
    /// Dropping it ends the task that enforces timeouts.
    _is_alive: watch::Sender<()>,
    results: mpsc::UnboundedSender<(Arc<Shared>, NewEvent)>,
    flush: Arc<Flush>,
}

/// Ends the linger of queued results.
#[derive(Default)]
struct Flush {
    /// Without results, a request would stay pending and have the next result sent alone.
    has_results: AtomicBool,
    requested: Notify,
}

/// Publishes the result of one job.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobResult(ProcessLocal<Arc<Shared>>);

struct Shared {
    held: Arc<Held>,
    subscription: Arc<Subscription>,
    /// Encoded as JSON. `None` stands for the id of its event.
    job_id: Option<String>,
    event_id: [u8; 16],
    /// Whether the handler got other jobs in the same call.
    is_batched: bool,
    started: Instant,
    state: Mutex<State>,
    handler: StdMutex<Handler>,
    has_ended: AtomicBool,
    /// The value of [`CALLS_HEADER`], if the handler has made calls.
    calls: StdMutex<Option<String>>,
}

#[derive(Default)]
struct State {
    /// The first result that was sent. It may have been written, so no other result may replace it.
    sent: Option<NewEvent>,
    stored: Option<Completed>,
}

enum Handler {
    Running,
    /// The handler timed out, and this task publishes an error result for it.
    TimedOut(AbortHandle),
    Ended,
}

impl Subscription {
    /// Starts the timeout of a job's handler.
    fn add(&self, job_result: &Arc<Shared>) {
        let mut open = self.open.lock();
        if open.len() == open.capacity() {
            open.retain(|job_result| job_result.upgrade().is_some_and(|job_result| job_result.is_running()));
        }
        open.push(Arc::downgrade(job_result));
    }

    /// The job whose handler has been running longest.
    fn oldest(&self) -> Option<Arc<Shared>> {
        let mut open = self.open.lock();
        let is_running = |job_result: &Weak<Shared>| job_result.upgrade().filter(|job_result| job_result.is_running());
        let found = open.iter().enumerate().find_map(|(index, job_result)| Some((index, is_running(job_result)?)));
        let ended_count = found.as_ref().map_or(open.len(), |(index, _)| *index);
        open.drain(..ended_count);
        found.map(|(_, job_result)| job_result)
    }
}

impl Shared {
    fn is_running(&self) -> bool {
        matches!(*self.handler.lock(), Handler::Running)
    }

    /// Stops the handler's timeout.
    fn handler_ended(&self) {
        let before = std::mem::replace(&mut *self.handler.lock(), Handler::Ended);
        match before {
            Handler::Running if self.subscription.prefetches => {
                self.subscription.worker.prefetch.ended(&self.subscription.worker, self.started.elapsed());
            }
            Handler::TimedOut(task) => task.abort(),
            Handler::Running | Handler::Ended => {}
        }
    }

    async fn publish(&self, result: NewEvent) -> Result<Receipt, Error> {
        let (partition, completed) = self.store(&mut Some(result)).await?;
        Ok(Receipt::of_result(self.subscription.topic.clone(), partition, &completed))
    }

    /// Takes `result` and writes it, unless an earlier one must be resent. Also returns the partition.
    async fn store(&self, result: &mut Option<NewEvent>) -> Result<(u32, Completed), Error> {
        // One task publishes hundreds of results at a time, which exceeds its budget.
        let mut state = unconstrained(self.state.lock()).await;
        let job =
            self.held.job().clone().filter(|_| !self.has_ended.load(Ordering::Relaxed)).ok_or(Error::LeaseLost)?;
        if let Some(stored) = &state.stored {
            return Ok((job.event.partition, Completed { duplicate: true, ..stored.clone() }));
        }
        if state.sent.is_none() {
            state.sent = result.take().map(|result| self.with_defaults(result, &job));
        }
        let sent = state
            .sent
            .clone()
            .ok_or_else(|| Error::Invalid { field: "result".into(), reason: "was refused".into() })?;
        let outcome = self.held.settled(job.complete(&self.subscription.topic, sent).await);
        match &outcome {
            Ok(completed) => state.stored = Some(completed.clone()),
            Err(error) if rejects_result(error) => state.sent = None,
            Err(_) => {}
        }
        outcome.map(|completed| (job.event.partition, completed))
    }

    /// Publishes the result, retrying through outages so that the finished work is not repeated.
    async fn conclude(self: Arc<Self>, result: NewEvent) {
        let mut result = Some(result);
        let mut was_rejected = false;
        loop {
            let Err(error) = self.store(&mut result).await else { break };
            if rejects_result(&error) && !was_rejected {
                was_rejected = true;
                result = Some(self.failure(&format!("the result was rejected: {error}")));
            } else if !error.is_transient() {
                self.abandon(error);
                break;
            }
        }
        self.end();
    }

    fn abandon(&self, error: Error) {
        let job = self.held.job().clone();
        if matches!(error, Error::LeaseLost) {
            tracing::warn!(?job, "result discarded: the lease is lost");
            return;
        }
        tracing::warn!(?job, %error, "cannot publish the result; the job will be retried");
        if rejects_operator(&error) {
            self.subscription.shutdown.reject(error);
        }
    }

    /// Ends the job and frees its slot. A job without a result fails and is retried.
    fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.held.release();
    }

    /// Fills in the fields that the handler did not set.
    fn with_defaults(&self, mut result: NewEvent, job: &arqon_sdk::Job) -> NewEvent {
        result.id = Some(job.event.result_id(&self.subscription.group));
        result.event_type = EventType::JobResult;
        if result.schema.is_empty() {
            result.schema.clone_from(&self.subscription.schema);
        }
        if result.key.is_empty() {
            result.key = job.event.key.clone();
        }
        if result.stated_outcome() != Some(Outcome::Failed) {
            for (header, value) in &self.subscription.provenance {
                // A simulation used neither the instrument nor its calibration.
                let applies = job.has_effects() || *header == COMMIT_HEADER;
                if applies && result.headers.iter().all(|(name, _)| name != header) {
                    result = result.header(*header, value.clone());
                }
            }
        }
        self.with_calls(result)
    }

    /// Records the handler's side calls, unless that would make the result invalid.
    fn with_calls(&self, mut result: NewEvent) -> NewEvent {
        result.headers.retain(|(name, _)| name != CALLS_HEADER);
        let headers: usize = result.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let size = headers + result.key.len() + result.payload.len().min(PAYLOAD_SIZE_MAX) + RESERVED_SIZE;
        if result.headers.len() + RESERVED_HEADER_COUNT >= HEADER_COUNT_MAX || size > RECORD_SIZE_MAX {
            return result;
        }
        let calls = match &*self.calls.lock() {
            None => "{}".to_owned(),
            Some(calls) if size + calls.len() <= RECORD_SIZE_MAX => calls.clone(),
            Some(_) => r#"{"problem":"the result has no space for its side calls"}"#.to_owned(),
        };
        result.header(CALLS_HEADER, calls)
    }

    /// Builds a failed result with a one-line error message.
    fn failure(&self, text: &str) -> NewEvent {
        let line = text.replace(char::is_control, " ").replace('\\', r"\\").replace('"', r#"\""#);
        let job_id = self.job_id.clone().unwrap_or_else(|| format!(r#""{}""#, Uuid::from_bytes(self.event_id)));
        NewEvent::new(format!(r#"{{"job_id":{job_id},"error":"{line}"}}"#)).outcome(Outcome::Failed)
    }
}

/// Whether the error rejects only this result, so that a different one may be accepted.
fn rejects_result(error: &Error) -> bool {
    matches!(error, Error::Invalid { .. })
        || matches!(error.code(), Some(ErrorCode::ValidationError | ErrorCode::PolicyBlocked))
}

/// Whether the error rejects the operator permanently.
fn rejects_operator(error: &Error) -> bool {
    use ErrorCode::{AuthenticationFailed, AuthorizationDenied, TargetNotFound, UnsupportedVersion};
    matches!(error.code(), Some(AuthenticationFailed | AuthorizationDenied | TargetNotFound | UnsupportedVersion))
}

/// Fails the jobs whose handlers time out, until the subscription is dropped.
async fn enforce_timeouts(subscription: Weak<Subscription>, mut is_alive: watch::Receiver<()>) {
    // A job that starts later cannot expire sooner than a whole timeout from now, so no job has to wake this task.
    let idle_end = |subscription: &Subscription| Instant::now() + subscription.limit.max(IDLE_CHECK_INTERVAL_MIN);
    while let Some(due) = subscription.upgrade().map(|it| check_timeouts(&it).unwrap_or_else(|| idle_end(&it))) {
        if timeout_at(due, is_alive.changed()).await.is_ok() {
            return;
        }
    }
}

/// Handles the expired timeouts, and returns when the next one expires.
fn check_timeouts(subscription: &Subscription) -> Option<Instant> {
    loop {
        let oldest = subscription.oldest()?;
        let due = oldest.started + subscription.limit;
        if due > Instant::now() {
            return Some(due);
        }
        let mut handler = oldest.handler.lock();
        if matches!(*handler, Handler::Running) {
            *handler = Handler::TimedOut(tokio::spawn(fail_timed_out(oldest.clone())).abort_handle());
        }
    }
}

/// Publishes an error result for a timed-out handler. In a batch any job may be the cause, so only the attempt fails. If
/// the handler keeps running, shuts the process down so that another one can take over.
async fn fail_timed_out(job_result: Arc<Shared>) {
    let late = format!("the handler did not end within {} s", job_result.subscription.limit.as_secs_f64());
    if job_result.is_batched {
        sleep(BATCH_GRACE).await;
    }
    tracing::warn!(job = ?*job_result.held.job(), "handler timed out; failing its job");
    if job_result.is_batched && job_result.state.lock().await.sent.is_none() {
        job_result.held.requeue(format!("{late} for its batch"));
    } else if let Err(error) = job_result.publish(job_result.failure(&late)).await {
        tracing::warn!(%error, "cannot publish the result of a timed-out job");
    }
    sleep(TIMEOUT_GRACE.min(job_result.subscription.limit)).await;
    job_result.subscription.shutdown.fail();
    job_result.end();
}

/// Publishes the results that handlers return, until the subscription is dropped.
///
/// A flush waits while the results in flight are as many as the handlers, which takes prefetching. Each flush costs two
/// log entries and frees few slots, so the next lease would be small too and end in another flush.
async fn write_results(
    mut queued: mpsc::UnboundedReceiver<(Arc<Shared>, NewEvent)>,
    flush: Arc<Flush>,
    worker: Arc<worker::Shared>,
) {
    let handler_count = worker.prefetch.handler_count();
    let mut received = Vec::<(Arc<Shared>, NewEvent)>::new();
    let mut in_flight = FuturesUnordered::new();
    let mut is_open = true;
    let mut due = Instant::now();
    while is_open || !in_flight.is_empty() {
        let may_flush = in_flight.len() < handler_count;
        let flushed = async { if may_flush { flush.requested.notified().await } else { pending().await } };
        tokio::select! {
            first = queued.recv(), if is_open && received.is_empty() => {
                let linger = if worker.prefetch.depth() >= DEEP_PREFETCH_COUNT { DEEP_LINGER } else { LINGER };
                (is_open, due) = (first.is_some(), Instant::now() + linger);
                received.extend(first);
            }
            Some(()) = in_flight.next() => {}
            _ = timeout_at(due, flushed), if !received.is_empty() => {
                // A flush that had to wait is served now too.
                flush.requested.notified().now_or_never();
                flush.has_results.store(false, Ordering::SeqCst);
                // There is at most one result per slot.
                received.extend(std::iter::from_fn(|| queued.try_recv().ok()));
                in_flight.extend(received.drain(..).map(|(job_result, result)| job_result.conclude(result)));
            }
        }
    }
}

#[pymethods]
impl ResultPublisher {
    #[new]
    #[expect(clippy::too_many_arguments, reason = "the settings of a subscription")]
    fn new(
        worker: &Worker,
        topic: String,
        group: String,
        schema: String,
        limit: f64,
        prefetches: bool,
        shutdown: &Shutdown,
        provenance: event::Provenance,
    ) -> PyResult<Self> {
        let limit = seconds_of("job_timeout", limit)?;
        let (results, queued) = mpsc::unbounded_channel();
        let (alive_sender, is_alive) = watch::channel(());
        let subscription = Arc::new(Subscription {
            topic,
            group,
            schema,
            provenance: event::provenance_headers(provenance),
            limit,
            worker: worker.shared()?.clone(),
            prefetches,
            shutdown: shutdown.shared()?.clone(),
            open: StdMutex::default(),
            _is_alive: alive_sender,
            results,
            flush: Arc::default(),
        });
        let runtime = &Process::current().runtime;
        runtime.spawn(enforce_timeouts(Arc::downgrade(&subscription), is_alive));
        runtime.spawn(write_results(queued, subscription.flush.clone(), subscription.worker.clone()));
        Ok(Self(ProcessLocal::new(subscription)))
    }

    fn flush(&self) -> PyResult<()> {
        let flush = &self.0.get()?.flush;
        if flush.has_results.swap(false, Ordering::SeqCst) {
            flush.requested.notify_one();
        }
        Ok(())
    }

    fn begin(&self, job: &Job, job_id: Option<String>, is_batched: bool) -> PyResult<JobResult> {
        let subscription = self.0.get()?;
        let job_result = Arc::new(Shared {
            held: job.held.get()?.clone(),
            subscription: subscription.clone(),
            job_id,
            event_id: job.event.get().inner().id,
            is_batched,
            started: Instant::now(),
            state: Mutex::default(),
            handler: StdMutex::new(Handler::Running),
            has_ended: AtomicBool::new(false),
            calls: StdMutex::default(),
        });
        subscription.add(&job_result);
        Ok(JobResult(ProcessLocal::new(job_result)))
    }
}

#[pymethods]
impl JobResult {
    fn publish(&self, result: &event::NewEvent) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        let result = result.result();
        Ok(Pending::uncancellable(async move { shared.publish(result).await }))
    }

    fn set_calls(&self, header: String) -> PyResult<()> {
        *self.0.get()?.calls.lock() = Some(header);
        Ok(())
    }

    fn handler_ended(&self) -> PyResult<()> {
        self.0.get()?.handler_ended();
        Ok(())
    }

    fn conclude(&self, result: &event::NewEvent) -> PyResult<()> {
        let shared = self.0.get()?;
        if let Err(unsent) = shared.subscription.results.send((shared.clone(), result.result())) {
            // The runtime is shutting down, so nothing can be published.
            unsent.0.0.end();
        }
        shared.subscription.flush.has_results.store(true, Ordering::SeqCst);
        Ok(())
    }

    #[pyo3(signature = (pause = 0.0, not_ready = None))]
    fn end(&self, pause: f64, not_ready: Option<String>) -> PyResult<()> {
        let shared = self.0.get()?;
        let pause = seconds_of("retry_in", pause)?;
        if pause.is_zero() {
            shared.end();
            return Ok(());
        }
        let shared = shared.clone();
        Process::current().runtime.spawn(async move {
            let report = shared.held.job().as_ref().zip(not_ready).map(|(job, reason)| job.report_not_ready(reason));
            let reporting = report.map(tokio::spawn);
            within(pause, shared.subscription.shutdown.begun()).await;
            reporting.inspect(|task| task.abort());
            shared.end();
        });
        Ok(())
    }
}
