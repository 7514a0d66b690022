//! The counts of a canary and of the old version, and whether they show that a limit is exceeded.

use std::time::Duration;

use arqon_proto::wire::{AttemptCounts, CanaryCounts, CanaryLimits};
use arqon_spine_partition::{RUN_TIME_COUNT_MIN, latency_ratio, quantile_ms, run_time_count, run_time_ms};

/// The likelihood ratio that a rollback needs. It is high because the test is repeated every second.
const LIKELIHOOD_RATIO_MIN: f64 = 10_000.0;
/// Good jobs that the old version is credited with, so that a canary can fail while it gets all the traffic.
pub(super) const PRIOR_JOB_COUNT: f64 = 5.0;
/// Run times include two commits, so smaller differences say little about the workers.
const LATENCY_SLACK_MS: f64 = 50.0;
/// The least time and number of the canary's jobs in a window that is tested by itself, so that a good past does not
/// hide a canary that has turned bad.
pub(super) const LONG_WINDOW: (Duration, u64) = (Duration::from_secs(60), 30);

/// Any queue can roll back an app, so its queues share the error rate of one (Bonferroni correction).
pub(super) fn likelihood_ratio_min(sibling_count: usize) -> f64 {
    LIKELIHOOD_RATIO_MIN * (sibling_count + 1) as f64
}

/// What it takes to be over a limit.
#[derive(Clone, Copy)]
pub(super) enum Evidence {
    /// The figures so far, however few. This keeps a canary from getting more jobs.
    Any,
    /// An excess that is unlikely to be chance, by this likelihood ratio. This rolls it back.
    Significant(f64),
}

#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub old: AttemptCounts,
    pub canary: AttemptCounts,
}

impl From<Option<CanaryCounts>> for Counts {
    fn from(counts: Option<CanaryCounts>) -> Self {
        let CanaryCounts { old, canary, .. } = counts.unwrap_or_default();
        Self { old: old.unwrap_or_default(), canary: canary.unwrap_or_default() }
    }
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        for (sum, more) in [(&mut self.old, &other.old), (&mut self.canary, &other.canary)] {
            sum.jobs += more.jobs;
            sum.failures += more.failures;
            sum.run_times.resize(sum.run_times.len().max(more.run_times.len()), 0);
            sum.run_times.iter_mut().zip(&more.run_times).for_each(|(sum, more)| *sum += more);
        }
    }

    pub(super) fn to_wire(&self) -> CanaryCounts {
        let [old, canary] = [&self.old, &self.canary].map(|counts| {
            let p90_ms = (run_time_count(counts) > 0).then(|| quantile_ms(counts, 0.9).round() as u64);
            Some(AttemptCounts { p90_ms, failures: failure_count(counts), ..counts.clone() })
        });
        CanaryCounts { old, canary, outcomes: None }
    }

    /// The figures, if the canary fails too often.
    pub(super) fn excess_failures(&self, limits: &CanaryLimits, evidence: Evidence) -> Option<String> {
        let [(failed, jobs), (old_failed, old_jobs)] =
            [&self.canary, &self.old].map(|it| (failure_count(it) as f64, it.jobs as f64));
        let points = f64::from(limits.extra_failures()) / 1e4;
        let is_over = match evidence {
            Evidence::Any => failed / jobs.max(1.0) > old_failed / old_jobs.max(1.0) + points / 100.0,
            Evidence::Significant(ratio_min) => {
                self.canary.jobs >= limits.min_jobs()
                    && exceeds((failed, jobs), (old_failed, old_jobs + PRIOR_JOB_COUNT), points / 100.0, ratio_min)
            }
        };
        is_over.then(|| {
            format!(
                "it failed {failed} of {jobs} jobs and the old version {old_failed} of {old_jobs}, the limit is \
                 {points} percentage points more"
            )
        })
    }

    /// The highest p90 run time that the canary may have.
    pub(super) fn latency_limit_ms(&self, limits: &CanaryLimits) -> f64 {
        let old_ms = quantile_ms(&self.old, 0.9);
        (old_ms * latency_ratio(limits)).max(old_ms + LATENCY_SLACK_MS)
    }

    /// The figures, if more than a tenth of the canary's jobs are over the latency limit.
    pub(super) fn excess_latency(&self, limits: &CanaryLimits, evidence: Evidence) -> Option<String> {
        let count = run_time_count(&self.canary);
        let old_count = run_time_count(&self.old);
        let limit_ms = self.latency_limit_ms(limits);
        let slow_count = count_slower_than(&self.canary, limit_ms);
        let is_over = match evidence {
            Evidence::Any => old_count > 0 && slow_count * 10 > count,
            Evidence::Significant(ratio_min) => {
                count >= limits.min_jobs()
                    && old_count >= RUN_TIME_COUNT_MIN
                    && exceeds(
                        (slow_count as f64, count as f64),
                        (old_count as f64 / 10.0, old_count as f64),
                        0.0,
                        ratio_min,
                    )
            }
        };
        let ms = quantile_ms(&self.canary, 0.9);
        let old_ms = quantile_ms(&self.old, 0.9);
        is_over.then(|| {
            format!(
                "its p90 run time is {ms:.0} ms in {count} jobs and the old version's {old_ms:.0} ms, the limit is \
                 {limit_ms:.0} ms"
            )
        })
    }
}

pub(super) fn count_slower_than(counts: &AttemptCounts, limit_ms: f64) -> u64 {
    counts.run_times.iter().enumerate().filter(|(bucket, _)| run_time_ms(*bucket) > limit_ms).map(|(_, n)| n).sum()
}

/// A failed result is counted before the ack of its job.
fn failure_count(counts: &AttemptCounts) -> u64 {
    counts.failures.min(counts.jobs)
}

/// A likelihood-ratio test of whether the `new` proportion is more than `margin` above the `old` one. Each is given as
/// hits and trials.
pub(super) fn exceeds(new: (f64, f64), old: (f64, f64), margin: f64, ratio_min: f64) -> bool {
    let mut low = old.0 / old.1;
    let mut high = new.0 / new.1.max(1.0) - margin;
    if high <= low {
        return false;
    }
    let log_ratio = |(hits, trials): (f64, f64), rate: f64| {
        let term = |count: f64, rate: f64| if count > 0.0 { count * (count / trials / rate).ln() } else { 0.0 };
        term(hits, rate) + term(trials - hits, 1.0 - rate)
    };
    let evidence = |old_rate: f64| log_ratio(old, old_rate) + log_ratio(new, old_rate + margin);
    // The function is convex. Its minimum is at the rates within the margin that explain the counts best.
    for _ in 0..30 {
        let third = (high - low) / 3.0;
        if evidence(low + third) < evidence(high - third) { high -= third } else { low += third }
    }
    evidence(low.midpoint(high)) >= ratio_min.ln()
}
