//! A lazy operation that a thread or an event loop waits for.

use std::{future::Future, pin::pin, time::Duration};

use antidote::Mutex;
use arqon_sdk::{Error, JobScope};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Either, select},
};
use pyo3::{IntoPyObjectExt, prelude::*, sync::PyOnceLock};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{
    error,
    finalization::call_python,
    gevent,
    mailbox::{Mailbox, Outcome},
    process::{Process, ProcessLocal},
};

/// How often the main thread checks for signals while it waits.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer timeouts are capped at this value.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// Converts an operation's result to a Python value. Called on a Python thread.
pub type ToPython = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
pub type Work = BoxFuture<'static, Result<ToPython, Error>>;

/// An operation that has not started.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Pending {
    work: Mutex<Option<ProcessLocal<Work>>>,
}

impl Pending {
    pub fn new<T>(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work = work.then(outcome_for_python);
        Self { work: Mutex::new(Some(ProcessLocal::new(work.boxed()))) }
    }

    /// For work that must not be interrupted: once started, it runs to completion even if the wait is cancelled.
    pub fn uncancellable<T>(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Self::new(async { tokio::spawn(work).await.unwrap_or(Err(Error::Closed)) })
    }

    /// Resolves to whether there is an item to take, or to `None` after `timeout` seconds.
    pub fn ready(
        timeout: Option<f64>,
        work: impl Future<Output = Result<Option<bool>, Error>> + Send + 'static,
    ) -> PyResult<Self> {
        let limit = timeout.map(|seconds| seconds_of("timeout", seconds)).transpose()?;
        Ok(Self::new(async move {
            let is_ready = match limit {
                Some(limit) => within(limit, work).await.transpose()?,
                None => Some(work.await?),
            };
            Ok(is_ready.map(|is_ready| is_ready.unwrap_or(false)))
        }))
    }

    fn take(&self) -> PyResult<Work> {
        let work = self.work.lock().take();
        work.ok_or_else(|| error::invalid("operation", "was already awaited"))?.take()
    }
}

#[pymethods]
impl Pending {
    #[pyo3(signature = (timeout = None))]
    fn wait(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Py<PyAny>> {
        let end = timeout.map(|seconds| seconds_of("timeout", seconds)).transpose()?;
        let work = self.take()?;
        match wait(py, work, end)? {
            Some(Ok(to_python)) => to_python(py),
            Some(Err(failed)) => Err(error::exception_for(py, &failed)),
            None => Err(error::timed_out(py, timeout.unwrap_or_default())),
        }
    }

    fn without_effects(&self) -> PyResult<Self> {
        let work = JobScope::ReplayWithoutEffects.run(self.take()?);
        Ok(Self { work: Mutex::new(Some(ProcessLocal::new(work.boxed()))) })
    }

    fn start(&self, mailbox: &Mailbox, number: u64) -> PyResult<Option<Outcome>> {
        mailbox.start(number, self.take()?)
    }
}

/// Prepares an operation's outcome for a Python thread.
pub async fn outcome_for_python<T>(outcome: Result<T, Error>) -> Result<ToPython, Error>
where
    T: for<'py> IntoPyObject<'py> + Send + 'static,
{
    if matches!(outcome, Err(Error::Closed)) && Process::current().buffers.is_exiting() {
        // The final flush has closed the producers. The application must not react to that in its last milliseconds.
        std::future::pending::<()>().await;
    }
    outcome.map(|value| -> ToPython { Box::new(|py| value.into_py_any(py)) })
}

/// Runs `work` in this thread without holding the GIL. Returns `None` if it takes longer than `limit`.
pub fn wait<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = T> + Send,
    limit: Option<Duration>,
) -> PyResult<Option<T>> {
    // Not on the stack, which another greenlet may use meanwhile.
    let mut work = Box::pin(work);
    {
        // Fast path: many operations are ready immediately.
        let _runtime = Process::current().runtime.enter();
        if let Some(done) = work.as_mut().now_or_never() {
            return Ok(Some(done));
        }
    }
    let checks_signals = is_main_thread(py)?;
    let end = limit.map(|limit| Instant::now() + limit);
    loop {
        let signal_check = checks_signals.then(|| Instant::now() + SIGNAL_INTERVAL);
        let pause = match (signal_check, end) {
            (Some(signal_check), Some(end)) => Some(signal_check.min(end)),
            (signal_check, end) => signal_check.or(end),
        };
        let step = async move {
            let done = match pause {
                Some(pause) => timeout_at(pause, work.as_mut()).await.ok(),
                None => Some(work.as_mut().await),
            };
            (done, work)
        };
        work = match block_on(py, step)? {
            (Some(done), _) => return Ok(Some(done)),
            (None, work) => work,
        };
        py.check_signals()?;
        if end.is_some_and(|end| end <= Instant::now()) {
            return Ok(None);
        }
    }
}

/// Runs `work` in this thread without holding the GIL, and without checking for signals. Under gevent, it blocks only
/// the calling greenlet, so every wait of a Python thread must go through here.
pub fn block_on<T: Send>(py: Python<'_>, work: impl Future<Output = T> + Send) -> PyResult<T> {
    match gevent::waiter(py)? {
        Some(waiter) => gevent::block_on(&waiter, work),
        None => Ok(py.detach(|| Process::current().runtime.block_on(work))),
    }
}

/// Runs `work`, or returns `None` after `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(sleep_until(Instant::now() + limit))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

/// Python handles signals only in the main thread.
fn is_main_thread(py: Python<'_>) -> PyResult<bool> {
    static THREADING: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    let threading = THREADING.get_or_try_init(py, || py.import("threading").map(Bound::unbind))?.bind(py);
    call_python(|| Ok(threading.call_method0("current_thread")?.is(threading.call_method0("main_thread")?)))
}

/// Converts seconds from Python to a duration.
///
/// # Errors
/// `Invalid`, naming `field`, if the value is negative or not a number.
pub fn seconds_of(field: &str, seconds: f64) -> PyResult<Duration> {
    if seconds == f64::INFINITY {
        return Ok(TIMEOUT_MAX);
    }
    match Duration::try_from_secs_f64(seconds) {
        Ok(time) => Ok(time.min(TIMEOUT_MAX)),
        Err(_) => Err(error::invalid(field, "must be 0 seconds or more")),
    }
}
