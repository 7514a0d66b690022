//! Flushes buffered events when the process ends without running `atexit`. None of this needs the interpreter.

use std::{
    io::Write,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use futures_util::future::{BoxFuture, join_all};
use pyo3::prelude::*;

use crate::{pending::seconds_of, process::Process};

/// Holds events that were accepted and are not acknowledged yet.
pub trait Buffer: Send + Sync {
    /// Accepts no more events and waits for the acknowledgements. Describes the events that may be lost.
    fn flush_and_close(&self, timeout: Duration) -> BoxFuture<'_, Option<String>>;
}

/// The buffers of one process.
#[derive(Default)]
pub struct Buffers {
    open: Mutex<Vec<Weak<dyn Buffer>>>,
    is_exiting: AtomicBool,
    has_lost: AtomicBool,
}

impl Buffers {
    pub fn add(&self, buffer: &Arc<impl Buffer + 'static>) {
        let mut open = self.open.lock();
        open.retain(|buffer| buffer.strong_count() > 0);
        let buffer = Arc::downgrade(buffer);
        open.push(buffer);
    }

    pub fn is_exiting(&self) -> bool {
        self.is_exiting.load(Ordering::Acquire)
    }

    /// Whether a loss was reported, after which the process must not exit with 0.
    pub fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Acquire)
    }

    /// Reports a loss for which no caller is left.
    pub fn report_loss(&self, loss: &str) {
        self.has_lost.store(true, Ordering::Release);
        let _stderr_may_be_closed = std::io::stderr().write_all(format!("arqonbus: {loss}\n").as_bytes());
    }

    /// Flushes all buffers and reports losses on stderr. The caller must end the process afterwards.
    pub async fn flush(&self, timeout: Duration) {
        self.is_exiting.store(true, Ordering::Release);
        let open: Vec<_> = self.open.lock().iter().filter_map(Weak::upgrade).collect();
        for lost in join_all(open.iter().map(|buffer| buffer.flush_and_close(timeout))).await.into_iter().flatten() {
            self.report_loss(&format!("process {} exits, and {lost} may not be written", std::process::id()));
        }
    }
}

/// Keeps the GIL, so that other threads stop as they would in `os._exit`. Returns whether all events are written.
#[pyfunction]
pub fn flush_before_exit(timeout: f64) -> PyResult<bool> {
    let timeout = seconds_of("timeout", timeout)?;
    if let Some(process) = Process::started() {
        process.runtime.block_on(process.buffers.flush(timeout));
    }
    #[cfg(unix)]
    crate::signals::terminate_if_signalled();
    Ok(!Process::started().is_some_and(|process| process.buffers.has_lost()))
}

/// Makes the exit code 1, once the interpreter has shut down. Python's `atexit` functions cannot change it.
#[pyfunction]
pub fn fail_exit() {
    extern "C" fn fail() {
        // SAFETY: they only flush all C streams and end the process.
        unsafe {
            libc::fflush(std::ptr::null_mut());
            libc::_exit(1)
        }
    }
    // SAFETY: Python never unloads this library.
    unsafe { libc::atexit(fail) };
}
