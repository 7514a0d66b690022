//! Enlarges the fetches of a consumer that is falling behind.
//!
//! A partition has one fetch in flight, because each starts where the last one ended. So a consumer reads one fetch per
//! round trip, while a producer writes five batches. A consumer that is catching up keeps its small fetches, which
//! disturb other clients less.

use std::time::Duration;

use tokio::time::Instant;

/// The default `bytes_max`. Any other value is used as it is.
pub(super) const SIZE_DEFAULT: u32 = 1 << 20;
/// A node sends no more than this in one response.
const SIZE_MAX: u32 = 4 << 20;
/// Limits the enlarged fetches of all of a topic's partitions together.
const TOTAL_SIZE_MAX: u32 = 16 << 20;
/// With responses further apart, the link or the application is slow, and a larger fetch could time out.
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The size of one partition's next fetch.
#[derive(Clone, Copy)]
pub(crate) struct FetchSize {
    small: u32,
    large: u32,
    is_large: bool,
    /// The time of the last response, and the lag after it.
    last: Option<(Instant, u64)>,
}

impl FetchSize {
    pub(super) fn new(bytes_max: u32, partition_count: usize) -> Self {
        let share = TOTAL_SIZE_MAX / partition_count.max(1) as u32;
        let large = if bytes_max == SIZE_DEFAULT { share.clamp(SIZE_DEFAULT, SIZE_MAX) } else { bytes_max };
        Self { small: bytes_max, large, is_large: false, last: None }
    }

    pub(super) fn get(&self) -> u32 {
        if self.is_large { self.large } else { self.small }
    }

    /// Records a response that left `lag` committed events unread.
    pub(super) fn record(&mut self, now: Instant, lag: u64) {
        if let Some((before, lag_before)) = self.last.replace((now, lag)) {
            self.is_large = now - before <= INTERVAL_MAX && (self.is_large || lag > lag_before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each response is its time in milliseconds and its lag.
    fn after(mut size: FetchSize, responses: &[(u64, u64)]) -> u32 {
        let begin = Instant::now();
        for &(at_ms, lag) in responses {
            size.record(begin + Duration::from_millis(at_ms), lag);
        }
        size.get()
    }

    #[test]
    fn fetches_grow_with_the_lag_until_a_response_is_slow() {
        let size = FetchSize::new(SIZE_DEFAULT, 1);
        assert_eq!(after(size, &[(0, 900), (5, 800), (10, 0), (15, 0)]), SIZE_DEFAULT);
        assert_eq!(after(size, &[(0, 0), (5, 100), (10, 0)]), SIZE_MAX);
        assert_eq!(after(size, &[(0, 0), (5, 100), (900, 200)]), SIZE_DEFAULT);
    }

    #[test]
    fn a_chosen_size_and_many_partitions_limit_the_growth() {
        let grown = |bytes_max, count| after(FetchSize::new(bytes_max, count), &[(0, 0), (5, 100)]);
        assert_eq!([grown(4_096, 1), grown(8 << 20, 100)], [4_096, 8 << 20]);
        assert_eq!([grown(SIZE_DEFAULT, 8), grown(SIZE_DEFAULT, 100)], [2 << 20, SIZE_DEFAULT]);
    }
}
