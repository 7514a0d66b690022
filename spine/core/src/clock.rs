//! The wall clock and clock-skew detection. Leases and timeouts never use the wall clock.
//!
//! | known clocks, including the local one | the local clock is wrong if |
//! |---|---|
//! | three or more | it is over 5 s from the median (with an even count, from both middle values) |
//! | two | it is over 5 s from the other, and has drifted over 5 s against the monotonic clock |
//! | only the local one | it has drifted over 5 s against the monotonic clock; this lasts ten minutes |
//!
//! So a majority with correct clocks can always provide leaders, and two nodes that disagree do not both step down.
//! If neither of two conflicting clocks has previously agreed with a third, the true time is assumed to lie between
//! them, and actions that must not happen early use the earlier one. Drift against the monotonic clock is measured
//! from the last time another clock confirmed the local one.
//!
//! When most clocks jump together, as with a bad time server, the new time is the cluster's time. Deleting cannot be
//! undone, so it uses the [`HeldTime`], which does not follow at once.

mod held;

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

pub use self::held::{Doubt, HeldTime};

/// Maximum tolerated clock skew.
pub const ERROR_MS_MAX: i64 = 5_000;
/// An unconfirmed clock is trusted again after running this long without a jump.
const STABLE_PERIOD: Duration = Duration::from_secs(600);

/// A node's wall clock. Clones share the same offset.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    ahead_ms: Arc<AtomicI64>,
}

impl Clock {
    /// Offsets this node's clock from the system clock, in ms, to test clock skew without changing the system time.
    pub fn set_ahead_ms(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, Relaxed);
    }

    /// Unix time in milliseconds; 0 if the clock is before 1970.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        now_ms().saturating_add_signed(self.ahead_ms.load(Relaxed))
    }
}

/// The system clock's Unix time in milliseconds; 0 if it is before 1970.
#[expect(clippy::disallowed_methods, reason = "the only place that reads the wall clock")]
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// The result of comparing the local clock with other nodes' clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockAssessment {
    /// Whether the local clock is wrong.
    pub is_skewed: bool,
    /// Offset to add to the local clock for the best estimate of the true time, in ms.
    pub correction_ms: i64,
    /// Whether another clock agrees with the local one.
    is_confirmed: bool,
    /// Offset of a conflicting clock from the local one, in ms, when it is unknown which of the two is right.
    pub other_ms: i64,
}

/// Pure function. `drift_ms` is the wall clock's drift against the monotonic clock; `others_ms` holds each other
/// clock minus the local one.
fn assess(drift_ms: i64, mut others_ms: Vec<i64>) -> ClockAssessment {
    let is_large = |ms: i64| ms.saturating_abs() > ERROR_MS_MAX;
    others_ms.push(0);
    others_ms.sort_unstable();
    match others_ms.as_slice() {
        [_] => {
            let is_skewed = is_large(drift_ms);
            let correction_ms = drift_ms.saturating_neg();
            ClockAssessment { is_skewed, correction_ms, ..ClockAssessment::default() }
        }
        [first, second] => {
            // One of the two is the local clock.
            let other = first.saturating_add(*second);
            let is_skewed = is_large(other) && is_large(drift_ms);
            let other_ms = if is_large(other) && !is_skewed { other } else { 0 };
            ClockAssessment {
                is_skewed,
                correction_ms: if is_skewed { other } else { 0 },
                is_confirmed: !is_large(other),
                other_ms,
            }
        }
        all => {
            let middle = all.len() / 2;
            if all.len() % 2 == 1 {
                let median = all[middle];
                let is_skewed = is_large(median);
                return ClockAssessment {
                    is_skewed,
                    correction_ms: median,
                    is_confirmed: !is_skewed,
                    ..ClockAssessment::default()
                };
            }
            // If the clocks split into two equal halves, either could be wrong. Treat neither as wrong, or all
            // nodes would step down.
            let low = all[middle - 1];
            let high = all[middle];
            ClockAssessment {
                is_skewed: is_large(low) && is_large(high),
                correction_ms: i64::midpoint(low, high),
                is_confirmed: !is_large(low) && !is_large(high),
                other_ms: match (is_large(low), is_large(high)) {
                    (true, false) => low,
                    (false, true) => high,
                    _ => 0,
                },
            }
        }
    }
}

