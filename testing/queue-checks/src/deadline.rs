//! A liveness check based on progress: a backlog may take any time to drain, but it must not stall.

use std::time::Duration;

use tokio::time::Instant;

/// A deadline that restarts whenever a measure of progress reaches a new maximum.
#[derive(Debug)]
pub struct ProgressDeadline {
    timeout: Duration,
    progress: u64,
    at: Instant,
}

impl ProgressDeadline {
    /// Expires after `timeout` without progress.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, progress: 0, at: Instant::now() + timeout }
    }

    /// Records the work done so far. The measure must be bounded, or a livelock would pass for progress.
    pub fn observe(&mut self, progress: u64) {
        if progress > self.progress {
            (self.progress, self.at) = (progress, Instant::now() + self.timeout);
        }
    }

    /// When it expires unless there is more progress.
    #[must_use]
    pub fn at(&self) -> Instant {
        self.at
    }

    /// Whether the timeout has passed since the last progress.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        Instant::now() >= self.at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_maximum_restarts_the_deadline() {
        let mut deadline = ProgressDeadline::new(Duration::from_secs(3_600));
        deadline.observe(5);
        deadline.at = Instant::now();
        deadline.observe(4);
        deadline.observe(5);
        assert!(deadline.is_expired());
        deadline.observe(6);
        assert!(!deadline.is_expired());
    }
}
