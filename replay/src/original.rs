//! Selects the original results to compare a replay with. Several groups may process the same jobs, each with its own
//! results.

use std::collections::{BTreeSet, HashSet};

use arqon_admin::{CLOCK_SKEW_MS, Error};
use arqon_compare::{Comparison, Job, Outcome as Loaded};
use arqon_proto::wire::{self, Cause};
use arqon_sdk::{Client, Event, From, Outcome};

use super::Replay;
use super::live::LiveVersions;
use super::results::{Replayed, for_each_result, insert_name};

/// The groups and operators whose results count as the original ones. If a job has several results, the first counts.
#[derive(Debug, Default)]
pub(super) struct Producers {
    pub groups: BTreeSet<String>,
    /// Operator IDs, regardless of their group.
    pub operators: BTreeSet<String>,
}

/// Facts about the original results that the comparison itself does not show.
#[derive(Debug, Default)]
pub(super) struct OriginalsInfo {
    /// The ID and version of each operator that produced results. Both are empty for a worker without an operator.
    pub producers: BTreeSet<(String, String)>,
    /// Jobs whose original result was produced by the replayed version itself.
    pub own_count: usize,
    /// Jobs that were left out, because the version that produced their original result is not the live one.
    pub not_live_count: usize,
    /// Jobs that were cancelled or expired, and therefore not replayed.
    pub skipped_count: usize,
    /// Baseline jobs whose original result was produced by a version other than the baseline's.
    pub baseline_mismatch_count: usize,
}

impl OriginalsInfo {
    pub(super) fn versions(&self) -> BTreeSet<String> {
        self.producers.iter().map(|(_, version)| version.clone()).filter(|version| !version.is_empty()).collect()
    }
}

/// Reads the original results of a replay's jobs.
pub(super) struct OriginalResults<'a> {
    client: &'a Client,
    replay: &'a Replay,
    topic: wire::TopicDescription,
    from: From,
}

impl<'a> OriginalResults<'a> {
    /// `first_ms` is when the replay's first job was published.
    pub(super) async fn new(client: &'a Client, replay: &'a Replay, first_ms: Option<u64>) -> Result<Self, Error> {
        let from = first_ms.map_or(From::Earliest, |time_ms| From::Time(time_ms.saturating_sub(CLOCK_SKEW_MS)));
        Ok(Self { client, replay, topic: client.describe_topic(&replay.spec.source).await?, from })
    }

    /// Selects the group `named`, if given. Otherwise selects the operators of the replay's type or ID and the first
    /// group they worked in, or all groups if none of those operators produced a result.
    ///
    /// # Errors
    /// The named group has no result.
    pub(super) async fn producers(
        &self,
        named: Option<&str>,
        known: &[wire::OperatorStatus],
    ) -> Result<Producers, Error> {
        let known = known.iter().filter_map(|operator| operator.registration.as_ref());
        let spec = &self.replay.spec;
        let same_type =
            known.filter(|known| known.operator_type == spec.operator_type).map(|known| known.operator_id.clone());
        let by_id = spec.matches_id.then(|| spec.operator_type.clone());
        let operators: BTreeSet<_> = same_type.chain(by_id).filter(|_| named.is_none()).collect();
        let mut groups = BTreeSet::new();
        self.for_each_result(&HashSet::new(), |_, _, cause, _| {
            let matches = named == Some(&cause.group) || operators.contains(&cause.operator_id);
            if matches {
                groups.clear();
            }
            insert_name(&mut groups, &cause.group);
            Ok(!matches)
        })
        .await?;
        if let Some(named) = named.filter(|named| !groups.contains(*named)) {
            let groups = Vec::from_iter(groups);
            return Err(Error::invalid_argument(format!(
                "--group {named:?} has no results for these jobs; groups that do: {groups:?}"
            )));
        }
        Ok(Producers { groups, operators })
    }

