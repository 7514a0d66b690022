//! Whether the final outcomes and scores of a canary show that a limit is exceeded. No I/O and no clock.

use std::time::Duration;

use arqon_proto::wire::{Canary, CanaryLimits, CanaryScore, OutcomeCounts};

use super::counts::{LONG_WINDOW, PRIOR_JOB_COUNT, exceeds, likelihood_ratio_min};

/// Bounds the chance that the scores since the start ever roll back a canary that is within its limit.
const SCORE_ERROR_RATE: f64 = 0.01;

/// Of the old version and of the canary.
pub(super) type Outcomes = [OutcomeCounts; 2];

fn ended_count(counts: &OutcomeCounts) -> u64 {
    counts.succeeded + counts.failed
}

fn started_count(counts: &OutcomeCounts) -> u64 {
    ended_count(counts) + counts.open + counts.unknown
}

fn rate(count: u64, total: u64) -> f64 {
    count as f64 / total.max(1) as f64
}

/// The sum of the scores, where 1 is best. A result without a score adds nothing, which is the worst.
fn merit(counts: &OutcomeCounts, score: &CanaryScore) -> f64 {
    let sum = counts.score_sum as f64 / 1e6;
    if score.lower_is_better { counts.scored as f64 - sum } else { sum }
}

/// The pipelines that have ended since `before`.
fn since(now: &OutcomeCounts, before: &OutcomeCounts) -> OutcomeCounts {
    OutcomeCounts {
        succeeded: now.succeeded - before.succeeded,
        failed: now.failed - before.failed,
        scored: now.scored - before.scored,
        score_sum: now.score_sum - before.score_sum,
        ..Default::default()
    }
}

fn failure_text(limits: &CanaryLimits, [old, new]: &Outcomes, [old_count, count]: [u64; 2]) -> String {
    format!(
        "it failed {} of {count} jobs, counting the jobs that they handed over to, and the old version {} of \
         {old_count}, the limit is {} percentage points more",
        new.failed,
        old.failed,
        f64::from(limits.extra_failures()) / 1e4
    )
}

fn score_text(limits: &CanaryLimits, outcomes: &Outcomes) -> String {
    let [old, new] = outcomes.each_ref().map(OutcomeCounts::score_text);
    format!("its mean score is {new} and the old version's {old}, the limit is {} worse", limits.not_worse_by())
}

/// Tests the outcomes since the start, and those of each window.
#[derive(Default)]
pub(super) struct OutcomeWatch {
    /// The other queues of its app.
    sibling_count: usize,
    window_start: Outcomes,
    window_age: Duration,
}

impl OutcomeWatch {
    pub(super) fn new(total: Outcomes, sibling_count: usize) -> Self {
        Self { sibling_count, window_start: total, window_age: Duration::ZERO }
    }

    /// Returns the reason for a rollback.
    pub(super) fn update(&mut self, canary: &Canary, total: &Outcomes, elapsed: Duration) -> Option<String> {
        let recent = self.check_window(canary, total, elapsed).map(|reason| format!("recently {reason}"));
        // Failures can end sooner than successes, so open pipelines are part of the denominator.
        self.check(canary, total, total.each_ref().map(started_count)).or(recent)
    }

    fn check_window(&mut self, canary: &Canary, total: &Outcomes, elapsed: Duration) -> Option<String> {
        self.window_age += elapsed;
        let before = self.window_start;
        let window = [0_usize, 1].map(|side| since(&total[side], &before[side]));
        let [old_ended, ended] = window.each_ref().map(ended_count);
        if self.window_age < LONG_WINDOW.0 || ended < LONG_WINDOW.1.max(canary.limits.unwrap_or_default().min_jobs()) {
            return None;
        }
        *self = Self::new(*total, self.sibling_count);
        let [old_started, started] =
            [0_usize, 1].map(|side| started_count(&total[side]).saturating_sub(started_count(&before[side])));
        // After a change of the share, starts and ends differ. The canary gets the benefit of the doubt.
        self.check(canary, &window, [old_started.clamp(window[0].failed, old_ended), started.max(ended)])
    }

