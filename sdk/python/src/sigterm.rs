//! Flushes buffered events when a child process is terminated with SIGTERM.

use std::{
    mem::MaybeUninit,
    os::fd::IntoRawFd,
    ptr,
    sync::atomic::{AtomicI32, AtomicU32, Ordering},
};

#[cfg(target_os = "linux")]
use libc::__errno_location as errno_location;
#[cfg(not(target_os = "linux"))]
use libc::__error as errno_location;
use pyo3::prelude::*;
use tokio::io::AsyncReadExt;

use crate::{
    pending::seconds_of,
    process::Process,
    wakeup::{self, AsyncSocket},
};

/// The process that installed [`on_sigterm`], and the socket that wakes its flush task.
static OWNER: AtomicU32 = AtomicU32::new(0);
static WAKEUP: AtomicI32 = AtomicI32::new(-1);
/// The process that has received the signal.
static SIGNALLED: AtomicU32 = AtomicU32::new(0);

extern "C" fn on_sigterm(_signal: libc::c_int) {
    if OWNER.load(Ordering::Acquire) != std::process::id() {
        // A forked child has inherited the handler, but not the task.
        return terminate();
    }
    SIGNALLED.store(std::process::id(), Ordering::Release);
    // SAFETY: `write` is async-signal-safe, the socket is never closed, and `errno` is restored for the interrupted code.
    unsafe {
        let errno = *errno_location();
        libc::write(WAKEUP.load(Ordering::Acquire), [0u8].as_ptr().cast(), 1);
        *errno_location() = errno;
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

/// The application keeps running during the flush. If it reaches its end first, it must not report success.
pub extern "C" fn terminate_if_signalled() {
    if SIGNALLED.load(Ordering::Acquire) == std::process::id() {
        terminate();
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
    let (wakeup, woken) = wakeup::pair()?;
    let process = Process::current();
    let _runtime = process.runtime.enter();
    let mut woken = AsyncSocket::from_std(woken)?;
    process.runtime.spawn(async move {
        if woken.read_u8().await.is_ok() {
            process.buffers.flush(timeout).await;
            terminate();
        }
    });
    WAKEUP.store(wakeup.into_raw_fd(), Ordering::Release);
    OWNER.store(std::process::id(), Ordering::Release);
    // SAFETY: both handlers are async-signal-safe, and Python never unloads this library.
    unsafe {
        libc::atexit(terminate_if_signalled);
        libc::signal(libc::SIGTERM, handler);
    }
    Ok(())
}
