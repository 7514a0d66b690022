//! Delays the default action of a signal until hardware is silenced and buffered events are flushed.
//!
//! A Python handler would not do: only the main thread can install and run it, and not while that is in C code.

use std::{
    io,
    mem::MaybeUninit,
    os::fd::IntoRawFd,
    ptr,
    sync::atomic::{AtomicI32, AtomicU32, Ordering},
    time::Duration,
};

#[cfg(target_os = "linux")]
use libc::__errno_location as errno_location;
#[cfg(not(target_os = "linux"))]
use libc::__error as errno_location;
use libc::c_int;
use pyo3::prelude::*;
use tokio::io::AsyncReadExt;

use crate::{
    process::Process,
    wakeup::{self, AsyncSocket},
};

/// The same as `EXIT_SECONDS` in `process.py`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The signals that end a process by default, except for faults such as SIGSEGV, after which it cannot continue.
const TERMINATING: [c_int; 13] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGABRT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGPIPE,
    libc::SIGALRM,
    libc::SIGTERM,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGVTALRM,
    libc::SIGPROF,
];

/// The process that installed [`on_signal`], and the socket that wakes its task.
static OWNER: AtomicU32 = AtomicU32::new(0);
static WAKEUP: AtomicI32 = AtomicI32::new(-1);
/// The first signal that the owner has received, or 0.
static RECEIVED: AtomicI32 = AtomicI32::new(0);

fn is_owner() -> bool {
    OWNER.load(Ordering::Acquire) == std::process::id()
}

fn own_handler() -> libc::sighandler_t {
    on_signal as extern "C" fn(c_int) as libc::sighandler_t
}

fn handler_of(signal: c_int) -> libc::sighandler_t {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: zeroes are a valid `sigaction`, and this async-signal-safe call only reads the current one into it.
    unsafe {
        libc::sigaction(signal, ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction
    }
}

extern "C" fn on_signal(signal: c_int) {
    if handler_of(signal) != own_handler() {
        // A library handles the signal now, and calls the handler that it has replaced.
        return;
    }
    if !is_owner() {
        // A forked child has inherited the handler, but not the task.
        return terminate(signal);
    }
    let _is_first = RECEIVED.compare_exchange(0, signal, Ordering::AcqRel, Ordering::Acquire);
    // SAFETY: `write` is async-signal-safe, the socket is never closed, and `errno` is restored for the interrupted code.
    unsafe {
        let errno = *errno_location();
        libc::write(WAKEUP.load(Ordering::Acquire), [0u8].as_ptr().cast(), 1);
        *errno_location() = errno;
    }
}

/// Performs the default action of `signal`.
fn terminate(signal: c_int) {
    // SAFETY: these calls are async-signal-safe and take no pointers.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::kill(libc::getpid(), signal);
        // The first process of a container is exempt from default actions.
        if libc::getpid() == 1 {
            libc::_exit(128 + signal);
        }
    }
}

/// The application keeps running during the delay. If it reaches its end first, it must not report success.
pub extern "C" fn terminate_if_signalled() {
    let signal = RECEIVED.load(Ordering::Acquire);
    if signal != 0 && is_owner() {
        terminate(signal);
    }
}

/// Starts the task that [`on_signal`] wakes.
fn listen() -> io::Result<()> {
    let (wakeup, woken) = wakeup::pair()?;
    let process = Process::current();
    let _runtime = process.runtime.enter();
    let mut woken = AsyncSocket::from_std(woken)?;
    process.runtime.spawn(async move {
        if woken.read_u8().await.is_ok() {
            process.gateways.silence().await;
            process.buffers.flush(FLUSH_TIMEOUT).await;
            terminate_if_signalled();
        }
    });
    RECEIVED.store(0, Ordering::Release);
    WAKEUP.store(wakeup.into_raw_fd(), Ordering::Release);
    OWNER.store(std::process::id(), Ordering::Release);
    // SAFETY: Python never unloads this library.
    unsafe { libc::atexit(terminate_if_signalled) };
    Ok(())
}

/// Does nothing if the application handles or ignores `signal`. The caller holds the GIL, so Python cannot change that.
fn delay(signal: c_int) -> io::Result<()> {
    if [libc::SIG_DFL, own_handler()].contains(&handler_of(signal)) {
        if !is_owner() {
            listen()?;
        }
        // SAFETY: the handler is async-signal-safe, and Python never unloads this library.
        unsafe { libc::signal(signal, own_handler()) };
    }
    Ok(())
}

/// Delays every signal that would end the process.
pub fn delay_all() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGIO, libc::SIGPWR, libc::SIGSTKFLT]).try_for_each(delay)?;
    TERMINATING.into_iter().try_for_each(delay)
}

/// Delays SIGTERM, with which `Pool.terminate` ends a child process.
#[pyfunction]
pub fn flush_on_sigterm() -> PyResult<()> {
    Ok(delay(libc::SIGTERM)?)
}