    fn check(&self, canary: &Canary, outcomes: &Outcomes, job_counts: [u64; 2]) -> Option<String> {
        let limits = canary.limits.unwrap_or_default();
        let [old, new] = outcomes;
        let fails_more = exceeds(
            (new.failed as f64, job_counts[1] as f64),
            (old.failed as f64, job_counts[0] as f64 + PRIOR_JOB_COUNT),
            f64::from(limits.extra_failures()) / 1e6,
            likelihood_ratio_min(self.sibling_count),
        );
        if fails_more && ended_count(new) >= limits.min_jobs() {
            return Some(failure_text(&limits, outcomes, job_counts));
        }
        let score = canary.own_score().filter(|_| new.succeeded >= limits.min_jobs() && old.succeeded > 0)?;
        let loss = |it: &OutcomeCounts| (it.succeeded as f64 - merit(it, score), it.succeeded as f64);
        // Divided by this for each version, the likelihood ratio is below a martingale (ADR 45).
        let regret = |it: &OutcomeCounts| 2.0 * (it.succeeded as f64 + 1.0).sqrt();
        let ratio_min = regret(old) * regret(new) / SCORE_ERROR_RATE;
        exceeds(loss(new), loss(old), limits.not_worse_by(), ratio_min).then(|| score_text(&limits, outcomes))
    }
}

/// Why the canary must not get more jobs, with the option that overrides it.
pub(super) fn objection(canary: &Canary, outcomes: &Outcomes) -> Option<String> {
    let limits = canary.limits.unwrap_or_default();
    if let Some(text) = failure_objection(&limits, outcomes) {
        return Some(format!("{text} (--max-extra-failures)"));
    }
    let score = canary.own_score().filter(|_| limits.not_worse_by() < 1.0)?;
    let [old, new] = outcomes;
    let text = score_text(&limits, outcomes);
    let count_min = limits.min_jobs().max(1);
    if old.scored.min(new.scored) < count_min {
        return Some(format!("{text}, and each version needs {count_min} scored results (--canary-min-jobs)"));
    }
    // The old version's unscored results must not lower the bar.
    let loss = merit(old, score) / old.scored as f64 - merit(new, score) / new.succeeded as f64;
    (loss > limits.not_worse_by() + 1e-9).then(|| format!("{text} (--canary-not-worse-by)"))
}

fn failure_objection(limits: &CanaryLimits, outcomes: &Outcomes) -> Option<String> {
    let [old, new] = outcomes;
    let margin = f64::from(limits.extra_failures()) / 1e6;
    let [old_ended, ended] = outcomes.each_ref().map(ended_count);
    if rate(new.failed, ended) > rate(old.failed, old_ended) + margin {
        return Some(failure_text(limits, outcomes, [old_ended, ended]));
    }
    let [old_started, started] = outcomes.each_ref().map(started_count);
    let is_early = started > ended && ended < limits.min_jobs().max(started - ended);
    let is_behind = rate(started - new.succeeded, started) > rate(old_started - old.succeeded, old_started) + margin;
    (margin < 1.0 && (is_early || is_behind)).then(|| {
        format!(
            "of its {started} jobs, {} handed over to jobs that are still open and {} to unknown ones; the old \
             version has {} and {} of {old_started}",
            new.open, new.unknown, old.open, old.unknown
        )
    })
}

#[cfg(test)]
mod tests {
    use arqon_proto::key_hash;
    use arqon_spine_metadata::CANARY_LIMITS_DEFAULT;

    use super::*;

    fn canary(score: Option<CanaryScore>) -> Canary {
        Canary { limits: Some(CANARY_LIMITS_DEFAULT), score, ..Default::default() }
    }

    fn counts(succeeded: u64, failed: u64, open: u64, unknown: u64) -> OutcomeCounts {
        OutcomeCounts { succeeded, failed, open, unknown, ..Default::default() }
    }

    fn scores(succeeded: u64, scored: u64, percent: u64) -> OutcomeCounts {
        OutcomeCounts { succeeded, scored, score_sum: scored * percent * 10_000, ..Default::default() }
    }

