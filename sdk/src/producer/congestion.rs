//! Makes larger batches when a producer's many partitions overload the brokers.
//!
//! A broker's work is mostly per batch, not per event. With keys spread over many partitions, a short linger yields many
//! tiny batches, which then queue at the brokers. It is better for the events to queue in the client, where they join
//! a batch. So while many batches are in flight, one that is not full is *held* past its linger. It is sent when other
//! batches are acknowledged, oldest first, and at the latest after a multiple of the queueing delay. Without such a
//! delay nothing is held, so a long network path or an unavailable partition does not slow the others down.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::limits;

/// A batch is held for at most this multiple of the queueing delay, for each set of batches in flight that is ahead of it.
const HOLD_FACTOR: u32 = 4;
/// The queueing delay that is assumed before the first acknowledgement, so that an initial burst is batched too.
const DELAY_FIRST: Duration = Duration::from_millis(10);
/// A longer delay is an outage, and counts as this much.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// Divisor of the exponential moving average of round-trip times.
const AVERAGE_SHARE: u32 = 16;
/// Batches released per acknowledgement. More than one, so that the number in flight can grow again.
const RELEASE_COUNT: usize = 2;

/// The round-trip times and held batches of one producer.
#[derive(Default)]
pub(super) struct Congestion(Mutex<State>);

struct State {
    round_trip_min: Option<Duration>,
    /// Moving average of the time that round trips took beyond the minimum.
    queueing_delay: Duration,
    /// Oldest first. A batch that was sent in the meantime has dropped its hold.
    held: VecDeque<Weak<Hold>>,
}

impl Default for State {
    fn default() -> Self {
        Self { round_trip_min: None, queueing_delay: DELAY_FIRST, held: VecDeque::new() }
    }
}

/// Keeps one batch from being sent.
pub(super) struct Hold {
    end: Instant,
    is_released: AtomicBool,
    /// Wakes the pipeline of the batch.
    driver: Arc<Notify>,
}

impl Hold {
    /// When the batch is sent at the latest.
    pub(super) fn end(&self) -> Instant {
        self.end
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_released.load(Ordering::Acquire) || self.end <= Instant::now()
    }
}

impl Congestion {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Holds a batch whose linger has ended, if it is to wait longer with `in_flight` batches in flight.
    pub(super) fn hold(&self, in_flight: usize, driver: &Arc<Notify>) -> Option<Arc<Hold>> {
        if in_flight < limits::HOLD_COUNT_MIN {
            return None;
        }
        let mut state = self.lock();
        while state.held.front().is_some_and(|oldest| oldest.strong_count() == 0) {
            state.held.pop_front();
        }
        let sets_ahead = 1 + (state.held.len() / limits::HOLD_COUNT_MIN) as u32;
        let end = Instant::now() + (state.queueing_delay * HOLD_FACTOR * sets_ahead).min(limits::HOLD_TIME_MAX);
        let hold = Arc::new(Hold { end, is_released: AtomicBool::new(false), driver: driver.clone() });
        state.held.push_back(Arc::downgrade(&hold));
        Some(hold)
    }

    /// Records that a batch was resolved after `round_trip`, which leaves `in_flight`.
    pub(super) fn resolved(&self, round_trip: Duration, in_flight: usize) {
        let mut state = self.lock();
        let round_trip_min = state.round_trip_min.map_or(round_trip, |known| known.min(round_trip));
        let delay = (round_trip - round_trip_min).min(DELAY_MAX);
        state.round_trip_min = Some(round_trip_min);
        state.queueing_delay = (state.queueing_delay * (AVERAGE_SHARE - 1) + delay) / AVERAGE_SHARE;
        let count = limits::HOLD_COUNT_MIN.saturating_sub(in_flight).min(RELEASE_COUNT);
        for hold in std::iter::from_fn(|| state.held.pop_front()).filter_map(|hold| hold.upgrade()).take(count) {
            hold.is_released.store(true, Ordering::Release);
            hold.driver.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::limits::{HOLD_COUNT_MIN, HOLD_TIME_MAX};

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_long_round_trip_without_queueing_holds_nothing() {
        let congestion = Congestion::default();
        (0..400).for_each(|_| congestion.resolved(Duration::from_millis(80), 1_000));
        assert!(congestion.hold(1_000, &Arc::default()).unwrap().is_over());
    }

    #[test]
    fn batches_are_held_only_while_many_are_in_flight_and_for_a_limited_time() {
        let congestion = Congestion::default();
        congestion.resolved(Duration::ZERO, 0);
        (0..100).for_each(|_| congestion.resolved(HOUR, 1_000));
        assert!(congestion.hold(HOLD_COUNT_MIN - 1, &Arc::default()).is_none());
        let before = Instant::now();
        let holds: Vec<_> = (0..1_000).map(|_| congestion.hold(HOLD_COUNT_MIN, &Arc::default()).unwrap()).collect();
        let end = holds[999].end();
        assert!(end > before + HOLD_TIME_MAX / 2 && end <= Instant::now() + HOLD_TIME_MAX);
    }

    #[test]
    fn acknowledgements_release_the_oldest_unsent_batches() {
        let congestion = Congestion::default();
        let drivers: [Arc<Notify>; 5] = Default::default();
        let mut holds: Vec<_> = drivers.iter().map(|driver| congestion.hold(HOLD_COUNT_MIN, driver)).collect();
        holds[1] = None;
        let woken = || drivers.each_ref().map(|driver| driver.notified().now_or_never().is_some());
        congestion.resolved(HOUR, HOLD_COUNT_MIN);
        assert_eq!(woken(), [false; 5]);
        congestion.resolved(HOUR, HOLD_COUNT_MIN - 1);
        assert_eq!(woken(), [true, false, false, false, false]);
        congestion.resolved(HOUR, 0);
        assert_eq!(woken(), [false, false, true, true, false]);
    }
}
