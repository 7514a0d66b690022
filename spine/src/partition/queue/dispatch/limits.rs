//! The concurrency and rate limits of one group in one partition.
//!
//! Running jobs are counted from the replicated leases, so a slot cannot leak. Rates are measured on the leader's clock,
//! so a new leader may grant one job early.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::{limits, wire};
use roaring::RoaringTreemap;
use tokio::time::Instant;

use crate::partition::Replica;

/// Leases that are up to this late are made up, so that timer granularity and commits do not lower a high rate.
const BURST_TIME: Duration = Duration::from_millis(20);

/// This partition's part of the queue's limits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Limits {
    pub queue: Limit,
    pub key: Limit,
}

/// A concurrency and a rate limit. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Limit {
    pub concurrency: Option<usize>,
    /// Time between two leases.
    pub interval: Option<Duration>,
}

impl Limits {
    pub(crate) fn of(replica: &Replica) -> Self {
        let settings = replica.settings();
        Self::new(&settings.queue, replica.partition.0, settings.partition_count.max(1))
    }

    fn new(settings: &wire::QueueSettings, partition: u32, partition_count: u32) -> Self {
        let interval = |rate: Option<wire::Rate>, parts: u32| {
            let period = |rate: wire::Rate| Duration::from_millis(rate.period_ms.into()) * parts;
            rate.and_then(|rate| period(rate).checked_div(rate.count))
        };
        let total = settings.concurrency;
        let part = total / partition_count + u32::from(partition < total % partition_count);
        Self {
            queue: Limit {
                concurrency: (total > 0).then_some(part as usize),
                interval: interval(settings.rate, partition_count),
            },
            key: Limit {
                concurrency: (settings.key_concurrency > 0).then_some(settings.key_concurrency as usize),
                interval: interval(settings.key_rate, 1),
            },
        }
    }
}

impl Limit {
    pub(crate) fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// How many more leases may be granted at `now`, with `running_count` outstanding and the last one due at `last`.
    pub(crate) fn allowance(&self, running_count: usize, last: Option<Instant>, now: Instant) -> usize {
        let slot_count = self.concurrency.map_or(usize::MAX, |max| max.saturating_sub(running_count));
        let Some((interval, due)) = self.interval.zip(self.next_due(last, now)) else { return slot_count };
        let count = now.checked_duration_since(due).map_or(0, |late| 1 + late.as_nanos() / interval.as_nanos().max(1));
        slot_count.min(count as usize)
    }

    /// When the rate allows the next lease. `None` if there is no rate limit.
    pub(crate) fn next_due(&self, last: Option<Instant>, now: Instant) -> Option<Instant> {
        let interval = self.interval?;
        Some(last.map_or(now, |last| (last + interval).max(now.checked_sub(BURST_TIME).unwrap_or(now))))
    }
}

/// What the limits per key need to know. Keys are hashes.
#[derive(Debug, Default)]
pub(crate) struct KeyLimiter {
    /// The key of each leased job, if it has one.
    leased: BTreeMap<u64, Option<u64>>,
    running_counts: BTreeMap<u64, usize>,
    /// When the last lease of each key was due.
    last_due: BTreeMap<u64, Instant>,
    /// Size of `last_due` at which its outdated entries are dropped.
    sweep_at: usize,
    swept_at: Option<Instant>,
    /// The jobs that were skipped because their key was at its limit.
    throttled: BTreeMap<u64, BTreeSet<u64>>,
    throttled_offsets: RoaringTreemap,
}

impl KeyLimiter {
    /// Counts the running jobs again. `key_of` is called only for leases that are new to it.
    pub(crate) fn set_leases(&mut self, offsets: &[u64], mut key_of: impl FnMut(u64) -> Option<u64>) {
        let known = std::mem::take(&mut self.leased);
        let with_key = |offset: &u64| (*offset, known.get(offset).copied().unwrap_or_else(|| key_of(*offset)));
        self.leased = offsets.iter().map(with_key).collect();
        self.running_counts.clear();
        // A replay and its baseline may run the same job.
        for key in offsets.iter().filter_map(|offset| self.leased[offset]) {
            *self.running_counts.entry(key).or_default() += 1;
        }
    }

