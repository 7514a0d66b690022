//! The live results that a replay is compared with. Several groups may work on its jobs, each with results of its own.

use std::collections::{BTreeSet, HashSet};

use arqon_compare::{Comparison, Error, Job};
use arqon_proto::DEAD_SCHEMA;
use arqon_proto::wire::{self, Cause};
use arqon_sdk::{Client, Event, From};

use super::Known;
use super::results::{CLOCKS_APART_MS, each, outcome_of};
use crate::Failure;

/// Whose results count. Where a job has several of them, the first does.
#[derive(Debug, Default)]
pub(super) struct Makers {
    pub groups: BTreeSet<String>,
    /// Ids of operators, in whichever group.
    pub operators: BTreeSet<String>,
}

/// What is to be told beside the comparison.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// That made the results.
    pub versions: BTreeSet<String>,
    /// Jobs that were cancelled or expired, and so not replayed.
    pub left_out_count: usize,
    /// Jobs of the baseline whose old results another version has made.
    pub foreign_count: usize,
}

pub(super) struct Live<'a> {
    client: &'a Client,
    replay: &'a Known,
    topic: wire::TopicDescription,
    from: From,
}

impl<'a> Live<'a> {
    /// `first_ms`: when the first job of the replay was published.
    pub(super) async fn new(client: &'a Client, replay: &'a Known, first_ms: Option<u64>) -> Result<Self, Failure> {
        let from = first_ms.map_or(From::Earliest, |time_ms| From::Time(time_ms.saturating_sub(CLOCKS_APART_MS)));
        Ok(Self { client, replay, topic: client.describe_topic(&replay.spec.source).await?, from })
    }

    /// The group that is `named`. Else the operators of the replay's type with the first group that they worked in, and all
    /// groups if none of these has made a result.
    ///
    /// # Errors
    /// The group that is named has no result.
    pub(super) async fn makers(&self, named: Option<&str>, known: &[wire::OperatorStatus]) -> Result<Makers, Failure> {
        let known = known.iter().filter_map(|operator| operator.registration.as_ref());
        let alike = known.filter(|known| named.is_none() && known.operator_type == self.replay.spec.operator_type);
        let operators: BTreeSet<_> = alike.map(|known| known.operator_id.clone()).collect();
        let mut groups = BTreeSet::new();
        self.each(|_, _, cause| {
            let is_meant = named == Some(&cause.group) || operators.contains(&cause.operator_id);
            if is_meant {
                groups.clear();
            }
            note(&mut groups, &cause.group);
            Ok(!is_meant)
        })
        .await?;
        if let Some(named) = named.filter(|named| !groups.contains(*named)) {
            let groups = Vec::from_iter(groups);
            return Err(Failure::usage(format!("--group {named:?} has no result of these jobs; {groups:?} have")));
        }
        Ok(Makers { groups, operators })
    }

    /// Puts in the results of the jobs that were `replayed`, and of those that should have been. `again`: the version of the
    /// baseline.
    pub(super) async fn put(
        &self,
        makers: &Makers,
        replayed: &HashSet<Job>,
        again: Option<&str>,
        comparison: &mut Comparison,
    ) -> Result<Seen, Failure> {
        let counts =
            |cause: &Cause| makers.groups.contains(&cause.group) || makers.operators.contains(&cause.operator_id);
        let mut foreign_count = 0;
        let mut put = |job, event: &Event, cause: &Cause| {
            // All in which two versions differ would be taken for noise.
            foreign_count += usize::from(again != Some(&cause.operator_version) && comparison.forget_again(job));
            match comparison.put_old(job, &outcome_of(event)) {
                Err(Error::Twice(_)) => Ok(false),
                put => put.map(|()| true),
            }
        };
        let takes_all = self.replay.takes_all();
        let all_count = self.replay.spec.ranges.iter().map(|range| range.end - range.first).sum();
        let mut left: u64 = if takes_all { all_count } else { replayed.len() as u64 };
        let (mut versions, mut left_out, mut missing) = (BTreeSet::new(), HashSet::new(), HashSet::new());
        self.each(|job, event, cause| {
            let is_called_off = is_called_off(event);
            if replayed.contains(&job) {
                if counts(cause) && !is_called_off {
                    note(&mut versions, &cause.operator_version);
                    left -= u64::from(put(job, event, cause)?);
                }
            } else if takes_all && is_called_off {
                left_out.insert(job);
            } else if takes_all && counts(cause) {
                missing.insert(job);
            }
            Ok(left > 0)
        })
        .await?;
        // A job that one group has done may have expired for another long after: only now is known which are missing.
        missing.retain(|job| !left_out.contains(job));
        if !missing.is_empty() {
            self.each(|job, event, cause| {
                if counts(cause) && missing.remove(&job) {
                    put(job, event, cause)?;
                }
                Ok(!missing.is_empty())
            })
            .await?;
        }
        Ok(Seen { versions, left_out_count: left_out.len(), foreign_count })
    }

    /// Shows the live results of the replay's range to `visit`, until that says `false`.
    async fn each(&self, mut visit: impl FnMut(Job, &Event, &Cause) -> Result<bool, Error>) -> Result<(), Failure> {
        each(self.client, &self.topic.results_topic, self.from, |event, cause| {
            let job = Job { partition: cause.partition, offset: cause.offset };
            let is_in = |range: &wire::ReplayRange| {
                range.partition == job.partition && (range.first..range.end).contains(&job.offset)
            };
            let is_meant = cause.replay_id.is_empty()
                && self.topic.is_named_by(&cause.topic, &cause.topic_id)
                && self.replay.spec.ranges.iter().any(is_in);
            if is_meant { visit(job, event, cause) } else { Ok(true) }
        })
        .await
    }
}

fn note(names: &mut BTreeSet<String>, name: &str) {
    if !name.is_empty() && !names.contains(name) {
        names.insert(name.to_owned());
    }
}

/// Whether the result says that its job was cancelled or has expired: that tells nothing of any version.
fn is_called_off(result: &Event) -> bool {
    let says_so = |error: String| error.starts_with("CANCELLED") || error.starts_with("EXPIRED");
    *result.schema == *DEAD_SCHEMA && result.job_error().is_some_and(says_so)
}
