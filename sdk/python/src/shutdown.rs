//! Graceful shutdown of an operator. Signals start it even if the interpreter is blocked for minutes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::Error;
use futures_util::future::{join_all, select_all};
use pyo3::prelude::*;
use tokio::{io::AsyncReadExt, sync::watch, time::sleep};

use crate::{
    error,
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
    wakeup::{self, AsyncSocket, Socket},
    worker::{self, Worker},
};

/// Timeout for returning jobs after a second signal.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after that for Python to exit by itself, or to call `disarm`.
const FORCED_EXIT_GRACE: Duration = Duration::from_secs(1);
/// Time to flush buffered events before a forced exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// ```text
///   signal or `begin` ──► workers stop, drain, requeue   ──► `wait` returns ──► grace ──► exit 0, or 1 after `fail`
///                              └── second signal: requeue ──► 1 s ──► exit 128 + signal
/// ```
///
/// The process is forced to exit only after `fail`, or by signals for which the application has no handler.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Shutdown {
    /// The wakeup fd, which Python's C-level signal handlers write to.
    signals: Socket,
    shared: ProcessLocal<Arc<Shared>>,
}

/// The state of a graceful shutdown, shared with its background task.
pub struct Shared {
    workers: Vec<Arc<worker::Shared>>,
    drain: Duration,
    grace: Duration,
    begun: watch::Sender<bool>,
    /// How many jobs were returned to the queue.
    ended: watch::Sender<Option<usize>>,
    disarmed: watch::Sender<bool>,
    /// The signals that would end the process if the operator did not handle them.
    fatal_signals: Mutex<Vec<i32>>,
    has_failed: AtomicBool,
    fatal_error: Mutex<Option<Error>>,
}

impl Shared {
    /// Starts the shutdown because the bus has rejected this operator.
    pub fn reject(&self, fatal_error: Error) {
        self.fatal_error.lock().get_or_insert(fatal_error);
        self.begun.send_replace(true);
    }

    /// Starts the shutdown because this process cannot continue. It exits with code 1.
    pub fn fail(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
        self.begun.send_replace(true);
    }

    /// Resolves once the shutdown has begun.
    pub async fn begun(&self) {
        let _has_begun = self.begun.subscribe().wait_for(|begun| *begun).await.is_ok();
    }

    async fn run(&self, mut signals: AsyncSocket) {
        let (code, is_forced) = tokio::select! {
            () = self.drain() => (1, false),
            exit = self.listen(&mut signals) => exit,
        };
        if is_forced {
            let _timed_out = within(REQUEUE_TIMEOUT, self.close_workers(Duration::ZERO)).await;
            sleep(FORCED_EXIT_GRACE).await;
        }
        // In a task of its own: `disarm` must not cancel the exit once the producers are closed.
        tokio::spawn(exit(code));
    }

    /// Ends the workers once the shutdown has begun. Returns only if the process must exit because of `fail`.
    async fn drain(&self) {
        self.begun().await;
        self.ended.send_replace(Some(self.close_workers(self.drain).await));
        sleep(self.grace).await;
        if !self.has_failed.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        // Python's logging needs the GIL.
        eprintln!("arqonbus: a handler still runs after its timeout, and may hold the GIL; this process exits");
    }

    /// Returns when signals force an exit: its code, and whether a second signal cuts the drain short.
    async fn listen(&self, signals: &mut AsyncSocket) -> (i32, bool) {
        self.fatal_signal(signals).await;
        let overdue = async {
            let _has_ended = self.ended.subscribe().wait_for(Option::is_some).await.is_ok();
            sleep(self.grace).await;
        };
        tokio::select! {
            () = overdue => (self.has_failed.load(Ordering::Relaxed).into(), false),
            signal = self.fatal_signal(signals) => (128 + signal, true),
        }
    }

    /// Waits for one of `fatal_signals`. Any SIGINT or SIGTERM begins the shutdown.
    async fn fatal_signal(&self, signals: &mut AsyncSocket) -> i32 {
        loop {
            let signal = stop_signal(signals).await;
            self.begun.send_replace(true);
            if self.fatal_signals.lock().contains(&signal) {
                return signal;
            }
        }
    }

    async fn close_workers(&self, grace: Duration) -> usize {
        join_all(self.workers.iter().map(|worker| worker.close(grace, false))).await.into_iter().sum()
    }
}