    /// Of 100 canaries with 60 rounds of 10 jobs a version. A version has the chances of a failure and of a true score.
    fn rollback_count(queue_count: usize, versions: [(f64, f64); 2]) -> usize {
        let canary = canary(Some(CanaryScore::default()));
        let mut counter = 0_u64;
        let mut is_rolled_back = || {
            let mut total = Outcomes::default();
            let mut watch = OutcomeWatch::new(total, queue_count - 1);
            (0..60).any(|_| {
                for index in 0..20_usize {
                    counter += 1;
                    let random = key_hash(&counter.to_le_bytes()).unwrap() as f64 / u64::MAX as f64;
                    let (failure_rate, score) = versions[index % 2];
                    total[index % 2].add(random < failure_rate, Some(u32::from(random <= score) * 1_000_000));
                }
                watch.update(&canary, &total, Duration::from_secs(5)).is_some()
            })
        };
        (0..100).filter(|_| (0..queue_count).any(|_| is_rolled_back())).count()
    }

    #[test]
    fn repeated_looks_rarely_roll_back_a_version_at_its_limit_and_always_a_bad_one() {
        assert!(rollback_count(1, [(0.0, 0.55), (0.0, 0.5)]) <= 1);
        assert!(rollback_count(10, [(0.2, 1.0), (0.25, 1.0)]) <= 1);
        assert_eq!(rollback_count(1, [(0.0, 0.9), (0.0, 0.6)]), 100);
        assert_eq!(rollback_count(1, [(0.02, 1.0), (0.3, 1.0)]), 100);
    }

    #[test]
    fn each_queue_of_a_large_app_needs_more_evidence() {
        let jobs_needed = |sibling_count| {
            let mut watch = OutcomeWatch::new(Outcomes::default(), sibling_count);
            let total = |count| [counts(1_000, 0, 0, 0), counts(count, count, 0, 0)];
            (1..99).find(|count| watch.update(&canary(None), &total(*count), Duration::ZERO).is_some()).unwrap() * 2
        };
        assert_eq!([jobs_needed(0), jobs_needed(99)], [12, 18]);
    }

    #[test]
    fn open_and_unknown_pipelines_are_evidence_for_nothing() {
        for (total, is_refused) in [
            (Outcomes::default(), false),
            ([counts(0, 0, 46, 0); 2], true),
            ([counts(20, 0, 0, 46); 2], true),
            ([counts(99, 0, 0, 0), counts(80, 0, 19, 0)], true),
            ([counts(90, 0, 9, 0); 2], false),
        ] {
            assert_eq!(objection(&canary(None), &total).is_some(), is_refused, "{total:?}");
            assert_eq!(OutcomeWatch::default().update(&canary(None), &total, LONG_WINDOW.0), None);
        }
    }

    #[test]
    fn a_good_past_hides_no_failures_and_a_raised_share_invents_none() {
        let before = [counts(80_000, 20_000, 700, 0), counts(8_000, 2_000, 70, 0)];
        let reason = |total: Outcomes| OutcomeWatch::new(before, 0).update(&canary(None), &total, LONG_WINDOW.0);
        let broken = [counts(80_800, 20_200, 700, 0), counts(8_000, 2_100, 70, 0)];
        assert!(reason(broken).unwrap().starts_with("recently it failed 100 of 100"));
        assert_eq!(reason([counts(80_700, 20_100, 400, 0), counts(8_070, 2_100, 400, 0)]), None);
    }

    #[test]
    fn unscored_results_are_never_good_in_either_direction() {
        for (lower_is_better, good) in [(false, 90), (true, 10)] {
            let canary = canary(Some(CanaryScore { lower_is_better, ..Default::default() }));
            let refused_and_rolled_back = |total: Outcomes| {
                let rollback = OutcomeWatch::default().update(&canary, &total, Duration::ZERO);
                (objection(&canary, &total).is_some(), rollback.is_some())
            };
            let old = scores(200, 200, good);
            assert_eq!(refused_and_rolled_back([old, old]), (false, false));
            assert_eq!(refused_and_rolled_back([old, scores(200, 200, 100 - good)]), (true, true));
            assert_eq!(refused_and_rolled_back([old, scores(200, 50, good)]), (true, true));
            assert_eq!(refused_and_rolled_back([scores(200, 50, good); 2]), (true, false));
            assert_eq!(refused_and_rolled_back([scores(200, 0, 0); 2]), (true, false));
        }
    }
}
