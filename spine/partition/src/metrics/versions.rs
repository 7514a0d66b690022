//! Job counters and run times per operator version, shared by all partitions of a node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use tokio::time::Instant;

/// Upper bounds of the run time buckets in milliseconds. One more bucket holds the rest.
pub const RUN_TIME_BOUNDS_MS: [u64; 18] =
    [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000, 3_600_000];
/// Label sets per tenant. Workers choose their own version, so further ones share the label [`OTHER`].
const LABEL_SET_COUNT_MAX: usize = 200;
/// Not a valid operator type, so it cannot collide with one.
const OTHER: &str = "(other)";
/// How long the series of a version that is gone stay, so that their last values are scraped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The labels of a version within its tenant. Type and version are empty for workers that name no operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionLabels {
    pub operator_type: String,
    pub version: String,
    pub is_replay: bool,
}

impl VersionLabels {
    pub fn new(operator_type: &str, version: &str, is_replay: bool) -> Self {
        Self { operator_type: operator_type.to_owned(), version: version.to_owned(), is_replay }
    }

    /// From `TYPE@VERSION`, as leases and results record it, or from an empty string.
    pub(crate) fn of(operator: &str, is_replay: bool) -> Self {
        let (operator_type, version) = operator.split_once('@').unwrap_or_default();
        Self::new(operator_type, version, is_replay)
    }
}

/// The counters of one label set.
#[derive(Debug, Default)]
pub struct VersionCounters {
    /// Jobs that were acked or dead-lettered, or whose effect is unknown.
    pub finished_count: AtomicU64,
    pub failed_count: AtomicU64,
    pub handover_count: AtomicU64,
    pub dead_lettered_count: AtomicU64,
    pub nacked_count: AtomicU64,
    pub lease_expired_count: AtomicU64,
    /// Jobs whose run time exceeded the latency target of the version's SLO.
    pub slow_count: AtomicU64,
    /// Not cumulative.
    pub run_time_buckets: [AtomicU64; RUN_TIME_BOUNDS_MS.len() + 1],
    pub run_time_sum_us: AtomicU64,
}

impl VersionCounters {
    /// Records `count` jobs with the same run time.
    pub(crate) fn record_run_time(&self, time: Duration, count: u64, latency_target: Option<Duration>) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.run_time_buckets[RUN_TIME_BOUNDS_MS.partition_point(|ms| ms * 1_000 < us)].fetch_add(count, Relaxed);
        self.run_time_sum_us.fetch_add(us.saturating_mul(count), Relaxed);
        if latency_target.is_some_and(|target| time > target) {
            self.slow_count.fetch_add(count, Relaxed);
        }
    }
}

#[derive(Debug)]
struct Entry {
    counters: Arc<VersionCounters>,
    used_at: Instant,
}

#[derive(Debug, Default)]
struct Table {
    by_tenant: BTreeMap<String, BTreeMap<VersionLabels, Entry>>,
    swept_at: Option<Instant>,
}

impl Table {
    fn get(&mut self, tenant: &str, mut labels: VersionLabels, count_max: usize, now: Instant) -> Arc<VersionCounters> {
        let entries = self.by_tenant.entry(tenant.to_owned()).or_default();
        if entries.len() >= count_max && !entries.contains_key(&labels) {
            labels = VersionLabels::new(OTHER, OTHER, labels.is_replay);
        }
        let entry = entries.entry(labels).or_insert_with(|| Entry { counters: Arc::default(), used_at: now });
        entry.used_at = now;
        entry.counters.clone()
    }

    /// Removes idle label sets. One that a running job refers to is not idle.
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return;
        }
        self.swept_at = Some(now);
        self.by_tenant.retain(|_, entries| {
            entries.retain(|_, entry| {
                if Arc::strong_count(&entry.counters) > 1 {
                    entry.used_at = now;
                }
                now < entry.used_at + IDLE_TIMEOUT
            });
            !entries.is_empty()
        });
    }
}

/// The counters of all operator versions.
#[derive(Debug, Default)]
pub struct VersionMetrics(Mutex<Table>);

impl VersionMetrics {
    /// The counters of a version, created at 0 if needed.
    pub(crate) fn get(&self, tenant: &str, labels: VersionLabels, now: Instant) -> Arc<VersionCounters> {
        let mut table = self.0.lock();
        let counters = table.get(tenant, labels, LABEL_SET_COUNT_MAX, now);
        table.sweep(now);
        counters
    }

    /// Every label set with its tenant. First creates those of the `recorded` and `running` versions, so that their
    /// series are 0 before the first job. The metadata limits the `recorded` ones, so they never share [`OTHER`].
    pub fn export<'a>(
        &self,
        recorded: impl Iterator<Item = (&'a str, VersionLabels)>,
        running: impl Iterator<Item = (&'a str, VersionLabels)>,
        now: Instant,
    ) -> Vec<(String, VersionLabels, Arc<VersionCounters>)> {
        let mut table = self.0.lock();
        recorded.for_each(|(tenant, labels)| drop(table.get(tenant, labels, usize::MAX, now)));
        running.for_each(|(tenant, labels)| drop(table.get(tenant, labels, LABEL_SET_COUNT_MAX, now)));
        table.sweep(now);
        let all = table.by_tenant.iter().flat_map(|(tenant, entries)| {
            entries.iter().map(move |(labels, entry)| (tenant.clone(), labels.clone(), entry.counters.clone()))
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};

    use super::*;

    fn live(version: &str) -> VersionLabels {
        VersionLabels::new("embed", version, false)
    }

    #[test]
    fn versions_beyond_a_tenants_limit_share_one_label_set() {
        let metrics = VersionMetrics::default();
        let now = Instant::now();
        for version in 0..LABEL_SET_COUNT_MAX + 50 {
            metrics.get("a", live(&version.to_string()), now).finished_count.fetch_add(1, Relaxed);
        }
        let all = metrics.export(once(("a", live("approved"))), once(("b", live("new"))), now);
        let count = |version: &str| {
            let (.., counters) = all.iter().find(|(_, labels, _)| labels.version == version)?;
            Some(counters.finished_count.load(Relaxed))
        };
        assert_eq!(all.len(), LABEL_SET_COUNT_MAX + 3);
        assert_eq!([count(OTHER), count("approved"), count("new")], [Some(50), Some(0), Some(0)]);
    }

    #[test]
    fn an_idle_version_is_removed_unless_it_runs_or_has_a_job() {
        let metrics = VersionMetrics::default();
        let start = Instant::now();
        let _job = metrics.get("a", live("busy"), start);
        for version in ["gone", "running"] {
            metrics.get("a", live(version), start);
        }
        let all = metrics.export(empty(), once(("a", live("running"))), start + IDLE_TIMEOUT);
        assert!(all.iter().map(|(_, labels, _)| &labels.version).eq(["busy", "running"]));
    }

    #[test]
    fn a_run_time_on_a_bound_is_within_it() {
        let counters = VersionCounters::default();
        let target = Duration::from_millis(5);
        counters.record_run_time(target, 2, Some(target));
        counters.record_run_time(target + Duration::from_micros(1), 3, Some(target));
        counters.record_run_time(Duration::from_secs(7_200), 1, None);
        let bucket = |index: usize| counters.run_time_buckets[index].load(Relaxed);
        assert_eq!([bucket(2), bucket(3), bucket(RUN_TIME_BOUNDS_MS.len())], [2, 3, 1]);
        assert_eq!(counters.slow_count.load(Relaxed), 3);
    }
}
