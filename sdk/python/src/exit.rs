//! Flushes buffered events when the process ends without running `atexit`. None of this needs the interpreter.

use std::{
    io::Write,
    mem::MaybeUninit,
    os::{fd::IntoRawFd, unix::net::UnixStream as Socket},
    ptr,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use pyo3::prelude::*;
use tokio::{io::AsyncReadExt, net::UnixStream};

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
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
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
        let open: Vec<_> =
            self.open.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade).collect();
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
    Ok(())
}

/// The process that installed [`on_sigterm`], and the socket that wakes its flush task.
static OWNER: AtomicU32 = AtomicU32::new(0);
static WAKEUP: AtomicI32 = AtomicI32::new(-1);

extern "C" fn on_sigterm(_signal: libc::c_int) {
    if OWNER.load(Ordering::Acquire) != std::process::id() {
        // A forked child has inherited the handler, but not the task.
        return terminate();
    }
    // SAFETY: `write` is async-signal-safe, the socket is never closed, and `errno` is restored for the interrupted code.
    unsafe {
        let errno = *libc::__errno_location();
        libc::write(WAKEUP.load(Ordering::Acquire), [0u8].as_ptr().cast(), 1);
        *libc::__errno_location() = errno;
    }
}

/// Performs the default action of SIGTERM.
fn terminate() {
    // SAFETY: these calls are async-signal-safe and take no pointers.
    unsafe {
        libc::signal(libc::SIGTERM, libc::SIG_DFL);
        libc::kill(libc::getpid(), libc::SIGTERM);
    }
}

/// Delays the default action of SIGTERM until the buffers are flushed. Does nothing if the application handles or ignores the signal.
///
/// A Python handler would not do: it cannot run while C code holds the GIL, and `Pool.terminate` would hang.
#[pyfunction]
pub fn flush_on_sigterm(timeout: f64) -> PyResult<()> {
    let timeout = seconds_of("timeout", timeout)?;
    let handler = on_sigterm as extern "C" fn(libc::c_int) as libc::sighandler_t;
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: zeroes are a valid `sigaction`, and this call only reads the current one into it.
    let current = unsafe {
        libc::sigaction(libc::SIGTERM, ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction
    };
    if current != libc::SIG_DFL && current != handler {
        return Ok(());
    }
    let (wakeup, woken) = Socket::pair()?;
    wakeup.set_nonblocking(true)?;
    woken.set_nonblocking(true)?;
    let process = Process::current();
    let _runtime = process.runtime.enter();
    let mut woken = UnixStream::from_std(woken)?;
    process.runtime.spawn(async move {
        if woken.read_u8().await.is_ok() {
            process.buffers.flush(timeout).await;
            terminate();
        }
    });
    WAKEUP.store(wakeup.into_raw_fd(), Ordering::Release);
    OWNER.store(std::process::id(), Ordering::Release);
    // SAFETY: the handler is async-signal-safe.
    unsafe { libc::signal(libc::SIGTERM, handler) };
    Ok(())
}
