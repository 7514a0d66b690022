//! Decides from a series of observations whether to roll back a canary. No I/O and no clock.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use arqon_proto::wire::{Canary, CanaryLimits, WorkerPool};
use arqon_spine_partition::{hang_limit_ms, quantile_ms};

use super::counts::{Counts, Evidence, LONG_WINDOW, count_slower_than, likelihood_ratio_min};

/// Label sets that are stored for each version in a group.
const POOL_COUNT_MAX: usize = 64;
/// A failover delays the jobs of one moment. A canary is slow only if it is in this many short windows in a row.
const SLOW_WINDOW_COUNT: u32 = 3;
/// The least time and number of the canary's jobs in a window.
const SHORT_WINDOW: (Duration, u64) = (Duration::from_secs(5), 3);
/// A refusal costs less than a rollback, so the grace period of a running attempt is this many times shorter for it.
const REFUSAL_GRACE_DIVISOR: u64 = 10;
/// The tests take jobs to be independent, which those of one key are not.
pub(super) const KEY_HINT: &str =
    "if jobs have keys, a few bad keys can cause this, because each key stays with one version";

/// What the partition leaders have reported in one round.
#[derive(Default)]
pub struct Observed {
    pub finished: Counts,
    pub running: Counts,
    pub pools: Vec<WorkerPool>,
    /// Whether all of them have responded.
    pub is_complete: bool,
    /// Whether missing workers count against the canary in a group that has no old version to compare with.
    pub expects_workers: bool,
}

#[derive(Debug)]
pub(super) struct Rollback {
    pub reason: String,
    pub is_hung: bool,
}

impl Rollback {
    pub(super) fn new(reason: String) -> Self {
        Self { reason, is_hung: false }
    }
}

fn pools_of<'a>(pools: &'a [WorkerPool], group: &'a str, is_canary: bool) -> impl Iterator<Item = &'a WorkerPool> {
    pools.iter().filter(move |pool| pool.group == group && pool.canary == is_canary)
}

fn has_workers(pools: &[WorkerPool], group: &str, is_canary: bool) -> bool {
    pools_of(pools, group, is_canary).next().is_some()
}

/// Adds the new pools of the groups that have both versions.
pub fn add_pools(known: &mut Vec<WorkerPool>, seen: &[WorkerPool]) {
    for pool in seen {
        let count = pools_of(known, &pool.group, pool.canary).count();
        let is_wanted = match count {
            0 => has_workers(seen, &pool.group, !pool.canary),
            _ => count < POOL_COUNT_MAX && !pool.labels_unknown && !known.contains(pool),
        };
        known.extend(is_wanted.then(|| pool.clone()));
    }
}

#[derive(Default)]
struct Window {
    counts: Counts,
    age: Duration,
}

impl Window {
    /// Returns the window's counts and starts another, once it has the given age and number of jobs.
    fn add(&mut self, counts: &Counts, elapsed: Duration, (age, job_count): (Duration, u64)) -> Option<Counts> {
        self.counts.add(counts);
        self.age += elapsed;
        (self.age >= age && self.counts.canary.jobs >= job_count).then(|| std::mem::take(self).counts)
    }
}

/// The evidence about one canary. Only `total` and `pools` survive a change of the metadata leader.
#[derive(Default)]
pub(super) struct Watch {
    pub total: Counts,
    pub pools: Vec<WorkerPool>,
    /// The other queues of its app.
    sibling_count: usize,
    /// The groups that an app's canary serves on this queue. Those without pools are new in its version.
    groups: Vec<String>,
    short: Window,
    long: Window,
    slow_window_count: u32,
    /// For how long the canary has finished no job.
    idle: Duration,
    /// By group: for how long only the old version has had workers.
    without_workers: BTreeMap<String, Duration>,
    /// For how long a pool has been missing beside others of its version.
    missing: HashMap<WorkerPool, Duration>,
}

