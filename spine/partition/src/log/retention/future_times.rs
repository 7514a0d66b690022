//! The real age of batches whose timestamps are in the future.
//!
//! Timestamps never decrease within a partition. After a fast clock is corrected, new batches therefore keep the wrong
//! time until the clock reaches it, and nothing would expire. So the leader notes by when each timestamp was written,
//! and then advances the timestamp by a millisecond, to tell later batches apart. A new leader starts again, which only
//! delays the deletion.

use std::collections::VecDeque;

/// Marks per retention time.
const STEP_COUNT: u64 = 64;
const STEP_MS_MIN: u64 = 1_000;
const MARK_COUNT_MAX: usize = 256;

/// All batches up to `timestamp_ms` were written by `written_ms`.
#[derive(Clone, Copy)]
struct Mark {
    timestamp_ms: u64,
    written_ms: u64,
}

/// The marks of one partition, oldest first.
#[derive(Default)]
pub(super) struct FutureTimes(VecDeque<Mark>);

impl FutureTimes {
    /// Notes that the log has reached `timestamp_ms`. If that returns true, later batches need a later timestamp.
    pub(super) fn mark(&mut self, timestamp_ms: u64, now_ms: u64, retention_ms: u64) -> bool {
        let step_ms = (retention_ms / STEP_COUNT).max(STEP_MS_MIN);
        if self.0.back().is_some_and(|last| last.timestamp_ms >= timestamp_ms || now_ms < last.written_ms + step_ms) {
            return false;
        }
        if self.0.len() == MARK_COUNT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Mark { timestamp_ms, written_ms: now_ms });
        true
    }

    /// The timestamp before which all batches were written before `cutoff_ms`.
    pub(super) fn timestamp_of(&mut self, cutoff_ms: u64, now_ms: u64) -> u64 {
        // If the clock has leapt past a timestamp, it was the clock that was wrong.
        self.0.retain(|mark| mark.timestamp_ms > now_ms);
        self.0.iter().rfind(|mark| mark.written_ms < cutoff_ms).map_or(cutoff_ms, |mark| mark.timestamp_ms + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FUTURE: u64 = 1_000_000;

    #[test]
    fn batches_expire_by_when_they_were_seen() {
        let mut times = FutureTimes::default();
        assert!(times.mark(FUTURE, 10_000, 0));
        assert!(!times.mark(FUTURE, 20_000, 0), "nothing was written since");
        assert!(times.mark(FUTURE + 1, 30_000, 0));
        let cutoffs = [10_000, 10_001, 30_000, 30_001].map(|cutoff_ms| times.timestamp_of(cutoff_ms, 40_000));
        assert_eq!(cutoffs, [10_000, FUTURE + 1, FUTURE + 1, FUTURE + 2]);
    }

    #[test]
    fn marks_from_a_slow_clock_delete_nothing_once_it_is_corrected() {
        let mut times = FutureTimes::default();
        times.mark(FUTURE, 10_000, 0);
        assert_eq!(times.timestamp_of(FUTURE - 5_000, FUTURE + 100), FUTURE - 5_000);
    }
}
