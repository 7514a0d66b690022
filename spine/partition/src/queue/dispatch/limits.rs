//! The concurrency and rate limits of one group in one partition.
//!
//! Running jobs are counted from the replicated leases, so a slot cannot leak. Rates are measured on the leader's clock,
//! so a new leader may grant one job early.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::{lifecycle::FED_OFFSET_FIRST, limits, wire};
use arqon_spine_core::state::Queue;
use roaring::RoaringTreemap;
use tokio::time::Instant;

use super::throttled::{Throttled, Wait};
use crate::Replica;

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
    leased_offsets: RoaringTreemap,
    /// Whether `leased` includes all leases of the group, and none of a replay.
    pub(crate) tracks_group: bool,
    running_counts: BTreeMap<u64, usize>,
    /// When the last lease of each key was due.
    last_due: BTreeMap<u64, Instant>,
    /// Size of `last_due` at which its outdated entries are dropped.
    sweep_at: usize,
    swept_at: Option<Instant>,
    pub(super) throttled: Throttled,
    /// The limit by which `throttled` is indexed.
    limit: Limit,
}

impl KeyLimiter {
    /// Counts the running jobs again. `key_of` is called only for leases that are new to it.
    pub(crate) fn set_leases(&mut self, offsets: &[u64], mut key_of: impl FnMut(u64) -> Option<u64>) {
        let known = std::mem::take(&mut self.leased);
        // After a failover, the key of a fed job is unknown until the job is fed again.
        let known_key =
            |offset: u64| known.get(&offset).copied().filter(|key| key.is_some() || offset < FED_OFFSET_FIRST);
        let with_key = |offset: &u64| (*offset, known_key(*offset).unwrap_or_else(|| key_of(*offset)));
        self.leased = offsets.iter().map(with_key).collect();
        self.leased_offsets = self.leased.keys().copied().collect();
        self.tracks_group = false;
        let before = std::mem::take(&mut self.running_counts);
        // A replay and its baseline may run the same job.
        for key in offsets.iter().filter_map(|offset| self.leased[offset]) {
            *self.running_counts.entry(key).or_default() += 1;
        }
        // A ready key is checked again when it is offered, so only the keys that had leases matter.
        for (key, count) in before {
            if self.running_counts.get(&key) != Some(&count) {
                self.throttled.mark_changed(key);
            }
        }
    }

    /// Stops counting the jobs that the group has settled, without visiting its other leases. Returns whether exactly
    /// the group's leases remain. If not, as after a failed attempt, [`Self::set_leases`] must follow.
    pub(crate) fn release_settled(&mut self, queue: &Queue) -> bool {
        if !self.tracks_group {
            return false;
        }
        let mut settled = self.leased_offsets.clone() & queue.settled_above_floor();
        settled.extend(self.leased.range(..queue.floor()).map(|(offset, _)| *offset));
        for offset in settled {
            self.leased_offsets.remove(offset);
            let Some(key) = self.leased.remove(&offset).flatten() else { continue };
            if let Some(count @ 2..) = self.running_counts.remove(&key) {
                self.running_counts.insert(key, count - 1);
            }
            self.throttled.mark_changed(key);
        }
        self.leased.len() == queue.leases().len()
    }

    /// Starts a round: finds the throttled keys that `limit` allows a job again.
    pub(super) fn refresh(&mut self, limit: &Limit, now: Instant) {
        self.sweep(limit, now);
        // Without a limit, leases are not recorded.
        self.tracks_group &= limit.is_set();
        let mut throttled = std::mem::take(&mut self.throttled);
        if std::mem::replace(&mut self.limit, *limit) != *limit {
            throttled.mark_all_changed();
        }
        throttled.refresh(now, |key| match self.next_due(limit, key, now) {
            Some(due) if due > now => Wait::Rate(due),
            _ if self.allowance(limit, key, now) == 0 => Wait::Slot,
            _ => Wait::Worker,
        });
        self.throttled = throttled;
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
        self.throttled.offsets().len() as usize >= limits::THROTTLED_COUNT_MAX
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
        // A job that is counted twice would be released only once.
        self.tracks_group &= self.leased_offsets.insert(offset);
        let Some(key) = key else { return };
        self.throttled.mark_changed(key);
        *self.running_counts.entry(key).or_default() += 1;
        self.last_due.extend(self.next_due(limit, key, now).map(|due| (key, due)));
    }

    pub(crate) fn has_throttled_jobs(&self, key: u64) -> bool {
        self.throttled.has_key(key)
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
        let start = Instant::now();
        let mut last = None;
        let mut count = 0;
        for now in (0..=200).map(|step| start + Duration::from_millis(5 * step)) {
            for _ in 0..limit.allowance(0, last, now) {
                (last, count) = (limit.next_due(last, now), count + 1);
            }
        }
        assert_eq!(count, 10_001);
        assert_eq!(limit.allowance(0, last, start + Duration::from_secs(60)), 201);
    }
}
