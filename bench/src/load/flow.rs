//! A sustained load: paces its producer, tracks its consumer, and records each second after the warm-up.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use antidote::Mutex;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::histogram;

/// The start of a measurement is its first third, up to this many seconds.
const START_SECONDS_MAX: usize = 5;
/// The rate of a steady start, divided by that of the rest.
const STEADY_RATIOS: std::ops::RangeInclusive<f64> = 0.8..=1.25;

/// What a load measured after its warm-up.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Timeline {
    /// Messages completed in each second.
    pub msgs_by_second: Vec<u64>,
    /// Their median latency; 0 for a second without messages.
    pub p50_us_by_second: Vec<u64>,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
}

impl Timeline {
    pub fn messages(&self) -> u64 {
        self.msgs_by_second.iter().sum()
    }

    /// The duration of the start, if it was much slower or faster than the rest.
    pub fn unsteady_start(&self) -> Option<Duration> {
        let (start, rest) = self.msgs_by_second.split_at((self.msgs_by_second.len() / 3).min(START_SECONDS_MAX));
        let mean = |counts: &[u64]| counts.iter().sum::<u64>() as f64 / counts.len() as f64;
        let is_steady = start.is_empty() || STEADY_RATIOS.contains(&(mean(start) / mean(rest)));
        (!is_steady).then_some(Duration::from_secs(start.len() as u64))
    }

    /// The mean rate, so that stalls count.
    pub fn msgs_per_s(&self) -> f64 {
        self.messages() as f64 / self.msgs_by_second.len() as f64
    }
}

/// How long and how fast a load runs.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    pub warm_up: Duration,
    /// Measured seconds.
    pub seconds: u64,
    /// Messages per second of an open loop. Latency then counts from a message's scheduled time until the consumer has
    /// it, and otherwise from its send to its acknowledgement.
    pub rate: Option<u64>,
}

impl Schedule {
    /// The duration, including the warm-up.
    pub fn time(&self) -> Duration {
        self.warm_up + Duration::from_secs(self.seconds)
    }
}

/// The state that a producer and a consumer share.
pub struct Flow {
    pub schedule: Schedule,
    begin: Instant,
    /// How many messages the producer may be ahead, so that retention never overtakes the consumer.
    lag_max: u64,
    read_count: AtomicU64,
    /// `u64::MAX` while the load runs.
    total: AtomicU64,
    seconds: Mutex<Vec<Histogram<u64>>>,
}

impl Flow {
    /// Starts the clock. `lag_max` is `None` for a load without a consumer.
    pub fn start(schedule: Schedule, lag_max: Option<u64>) -> Self {
        Self {
            schedule,
            seconds: Mutex::new(vec![histogram(); schedule.seconds as usize]),
            begin: Instant::now(),
            lag_max: lag_max.unwrap_or(u64::MAX),
            read_count: AtomicU64::new(0),
            total: AtomicU64::new(u64::MAX),
        }
    }

    fn due(&self, index: u64) -> Option<Instant> {
        self.schedule.rate.map(|rate| self.begin + Duration::from_secs_f64(index as f64 / rate as f64))
    }

    /// Whether message `index` is due, and the consumer is close enough.
    ///
    /// # Errors
    /// The consumer has failed.
    pub fn may_send(&self, index: u64) -> Result<bool, String> {
        if self.has_ended() {
            return Err("the consumer has failed".to_owned());
        }
        Ok(index.saturating_sub(self.read_count()) < self.lag_max
            && self.due(index).is_none_or(|due| due <= Instant::now()))
    }

    /// Waits until [`Self::may_send`].
    pub async fn admit(&self, index: u64) -> Result<(), String> {
        while !self.may_send(index)? {
            // The timer rounds this up to its next millisecond.
            tokio::time::sleep(Duration::from_micros(1)).await;
        }
        Ok(())
    }

    /// Records an acknowledgement, or a job's result.
    pub fn acknowledged(&self, latency: Duration) {
        if self.schedule.rate.is_none() {
            self.record(self.begin.elapsed(), latency);
        }
    }

    /// Records that the consumer has verified message `index`.
    pub fn consumed(&self, index: u64) {
        self.read_count.fetch_add(1, Relaxed);
        if let Some(due) = self.due(index) {
            // Filed under its scheduled second, so that a backlog at the end is not omitted.
            self.record(due - self.begin, due.elapsed());
        }
    }

    fn read_count(&self) -> u64 {
        self.read_count.load(Relaxed)
    }

    /// Lets the consumer stop after `total` messages. A side that fails passes 0.
    pub fn end_at(&self, total: u64) {
        self.total.store(total, Relaxed);
    }

    pub fn has_ended(&self) -> bool {
        self.read_count() >= self.total.load(Relaxed)
    }

    fn record(&self, at: Duration, latency: Duration) {
        let Some(at) = at.checked_sub(self.schedule.warm_up) else { return };
        let mut seconds = self.seconds.lock();
        if let Some(second) = seconds.get_mut(at.as_secs() as usize) {
            second.saturating_record((latency.as_micros() as u64).max(1));
        }
    }

    pub fn timeline(&self) -> Timeline {
        let seconds = self.seconds.lock();
        let mut all = histogram();
        for second in seconds.iter() {
            all.add(second).expect("the histograms have the same bounds");
        }
        Timeline {
            msgs_by_second: seconds.iter().map(Histogram::len).collect(),
            p50_us_by_second: seconds.iter().map(|second| second.value_at_quantile(0.5)).collect(),
            p50_us: all.value_at_quantile(0.5),
            p99_us: all.value_at_quantile(0.99),
            p999_us: all.value_at_quantile(0.999),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEDULE: Schedule = Schedule { warm_up: Duration::from_secs(2), seconds: 3, rate: None };

    #[test]
    fn a_slow_or_fast_start_is_unsteady() {
        let start =
            |counts: &[u64]| Timeline { msgs_by_second: counts.to_vec(), ..Timeline::default() }.unsteady_start();
        assert_eq!(start(&[7, 7, 7, 50, 50, 50]), Some(Duration::from_secs(2)));
        assert_eq!(start(&[144, 80, 80]), Some(Duration::from_secs(1)));
        assert_eq!([start(&[45, 52, 50, 40, 55, 50]), start(&[1, 50])], [None, None]);
    }

    #[test]
    fn the_warm_up_and_the_drain_are_excluded_and_a_stalled_second_counts() {
        let flow = Flow::start(SCHEDULE, None);
        for (at_ms, latency_us) in [(1_999, 900), (2_000, 10), (2_999, 10), (4_500, 70), (5_000, 900)] {
            flow.record(Duration::from_millis(at_ms), Duration::from_micros(latency_us));
        }
        let timeline = flow.timeline();
        assert_eq!(timeline.msgs_by_second, [2, 0, 1]);
        assert_eq!((timeline.msgs_per_s(), timeline.p50_us, timeline.p999_us), (1.0, 10, 70));
    }

    #[test]
    fn the_producer_waits_for_a_lagging_consumer() {
        let flow = Flow::start(SCHEDULE, Some(2));
        assert_eq!((flow.may_send(1), flow.may_send(2)), (Ok(true), Ok(false)));
        flow.consumed(0);
        assert_eq!(flow.may_send(2), Ok(true));
        flow.end_at(0);
        assert!(flow.may_send(3).is_err());
    }
}