    /// Adds to `comparison` the original results of the jobs that were replayed, or should have been. With `skips_own`,
    /// jobs whose original result came from the replayed version itself are left out. So are those of versions
    /// that are not `live`.
    pub(super) async fn add(
        &self,
        producers: &Producers,
        replayed: &Replayed,
        baseline_version: Option<&str>,
        skips_own: bool,
        live: &LiveVersions,
        comparison: &mut Comparison,
    ) -> Result<OriginalsInfo, Error> {
        let counts =
            |cause: &Cause| producers.groups.contains(&cause.group) || producers.operators.contains(&cause.operator_id);
        let is_own = |cause: &Cause| {
            let id = &cause.operator_id;
            cause.operator_version == self.replay.spec.version
                && (replayed.operators.contains(id) || producers.operators.contains(id))
        };
        let mut baseline_mismatch_count = 0;
        let mut own = HashSet::new();
        let mut producer_versions = BTreeSet::new();
        let mut left_out = HashSet::new();
        let mut add = |job, outcome: Option<&Loaded>, cause: &Cause| {
            if is_own(cause) && skips_own {
                return Ok(comparison.forget(job) && own.insert(job));
            }
            let spec = &self.replay.spec;
            let producer = (&*cause.operator_id, &*cause.operator_version);
            if !live.is_reference(&spec.source, (&spec.operator_type, &spec.version), producer) {
                return Ok(comparison.forget(job) && left_out.insert(job));
            }
            if own.contains(&job) || left_out.contains(&job) {
                return Ok(false);
            }
            // If the baseline ran another version than the original, every difference between the two would count as
            // noise.
            baseline_mismatch_count +=
                usize::from(baseline_version != Some(&cause.operator_version) && comparison.forget_baseline(job));
            let Some(outcome) = outcome else {
                comparison.put_unreadable(job);
                return Ok(false);
            };
            match comparison.put_old(job, outcome) {
                Err(arqon_compare::Error::Duplicate(_)) => Ok(false),
                Err(error) => Err(error),
                Ok(()) => {
                    own.extend(is_own(cause).then_some(job));
                    producer_versions.insert((cause.operator_id.clone(), cause.operator_version.clone()));
                    Ok(true)
                }
            }
        };
        let selects_all_jobs = self.replay.selects_all_jobs();
        let is_unrestricted = self.replay.is_unrestricted();
        let all_count = self.replay.spec.ranges.iter().map(|range| range.end - range.first).sum();
        let mut remaining: u64 = if is_unrestricted { all_count } else { replayed.jobs.len() as u64 };
        let mut skipped = HashSet::new();
        let mut missing = HashSet::new();
        self.for_each_result(&replayed.jobs, |job, event, cause, outcome| {
            // Such a result says nothing about any version.
            let is_cancelled_or_expired = matches!(event.outcome(), Outcome::Cancelled | Outcome::Expired);
            if replayed.jobs.contains(&job) {
                if counts(cause) && !is_cancelled_or_expired {
                    remaining -= u64::from(add(job, outcome, cause)?);
                }
            } else if is_unrestricted && is_cancelled_or_expired {
                skipped.insert(job);
            } else if selects_all_jobs && counts(cause) {
                missing.insert(job);
            }
            Ok(remaining > 0)
        })
        .await?;
        // A job that one group finished may expire for another group much later, so the missing jobs are only known
        // now.
        missing.retain(|job| !skipped.contains(job));
        if !missing.is_empty() {
            self.for_each_result(&replayed.jobs, |job, _, cause, outcome| {
                if counts(cause) && missing.remove(&job) {
                    add(job, outcome, cause)?;
                }
                Ok(!missing.is_empty())
            })
            .await?;
        }
        Ok(OriginalsInfo {
            producers: producer_versions,
            own_count: own.len(),
            not_live_count: left_out.len(),
            skipped_count: skipped.len(),
            baseline_mismatch_count,
        })
    }

    /// Calls `visit` for each original result in the replay's range, until it returns `false`. Outcomes are
    /// loaded for the `compared` jobs.
    async fn for_each_result(
        &self,
        compared: &HashSet<Job>,
        mut visit: impl FnMut(Job, &Event, &Cause, Option<&Loaded>) -> Result<bool, arqon_compare::Error>,
    ) -> Result<(), Error> {
        let job_of = |cause: &Cause| Job { partition: cause.partition, offset: cause.offset };
        let matches = |cause: &Cause| {
            let is_in = |range: &wire::ReplayRange| {
                range.partition == cause.partition && (range.first..range.end).contains(&cause.offset)
            };
            cause.replay_id.is_empty()
                && self.topic.is_named_by(&cause.topic, &cause.topic_id)
                && self.replay.spec.ranges.iter().any(is_in)
        };
        let is_compared = |cause: &Cause| compared.contains(&job_of(cause)) && matches(cause);
        for_each_result(self.client, &self.topic.results_topic, self.from, is_compared, |event, cause, outcome| {
            if matches(cause) { visit(job_of(cause), event, cause, outcome) } else { Ok(true) }
        })
        .await
    }
}
