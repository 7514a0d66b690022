//! Fails the jobs of calls that time out, for user code that cannot be stopped.

use std::{
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use antidote::Mutex;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Queue, call::Running};

/// How long a call may run after its timeout before it counts as stuck. A shorter timeout applies instead.
const STUCK_TIME: Duration = Duration::from_secs(5);
/// Time to cancel a timed-out batch and split it, before its jobs are requeued.
const BATCH_GRACE: Duration = Duration::from_secs(1);
/// Without a running call, timeouts are checked no more often than this.
const IDLE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// The calls that run, and some that have ended.
#[derive(Default)]
pub(super) struct Timeouts(Mutex<Vec<Weak<Running>>>);

impl Timeouts {
    pub(super) fn add(&self, call: &Arc<Running>) {
        let mut calls = self.0.lock();
        if calls.len() == calls.capacity() {
            calls.retain(|call| call.strong_count() > 0);
        }
        calls.push(Arc::downgrade(call));
    }

    /// Handles the expired timeouts, and returns when the next one expires, or else `latest`.
    fn check(&self, latest: Instant) -> Instant {
        let now = Instant::now();
        let mut due = latest;
        self.0.lock().retain(|call| {
            let Some(deadline) = call.upgrade().and_then(|call| call.deadline) else { return false };
            if deadline > now {
                due = due.min(deadline);
            } else {
                tokio::spawn(abandon(call.clone()));
            }
            deadline > now
        });
        due
    }
}

/// Never returns.
pub(super) async fn enforce(queue: &Queue) {
    let settings = &queue.0.settings;
    let others = settings.handlers_by_schema.iter().filter_map(|(_, handler)| handler.timeout);
    let Some(shortest) = others.chain(settings.handler.timeout).min().filter(|_| settings.abandons_calls) else {
        return pending().await;
    };
    // A call that starts later cannot expire sooner than a whole timeout from now, so no call has to wake this task.
    let interval = shortest.clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX);
    loop {
        sleep_until(queue.0.timeouts.check(Instant::now() + interval)).await;
    }
}

/// `None` if the call has returned in the meantime.
async fn abandon(call: Weak<Running>) -> Option<()> {
    let is_batched = call.upgrade()?.attempts.len() > 1;
    if is_batched {
        sleep(BATCH_GRACE).await;
    }
    let (queue, attempts) = call.upgrade().map(|call| (call.queue.clone(), call.attempts.clone()))?;
    let limit = queue.0.settings.handler_of(&attempts[0].job().event).timeout?;
    join_all(attempts.iter().map(|attempt| attempt.time_out(is_batched))).await;
    drop(attempts);
    sleep(STUCK_TIME.min(limit)).await;
    call.upgrade()?.mark_stuck();
    Some(())
}
