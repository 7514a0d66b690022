//! Repair scheduling for one log: retry backoff, waiters, and rate limiting of leadership transfers.
//! Uses no clock and no I/O.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use arqon_proto::{RaftIndex, Term};

/// Initial retry delay after a failed repair. It doubles up to the maximum.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(250);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Minimum time between leadership transfers, whatever the reason. If no replica has the missing data, leadership
/// would otherwise rotate endlessly.
const TRANSFER_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// State of the repair attempts for one log.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    problem: Option<String>,
    failed_count: u64,
    /// When the next attempt is due; `None` means immediately.
    retry_at: Option<Instant>,
    /// Backoff after a failure, unless a new waiter arrives.
    retry_after: Duration,
    ended_at: Option<Instant>,
    /// A waiter arrived since the last attempt began.
    has_new_waiter: bool,
    /// Number of waiters (Raft or a trim) blocked on each damaged entry.
    waiting: BTreeMap<RaftIndex, usize>,
    last_transfer: Option<(Term, Instant)>,
}

impl Attempts {
    /// The error of the last attempt, if it failed.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Consecutive failed attempts.
    pub(crate) fn failed_count(&self) -> u64 {
        self.failed_count
    }

    /// Adds a waiter for an entry. The first attempt is then due immediately, a retry soon.
    pub(crate) fn wait_for(&mut self, index: RaftIndex) {
        *self.waiting.entry(index).or_default() += 1;
        self.has_new_waiter = true;
        self.retry_at = self.retry_at.min(self.ended_at.map(|ended| ended + RETRY_AFTER_MIN));
    }

    /// Removes a waiter.
    pub(crate) fn leave(&mut self, index: RaftIndex) {
        if let Some(count) = self.waiting.get_mut(&index) {
            *count -= 1;
            if *count == 0 {
                self.waiting.remove(&index);
            }
        }
    }

    /// Whether any of these entries has a waiter.
    pub(crate) fn is_needed(&self, entries: RangeInclusive<RaftIndex>) -> bool {
        self.waiting.range(entries).next().is_some()
    }

    /// When the next attempt is due; `None` means immediately.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts an attempt. It does not cover damage found after this point.
    pub(crate) fn begin(&mut self) {
        self.has_new_waiter = false;
    }

    /// Ends an attempt. Waiters stay registered. One that arrived during the attempt may need an entry that it did not
    /// cover, so another attempt follows soon.
    pub(crate) fn end(&mut self, problem: Option<String>, now: Instant) {
        self.ended_at = Some(now);
        self.problem = problem;
        if self.problem.is_none() {
            (self.failed_count, self.retry_after, self.retry_at) = (0, Duration::ZERO, None);
            return;
        }
        self.failed_count += 1;
        self.retry_after = (self.retry_after * 2).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        self.retry_at = Some(now + if self.has_new_waiter { RETRY_AFTER_MIN } else { self.retry_after });
    }

    /// Whether the leader of `term` may transfer leadership: once per term, and rate-limited. Records the transfer.
    pub(crate) fn try_transfer(&mut self, term: Term, now: Instant) -> bool {
        let is_allowed =
            self.last_transfer.is_none_or(|(before, at)| before < term && now >= at + TRANSFER_INTERVAL_MIN);
        if is_allowed {
            self.last_transfer = Some((term, now));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: RaftIndex = RaftIndex(4);
    const SECOND: RaftIndex = RaftIndex(9);

    fn failed() -> Option<String> {
        Some("node 2 cannot supply the entry".to_owned())
    }

    /// While one range is being repaired, apply hits the next one. That waiter must stay registered after the first
    /// repair, so that the replica can still be abandoned because of it.
    #[test]
    fn waiter_added_during_an_attempt_is_kept_whatever_the_result() {
        let start = Instant::now();
        for problem in [None, failed()] {
            let mut attempts = Attempts::default();
            attempts.wait_for(FIRST);
            attempts.begin();
            attempts.wait_for(SECOND);
            attempts.end(problem.clone(), start);
            attempts.leave(FIRST);
            assert!(attempts.is_needed(RaftIndex(8)..=RaftIndex(10)), "{problem:?}");
            assert!(!attempts.is_needed(FIRST..=FIRST));
            assert!(attempts.due_at() <= Some(start + RETRY_AFTER_MIN), "{problem:?}");
        }
    }

    #[test]
    fn new_waiter_shortens_a_long_backoff() {
        let mut now = Instant::now();
        let mut attempts = Attempts::default();
        for _ in 0..10 {
            attempts.begin();
            attempts.end(failed(), now);
            now = attempts.due_at().unwrap();
        }
        attempts.begin();
        attempts.wait_for(SECOND);
        attempts.end(failed(), now);
        assert_eq!(attempts.due_at(), Some(now + RETRY_AFTER_MIN));
        // The same holds for a waiter that arrives between attempts.
        attempts.begin();
        attempts.end(failed(), now);
        assert!(attempts.due_at() > Some(now + RETRY_AFTER_MIN));
        attempts.wait_for(RaftIndex(12));
        assert_eq!(attempts.due_at(), Some(now + RETRY_AFTER_MIN));
        assert_eq!(attempts.failed_count(), 12);
    }

    #[test]
    fn backoff_doubles_up_to_the_maximum_and_resets_on_success() {
        let now = Instant::now();
        let mut attempts = Attempts::default();
        assert_eq!(attempts.due_at(), None, "the first attempt is immediate");
        for pause_ms in [250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000] {
            attempts.begin();
            attempts.end(failed(), now);
            assert_eq!(attempts.due_at(), Some(now + Duration::from_millis(pause_ms)));
        }
        attempts.begin();
        attempts.end(None, now);
        assert_eq!((attempts.due_at(), attempts.problem(), attempts.failed_count()), (None, None, 0));
        attempts.begin();
        attempts.end(failed(), now);
        assert_eq!(attempts.due_at(), Some(now + RETRY_AFTER_MIN));
    }

    /// A trim times out. The entry is then no longer needed, and is no reason to abandon the replica.
    #[test]
    fn entry_without_waiters_is_not_needed() {
        let mut attempts = Attempts::default();
        attempts.wait_for(FIRST);
        attempts.wait_for(FIRST);
        attempts.leave(FIRST);
        assert!(attempts.is_needed(FIRST..=SECOND), "one waiter remains");
        attempts.leave(FIRST);
        assert!(!attempts.is_needed(FIRST..=SECOND));
        attempts.leave(FIRST);
    }

    /// A replica that has lost its retention checkpoint becomes leader again later, and must transfer leadership again.
    /// But if all replicas have lost theirs, leadership must not rotate endlessly.
    #[test]
    fn leadership_transfers_are_once_per_term_and_rate_limited() {
        let start = Instant::now();
        let mut attempts = Attempts::default();
        assert!(attempts.try_transfer(Term(3), start));
        assert!(!attempts.try_transfer(Term(3), start + TRANSFER_INTERVAL_MIN * 2), "already transferred in this term");
        assert!(!attempts.try_transfer(Term(5), start + TRANSFER_INTERVAL_MIN / 2), "too soon after the last transfer");
        assert!(attempts.try_transfer(Term(5), start + TRANSFER_INTERVAL_MIN));
        assert!(!attempts.try_transfer(Term(7), start + TRANSFER_INTERVAL_MIN));
        // A successful repair does not reset the rate limit.
        attempts.begin();
        attempts.end(None, start + TRANSFER_INTERVAL_MIN);
        assert!(!attempts.try_transfer(Term(7), start + TRANSFER_INTERVAL_MIN));
    }
}
