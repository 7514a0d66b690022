//! The jobs that a replay should have run, and could not.

use std::collections::HashSet;

use arqon_admin::{Error, expression_input};
use arqon_expressions::{Expression, ResultType};
use arqon_proto::wire::ReplaySkips;
use arqon_sdk::{Client, Event};

use super::Replay;
use super::results::read_jobs;

/// Jobs on which the filter cannot be evaluated, or whose needs no worker of the version meets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    pub count: u64,
    /// The causes and their remedies; `None` if there are no such jobs.
    pub reason: Option<String>,
}

impl Replay {
    /// The jobs that it has skipped so far, if the cluster has counted them.
    pub fn skipped(&self) -> Option<Skipped> {
        let is_counted = self.spec.may_skip && self.unknown_partitions().is_empty();
        is_counted.then(|| self.explain_skips(&self.skips()))
    }

    fn explain_skips(&self, ReplaySkips { filter_errors, unmet_needs, needs, .. }: &ReplaySkips) -> Skipped {
        let mut causes = Vec::new();
        if *filter_errors > 0 {
            causes.push(format!(
                "{filter_errors} jobs were skipped because the filter cannot be evaluated on them (guard a field with \
                 has(data.FIELD); filter large payloads by key or header)"
            ));
        }
        if *unmet_needs > 0 {
            causes.push(format!(
                "{unmet_needs} jobs were skipped because no worker of {} has the labels that they need, such as \
                 {needs} (start one, and replay again)",
                self.operator()
            ));
        }
        Skipped { count: filter_errors + unmet_needs, reason: (!causes.is_empty()).then(|| causes.join("; ")) }
    }
}

/// As [`Replay::skipped`]. If the cluster has no count, as for a replay that was started before format 14, evaluates
/// the filter on the whole range.
pub(crate) async fn skipped_jobs(client: &Client, replay: &Replay) -> Result<Skipped, Error> {
    let mut skips = replay.skips();
    if replay.skipped().is_none() && !replay.spec.filter.is_empty() {
        let filter = Expression::compile(&replay.spec.filter, ResultType::Bool).map_err(Error::failed)?;
        // By event id, because a delayed job is in the log twice.
        let mut failed = HashSet::new();
        let visit = |job: Event| {
            if replay.spec.is_sampled(job.partition, job.offset)
                && filter.run(&expression_input(&job)).and_then(|value| value.to_bool()).is_err()
            {
                failed.insert(job.id);
            }
        };
        read_jobs(client, &replay.spec, visit).await?;
        skips.filter_errors = failed.len() as u64;
    }
    Ok(replay.explain_skips(&skips))
}
