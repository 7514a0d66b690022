//! Keeps daemon threads from running Python code below Rust frames while the interpreter shuts down.
//!
//! Before Python 3.14, a daemon thread that takes the GIL during finalization is ended with `pthread_exit`. If it has
//! Rust frames on its stack, that aborts the process. pyo3 guards the places where it takes the GIL itself, but Python
//! code that we call may release and take it at any point.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use pyo3::{exceptions::PySystemExit, prelude::*};

/// How long the exit waits for calls in progress. A forked child may have inherited a count that never drops.
const CALLS_TIMEOUT: Duration = Duration::from_secs(1);

/// The thread that runs the `atexit` functions, once they have begun.
static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();
static CALL_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Runs `call`, which executes Python code. Once the interpreter is exiting, other threads get `SystemExit` instead,
/// which ends them silently.
pub fn call_python<T>(call: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
    CALL_COUNT.fetch_add(1, SeqCst);
    let is_allowed = EXITING_THREAD.get().is_none_or(|exiting| *exiting == thread::current().id());
    let result = if is_allowed { call() } else { Err(PySystemExit::new_err(())) };
    CALL_COUNT.fetch_sub(1, SeqCst);
    result
}

/// Refuses further [`call_python`] calls from other threads, and waits for those in progress.
#[pyfunction]
pub fn prepare_finalization(py: Python<'_>) {
    EXITING_THREAD.get_or_init(|| thread::current().id());
    let deadline = Instant::now() + CALLS_TIMEOUT;
    while CALL_COUNT.load(SeqCst) > 0 && Instant::now() < deadline {
        py.detach(thread::yield_now);
    }
}
