//! A canary on this partition: which version gets a job, and how the jobs of both versions end (ADR 45).

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use arqon_proto::{
    key_hash, labels_in,
    wire::{AttemptCounts, Canary, CanaryCounts, Promotion},
};

/// Buckets of the run time histogram for each doubling.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

/// Whether `promotion` promotes the worker whose leases name this `TYPE@VERSION` and operator id.
pub(super) fn is_promoted(promotion: &Promotion, operator: &str, operator_id: &str) -> bool {
    operator
        .split_once('@')
        .is_some_and(|(kind, version)| promotion.version == version && promotion.names(kind, operator_id))
}

/// Whether both versions have had workers in `group`. A canary leaves the other groups alone.
pub(super) fn splits(canary: &Canary, group: &str) -> bool {
    canary.pools.iter().any(|pool| pool.group == group)
}

/// Whether a job is within the canary's share, by the hash of its key or else of its position.
pub(super) fn is_in_share(canary: &Canary, key: Option<u64>, partition: u32, offset: u64) -> bool {
    let position = (u128::from(partition) << 64) | u128::from(offset);
    let hash = key.or_else(|| key_hash(&position.to_le_bytes())).unwrap_or(0);
    // The high bits, because the remainder of the same hash selects the partition.
    ((hash >> 32) * u64::from(Canary::SHARE_ALL)) >> 32 < u64::from(canary.share)
}

/// Whether a job goes to the canary. `is_preferred` decides, unless only one version meets the job's needs.
pub(super) fn gets_job(canary: &Canary, group: &str, needs: &str, is_preferred: bool) -> bool {
    let meets = |is_canary: bool| {
        let mut pools = canary.pools.iter().filter(|pool| pool.group == group && pool.canary == is_canary);
        pools.any(|pool| labels_in(needs).all(|need| pool.labels.iter().any(|label| label == need)))
    };
    if !meets(is_preferred) && meets(!is_preferred) { !is_preferred } else { is_preferred }
}

/// The counts of the canary, or of the old version.
pub(super) fn side_of(counts: &mut CanaryCounts, is_canary: bool) -> &mut AttemptCounts {
    if is_canary { counts.canary.get_or_insert_default() } else { counts.old.get_or_insert_default() }
}

/// Adds `count` jobs to the histogram.
pub(crate) fn add_run_time(counts: &mut AttemptCounts, time: Duration, count: u64) {
    let bucket = ((time.as_secs_f64() * 1e3).log2() * BUCKETS_PER_DOUBLING).ceil() as usize;
    counts.run_times.resize(counts.run_times.len().max(bucket + 1), 0);
    counts.run_times[bucket] += count;
}

/// The upper bound of a bucket of the histogram.
pub(crate) fn run_time_ms(bucket: usize) -> f64 {
    (bucket as f64 / BUCKETS_PER_DOUBLING).exp2()
}

/// What the monitor has not collected yet, by jobs topic, with the id of its canary. Topics can share their results topic.
#[derive(Default)]
pub(crate) struct CanaryCounters(Mutex<BTreeMap<String, (u64, CanaryCounts)>>);

impl CanaryCounters {
    /// Changes the counts of the version that this `TYPE@VERSION` and operator id belong to.
    pub(super) fn record(
        &self,
        canary: &Canary,
        operator: &str,
        operator_id: &str,
        change: impl FnOnce(&mut AttemptCounts),
    ) {
        let mut by_topic = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (id, counts) = by_topic.entry(canary.promotion().topic.clone()).or_default();
        if *id != canary.id {
            (*id, *counts) = (canary.id, CanaryCounts::default());
        }
        change(side_of(counts, is_promoted(canary.promotion(), operator, operator_id)));
    }

    pub(super) fn take(&self, id: u64) -> Option<CanaryCounts> {
        let mut by_topic = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        by_topic.extract_if(.., |_, (known, _)| *known == id).next().map(|(_, (_, counts))| counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_met_in_each_partition_and_keeps_its_jobs_when_raised() {
        let [small, large] = [50_000, 250_000].map(|share| Canary { share, ..Default::default() });
        let keys = (0..).map(|n: u32| n.to_string()).filter(|key| arqon_proto::partition_of(key.as_bytes(), 4) == 1);
        for keys in [keys.map(|key| key_hash(key.as_bytes())).take(10_000).collect(), vec![None; 10_000]] {
            let chosen: Vec<_> =
                keys.into_iter().zip(0..).filter(|(key, at)| is_in_share(&small, *key, 1, *at)).collect();
            assert!((430..570).contains(&chosen.len()), "{}", chosen.len());
            assert!(chosen.iter().all(|(key, at)| is_in_share(&large, *key, 1, *at)));
        }
    }
}
