//! Deduplicates job results, so that each job has at most one. The deduplication scope is the queue that granted the
//! job, and the sequence is the job's offset. Jobs below the queue's floor are settled, so further results for them
//! are duplicates.

use std::{collections::BTreeMap, ops::RangeInclusive};

use arqon_proto::limits::RESULT_SCOPE_COUNT_MAX;
use arqon_proto::planted::{self, Bug};
use arqon_proto::{
    DecodeError,
    wire::{FindResultsRequest, JobScopeState, StampSource, Stamps},
};
use bytes::Bytes;
use roaring::RoaringTreemap;

use super::{
    Rejection,
    in_flight::InFlightResults,
    offsets::{Offsets, to_bytes, to_offsets},
};

/// The queue that granted a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct JobScope {
    topic: String,
    partition: u32,
    group: String,
    replay_id: String,
    /// Empty for a topic that is known by its name.
    topic_id: Bytes,
    recoveries: u32,
}

impl From<&StampSource> for JobScope {
    fn from(source: &StampSource) -> Self {
        Self {
            topic: source.topic.clone(),
            partition: source.partition,
            group: source.group.clone(),
            replay_id: source.replay_id.clone(),
            topic_id: source.topic_id.clone(),
            recoveries: source.recoveries,
        }
    }
}

/// The jobs of one queue that have a result.
#[derive(Debug, Default)]
struct ScopeResults {
    jobs: Offsets,
    /// The subset with a cancelled result, kept for as long as their queue may ask.
    cancelled: RoaringTreemap,
    /// No job from this offset on has handed over.
    handover_end: u64,
}

/// The scopes of all queues whose results are in this partition.
#[derive(Debug, Default)]
pub(crate) struct Results {
    scopes: BTreeMap<JobScope, ScopeResults>,
}

/// Groups the job offsets in `stamps` by source. A record without a cause is not a job result.
pub(crate) fn by_source(stamps: &Stamps) -> Vec<(&StampSource, Vec<u64>)> {
    if stamps.sources.iter().all(|source| source.topic.is_empty()) {
        return Vec::new();
    }
    let mut out: Vec<_> = stamps.sources.iter().map(|source| (source, Vec::new())).collect();
    for stamp in &stamps.stamps {
        out[stamp.source as usize].1.push(stamp.offset);
    }
    out.retain(|(source, _)| !source.topic.is_empty());
    out
}

/// The runs of consecutive offsets, which cost a bitmap no more than single ones.
pub(crate) fn runs(offsets: &[u64]) -> impl Iterator<Item = RangeInclusive<u64>> {
    offsets.chunk_by(|one, next| one.checked_add(1) == Some(*next)).map(|run| run[0]..=run[run.len() - 1])
}

impl Results {
    /// Whether the leader may propose results with these stamps.
    pub(crate) fn check(&self, stamps: &Stamps, in_flight: &InFlightResults) -> Result<(), Rejection> {
        if planted::has(Bug::UnfencedLease) {
            return Ok(());
        }
        let mut known = Vec::new();
        let mut new_scope_count = 0;
        for (source, offsets) in by_source(stamps) {
            let scope = JobScope::from(source);
            let applied = self.scopes.get(&scope);
            let flight = in_flight.get(&scope);
            new_scope_count += usize::from(applied.is_none() && flight.is_none());
            for offset in offsets {
                if let Some(applied) = applied.filter(|applied| applied.jobs.contains(offset)) {
                    let cancelled = applied.cancelled.contains(offset);
                    known.push(arqon_proto::wire::Duplicate { sequence: offset, cancelled, ..Default::default() });
                } else if flight.is_some_and(|flight| flight.contains(offset)) {
                    return Err(Rejection::InFlight);
                }
            }
        }
        if !known.is_empty() {
            return Err(Rejection::Duplicate(known));
        }
        if new_scope_count > 0 && self.scopes.len() + in_flight.len() + new_scope_count > RESULT_SCOPE_COUNT_MAX {
            return Err(Rejection::TooManyScopes);
        }
        Ok(())
    }

