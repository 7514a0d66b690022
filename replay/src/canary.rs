//! Canaries: promotions that first get a share of the live jobs, and that the cluster rolls back if they do badly.

use std::time::Duration;

use arqon_admin::Error;
use arqon_proto::wire::{self, AttemptCounts, Canary, CanaryPhase, OutcomeCounts};
use serde_json::{Value, json};

use super::promotion_document;

/// The share and limits of a canary. An absent limit keeps its value, or gets the default.
#[derive(Clone, Debug, Default)]
pub struct CanaryOptions {
    /// The share of live jobs, above 0. At 1, the promotion is complete.
    pub share: f64,
    /// How far its failure rate may exceed the old version's, from 0 to 1. Defaults to 0.05.
    pub max_extra_failures: Option<f64>,
    /// Its p90 run time as a multiple of the old version's. Defaults to 2.
    pub max_latency_ratio: Option<f64>,
    /// The number of its jobs before those two limits apply. Defaults to 10.
    pub min_jobs: Option<u64>,
    /// How long it may have no workers. Defaults to 30 seconds.
    pub grace: Option<Duration>,
    /// Scores the final results of both versions. It cannot change while the canary runs.
    pub score: Option<wire::CanaryScore>,
    /// How much worse than the old version's its mean score may be, from 0 to 1. Defaults to 0.05.
    pub not_worse_by: Option<f64>,
    /// Whether to start a version again that was rolled back or undone.
    pub retry: bool,
}

impl CanaryOptions {
    /// The request without its promotion. `last` is the version's last canary.
    pub(crate) fn request(&self, last: Option<&Canary>) -> Result<wire::ChangeCanaryRequest, Error> {
        let scaled = |name: &str, value: f64, (min, max): (f64, f64), scale: f64| match (min..=max).contains(&value) {
            true => Ok((value * scale).round() as u32),
            false => Err(Error::invalid_argument(format!("{name} is {value}, but must be from {min} to {max}"))),
        };
        let share = scaled("the canary's share", self.share, (1e-6, 1.0), 1e6)?;
        let failures = self.max_extra_failures.map(|it| scaled("max_extra_failures", it, (0.0, 1.0), 1e6));
        let latency = self.max_latency_ratio.map(|it| scaled("max_latency_ratio", it, (1.0, 1e6), 100.0));
        let score_loss = self.not_worse_by.map(|it| scaled("not_worse_by", it, (0.0, 1.0), 1e6)).transpose()?;
        let limits = Some(wire::CanaryLimits {
            extra_failures: failures.transpose()?,
            latency_percent: latency.transpose()?,
            min_jobs: self.min_jobs,
            grace_ms: self.grace.map(|grace| grace.as_millis().try_into().unwrap_or(u64::MAX)),
            score_loss,
        });
        let retry_of = last.filter(|last| self.retry && last.is_aborted()).map_or(0, |last| last.id);
        Ok(wire::ChangeCanaryRequest { share, limits, retry_of, score: self.score.clone(), ..Default::default() })
    }
}

/// What a completed canary has not shown.
pub(crate) fn evidence_warnings(canary: &Canary) -> Vec<String> {
    let [old_jobs, jobs] = counts(canary).map(|side| side.jobs);
    let min_jobs = canary.limits.unwrap_or_default().min_jobs();
    let mut warnings = Vec::new();
    if jobs < min_jobs {
        warnings.push(format!("the canary has counted {jobs} jobs, and its limits need {min_jobs}"));
    } else if old_jobs == 0 {
        warnings.push("the version that the canary replaces has run no job to compare with".to_owned());
    }
    let [_, OutcomeCounts { open, unknown, .. }] = outcomes(canary).unwrap_or_default();
    if open + unknown > 0 {
        warnings.push(format!("of the canary's handovers, {open} are still open and {unknown} unknown"));
    }
    warnings
}

/// Of the old version and of the canary.
fn counts(canary: &Canary) -> [AttemptCounts; 2] {
    let counts = canary.counts.clone().unwrap_or_default();
    [counts.old, counts.canary].map(Option::unwrap_or_default)
}

/// Of the old version and of the canary; `None` if the cluster has not followed any.
fn outcomes(canary: &Canary) -> Option<[OutcomeCounts; 2]> {
    let outcomes = canary.counts.as_ref()?.outcomes.as_ref()?;
    Some([outcomes.old, outcomes.canary].map(Option::unwrap_or_default))
}

fn skipped_count(canary: &Canary) -> u64 {
    canary.counts.as_ref().and_then(|counts| counts.outcomes.as_ref()).map_or(0, |outcomes| outcomes.skipped)
}

