//! A canary on this partition: which version gets a job, and how the jobs of both versions end (ADR 45).

use std::{collections::BTreeMap, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    is_in_canary_share, key_hash, labels_in,
    wire::{AttemptCounts, Canary, CanaryCounts, CanaryLimits, Promotion, StampSource},
};
use arqon_spine_core::{peer::requests::FailedJobs, state::Jobs};

/// Buckets of the run time histogram for each doubling.
const BUCKETS_PER_DOUBLING: f64 = 8.0;
/// Run times of the old version that a comparison needs.
pub const RUN_TIME_COUNT_MIN: u64 = 5;
/// An attempt hangs after this many times the run time that the latency ratio allows for the old version's p99.
const HANG_FACTOR: f64 = 5.0;
/// While the old version's run times are unknown, it gets this many grace periods.
const HANG_GRACE_COUNT: f64 = 20.0;
/// Limit on the failed results of one version and group that wait for the monitor.
const FAILED_COUNT_MAX: usize = 100_000;

/// Whether `promotion` promotes the worker whose leases name this `TYPE@VERSION` and operator id.
pub(super) fn is_promoted(promotion: &Promotion, operator: &str, operator_id: &str) -> bool {
    operator
        .split_once('@')
        .is_some_and(|(kind, version)| promotion.version == version && promotion.names(kind, operator_id))
}

/// Whether a worker runs the canary (`true`) or the version that it replaces. Any other counts for neither side.
pub(super) fn compared_side(canary: &Canary, operator: &str, operator_id: &str) -> Option<bool> {
    let promotion = canary.promotion();
    if is_promoted(promotion, operator, operator_id) {
        return Some(true);
    }
    let (kind, version) = operator.split_once('@').unwrap_or_default();
    let is_old = match canary.old_versions() {
        [] => version.is_empty(),
        // An app can give a queue another operator type.
        old => {
            old.iter().any(|it| it == version)
                && (!promotion.app.is_empty() || promotion.replaces(kind, operator_id, version))
        }
    };
    is_old.then_some(false)
}

/// Whether both versions have had workers in `group`. A canary leaves the other groups alone.
pub(super) fn splits(canary: &Canary, group: &str) -> bool {
    canary.pools.iter().any(|pool| pool.group == group)
}

/// Whether a job is within the canary's share, by the hash of its key or else of its position.
pub(super) fn is_in_share(canary: &Canary, key: Option<u64>, partition: u32, offset: u64) -> bool {
    let position = (u128::from(partition) << 64) | u128::from(offset);
    let hash = key.or_else(|| key_hash(&position.to_le_bytes())).unwrap_or(0);
    is_in_canary_share(canary.share, hash)
}

fn meets_needs(canary: &Canary, group: &str, needs: &str, schema: &str, is_canary: bool) -> bool {
    let mut pools = canary.pools.iter().filter(|pool| pool.group == group && pool.canary == is_canary);
    pools.any(|pool| {
        arqon_proto::handles_schema(&pool.labels, schema)
            && labels_in(needs).all(|need| pool.labels.iter().any(|label| label == need))
    })
}

/// How many of these jobs either version could have got. Only those compare the versions.
pub(super) fn comparable_count(canary: &Canary, group: &str, jobs: &Jobs, offsets: impl Iterator<Item = u64>) -> u64 {
    let needs = offsets.map(|offset| jobs.lanes().needs_of(offset));
    needs
        .filter(|needs| meets_needs(canary, group, needs, "", true) && meets_needs(canary, group, needs, "", false))
        .count() as u64
}

/// Whether the workers of `group` differ in the schemas that they declare.
pub(super) fn changes_schemas(canary: &Canary, group: &str) -> bool {
    let pools = canary.pools.iter().filter(|pool| pool.group == group);
    let schemas = pools.map(|pool| arqon_proto::declared_schemas(&pool.labels));
    schemas.clone().zip(schemas.skip(1)).any(|(one, next)| one.ne(next))
}

/// Whether a job goes to the canary. `is_preferred` decides, unless only one version meets the job's needs and schema.
pub(super) fn gets_job(canary: &Canary, group: &str, needs: &str, schema: &str, is_preferred: bool) -> bool {
    let choices = [(schema, is_preferred), (schema, !is_preferred), ("", is_preferred), ("", !is_preferred)];
    let able = choices.into_iter().find(|(schema, is_canary)| meets_needs(canary, group, needs, schema, *is_canary));
    able.map_or(is_preferred, |(_, is_canary)| is_canary)
}

/// The counts of the canary, or of the old version.
pub(super) fn side_of(counts: &mut CanaryCounts, is_canary: bool) -> &mut AttemptCounts {
    if is_canary { counts.canary.get_or_insert_default() } else { counts.old.get_or_insert_default() }
}

/// Adds `count` jobs to the histogram.
pub fn add_run_time(counts: &mut AttemptCounts, time: Duration, count: u64) {
    let bucket = ((time.as_secs_f64() * 1e3).log2() * BUCKETS_PER_DOUBLING).ceil() as usize;
    counts.run_times.resize(counts.run_times.len().max(bucket + 1), 0);
    counts.run_times[bucket] += count;
}

/// The upper bound of a bucket of the histogram.
pub fn run_time_ms(bucket: usize) -> f64 {
    (bucket as f64 / BUCKETS_PER_DOUBLING).exp2()
}

pub fn run_time_count(counts: &AttemptCounts) -> u64 {
    counts.run_times.iter().sum()
}

/// 0 without run times.
pub fn quantile_ms(counts: &AttemptCounts, quantile: f64) -> f64 {
    let rank = run_time_count(counts) as f64 * quantile;
    let mut sum = 0;
    let bucket = counts.run_times.iter().position(|count| {
        sum += count;
        sum as f64 >= rank
    });
    bucket.map_or(0.0, run_time_ms)
}

