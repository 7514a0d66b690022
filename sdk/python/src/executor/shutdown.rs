//! Stops an executor on a signal or a stuck handler, even if the interpreter is blocked for minutes.
//!
//! ```text
//!   signal or `stop` ──► drain, requeue ──► `closed` resolves ──► grace ──► exit 0, or 1 if a handler is stuck
//!                           └── second signal: requeue ──► 1 s ──► exit 128 + signal
//! ```
//!
//! The process is forced to exit only by a stuck handler, or by signals for which the application has no handler.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::executor::Stage;
use tokio::{
    io::AsyncReadExt,
    sync::{Notify, watch},
    time::sleep,
};

use super::Shared;
use crate::{pending::within, process::Process, wakeup::AsyncSocket};

/// Time after the drain for Python to exit by itself, or to call `disarm`.
const GRACE: Duration = Duration::from_secs(5);
/// Timeout for returning jobs after a second signal.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The grace after that.
const FORCED_EXIT_GRACE: Duration = Duration::from_secs(1);
/// Time to flush buffered events before a forced exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// If Python does not answer for this long, a stuck handler holds the GIL, and no other job can run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Shutdown {
    /// Otherwise a stuck handler only loses its slot, unless it holds the GIL.
    exits_when_stuck: bool,
    is_stuck: AtomicBool,
    /// The signals that would end the process if the executor did not handle them.
    pub fatal_signals: Mutex<Vec<i32>>,
    pub disarmed: watch::Sender<bool>,
    /// Asks Python to show that it still runs.
    pub probed: Notify,
    pub answered: Notify,
}

impl Shutdown {
    pub(super) fn new(exits_when_stuck: bool) -> Self {
        let disarmed = watch::Sender::new(false);
        Self {
            exits_when_stuck,
            is_stuck: false.into(),
            fatal_signals: Mutex::default(),
            disarmed,
            probed: Notify::new(),
            answered: Notify::new(),
        }
    }

    /// Whether a stuck handler has stopped the executor.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }
}

/// Returns when it is disarmed.
pub(super) async fn run(shared: Arc<Shared>, signals: AsyncSocket) {
    let mut disarmed = shared.shutdown.disarmed.subscribe();
    tokio::select! {
        biased;
        _ = disarmed.wait_for(|disarmed| *disarmed) => {}
        // In a task of its own: `disarm` must not cancel the exit once the producers are closed.
        code = exit_code(&shared, signals) => drop(tokio::spawn(exit(code))),
    }
}

/// Resolves when the process must be forced to exit.
async fn exit_code(shared: &Shared, mut signals: AsyncSocket) -> i32 {
    let signal = tokio::select! {
        () = stuck(shared) => return 1,
        signal = second_signal(shared, &mut signals) => signal,
    };
    let Some(signal) = signal else { return shared.shutdown.is_stuck().into() };
    shared.executor.advance(Stage::Overdue);
    within(REQUEUE_TIMEOUT, shared.closed()).await;
    sleep(FORCED_EXIT_GRACE).await;
    128 + signal
}

/// Returns only if a stuck handler must end the process.
async fn stuck(shared: &Shared) {
    let mut queues = shared.executor.stuck_queues();
    while queues.changed().await.is_ok() && !shared.shutdown.exits_when_stuck {
        let counts = queues.borrow().as_ref().map(|queue| queue.stuck_counts());
        match counts.unwrap_or_default() {
            (0, _) => {}
            (_, 0) => {
                tracing::error!(
                    "every slot has a handler that is still running after its job_timeout; restart this process"
                );
            }
            (stuck, left) => {
                tracing::warn!("handlers still running after their job_timeout: {stuck}; slots left: {left}");
            }
        }
        let answered = shared.shutdown.answered.notified();
        shared.shutdown.probed.notify_one();
        if within(PROBE_TIMEOUT, answered).await.is_none() {
            break;
        }
    }
    shared.shutdown.is_stuck.store(true, Ordering::Relaxed);
    shared.executor.stop();
    overdue(shared).await;
    // Python's logging needs the GIL.
    eprintln!("arqonbus: a handler still runs after its timeout, and may hold the GIL; this process exits");
}

async fn overdue(shared: &Shared) {
    shared.closed().await;
    sleep(GRACE).await;
}

/// After a first fatal signal: the second, or `None` if the process outlasts its drain.
async fn second_signal(shared: &Shared, signals: &mut AsyncSocket) -> Option<i32> {
    fatal_signal(shared, signals).await;
    tokio::select! {
        () = overdue(shared) => None,
        signal = fatal_signal(shared, signals) => Some(signal),
    }
}

/// Waits for one of `fatal_signals`. Any SIGINT or SIGTERM stops the executor.
async fn fatal_signal(shared: &Shared, signals: &mut AsyncSocket) -> i32 {
    loop {
        let signal = stop_signal(signals).await;
        shared.executor.stop();
        if shared.shutdown.fatal_signals.lock().contains(&signal) {
            return signal;
        }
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