/// Compares the wall clock with the monotonic clock and with other nodes' clocks. The caller supplies all times.
#[derive(Debug)]
pub struct ClockWatch {
    /// The wall clock in ms since 1970, and the monotonic clock at that moment.
    base: (u64, Duration),
    /// Whether another clock agreed with the local one at `base`.
    was_confirmed: bool,
    /// The drift at the last observed jump, and the time of that jump.
    jumped: Option<(i64, Duration)>,
    /// The drift when most clocks last disagreed with the local one.
    outvoted_drift_ms: Option<i64>,
}

impl ClockWatch {
    pub fn new(wall_ms: u64, monotonic: Duration) -> Self {
        Self { base: (wall_ms, monotonic), was_confirmed: false, jumped: None, outvoted_drift_ms: None }
    }

    /// Evaluates the wall clock; `others_ms` holds each other clock minus the local one.
    pub fn observe(&mut self, wall_ms: u64, monotonic: Duration, others_ms: Vec<i64>) -> ClockAssessment {
        let elapsed_ms = i64::try_from(monotonic.saturating_sub(self.base.1).as_millis()).unwrap_or(i64::MAX);
        let drift_ms = wall_ms.wrapping_sub(self.base.0).cast_signed().saturating_sub(elapsed_ms);
        let is_alone = others_ms.is_empty();
        let has_majority = others_ms.len() > 1;
        let mut assessment = assess(drift_ms, others_ms);
        let is_unchanged = |before_ms: i64| drift_ms.abs_diff(before_ms) <= ERROR_MS_MAX.unsigned_abs();
        if has_majority {
            self.outvoted_drift_ms = assessment.is_skewed.then_some(drift_ms);
        }
        if assessment.other_ms != 0 && self.outvoted_drift_ms.is_some_and(is_unchanged) {
            // The clock is still wrong when one of those that outvoted it is unreachable.
            let correction_ms = assessment.other_ms;
            assessment = ClockAssessment { is_skewed: true, correction_ms, ..ClockAssessment::default() };
        } else if self.was_confirmed && is_unchanged(0) {
            // The local clock has not jumped since it was confirmed, so the conflicting clock is the wrong one.
            assessment.other_ms = 0;
        }
        if assessment.is_confirmed {
            *self = Self { was_confirmed: true, ..Self::new(wall_ms, monotonic) };
        } else if !assessment.is_skewed {
            self.jumped = None;
        } else {
            let (drift_before, since) = *self.jumped.get_or_insert((drift_ms, monotonic));
            if drift_ms.saturating_sub(drift_before).saturating_abs() > ERROR_MS_MAX {
                self.jumped = Some((drift_ms, monotonic));
            } else if is_alone && monotonic.saturating_sub(since) >= STABLE_PERIOD {
                *self = Self::new(wall_ms, monotonic);
                return ClockAssessment::default();
            }
        }
        assessment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_measured_against_the_median_of_three_or_more_clocks() {
        // Cases: one other clock is wrong; the local clock is wrong; the local clock jumped to the correct time.
        for (drift_ms, others_ms, is_skewed, correction_ms) in [
            (0, vec![0, 60_000], false, 0),
            (0, vec![-60_000, -60_100], true, -60_000),
            (0, vec![5_000, 5_000], false, 5_000),
            (0, vec![5_001, 5_001], true, 5_001),
            (60_000, vec![3, -4], false, 0),
            (0, vec![-9_000, 9_000, -9_000, 10, 20], false, 5),
            (0, vec![i64::MAX, i64::MAX, i64::MIN], false, i64::MAX / 2),
            (0, vec![i64::MAX, i64::MAX, 6_000], true, i64::MAX / 2 + 3_000),
        ] {
            let assessment = assess(drift_ms, others_ms.clone());
            assert_eq!((assessment.is_skewed, assessment.correction_ms), (is_skewed, correction_ms), "{others_ms:?}");
        }
    }

    #[test]
    fn an_even_split_marks_no_clock_as_skewed() {
        // No node in either half considers itself wrong, so leaders stay, whichever half is right.
        for others_ms in [vec![0, 60_000, 60_000], vec![0, -60_000, -60_000], vec![1, -2, 60_000, 60_001, 60_002]] {
            let assessment = assess(0, others_ms.clone());
            assert!(!assessment.is_skewed && !assessment.is_confirmed, "{others_ms:?}");
        }
        let assessment = assess(0, vec![60_000, 60_002, 60_004]);
        assert_eq!(
            (assessment.is_skewed, assessment.correction_ms),
            (true, 60_001),
            "a clock that disagrees with three others is wrong"
        );
        assert!(assess(0, vec![1, 2, 60_000]).is_confirmed);
        // Either half may have the true time.
        let other_ms = |others_ms| assess(0, others_ms).other_ms;
        assert_eq!([other_ms(vec![0, 60_000, 60_001]), other_ms(vec![0, -60_000, -60_001])], [60_000, -60_000]);
        assert_eq!([other_ms(vec![60_000]), other_ms(vec![1, 2, 60_000]), other_ms(vec![])], [60_000, 0, 0]);
        assert_eq!(assess(-60_000, vec![60_000]).other_ms, 0, "the local clock jumped");
    }

    #[test]
    fn with_two_clocks_the_one_that_jumped_is_skewed() {
        assert!(!assess(0, vec![60_000]).is_skewed, "the other clock may have jumped");
        let assessment = assess(-60_000, vec![60_000]);
        assert_eq!((assessment.is_skewed, assessment.correction_ms), (true, 60_000));
        assert!(!assess(60_000, vec![100]).is_skewed, "both clocks jumped, or the local one was corrected");
    }

    #[test]
    fn a_confirmed_stable_clock_wins_against_one_conflicting_clock() {
        let seconds = Duration::from_secs;
        let mut watch = ClockWatch::new(0, Duration::ZERO);
        assert_eq!(watch.observe(1_000, seconds(1), vec![60_000]).other_ms, 60_000, "either clock may be right");
        watch.observe(2_000, seconds(2), vec![3, 60_000]);
        assert_eq!(watch.observe(3_000, seconds(3), vec![60_000]).other_ms, 0);
        assert!(watch.observe(33_000, seconds(4), vec![30_000]).is_skewed, "the local clock jumped");
    }

    #[test]
    fn a_lone_clock_is_trusted_again_after_a_stable_period() {
        let seconds = Duration::from_secs;
        let mut watch = ClockWatch::new(1_000_000, seconds(10));
        assert!(!watch.observe(1_001_000, seconds(11), vec![]).is_skewed);
        let jumped = watch.observe(1_062_000, seconds(12), vec![]);
        assert_eq!((jumped.is_skewed, jumped.correction_ms), (true, -60_000));
        // A second jump restarts the waiting period.
        assert!(watch.observe(1_662_000, seconds(312), vec![]).is_skewed);
        assert!(watch.observe(1_962_000, seconds(611), vec![]).is_skewed);
        assert!(watch.observe(1_962_000, seconds(911), vec![]).is_skewed);
        assert!(watch.observe(2_262_000, seconds(1_212), vec![]).is_skewed);
        assert!(!watch.observe(2_562_000, seconds(1_512), vec![]).is_skewed);
        assert!(!watch.observe(2_563_000, seconds(1_513), vec![]).is_skewed);
    }

    #[test]
    fn an_outvoted_clock_stays_wrong_while_only_one_other_is_known() {
        let seconds = Duration::from_secs;
        let mut watch = ClockWatch::new(90_000, Duration::ZERO);
        assert!(watch.observe(91_000, seconds(1), vec![-90_000, -90_000]).is_skewed);
        let assessment = watch.observe(92_000, seconds(2), vec![-90_000]);
        assert_eq!((assessment.is_skewed, assessment.correction_ms), (true, -90_000));
        assert!(!watch.observe(3_000, seconds(3), vec![0]).is_skewed, "the clock was corrected");
    }

    #[test]
    fn slow_drift_confirmed_by_other_clocks_is_not_a_jump() {
        let mut watch = ClockWatch::new(0, Duration::ZERO);
        for day in 1..200u64 {
            // Drifts one second a day against the monotonic clock.
            let assessment = watch.observe(day * 86_401_000, Duration::from_secs(day * 86_400), vec![1]);
            assert!(!assessment.is_skewed);
        }
        assert!(!watch.observe(200 * 86_401_000, Duration::from_secs(200 * 86_400), vec![]).is_skewed);
    }
}