impl Watch {
    pub(super) fn new(canary: &Canary, sibling_count: usize) -> Self {
        let promotion = canary.promotion();
        let groups = if promotion.app.is_empty() { Vec::new() } else { promotion.groups.clone() };
        Self {
            total: canary.counts.clone().into(),
            pools: canary.pools.clone(),
            sibling_count,
            groups,
            ..Default::default()
        }
    }

    /// Adds a round that was observed `elapsed` after the previous one.
    pub(super) fn update(&mut self, limits: &CanaryLimits, observed: &Observed, elapsed: Duration) -> Option<Rollback> {
        let exceeded = self.check_counts(limits, observed, elapsed);
        let absent = self.check_workers(Duration::from_millis(limits.grace_ms()), observed, elapsed);
        self.check_progress(limits, observed, elapsed).or(exceeded.or(absent).map(Rollback::new))
    }

    /// Why the canary must not get more jobs, with the option that overrides it.
    pub(super) fn objection(&self, limits: &CanaryLimits, running: &Counts) -> Option<String> {
        let strict = CanaryLimits { grace_ms: Some(limits.grace_ms() / REFUSAL_GRACE_DIVISOR), ..*limits };
        let excesses = [
            (self.total.excess_failures(limits, Evidence::Any), "--max-extra-failures"),
            (self.total.excess_latency(limits, Evidence::Any), "--max-latency-ratio"),
            (self.overdue(&strict, running).map(|(_, text)| text), "--canary-grace"),
        ];
        let texts = excesses.into_iter().filter_map(|(text, option)| Some(format!("{} ({option})", text?)));
        texts.reduce(|all, text| format!("{all}; {text}"))
    }

    fn hang_limit_ms(&self, limits: &CanaryLimits, running: &Counts) -> f64 {
        hang_limit_ms(limits, &self.total.old, quantile_ms(&running.old, 1.0))
    }

    /// The number of the canary's attempts that run far beyond the old version's times, and the same in words.
    fn overdue(&self, limits: &CanaryLimits, running: &Counts) -> Option<(u64, String)> {
        let limit_ms = self.hang_limit_ms(limits, running);
        let count = count_slower_than(&running.canary, limit_ms);
        (count > 0)
            .then(|| (count, format!("it has been running {count} of its jobs for over {:.0} s", limit_ms / 1e3)))
    }

    fn check_counts(&mut self, limits: &CanaryLimits, observed: &Observed, elapsed: Duration) -> Option<String> {
        let finished = &observed.finished;
        self.total.add(finished);
        if let Some(window) = self.short.add(finished, elapsed, SHORT_WINDOW) {
            let limit_ms = window.latency_limit_ms(limits).max(self.total.latency_limit_ms(limits));
            let is_slow = quantile_ms(&window.canary, 0.9) > limit_ms;
            self.slow_window_count = if is_slow { self.slow_window_count + 1 } else { 0 };
        }
        let window = self.long.add(finished, elapsed, (LONG_WINDOW.0, LONG_WINDOW.1.max(limits.min_jobs())));
        let stays_slow = self.slow_window_count >= SLOW_WINDOW_COUNT;
        let evidence = Evidence::Significant(likelihood_ratio_min(self.sibling_count));
        let failures = |it: &Counts| it.excess_failures(limits, evidence);
        let check = |it: &Counts| failures(it).or(it.excess_latency(limits, evidence).filter(|_| stays_slow));
        let with_overdue = || {
            let (count, text) = self.overdue(limits, &observed.running)?;
            let mut counts = self.total.clone();
            counts.canary.jobs += count;
            counts.canary.failures += count;
            Some(format!("it hung: {text}; with those, {}", failures(&counts)?))
        };
        let reason = check(&self.total).or_else(|| check(&window?).map(|reason| format!("recently {reason}")));
        reason.or_else(with_overdue).map(|reason| format!("{reason} ({KEY_HINT})"))
    }

