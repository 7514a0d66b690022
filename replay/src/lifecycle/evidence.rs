//! What a load test of a given size can show about an SLO.
//!
//! Bounds are exact and one-sided (Clopper-Pearson). They assume independent jobs that resemble the live ones.

use arqon_compare::binomial_tail;
use arqon_proto::{lifecycle::MILLION, limits::LOAD_TEST_JOB_COUNT_MAX, wire};

/// The evidence for one objective of an SLO. Shares are in parts per million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The share of jobs that must meet the objective.
    pub objective_ppm: u32,
    /// The lower confidence bound of the share that does, rounded down.
    pub lower_bound_ppm: u32,
}

impl Evidence {
    /// The confidence level of the bounds.
    pub const CONFIDENCE_PPM: u32 = 950_000;

    /// For the share of jobs that succeed in their own step.
    #[must_use]
    pub fn of_success(slo: &wire::Slo, test: &wire::LoadTest) -> Self {
        Self { objective_ppm: slo.success_ppm, lower_bound_ppm: lower_bound_ppm(test.failed_count, test.job_count) }
    }

    /// For the share of jobs that succeed to their last step. A handover is no evidence, since that step did not run.
    #[must_use]
    pub fn of_final_success(slo: &wire::Slo, test: &wire::LoadTest) -> Self {
        let bad_count = test.failed_count.saturating_add(test.handover_count);
        Self { objective_ppm: slo.success_ppm, lower_bound_ppm: lower_bound_ppm(bad_count, test.job_count) }
    }

    /// For the share of jobs within the SLO's latency, if it has one. A record has only percentiles, so this assumes as
    /// many slow jobs as they allow, and that no failed job was timed.
    #[must_use]
    pub fn of_latency(slo: &wire::Slo, test: &wire::LoadTest) -> Option<Self> {
        let slow_count = match slo.latency_ms.saturating_mul(1_000) {
            0 => return None,
            limit_us if test.latency_max_us <= limit_us => 0,
            limit_us if test.latency_p99_us <= limit_us => test.job_count / 100,
            limit_us if test.latency_p50_us <= limit_us => test.job_count / 2,
            _ => test.job_count,
        };
        let lower_bound_ppm = lower_bound_ppm(slow_count, test.succeeded_count());
        Some(Self { objective_ppm: slo.latency_ppm, lower_bound_ppm })
    }

    /// Whether the bound reaches the objective.
    #[must_use]
    pub fn is_sufficient(self) -> bool {
        self.lower_bound_ppm >= self.objective_ppm
    }

    /// The size of the smallest test that is sufficient if every job meets the objective.
    #[must_use]
    pub fn needed_job_count(self) -> u64 {
        (ratio(MILLION - Self::CONFIDENCE_PPM).ln() / ratio(self.objective_ppm).ln()).ceil() as u64
    }
}

fn ratio(ppm: u32) -> f64 {
    f64::from(ppm) / f64::from(MILLION)
}

fn lower_bound_ppm(bad_count: u64, count: u64) -> u32 {
    // The time grows with `bad_count`, and an applied record can state any number.
    if bad_count >= count.min(LOAD_TEST_JOB_COUNT_MAX) {
        return 0;
    }
    let mut excluded = 0;
    let mut plausible = MILLION;
    while plausible - excluded > 1 {
        let middle = u32::midpoint(excluded, plausible);
        if binomial_tail((count - bad_count) as usize, bad_count as usize, ratio(middle))
            <= ratio(MILLION - Evidence::CONFIDENCE_PPM)
        {
            excluded = middle;
        } else {
            plausible = middle;
        }
    }
    excluded
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLO: wire::Slo = wire::Slo { success_ppm: 999_000, latency_ms: 2, latency_ppm: 990_000 };

    #[test]
    fn bounds_agree_with_scipy() {
        // floor(1e6 * scipy.stats.beta.ppf(0.05, count - bad, bad + 1))
        for (bad_count, count, ppm) in
            [(0, 4, 472_870), (3, 4, 12_741), (1, 1_000, 995_265), (5_000, 1_000_000, 994_882)]
        {
            assert_eq!(lower_bound_ppm(bad_count, count), ppm, "{bad_count} of {count}");
        }
        for (bad_count, count) in [(0, 0), (4, 4), (u64::MAX - 1, u64::MAX)] {
            assert_eq!(lower_bound_ppm(bad_count, count), 0);
        }
    }

    #[test]
    fn the_needed_job_count_is_the_first_that_is_sufficient() {
        let evidence = |job_count| Evidence::of_success(&SLO, &wire::LoadTest { job_count, ..Default::default() });
        assert_eq!(evidence(4).needed_job_count(), 2_995);
        assert_eq!([4, 2_994, 2_995].map(|count| evidence(count).is_sufficient()), [false, false, true]);
    }

    #[test]
    fn latency_assumes_as_many_slow_jobs_as_the_percentiles_allow() {
        let test = wire::LoadTest {
            job_count: 1_000,
            latency_p50_us: 2_000,
            latency_p99_us: 3_000,
            latency_max_us: 4_000,
            ..Default::default()
        };
        let evidence = |latency_ms| Evidence::of_latency(&wire::Slo { latency_ms, ..SLO }, &test);
        assert_eq!(evidence(0), None);
        for (latency_ms, slow_count) in [(1, 1_000), (2, 500), (3, 10), (4, 0)] {
            assert_eq!(evidence(latency_ms).unwrap().lower_bound_ppm, lower_bound_ppm(slow_count, 1_000));
        }
    }
}