/// The figures of both versions. Final outcomes are shown if they say more than the first attempts.
fn figure_lines(canary: &Canary) -> Vec<String> {
    let [old, new] = counts(canary).map(|AttemptCounts { jobs, failures, p90_ms, .. }| {
        format!("{jobs} jobs, {failures} failed{}", p90_ms.map(|ms| format!(", p90 {ms} ms")).unwrap_or_default())
    });
    let attempts = format!("new: {new}; old: {old}");
    let sides = outcomes(canary).unwrap_or_default();
    let mut lines = if sides.iter().any(|side| side.handovers > 0) {
        let [old, new] = sides.map(|OutcomeCounts { succeeded, failed, open, unknown, .. }| {
            format!("{succeeded} succeeded, {failed} failed, {open} open, {unknown} unknown")
        });
        vec![format!("final outcomes: new: {new}; old: {old}"), format!("this task alone: {attempts}")]
    } else {
        vec![attempts]
    };
    if let Some(score) = canary.own_score() {
        let [old, new] = sides.map(|side| side.score_text());
        let limit = canary.limits.unwrap_or_default().not_worse_by();
        let direction = if score.lower_is_better { "higher" } else { "lower" };
        lines.push(format!("score {:?}, at most {limit} {direction}: new: {new}; old: {old}", score.expression));
    }
    if lines.len() > 1 && skipped_count(canary) > 0 {
        lines.push(format!("outcomes and scores are a sample: {} results were skipped", skipped_count(canary)));
    }
    if !canary.old_versions().is_empty() {
        lines.push(format!("compared with version {}", canary.old_versions().join(", ").escape_debug()));
    }
    lines
}

/// A canary for people: its state on the first line, then the counts and limits.
pub fn canary_text(canary: &Canary) -> String {
    let percent = f64::from(canary.share) / 1e4;
    let limits = canary.limits.unwrap_or_default();
    let state = match canary.phase() {
        CanaryPhase::Running if canary.reason.is_empty() => format!("gets {percent}% of the live jobs"),
        CanaryPhase::Running => format!("gets {percent}% of the live jobs, and is over a limit: {}", canary.reason),
        CanaryPhase::Completed => "is completed".to_owned(),
        CanaryPhase::RolledBack | CanaryPhase::Undone => format!("was rolled back at {percent}%: {}", canary.reason),
    };
    let figures = figure_lines(canary).join("\n  ");
    format!(
        "canary {} on {} {state}\n  {figures}\n  \
         limits: {} points more failures or {} times the p90 run time, from {} jobs on; {} s without workers",
        canary.promotion().operator(),
        canary.promotion().topic,
        f64::from(limits.extra_failures()) / 1e4,
        f64::from(limits.latency_percent()) / 100.0,
        limits.min_jobs(),
        limits.grace_ms() / 1_000,
    )
}

/// A canary as JSON, with the fields of its promotion.
pub fn canary_document(canary: &Canary) -> Value {
    let mut document = promotion_document(canary.promotion());
    let limits = canary.limits.unwrap_or_default();
    let groups: std::collections::BTreeSet<_> = canary.pools.iter().map(|pool| &pool.group).collect();
    document["id"] = canary.id.into();
    document["phase"] = canary.phase().as_str_name().trim_start_matches("CANARY_PHASE_").to_lowercase().into();
    document["share"] = (f64::from(canary.share) / 1e6).into();
    document["reason"] = json!(canary.is_aborted().then_some(&canary.reason));
    document["ended_ms"] = canary.ended_ms.into();
    document["groups"] = json!(groups);
    document["limits"] = json!({
        "max_extra_failures": f64::from(limits.extra_failures()) / 1e6,
        "max_latency_ratio": f64::from(limits.latency_percent()) / 100.0,
        "min_jobs": limits.min_jobs(),
        "grace_ms": limits.grace_ms(),
    });
    for (name, counts) in ["old", "new"].into_iter().zip(counts(canary)) {
        document[name] =
            json!({ "jobs": counts.jobs, "failures": counts.failures, "p90_ms": counts.p90_ms, "outcomes": null });
    }
    for (name, side) in ["old", "new"].into_iter().zip(outcomes(canary).into_iter().flatten()) {
        document[name]["outcomes"] = json!({
            "succeeded": side.succeeded,
            "failed": side.failed,
            "open": side.open,
            "unknown": side.unknown,
            "handovers": side.handovers,
            "scored": side.scored,
            "unscored": canary.own_score().map_or(0, |_| side.succeeded.saturating_sub(side.scored)),
            "mean_score": side.mean_score(),
        });
    }
    document["score"] = canary.own_score().map_or(Value::Null, |score| {
        json!({
            "expression": score.expression,
            "lower_is_better": score.lower_is_better,
            "not_worse_by": limits.not_worse_by(),
        })
    });
    document["old_versions"] = json!(canary.old_versions());
    document["skipped_results"] = skipped_count(canary).into();
    document["objection"] = json!((canary.is_running() && !canary.reason.is_empty()).then_some(&canary.reason));
    document
}
