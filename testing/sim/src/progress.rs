//! Progress reports for a run of many seeds, with the options to resume it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use antidote::Mutex;

/// Interval between progress lines.
const INTERVAL: Duration = Duration::from_secs(30);

/// Tracks consecutive seeds that finish in any order.
pub struct Progress {
    from: u64,
    /// Total number of seeds, if known.
    count: Option<u64>,
    begin: Instant,
    state: Mutex<State>,
}

struct State {
    /// All seeds below this one have finished.
    next: u64,
    /// Finished seeds above `next`.
    ahead: BTreeSet<u64>,
    done_count: u64,
    failed_count: u64,
    printed_at: Instant,
}

impl Progress {
    /// Starts tracking at seed `from`.
    #[must_use]
    pub fn new(from: u64, count: Option<u64>, now: Instant) -> Self {
        let state = State { next: from, ahead: BTreeSet::new(), done_count: 0, failed_count: 0, printed_at: now };
        Self { from, count, begin: now, state: Mutex::new(state) }
    }

    /// Records a finished seed, and returns a progress line if one is due.
    pub fn add(&self, seed: u64, has_failed: bool, now: Instant) -> Option<String> {
        let mut state = self.state.lock();
        state.done_count += 1;
        state.failed_count += u64::from(has_failed);
        state.ahead.insert(seed);
        let mut next = state.next;
        while state.ahead.remove(&next) {
            next += 1;
        }
        state.next = next;
        if now.duration_since(state.printed_at) < INTERVAL {
            return None;
        }
        state.printed_at = now;
        Some(self.line(&state, now.duration_since(self.begin)))
    }

    fn line(&self, state: &State, took: Duration) -> String {
        let State { next, done_count, failed_count, .. } = state;
        let per_minute = *done_count as f64 * 60.0 / took.as_secs_f64().max(0.001);
        let Some(count) = self.count else {
            return format!(
                "{done_count} seeds, {per_minute:.0} per minute, {failed_count} failed; resume with `--from {next}`"
            );
        };
        let left = took.mul_f64(count.saturating_sub(*done_count) as f64 / (*done_count).max(1) as f64);
        let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
        let rest = (self.from + count).saturating_sub(*next);
        format!(
            "{done_count} of {count} seeds, {per_minute:.0} per minute, {failed_count} failed, {left} \
             left; resume with `--from {next} --seeds {rest}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_shows_the_time_left_and_how_to_resume() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let progress = Progress::new(101, Some(40), begin);
        assert_eq!(progress.add(101, false, at(5)), None);
        assert_eq!(progress.add(103, false, at(10)), None);
        // Seed 102 is still running.
        let line = progress.add(104, true, at(30)).unwrap();
        assert_eq!(line, "3 of 40 seeds, 6 per minute, 1 failed, 6m 10s left; resume with `--from 102 --seeds 39`");
        assert_eq!(progress.add(102, false, at(31)), None);
        let line = progress.add(105, false, at(60)).unwrap();
        assert!(line.ends_with("resume with `--from 106 --seeds 35`"), "{line}");
    }

    #[test]
    fn progress_is_shown_without_a_seed_count() {
        let begin = Instant::now();
        let progress = Progress::new(1, None, begin);
        let line = progress.add(1, false, begin + INTERVAL).unwrap();
        assert_eq!(line, "1 seeds, 2 per minute, 0 failed; resume with `--from 2`");
    }
}
