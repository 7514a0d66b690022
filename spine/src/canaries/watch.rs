//! Decides from a series of observations whether to roll back a canary. No I/O and no clock.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use arqon_proto::wire::{Canary, CanaryLimits, WorkerPool};

use super::counts::{Counts, RUN_TIME_COUNT_MIN, latency_ratio, quantile_ms, run_time_count};

/// Label sets that are stored for each version in a group.
const POOL_COUNT_MAX: usize = 64;
/// A failover delays the jobs of one moment. A canary is slow only if it is in this many short windows in a row.
const SLOW_WINDOW_COUNT: u32 = 3;
/// The least time and number of the canary's jobs in a window.
const SHORT_WINDOW: (Duration, u64) = (Duration::from_secs(5), 3);
/// Each long window is tested by itself, so that a good past does not hide a canary that has turned bad.
const LONG_WINDOW: (Duration, u64) = (Duration::from_secs(60), 30);
/// A canary hangs after this many times the run time that the latency ratio allows for the old version's slowest jobs.
const HANG_FACTOR: f64 = 5.0;
/// While the old version's run times are unknown, it gets this many grace periods.
const HANG_GRACE_COUNT: f64 = 20.0;

/// What the partition leaders have reported in one round.
#[derive(Default)]
pub(crate) struct Observed {
    pub finished: Counts,
    pub running: Counts,
    pub pools: Vec<WorkerPool>,
    /// Whether all of them have responded.
    pub is_complete: bool,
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
pub(crate) fn add_pools(known: &mut Vec<WorkerPool>, seen: &[WorkerPool]) {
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
    pub(super) fn new(canary: &Canary) -> Self {
        Self { total: canary.counts.clone().into(), pools: canary.pools.clone(), ..Default::default() }
    }

    /// Adds a round that was observed `elapsed` after the previous one.
    pub(super) fn update(&mut self, limits: &CanaryLimits, observed: &Observed, elapsed: Duration) -> Option<Rollback> {
        let exceeded = self.check_counts(limits, &observed.finished, elapsed);
        let absent = self.check_workers(Duration::from_millis(limits.grace_ms()), &observed.pools, elapsed);
        self.check_progress(limits, observed, elapsed).or(exceeded.or(absent).map(Rollback::new))
    }

    fn check_counts(&mut self, limits: &CanaryLimits, finished: &Counts, elapsed: Duration) -> Option<String> {
        self.total.add(finished);
        if let Some(window) = self.short.add(finished, elapsed, SHORT_WINDOW) {
            let limit_ms = window.latency_limit_ms(limits).max(self.total.latency_limit_ms(limits));
            let is_slow = quantile_ms(&window.canary, 0.9) > limit_ms;
            self.slow_window_count = if is_slow { self.slow_window_count + 1 } else { 0 };
        }
        let window = self.long.add(finished, elapsed, (LONG_WINDOW.0, LONG_WINDOW.1.max(limits.min_jobs())));
        let stays_slow = self.slow_window_count >= SLOW_WINDOW_COUNT;
        let check = |it: &Counts| it.excess_failures(limits).or(it.excess_latency(limits).filter(|_| stays_slow));
        check(&self.total).or_else(|| check(&window?).map(|reason| format!("recently {reason}")))
    }

    fn check_workers(&mut self, grace: Duration, seen: &[WorkerPool], elapsed: Duration) -> Option<String> {
        add_pools(&mut self.pools, seen);
        let (missing, without_workers) = (std::mem::take(&mut self.missing), std::mem::take(&mut self.without_workers));
        let longer = |time: Option<&Duration>| time.map_or(Duration::ZERO, |time| *time + elapsed);
        for pool in &self.pools {
            let group = &pool.group;
            if has_workers(seen, group, pool.canary) {
                if !pools_of(seen, group, pool.canary).any(|other| other == pool || other.labels_unknown) {
                    self.missing.insert(pool.clone(), longer(missing.get(pool)));
                }
            } else if pool.canary {
                // While both versions are absent, as after a restart or an operator stop, the clock stands still.
                let before = without_workers.get(group);
                let time = if has_workers(seen, group, false) { Some(longer(before)) } else { before.copied() };
                self.without_workers.extend(time.map(|time| (group.clone(), time)));
            }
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
        let old_ms = quantile_ms(&self.total.old, 0.99).max(quantile_ms(&observed.running.old, 1.0));
        let grace_count = if run_time_count(&self.total.old) < RUN_TIME_COUNT_MIN { HANG_GRACE_COUNT } else { 1.0 };
        let limit_ms = (old_ms * latency_ratio(limits) * HANG_FACTOR).max(limits.grace_ms() as f64 * grace_count);
        let stuck_ms = quantile_ms(&observed.running.canary, 1.0).min(self.idle.as_secs_f64() * 1e3);
        let reason = || format!("it hung: it had jobs but finished none for {:.0} s", limit_ms / 1e3);
        (stuck_ms >= limit_ms).then(|| Rollback { reason: reason(), is_hung: true })
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{key_hash, wire::AttemptCounts};

    use super::*;
    use crate::{metadata::CANARY_LIMITS_DEFAULT, partition::add_run_time};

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
