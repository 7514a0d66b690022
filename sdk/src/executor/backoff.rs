//! Retry delays that grow with each attempt.

use std::time::Duration;

/// Exponential backoff with jitter. The queue's attempt limit ends the retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// The delay starts at `first` and doubles with each attempt, up to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// The longest delay after attempt number `attempt`, which starts at 1.
    #[must_use]
    pub fn delay_max(self, attempt: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(attempt.saturating_sub(1))).min(self.max)
    }

    /// A random delay of 75 to 100 % of [`Backoff::delay_max`].
    #[must_use]
    pub fn delay(self, attempt: u32) -> Duration {
        let max = self.delay_max(attempt);
        max - max / 1_024 * u32::from(rand::random::<u8>())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_vary() {
        let backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(20));
        assert_eq!([1, 2, 3, 4, u32::MAX].map(|attempt| backoff.delay_max(attempt).as_secs()), [4, 8, 16, 20, 20]);
        let delays: BTreeSet<_> = (0..100).map(|_| backoff.delay(2).as_millis()).collect();
        assert!(delays.len() > 1 && delays.iter().all(|delay| (6_000..=8_000).contains(delay)), "{delays:?}");
    }
}
