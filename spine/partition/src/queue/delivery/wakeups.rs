//! Decides how many watching workers to wake. Waking all of them for one job would cost a request each, but the one that
//! is woken may have no free slot.

use std::time::Duration;

use tokio::time::Instant;

/// How long the woken workers get to take the jobs, before this many times as many are woken.
const ARRIVAL_TIME: Duration = Duration::from_millis(10);
const GROWTH_FACTOR: usize = 4;
/// While polls take all jobs, a watching worker joins them this often. Otherwise it would never get a share.
const SHARE_INTERVAL: Duration = Duration::from_millis(100);

/// The pace of one partition's wake-ups.
#[derive(Default)]
pub(super) struct Wakeups {
    /// The wake-ups since no job was ready, and the time for the next.
    round_count: u32,
    pub due: Option<Instant>,
    shared_at: Option<Instant>,
}

impl Wakeups {
    /// How many watches of one group and with the same labels to wake next.
    pub(super) fn count(&self) -> usize {
        GROWTH_FACTOR.saturating_pow(self.round_count)
    }

    /// Whether to wake the watches for which a job is ready, if there are any.
    pub(super) fn wakes_ready(&mut self, has_ready: bool, has_granted: bool, now: Instant) -> bool {
        if !has_ready {
            self.round_count = 0;
            self.due = None;
            return false;
        }
        if !has_granted && self.due.is_some_and(|due| now < due) {
            return false;
        }
        self.round_count = self.round_count.saturating_add(1);
        self.due = Some(now + ARRIVAL_TIME);
        true
    }

    /// Whether to wake a watch of each group that has just got jobs.
    pub(super) fn shares(&mut self, now: Instant) -> bool {
        let is_due = self.shared_at.is_none_or(|at| now >= at + SHARE_INTERVAL);
        if is_due {
            self.shared_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_workers_are_woken_only_while_a_job_stays_ready() {
        let mut wakeups = Wakeups::default();
        let now = Instant::now();
        let mut woken = |has_ready, has_granted, now| {
            let count = wakeups.count();
            count * usize::from(wakeups.wakes_ready(has_ready, has_granted, now))
        };
        assert_eq!([woken(true, false, now), woken(true, false, now), woken(true, true, now)], [1, 0, 4]);
        let later = now + ARRIVAL_TIME;
        assert_eq!([woken(true, false, later), woken(false, true, later), woken(true, false, later)], [16, 0, 1]);
    }
}
