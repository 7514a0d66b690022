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

    /// Flushes all buffers and reports losses on stderr. The caller must end the process afterwards.
    pub async fn flush(&self, timeout: Duration) {
        self.is_exiting.store(true, Ordering::Release);
        let open: Vec<_> = self.open.lock().iter().filter_map(Weak::upgrade).collect();
        for lost in join_all(open.iter().map(|buffer| buffer.flush_and_close(timeout))).await.into_iter().flatten() {
            let line = format!("arqonbus: process {} exits, and {lost} may not be written\n", std::process::id());
            let _stderr_may_be_closed = std::io::stderr().write_all(line.as_bytes());
        }
    }
}

/// Keeps the GIL, so that other threads stop as they would in `os._exit`.
#[pyfunction]
pub fn flush_before_exit(timeout: f64) -> PyResult<()> {
    let timeout = seconds_of("timeout", timeout)?;
    if let Some(process) = Process::started() {
        process.runtime.block_on(process.buffers.flush(timeout));
    }
    #[cfg(unix)]
    crate::signals::terminate_if_signalled();
    Ok(())
}
