//! Limits how long replays may scan for jobs while an entry is built, because live jobs wait in the meantime.

use std::time::Duration;

use tokio::time::Instant;

const JOB_COUNT_MAX: usize = 5_000;
const TIME_MAX: Duration = Duration::from_millis(2);

/// The time and job count that replays have spent scanning for the current entry.
pub(crate) struct ScanBudget {
    started_at: Instant,
    /// Jobs scanned so far.
    pub job_count: usize,
    /// The budget ran out, so the scan must continue later.
    pub is_exhausted: bool,
}

impl ScanBudget {
    pub(crate) fn new(started_at: Instant) -> Self {
        Self { started_at, job_count: 0, is_exhausted: false }
    }

    /// Whether one more job may be scanned. If so, it counts toward the budget.
    ///
    /// The time is checked before opening each batch except the first. Otherwise a batch that takes longer than the
    /// whole budget would be read again forever.
    pub(crate) fn try_scan(&mut self, opens_batch: bool, now: impl FnOnce() -> Instant) -> bool {
        let is_late = opens_batch && self.job_count > 0 && now() > self.started_at + TIME_MAX;
        self.is_exhausted |= is_late || self.job_count == JOB_COUNT_MAX;
        self.job_count += usize::from(!self.is_exhausted);
        !self.is_exhausted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_one_batch_is_scanned_on_a_slow_disk() {
        let started_at = Instant::now();
        let mut evaluate = ScanBudget::new(started_at);
        let try_scan =
            [true, false, false, true].map(|opens_batch| evaluate.try_scan(opens_batch, || started_at + TIME_MAX * 9));
        assert_eq!(try_scan, [true, true, true, false]);
    }
}
