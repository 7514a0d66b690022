//! Limits how long replays may scan for jobs while an entry is built, because live jobs wait in the meantime.

use std::time::Duration;

use tokio::time::Instant;

const JOB_COUNT_MAX: usize = 5_000;
const TIME_MAX: Duration = Duration::from_millis(2);

pub(super) struct Look {
    began: Instant,
    /// Jobs scanned so far.
    pub job_count: usize,
    /// The budget ran out, so the scan must continue later.
    pub is_cut_off: bool,
}

impl Look {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, job_count: 0, is_cut_off: false }
    }

    /// Whether one more job may be scanned. If so, it counts toward the budget.
    ///
    /// The time is checked before opening each batch except the first. Otherwise a batch that takes longer than the
    /// whole budget would be read again forever.
    pub(super) fn goes_on(&mut self, opens_batch: bool, now: impl FnOnce() -> Instant) -> bool {
        let is_late = opens_batch && self.job_count > 0 && now() > self.began + TIME_MAX;
        self.is_cut_off |= is_late || self.job_count == JOB_COUNT_MAX;
        self.job_count += usize::from(!self.is_cut_off);
        !self.is_cut_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_batch_is_looked_at_however_slow_the_disk_is() {
        let began = Instant::now();
        let mut look = Look::new(began);
        let goes_on = [true, false, false, true].map(|opens_batch| look.goes_on(opens_batch, || began + TIME_MAX * 9));
        assert_eq!(goes_on, [true, true, true, false]);
    }
}
