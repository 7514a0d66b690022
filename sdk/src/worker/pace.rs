//! Whether the application takes jobs back to back, so that their starts may be reported together. No I/O.

use std::time::Duration;

use tokio::time::Instant;

/// If the application asks for its next job within this time, it is assumed to do no work in between.
const BACK_TO_BACK_TIME: Duration = Duration::from_millis(2);
/// After this many such requests in a row, the time that the application waits for the bus no longer counts as work.
const STEADY_COUNT: u32 = 16;

#[derive(Default)]
pub(super) struct Pace {
    delivered_at: Option<Instant>,
    /// Whether the application has asked for a job since then.
    has_asked: bool,
    back_to_back_count: u32,
}

impl Pace {
    /// Records that the application got `count` jobs.
    pub(super) fn delivered(&mut self, count: usize, now: Instant) {
        (self.delivered_at, self.has_asked) = (Some(now), false);
        if count > 1 {
            self.back_to_back_count = 0;
        }
    }

    /// Records that the application asks for a job. Only its first request after a delivery counts.
    pub(super) fn asked(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_asked, true) {
            self.back_to_back_count = if self.is_recent(now) { self.back_to_back_count.saturating_add(1) } else { 0 };
        }
    }

    pub(super) fn is_back_to_back(&self, now: Instant) -> bool {
        self.back_to_back_count >= STEADY_COUNT || self.is_recent(now)
    }

    fn is_recent(&self, now: Instant) -> bool {
        self.delivered_at.is_some_and(|at| now < at + BACK_TO_BACK_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_job_ends_a_steady_pace_and_a_slow_lease_does_not() {
        let mut pace = Pace::default();
        let now = Instant::now();
        let later = now + BACK_TO_BACK_TIME;
        for _ in 0..STEADY_COUNT {
            assert!(!pace.is_back_to_back(later));
            pace.delivered(1, now);
            pace.asked(now);
        }
        pace.asked(later);
        assert!(pace.is_back_to_back(later));
        pace.delivered(1, now);
        pace.asked(later);
        assert!(!pace.is_back_to_back(later));
    }
}