/// Waits for SIGINT or SIGTERM.
async fn stop_signal(signals: &mut AsyncSocket) -> i32 {
    loop {
        match signals.read_u8().await.map(i32::from) {
            Ok(signal @ (libc::SIGINT | libc::SIGTERM)) => return signal,
            Ok(_) => {}
            // The write end is closed, so no signal will arrive.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Exits even if the interpreter is blocked. Only silence hooks need it, and they time out.
async fn exit(code: i32) {
    Process::current().gateways.silence().await;
    Process::current().buffers.flush(FLUSH_TIMEOUT).await;
    // SAFETY: it only ends the process.
    unsafe { libc::_exit(code) }
}

impl Shutdown {
    pub fn shared(&self) -> PyResult<&Arc<Shared>> {
        self.shared.get()
    }
}

#[pymethods]
impl Shutdown {
    #[new]
    #[pyo3(signature = (workers, drain = 20.0, grace = 5.0))]
    fn new(workers: Vec<Bound<'_, Worker>>, drain: f64, grace: f64) -> PyResult<Self> {
        let (signals, signal_reader) = wakeup::pair()?;
        let shared = Arc::new(Shared {
            workers: workers.iter().map(|worker| worker.get().shared().cloned()).collect::<PyResult<_>>()?,
            drain: seconds_of("drain", drain)?,
            grace: seconds_of("grace", grace)?,
            begun: watch::Sender::new(false),
            ended: watch::Sender::new(None),
            disarmed: watch::Sender::new(false),
            fatal_signals: Mutex::default(),
            has_failed: AtomicBool::new(false),
            fatal_error: Mutex::default(),
        });
        let runtime = &Process::current().runtime;
        let running = shared.clone();
        let _runtime = runtime.enter();
        let signal_reader = AsyncSocket::from_std(signal_reader)?;
        runtime.spawn(async move {
            let mut disarmed = running.disarmed.subscribe();
            tokio::select! {
                biased;
                _ = disarmed.wait_for(|disarmed| *disarmed) => {}
                () = running.run(signal_reader) => {}
            }
        });
        Ok(Self { signals, shared: ProcessLocal::new(shared) })
    }

    fn fileno(&self) -> i64 {
        wakeup::fileno(&self.signals)
    }

    fn exit_on(&self, signals: Vec<i32>) -> PyResult<()> {
        *self.shared.get()?.fatal_signals.lock() = signals;
        Ok(())
    }

    fn begin(&self) -> PyResult<()> {
        self.shared.get()?.begun.send_replace(true);
        Ok(())
    }

    /// Resolves once this shutdown or one of the `others` has begun.
    fn any_begun(&self, others: Vec<Bound<'_, Shutdown>>) -> PyResult<Pending> {
        let mut waits = Vec::new();
        for shutdown in others.iter().map(|other| other.get()).chain([self]) {
            let shared = shutdown.shared.get()?.clone();
            waits.push(Box::pin(async move { shared.begun().await }));
        }
        Ok(Pending::new(async move {
            let _first = select_all(waits).await;
            Ok(())
        }))
    }

    fn end_drain(&self) -> PyResult<()> {
        self.shared.get()?.workers.iter().for_each(|worker| _ = worker.is_overdue.send_replace(true));
        Ok(())
    }

    #[getter]
    fn has_begun(&self) -> PyResult<bool> {
        Ok(*self.shared.get()?.begun.borrow())
    }

    #[getter]
    fn has_failed(&self) -> PyResult<bool> {
        Ok(self.shared.get()?.has_failed.load(Ordering::Relaxed))
    }

    #[getter]
    fn fatal_error(&self, py: Python<'_>) -> PyResult<Option<PyErr>> {
        let fatal_error = self.shared.get()?.fatal_error.lock().clone();
        Ok(fatal_error.map(|fatal_error| error::exception_for(py, &fatal_error)))
    }

    fn wait(&self) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        Ok(Pending::new(async move {
            let mut ended = shared.ended.subscribe();
            let requeued = ended.wait_for(Option::is_some).await.ok().and_then(|count| *count);
            Ok(requeued.unwrap_or_default())
        }))
    }

    fn disarm(&self) -> PyResult<()> {
        self.shared.get()?.disarmed.send_replace(true);
        Ok(())
    }
}
