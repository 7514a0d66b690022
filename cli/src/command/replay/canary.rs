//! The options of a canary, for a queue or an app.

use std::time::Duration;

use arqon_proto::wire;
use arqon_replay::CanaryOptions;

use crate::time::parse_duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CanaryArgs {
    /// Give the version only this share of the live jobs, such as 5%; repeat to change it, or with 100% to complete it
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    canary: Option<f64>,
    /// Roll the canary back if its failure rate is this many points above the old version's [default: 5%]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, requires = "canary")]
    max_extra_failures: Option<f64>,
    /// Roll the canary back if its p90 run time is this many times the old version's [default: 2]
    #[arg(long, value_name = "RATIO", requires = "canary")]
    max_latency_ratio: Option<f64>,
    /// Score each final result from 0 to 1 with a CEL expression over result, e.g. 'size(result.hits) > 0'
    #[arg(long, value_name = "EXPRESSION", requires = "canary")]
    canary_score: Option<String>,
    /// The queue whose jobs are scored, if the canary has several
    #[arg(long, value_name = "TOPIC", requires = "canary_score")]
    canary_score_queue: Option<String>,
    /// The canary's score is an error or a cost
    #[arg(long, requires = "canary_score")]
    canary_lower_is_better: bool,
    /// Roll the canary back if its mean score is worse than the old version's by more than X [default: 0.05]
    #[arg(long, value_name = "X", requires = "canary")]
    canary_not_worse_by: Option<f64>,
    /// Apply these limits once the canary has run N jobs; an app's canary also needs N jobs to complete [default: 10]
    #[arg(long, value_name = "N", requires = "canary")]
    canary_min_jobs: Option<u64>,
    /// Roll the canary back if it has no workers for this long [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "canary")]
    canary_grace: Option<Duration>,
    /// Start a canary of a version that was rolled back or undone
    #[arg(long, requires = "canary")]
    retry: bool,
}

impl CanaryArgs {
    pub(crate) fn options(&self) -> Option<CanaryOptions> {
        let score = self.canary_score.clone().map(|expression| wire::CanaryScore {
            expression,
            lower_is_better: self.canary_lower_is_better,
            topic: self.canary_score_queue.clone().unwrap_or_default(),
            ..Default::default()
        });
        Some(CanaryOptions {
            share: self.canary?,
            max_extra_failures: self.max_extra_failures,
            max_latency_ratio: self.max_latency_ratio,
            min_jobs: self.canary_min_jobs,
            grace: self.canary_grace,
            score,
            not_worse_by: self.canary_not_worse_by,
            retry: self.retry,
        })
    }
}

/// The sign is required, because 1 could mean one percent or all jobs.
pub(crate) fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    Ok(percent.filter(|it| (0.0..=100.0).contains(it)).ok_or("expected a percentage up to 100%, such as 5%")? / 100.0)
}