pub fn latency_ratio(limits: &CanaryLimits) -> f64 {
    f64::from(limits.latency_percent()) / 100.0
}

/// The run time from which an attempt hangs, given the `old` version's jobs and another time that counts as normal.
pub fn hang_limit_ms(limits: &CanaryLimits, old: &AttemptCounts, normal_ms: f64) -> f64 {
    let slowest_ms = (quantile_ms(old, 0.99).max(normal_ms) * HANG_FACTOR).max(quantile_ms(old, 1.0));
    let grace_count = if run_time_count(old) < RUN_TIME_COUNT_MIN { HANG_GRACE_COUNT } else { 1.0 };
    (slowest_ms * latency_ratio(limits)).max(limits.grace_ms() as f64 * grace_count)
}

/// The run time at which an aborted canary loses a job. It is well above those that either version has needed.
pub(super) fn revocation_limit_ms(canary: &Canary) -> f64 {
    let counts = canary.counts.clone().unwrap_or_default();
    let [old, own] = [counts.old, counts.canary].map(Option::unwrap_or_default);
    // Without run times to compare with, the job may only be long, and revoking it would run it twice.
    if run_time_count(&old) < RUN_TIME_COUNT_MIN {
        return f64::INFINITY;
    }
    if canary.hung { 0.0 } else { hang_limit_ms(&canary.limits.unwrap_or_default(), &old, quantile_ms(&own, 0.99)) }
}

/// What the monitor has not collected yet of one canary.
#[derive(Default)]
pub(super) struct Uncollected {
    id: u64,
    /// On a jobs partition.
    pub counts: CanaryCounts,
    /// On a results partition. A jobs partition has those that it counted last.
    pub failed: Vec<FailedJobs>,
}

/// By jobs topic, because topics can share their results topic.
#[derive(Default)]
pub(crate) struct CanaryCounters(Mutex<BTreeMap<String, Uncollected>>);

impl CanaryCounters {
    fn change<T>(&self, canary: &Canary, change: impl FnOnce(&mut Uncollected) -> T) -> T {
        let mut by_topic = self.0.lock();
        let known = by_topic.entry(canary.promotion().topic.clone()).or_default();
        if known.id != canary.id {
            *known = Uncollected { id: canary.id, ..Default::default() };
        }
        change(known)
    }

    /// Changes the counts of the canary, or of the old version.
    pub(super) fn record(&self, canary: &Canary, is_canary: bool, change: impl FnOnce(&mut AttemptCounts)) {
        self.change(canary, |known| change(side_of(&mut known.counts, is_canary)));
    }

    /// Remembers jobs with a failed result.
    pub(super) fn record_failed(&self, canary: &Canary, source: &StampSource, offsets: impl Iterator<Item = u64>) {
        let Some(is_canary) = compared_side(canary, &source.operator, &source.operator_id) else { return };
        self.change(canary, |known| {
            match known.failed.iter_mut().find(|it| it.group == source.group && it.is_canary == is_canary) {
                Some(jobs) if jobs.offsets.len() >= FAILED_COUNT_MAX => {}
                Some(jobs) => jobs.offsets.extend(offsets),
                None => {
                    known.failed.push(FailedJobs { group: source.group.clone(), is_canary, offsets: offsets.collect() })
                }
            }
        });
    }

    /// Remembers relayed failures. Returns `false` for a request that was delivered twice.
    pub(super) fn is_new_relay(&self, canary: &Canary, failed: &[FailedJobs]) -> bool {
        self.change(canary, |known| std::mem::replace(&mut known.failed, failed.to_vec()) != failed)
    }

    pub(super) fn take(&self, id: u64) -> Uncollected {
        let mut by_topic = self.0.lock();
        by_topic.extract_if(.., |_, known| known.id == id).next().map(|(_, known)| known).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_version_counts_for_neither_side() {
        let sides = |retires: &[&str], baseline: &str| {
            let retires = retires.iter().map(|version| (*version).to_owned()).collect();
            let promotion = Promotion { operator_type: "a".into(), version: "2".into(), retires, ..Default::default() };
            let canary = Canary { promotion: Some(promotion), baseline: baseline.into(), ..Default::default() };
            ["a@2", "a@1", "a@3", "b@1", ""].map(|operator| compared_side(&canary, operator, "id"))
        };
        assert_eq!(sides(&["1"], ""), [Some(true), Some(false), None, None, None]);
        assert_eq!(sides(&["1", "3"], "1"), sides(&["1"], ""));
        assert_eq!(sides(&[], ""), [Some(true), None, None, None, Some(false)]);
    }

    #[test]
    fn an_aborted_canary_keeps_a_job_for_longer_than_either_version_has_needed() {
        let limit_s = |old_ms, new_ms| {
            let mut counts = CanaryCounts::default();
            add_run_time(side_of(&mut counts, false), Duration::from_millis(old_ms), 9);
            add_run_time(side_of(&mut counts, true), Duration::from_millis(new_ms), 9);
            let limits =
                Some(CanaryLimits { latency_percent: Some(200), grace_ms: Some(30_000), ..Default::default() });
            revocation_limit_ms(&Canary { counts: Some(counts), limits, ..Default::default() }) as u64 / 1_000
        };
        assert_eq!([limit_s(9, 9), limit_s(65_000, 9), limit_s(9, 65_000)], [30, 655, 655]);
        for hung in [false, true] {
            assert!(revocation_limit_ms(&Canary { hung, ..Default::default() }).is_infinite());
        }
    }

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