    /// Forgets the keys whose rate allows a lease again, once there are many.
    pub(crate) fn sweep(&mut self, limit: &Limit, now: Instant) {
        let is_recent = self.swept_at.is_some_and(|at| now < at + Duration::from_secs(1));
        if self.last_due.len() > self.sweep_at && !is_recent {
            self.last_due.retain(|_, last| limit.interval.is_some_and(|interval| *last + interval > now));
            self.sweep_at = (2 * self.last_due.len()).min(limits::THROTTLED_COUNT_MAX - 1);
            self.swept_at = Some(now);
        }
    }

    /// Whether nothing more can be tracked, so that jobs must wait in their lanes.
    pub(crate) fn is_full(&self) -> bool {
        self.throttled_offsets.len() as usize >= limits::THROTTLED_COUNT_MAX
            || self.last_due.len() >= limits::THROTTLED_COUNT_MAX
    }

    pub(crate) fn allowance(&self, limit: &Limit, key: u64, now: Instant) -> usize {
        let running_count = self.running_counts.get(&key).copied().unwrap_or(0);
        limit.allowance(running_count, self.last_due.get(&key).copied(), now)
    }

    pub(crate) fn next_due(&self, limit: &Limit, key: u64, now: Instant) -> Option<Instant> {
        limit.next_due(self.last_due.get(&key).copied(), now)
    }

    pub(crate) fn record_lease(&mut self, limit: &Limit, key: Option<u64>, offset: u64, now: Instant) {
        self.leased.insert(offset, key);
        let Some(key) = key else { return };
        *self.running_counts.entry(key).or_default() += 1;
        self.last_due.extend(self.next_due(limit, key, now).map(|due| (key, due)));
    }

    /// The throttled jobs by key.
    pub(crate) fn throttled(&self) -> &BTreeMap<u64, BTreeSet<u64>> {
        &self.throttled
    }

    pub(crate) fn is_throttled(&self, offset: u64) -> bool {
        self.throttled_offsets.contains(offset)
    }

    pub(crate) fn throttle(&mut self, key: u64, offset: u64) {
        self.throttled.entry(key).or_default().insert(offset);
        self.throttled_offsets.insert(offset);
    }

    pub(crate) fn release(&mut self, key: u64, offset: u64) {
        self.throttled_offsets.remove(offset);
        if self.throttled.get_mut(&key).is_some_and(|offsets| offsets.remove(&offset) && offsets.is_empty()) {
            self.throttled.remove(&key);
        }
    }

    pub(crate) fn release_all(&mut self) {
        self.throttled.clear();
        self.throttled_offsets.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_limit_add_up_to_it() {
        let rate = Some(wire::Rate { count: 30, period_ms: 1_000 });
        let settings = wire::QueueSettings { concurrency: 8, rate, key_rate: rate, ..Default::default() };
        let parts = [0, 1, 2].map(|partition| Limits::new(&settings, partition, 3));
        assert_eq!(parts.map(|part| part.queue.concurrency), [Some(3), Some(3), Some(2)]);
        assert_eq!(parts[0].queue.interval, Some(Duration::from_millis(100)));
        assert_eq!(parts[0].key, Limit { concurrency: None, interval: Some(Duration::from_secs(1) / 30) });
    }

    #[test]
    fn a_rate_is_reached_with_coarse_timers_and_not_saved_up_while_idle() {
        let limit = Limit { concurrency: None, interval: Some(Duration::from_micros(100)) };
        let (start, mut last, mut count) = (Instant::now(), None, 0);
        for now in (0..=200).map(|step| start + Duration::from_millis(5 * step)) {
            for _ in 0..limit.allowance(0, last, now) {
                (last, count) = (limit.next_due(last, now), count + 1);
            }
        }
        assert_eq!(count, 10_001);
        assert_eq!(limit.allowance(0, last, start + Duration::from_secs(60)), 201);
    }
}