    /// Remembers committed results.
    ///
    /// # Panics
    /// On a second result of one job.
    pub(crate) fn record(&mut self, stamps: &Stamps) {
        // Floors are raised after all records, as the leader's check saw them.
        for (source, offsets) in by_source(stamps) {
            let scope = self.scopes.entry(JobScope::from(source)).or_default();
            for run in runs(&offsets) {
                let is_new = scope.jobs.insert_run(run.clone());
                assert!(
                    is_new || planted::has(Bug::UnfencedLease),
                    "a second result of a job in {run:?} of {} was committed",
                    source.topic
                );
                if source.handover_to.is_some() {
                    scope.handover_end = scope.handover_end.max(run.end().saturating_add(1));
                }
                if source.cancelled {
                    scope.cancelled.insert_range(run);
                }
            }
        }
        for source in &stamps.sources {
            if let Some(scope) = self.scopes.get_mut(&JobScope::from(source)) {
                scope.jobs.raise(source.acked_floor);
                scope.cancelled.remove_range(..source.acked_floor);
            }
        }
    }

    /// For each group of `topic`: the jobs that have a result, or are below its floor and may have none.
    pub(crate) fn live(&self, topic: &str) -> impl Iterator<Item = &Offsets> {
        self.scopes
            .iter()
            .filter(move |(scope, _)| scope.topic == topic && scope.replay_id.is_empty())
            .map(|(_, known)| &known.jobs)
    }

    /// The union of [`Self::live`], without the results of earlier queues that had the same name or offsets.
    pub(crate) fn answered(&self, request: &FindResultsRequest) -> Offsets {
        let recoveries = request.recoveries.saturating_sub(request.restores)..=request.recoveries;
        let mut answered = Offsets::default();
        for (scope, known) in &self.scopes {
            if (&scope.topic, &scope.topic_id) == (&request.jobs_topic, &request.topic_id)
                && recoveries.contains(&scope.recoveries)
                && scope.replay_id.is_empty()
            {
                answered.extend(&known.jobs);
            }
        }
        answered
    }

    pub(crate) fn handover_end(&self, topic: &str) -> u64 {
        let live = self.scopes.iter().filter(|(scope, _)| scope.topic == topic && scope.replay_id.is_empty());
        live.map(|(_, known)| known.handover_end).max().unwrap_or(0)
    }

    /// Older formats did not mark handovers, so any of their results may be one.
    pub(crate) fn assume_handovers(&mut self) {
        for known in self.scopes.values_mut() {
            known.handover_end = known.jobs.above().max().map_or(known.jobs.floor(), |last| last.saturating_add(1));
        }
    }

    /// The tracked queues, as source identifiers.
    pub(crate) fn queues(&self) -> impl ExactSizeIterator<Item = StampSource> {
        self.scopes.keys().map(|scope| StampSource {
            topic: scope.topic.clone(),
            partition: scope.partition,
            group: scope.group.clone(),
            replay_id: scope.replay_id.clone(),
            topic_id: scope.topic_id.clone(),
            recoveries: scope.recoveries,
            ..Default::default()
        })
    }

    /// Drops the deduplication state of a queue for which no more results can be written.
    pub(crate) fn forget(&mut self, queue: &StampSource) {
        self.scopes.remove(&JobScope::from(queue));
    }

    pub(crate) fn encode(&self) -> Vec<JobScopeState> {
        let scopes = self.scopes.iter();
        scopes
            .map(|(scope, known)| JobScopeState {
                topic: scope.topic.clone(),
                partition: scope.partition,
                group: scope.group.clone(),
                replay_id: scope.replay_id.clone(),
                floor: known.jobs.floor(),
                above: known.jobs.encode_above(),
                topic_id: scope.topic_id.clone(),
                recoveries: scope.recoveries,
                cancelled: to_bytes(&known.cancelled),
                handover_end: known.handover_end,
            })
            .collect()
    }

    pub(crate) fn decode(states: Vec<JobScopeState>) -> Result<Self, DecodeError> {
        let mut scopes = BTreeMap::new();
        for state in states {
            let jobs = Offsets::decode(state.floor, &state.above, "job scope")?;
            let cancelled = to_offsets(&state.cancelled, "cancelled jobs")?;
            let known = ScopeResults { jobs, cancelled, handover_end: state.handover_end };
            let scope = JobScope {
                topic: state.topic,
                partition: state.partition,
                group: state.group,
                replay_id: state.replay_id,
                topic_id: state.topic_id,
                recoveries: state.recoveries,
            };
            if scopes.insert(scope, known).is_some() {
                return Err(DecodeError::Value { field: "job scope given twice", value: scopes.len() as u64 });
            }
        }
        Ok(Self { scopes })
    }
}