    fn check_workers(&mut self, grace: Duration, observed: &Observed, elapsed: Duration) -> Option<String> {
        let seen = &observed.pools;
        add_pools(&mut self.pools, seen);
        let missing = std::mem::take(&mut self.missing);
        let without_workers = std::mem::take(&mut self.without_workers);
        let longer = |time: Option<&Duration>| time.map_or(Duration::ZERO, |time| *time + elapsed);
        let mut absent = BTreeMap::new();
        for group in self.groups.iter().filter(|group| !has_workers(seen, group, true)) {
            absent.insert(group.clone(), observed.expects_workers);
        }
        for pool in &self.pools {
            let group = &pool.group;
            if has_workers(seen, group, pool.canary) {
                if !pools_of(seen, group, pool.canary).any(|other| other == pool || other.labels_unknown) {
                    self.missing.insert(pool.clone(), longer(missing.get(pool)));
                }
            } else if pool.canary {
                absent.insert(group.clone(), has_workers(seen, group, false));
            }
        }
        for (group, is_expected) in absent {
            // While both versions are absent, as after a restart or an operator stop, the clock stands still.
            let before = without_workers.get(&group);
            let time = if is_expected { Some(longer(before)) } else { before.copied() };
            self.without_workers.extend(time.map(|time| (group, time)));
        }
        self.pools.retain(|pool| self.missing.get(pool).is_none_or(|time| *time < grace));
        let (group, _) = self.without_workers.iter().find(|(_, time)| **time >= grace)?;
        Some(format!("it had no workers in the group {group:?} for {} s", grace.as_secs()))
    }

