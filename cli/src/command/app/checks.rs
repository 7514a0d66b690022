//! The comparison arguments of `arqon app promote`, for all queues or for one.

use std::collections::BTreeMap;
use std::path::Path;

use arqon_proto::check_topic;
use arqon_replay::{Check, DiffOptions};

use crate::Failure;
use crate::command::replay::ScoreArgs;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct CheckArgs {
    /// Promote only if the comparison of each queue, or of QUEUE, satisfies this expression; repeatable [default: the
    /// comparison must pass]
    #[arg(long = "if", value_name = "[QUEUE:]EXPRESSION")]
    conditions: Vec<String>,
    /// TOML file of comparison rules; repeatable [default: every difference counts]
    #[arg(long, value_name = "[QUEUE:]FILE")]
    rules: Vec<String>,
    /// Promote only if at least N jobs of the queue succeeded in both versions; repeatable [default: 1]
    #[arg(long, value_name = "[QUEUE:]N")]
    min_jobs: Vec<String>,
    /// Worker group that produced the original results; repeatable [default: that of the queue's worker]
    #[arg(long, value_name = "[QUEUE:]NAME")]
    group: Vec<String>,
    #[command(flatten)]
    score: ScoreArgs,
    /// Queue whose replay --score or --score-command applies to; repeatable
    #[arg(long, value_name = "QUEUE")]
    score_queue: Vec<String>,
}

impl CheckArgs {
    /// The default check, and those of the queues that an argument names.
    pub(super) fn checks(&self) -> Result<(Check, BTreeMap<String, Check>), Failure> {
        let scoring = self.score.scoring()?;
        if scoring.is_some() == self.score_queue.is_empty() {
            return Err(Failure::usage("pass --score-queue together with --score or --score-command"));
        }
        let values = [&self.conditions, &self.rules, &self.min_jobs, &self.group].into_iter().flatten();
        let mut by_queue = BTreeMap::new();
        for queue in values.filter_map(|value| split(value).0).chain(self.score_queue.iter().map(String::as_str)) {
            let mut check = self.check(Some(queue))?;
            check.diff.score = scoring.clone().filter(|_| self.score_queue.iter().any(|it| it == queue));
            by_queue.insert(queue.to_owned(), check);
        }
        Ok((self.check(None)?, by_queue))
    }

    fn check(&self, queue: Option<&str>) -> Result<Check, Failure> {
        let rules = value_for("--rules", &self.rules, queue)?.map(Path::new);
        let group = value_for("--group", &self.group, queue)?.map(str::to_owned);
        let number = |text: &str| {
            text.parse::<u64>().map_err(|_| Failure::usage(format!("--min-jobs {text:?} is not a number")))
        };
        Ok(Check {
            diff: DiffOptions::read(rules, group)?,
            condition: value_for("--if", &self.conditions, queue)?.map(str::to_owned),
            min_jobs: value_for("--min-jobs", &self.min_jobs, queue)?.map(number).transpose()?,
        })
    }
}

/// Splits `[QUEUE:]VALUE`. No expression has only a topic name before a colon.
fn split(text: &str) -> (Option<&str>, &str) {
    match text.split_once(':') {
        Some((queue, value)) if check_topic(queue).is_ok() => (Some(queue), value),
        _ => (None, text),
    }
}

/// The value for `queue`, or else the one without a queue.
fn value_for<'a>(flag: &str, values: &'a [String], queue: Option<&str>) -> Result<Option<&'a str>, Failure> {
    let own: Vec<_> = values.iter().map(|value| split(value)).filter(|(named, _)| *named == queue).collect();
    match own[..] {
        [] if queue.is_some() => value_for(flag, values, None),
        [] => Ok(None),
        [(_, value)] => Ok(Some(value)),
        _ => Err(Failure::usage(format!("{flag} is given twice for {}", queue.unwrap_or("all queues")))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_for_one_queue_overrides_that_for_all() {
        let values = ["rank.jobs:true", "a ? b : c", "x.jobs:1", "x.jobs:2"].map(str::to_owned);
        assert_eq!(value_for("--if", &values, Some("rank.jobs")), Ok(Some("true")));
        assert_eq!(value_for("--if", &values, Some("embed.jobs")), Ok(Some("a ? b : c")));
        assert!(value_for("--if", &values, Some("x.jobs")).is_err());
    }
}
