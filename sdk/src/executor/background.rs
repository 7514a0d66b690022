//! Ends attempts while user code runs the next jobs.

use std::{
    future::pending,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use antidote::Mutex;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{Attempt, End, Queue, RequeueHold};

/// Attempts that end within this time are settled together, unless a slot runs out of jobs first.
const LINGER: Duration = Duration::from_millis(4);
/// The same while at least this many jobs are prefetched.
const DEEP_LINGER: Duration = Duration::from_millis(12);
const DEEP_PREFETCH_COUNT: usize = 200;

/// The ends that linger. There is at most one for each job that the worker holds.
#[derive(Default)]
pub(super) struct Background {
    ends: Mutex<Vec<(Attempt, End, RequeueHold)>>,
    first_added: Notify,
    flush_requested: Notify,
    is_closed: AtomicBool,
}

impl Background {
    pub(super) fn add(&self, attempt: Attempt, end: End, hold: RequeueHold) {
        let mut ends = self.ends.lock();
        if !self.is_closed.load(SeqCst) {
            ends.push((attempt, end, hold));
            if ends.len() == 1 {
                self.first_added.notify_one();
            }
        }
    }

    /// Ends the linger.
    pub(super) fn flush(&self) {
        // Without ends, the request would stay pending and have the next one sent alone.
        if !self.ends.lock().is_empty() {
            self.flush_requested.notify_one();
        }
    }

    /// Drops the ends that are left, and later ones. They refer to the queue that owns them.
    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.take();
    }

    fn take(&self) -> Vec<(Attempt, End, RequeueHold)> {
        std::mem::take(&mut *self.ends.lock())
    }
}

/// Never returns.
///
/// A flush waits while the ends in flight are as many as the slots, which takes prefetching. Each flush costs two log
/// entries and frees few slots, so the next lease would be small too and end in another flush.
pub(super) async fn run(queue: &Queue) {
    let background = &queue.0.background;
    let mut in_flight = FuturesUnordered::new();
    let mut due = None;
    loop {
        let may_flush = in_flight.len() < queue.0.settings.job_count();
        let flushed = async { if may_flush { background.flush_requested.notified().await } else { pending().await } };
        tokio::select! {
            () = background.first_added.notified(), if due.is_none() => {
                let is_deep = queue.0.prefetch.depth() >= DEEP_PREFETCH_COUNT;
                due = Some(Instant::now() + if is_deep { DEEP_LINGER } else { LINGER });
            }
            Some(()) = in_flight.next() => {}
            _ = timeout_at(due.unwrap_or_else(Instant::now), flushed), if due.is_some() => {
                due = None;
                // A flush that had to wait is served now too.
                background.flush_requested.notified().now_or_never();
                in_flight.extend(background.take().into_iter().map(settle));
            }
        }
    }
}

async fn settle((attempt, end, _hold): (Attempt, End, RequeueHold)) {
    attempt.settle_in_time(end).await;
}