    fn check_progress(&mut self, limits: &CanaryLimits, observed: &Observed, elapsed: Duration) -> Option<Rollback> {
        if observed.finished.canary.jobs > 0 {
            self.idle = Duration::ZERO;
        } else if observed.is_complete {
            self.idle += elapsed;
        }
        let limit_ms = self.hang_limit_ms(limits, &observed.running);
        let stuck_ms = quantile_ms(&observed.running.canary, 1.0).min(self.idle.as_secs_f64() * 1e3);
        let reason = || format!("it hung: it had jobs but finished none for {:.0} s", limit_ms / 1e3);
        (stuck_ms >= limit_ms).then(|| Rollback { reason: reason(), is_hung: true })
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{key_hash, wire::AttemptCounts};
    use arqon_spine_metadata::CANARY_LIMITS_DEFAULT;
    use arqon_spine_partition::add_run_time;

    use super::*;

    fn jobs(jobs: u64, failures: u64, ms: u64) -> AttemptCounts {
        let mut counts = AttemptCounts { jobs, failures, ..Default::default() };
        add_run_time(&mut counts, Duration::from_millis(ms), jobs);
        counts
    }

    fn round(old: AttemptCounts, canary: AttemptCounts) -> Observed {
        let pools = [false, true].map(|canary| WorkerPool { canary, ..Default::default() }).to_vec();
        Observed { finished: Counts { old, canary }, pools, is_complete: true, ..Default::default() }
    }

    /// The second and the reason of the rollback, within five minutes.
    fn rollback(mut observe: impl FnMut(u64) -> Observed) -> Option<(u64, String)> {
        let mut watch = Watch::default();
        (1..=300).find_map(|at| {
            Some((at, watch.update(&CANARY_LIMITS_DEFAULT, &observe(at), Duration::from_secs(1))?.reason))
        })
    }

    #[test]
    fn chance_does_not_roll_back_an_equal_version_or_save_a_bad_one() {
        // Each version has a failure rate and a mean of exponential run times.
        let rollback_count = |old: (f64, f64), new: (f64, f64)| {
            let mut counter = 0_u64;
            let mut random = || {
                counter += 1;
                key_hash(&counter.to_le_bytes()).unwrap() as f64 / u64::MAX as f64
            };
            let mut job = |(rate, ms): (f64, f64)| jobs(1, (random() < rate).into(), (-ms * random().ln()) as u64);
            (0..40).filter(|_| rollback(|_| round(job(old), job(new))).is_some()).count()
        };
        for equal in [(0.02, 100.0), (0.5, 100.0)] {
            assert_eq!(rollback_count(equal, equal), 0);
        }
        for bad in [(0.3, 100.0), (0.02, 600.0)] {
            assert_eq!(rollback_count((0.02, 100.0), bad), 40);
        }
    }

    #[test]
    fn failures_count_without_old_jobs_and_after_a_good_start_but_not_in_a_common_outage() {
        assert!(rollback(|_| round(AttemptCounts::default(), jobs(1, 1, 9))).is_some());
        let late = |at| round(jobs(9, 0, 9), if at <= 60 { jobs(1_000, 0, 9) } else { jobs(1, 1, 9) });
        assert!(rollback(late).unwrap().1.starts_with("recently it failed 60 of 60"));
        assert_eq!(rollback(|_| round(jobs(19, 19, 9), jobs(1, 1, 9))), None);
    }

    #[test]
    fn an_excess_that_is_too_small_for_a_rollback_is_an_objection_until_the_limit_is_raised() {
        let higher =
            CanaryLimits { extra_failures: Some(1_000_000), latency_percent: Some(20_000), ..CANARY_LIMITS_DEFAULT };
        for (finished, running_ms, text) in
            [(jobs(7, 7, 9), 9, "failed 7 of 7"), (jobs(2, 0, 900), 9, "p90"), (jobs(26, 0, 9), 5_000, "3 of its jobs")]
        {
            let running = Counts { canary: jobs(3, 0, running_ms), ..Default::default() };
            let mut watch = Watch::default();
            let observed = Observed { running, ..round(jobs(17, 0, 9), finished) };
            assert!(watch.update(&CANARY_LIMITS_DEFAULT, &observed, Duration::ZERO).is_none());
            assert!(watch.objection(&CANARY_LIMITS_DEFAULT, &observed.running).unwrap().contains(text));
            assert_eq!(watch.objection(&higher, &observed.running), None);
        }
    }

    #[test]
    fn attempts_that_hang_count_as_failures_while_other_jobs_finish() {
        let hanging = |old_count| {
            rollback(|at| {
                let running = Counts { old: jobs(old_count, 0, 60_000), canary: jobs(at, 0, 60_000) };
                Observed { running, ..round(jobs(3, 0, 9), jobs(2, 0, 9)) }
            })
        };
        assert!(hanging(0).unwrap().1.starts_with("it hung"));
        assert_eq!(hanging(9), None);
    }

    #[test]
    fn one_stall_is_not_slowness() {
        let stall = |at| round(jobs(20, 0, 9), if at == 5 || at == 6 { jobs(16, 0, 4_000) } else { jobs(1, 0, 9) });
        assert_eq!(rollback(stall), None);
    }

    #[test]
    fn the_grace_period_runs_only_while_the_old_version_has_workers() {
        let restart = |at| {
            let mut observed = round(AttemptCounts::default(), AttemptCounts::default());
            observed.pools.retain(|pool| at == 1 || (at >= 100 && !pool.canary));
            observed
        };
        assert_eq!(rollback(restart).unwrap().0, 130);
    }

    #[test]
    fn the_grace_period_of_an_added_task_runs_while_workers_are_expected_and_restarts_with_one() {
        let mut watch = Watch { groups: vec![String::new()], ..Default::default() };
        let rolled_back_at = (1..=300).find(|at| {
            let pools = Vec::from_iter((*at == 119).then(|| WorkerPool { canary: true, ..Default::default() }));
            let observed = Observed { pools, expects_workers: *at >= 100, ..Default::default() };
            watch.update(&CANARY_LIMITS_DEFAULT, &observed, Duration::from_secs(1)).is_some()
        });
        assert_eq!(rolled_back_at, Some(150));
    }

    #[test]
    fn a_canary_hangs_only_if_the_old_version_is_much_faster() {
        let stuck = |old_ms| {
            rollback(|at| {
                let running = Counts { canary: jobs(1, 0, at * 1_000), ..Default::default() };
                Observed { running, ..round(jobs(1, 0, old_ms), AttemptCounts::default()) }
            })
        };
        assert_eq!((stuck(100).unwrap().0, stuck(60_000)), (30, None));
    }
}
