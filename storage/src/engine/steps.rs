//! Threadless mode: the caller drives the store step by step, and so controls the timing and order of disk I/O.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use antidote::Mutex;
use tokio::sync::Notify;

use super::Engine;
use super::housekeeper::RateLimits;
use super::run_queue::PLAIN_ROUND_LOG_COUNT_MAX;
use crate::scrub::Scrubber;

/// State that the threads would otherwise hold.
pub(super) struct Steps {
    announced: Notify,
    state: Mutex<State>,
}

struct State {
    rate_limits: RateLimits,
    space_at: Instant,
    scrubber: Scrubber,
    scrub_at: Instant,
}

impl Steps {
    pub fn new() -> Self {
        let now = Instant::now();
        let state =
            State { rate_limits: RateLimits::new(), space_at: now, scrubber: Scrubber::new(now), scrub_at: now };
        Self { announced: Notify::new(), state: Mutex::new(state) }
    }
}

impl Engine {
    /// Whether the store has threads of its own.
    pub fn has_threads(&self) -> bool {
        self.steps.is_none()
    }

    /// Notifies the caller that a step is ready.
    pub(super) fn announce_step(&self) {
        if let Some(steps) = &self.steps {
            steps.announced.notify_one();
        }
    }

    /// Waits until a step is ready. Timer-driven steps are not announced.
    pub async fn step_announced(&self) {
        match &self.steps {
            Some(steps) => steps.announced.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Runs one flush round, operation or background task. Returns false if none is ready.
    pub fn step(&self) -> bool {
        let Some(steps) = &self.steps else { return false };
        let work = self.run_queue.lock().take(PLAIN_ROUND_LOG_COUNT_MAX);
        if let Some(work) = work {
            self.perform(work);
            return true;
        }
        let mut state = steps.state.lock();
        if state.space_at.elapsed() >= self.space_interval() {
            self.refresh_space();
            state.space_at = Instant::now();
        }
        let task = {
            let mut tasks = self.tasks.lock();
            let stopped = self.stopped.load(Ordering::SeqCst);
            let task = tasks.take(Instant::now(), state.rate_limits.next_mark_at, stopped);
            task.inspect(|_| self.begin())
        };
        if let Some(task) = task {
            self.perform_task(task, &mut state.rate_limits);
            return true;
        }
        if self.options.scrub_rate_max > 0 && state.scrub_at <= Instant::now() {
            let pause = state.scrubber.step(self, Instant::now).max(SCRUB_PAUSE_MIN);
            state.scrub_at = Instant::now() + pause;
        }
        false
    }
}

/// Minimum pause between scrubber steps. Needed because reads take no time in a store without threads.
const SCRUB_PAUSE_MIN: Duration = Duration::from_millis(10);
