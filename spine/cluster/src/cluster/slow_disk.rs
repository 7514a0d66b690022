//! Slow disk detection. A node with a slow disk gives up leadership, so that healthy replicas can commit without it.
//!
//! A second counts as slow if its p99 flush latency exceeds 500 ms, or if entries are waiting and none was flushed. Ten
//! consecutive slow seconds mark the node as slow; it recovers after thirty consecutive seconds that are not slow. An
//! idle second says nothing about the disk and does not end a slow streak, so rare but slow writes are detected too.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_storage::{Metrics, Store};
use tokio::{sync::watch, time::sleep};

use super::HealthMonitor;

const SLOW_MIN: Duration = Duration::from_millis(500);
const SLOW_SECOND_COUNT: u32 = 10;
const HEALTHY_SECOND_COUNT: u32 = 30;
const INTERVAL: Duration = Duration::from_secs(1);

/// Cumulative flush counters, and whether entries are waiting now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Flushes {
    count: u64,
    slow_count: u64,
    is_waiting: bool,
}

impl Flushes {
    fn of(metrics: &Metrics) -> Self {
        let buckets = metrics.flush_latency.buckets();
        let slow = buckets.iter().filter(|(limit_us, _)| u128::from(*limit_us) > SLOW_MIN.as_micros());
        Self {
            count: buckets.iter().map(|(_, count)| count).sum(),
            slow_count: slow.map(|(_, count)| count).sum(),
            is_waiting: metrics.queue_depth.load(Ordering::Relaxed) > 0,
        }
    }
}

/// Classifies the disk from one sample per second.
#[derive(Debug, Default)]
struct Detector {
    before: Flushes,
    slow_seconds: u32,
    healthy_seconds: u32,
    is_slow: bool,
}

impl Detector {
    /// Whether the disk counts as slow after a second that ended with `now`.
    fn next(&mut self, now: Flushes) -> bool {
        let count = now.count.saturating_sub(self.before.count);
        let slow_count = now.slow_count.saturating_sub(self.before.slow_count);
        // Entries must be waiting in both samples; otherwise they may have only just arrived.
        let is_stuck = count == 0 && now.is_waiting && self.before.is_waiting;
        self.before = now;
        if is_stuck || slow_count * 100 > count {
            (self.slow_seconds, self.healthy_seconds) = (self.slow_seconds + 1, 0);
        } else {
            self.healthy_seconds += 1;
            if count > 0 || self.healthy_seconds >= HEALTHY_SECOND_COUNT {
                self.slow_seconds = 0;
            }
        }
        if self.slow_seconds >= SLOW_SECOND_COUNT {
            self.is_slow = true;
        } else if self.healthy_seconds >= HEALTHY_SECOND_COUNT {
            self.is_slow = false;
        }
        self.is_slow
    }
}

/// Watches the disk and gives leadership away while it is slow, until stopped.
pub async fn watch_disk(monitor: Arc<HealthMonitor>, store: Store, mut stopping: watch::Receiver<bool>) {
    let metrics = store.metrics();
    let mut detector = Detector { before: Flushes::of(&metrics), ..Detector::default() };
    loop {
        tokio::select! {
            () = sleep(INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let is_slow = detector.next(Flushes::of(&metrics));
        if monitor.health.is_slow.swap(is_slow, Ordering::Relaxed) != is_slow {
            tracing::warn!(is_slow, "disk speed changed: this node gives up leadership while flushes take over 500 ms");
        }
        if is_slow {
            monitor.step_down().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(detector: &mut Detector, total: u32, count: u64, slow_count: u64, is_waiting: bool) -> bool {
        let mut is_slow = detector.is_slow;
        for _ in 0..total {
            let Flushes { count: before, slow_count: slow_before, .. } = detector.before;
            let now = Flushes { count: before + count, slow_count: slow_before + slow_count, is_waiting };
            is_slow = detector.next(now);
        }
        is_slow
    }

    #[test]
    fn a_disk_is_slow_after_ten_slow_seconds_and_recovers_after_thirty() {
        let mut detector = Detector::default();
        assert!(!seconds(&mut detector, 9, 20, 1, true));
        assert!(!seconds(&mut detector, 1, 200, 2, true), "one slow flush in a hundred is within p99");
        assert!(!seconds(&mut detector, 9, 20, 1, true), "only consecutive slow seconds count");
        assert!(seconds(&mut detector, 1, 20, 1, true));
        assert!(seconds(&mut detector, 29, 20, 0, true));
        assert!(!seconds(&mut detector, 1, 20, 0, true));
    }

    #[test]
    fn a_stuck_disk_is_slow_but_an_idle_disk_is_not() {
        let mut detector = Detector::default();
        assert!(!seconds(&mut detector, 100, 0, 0, false));
        assert!(!seconds(&mut detector, 10, 0, 0, true), "the waiting entries may have just arrived");
        assert!(seconds(&mut detector, 1, 0, 0, true));
    }

    #[test]
    fn rare_slow_flushes_are_detected_and_a_long_idle_period_resets_them() {
        let mut detector = Detector::default();
        for write in 1..=SLOW_SECOND_COUNT {
            assert_eq!(seconds(&mut detector, 1, 1, 1, false), write == SLOW_SECOND_COUNT, "write {write}");
            assert_eq!(seconds(&mut detector, 2, 0, 0, false), write == SLOW_SECOND_COUNT);
        }
        assert!(seconds(&mut detector, HEALTHY_SECOND_COUNT - 3, 0, 0, false));
        assert!(!seconds(&mut detector, 1, 0, 0, false));
        assert!(
            !seconds(&mut detector, SLOW_SECOND_COUNT - 1, 1, 1, false),
            "slow seconds before the idle period no longer count"
        );
    }
}
