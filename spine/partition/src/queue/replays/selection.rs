//! The loaded jobs of a replay, and which of them its sample and filter select.

use std::collections::BTreeMap;

use arqon_expressions::{CompileError, Expression, ResultType};
use arqon_proto::{Batch, DecodeError, RecordCursor, wire::ReplaySkips};
use arqon_spine_core::state::Jobs;

use super::{fed::FedJobs, needs::UnmetNeeds, samples};
use crate::{Replica, circuits::Source, queue::delivery::job_batch::JobBatch, replay::Replay};

/// The next jobs of a replay.
#[derive(Default)]
pub(crate) struct ReplayJobs {
    filter: Option<Expression>,
    /// In offset order.
    batches: Vec<Batch>,
    /// Which jobs the replay selects, by base offset of the batch. `None` if the filter fails.
    wanted: BTreeMap<u64, Vec<Option<bool>>>,
    /// Set if the jobs are samples, which need no loading and are all selected.
    with_samples: Option<Replay>,
    /// The same for the jobs of a child replay, with its number.
    fed: Option<(FedJobs, u64)>,
    /// The skipped jobs that are not yet in an entry.
    pub(crate) skips: Option<ReplaySkips>,
    pub(crate) unmet_needs: UnmetNeeds,
}

impl ReplayJobs {
    /// Compiles the replay's filter, if it has one. No jobs are loaded yet.
    pub(crate) fn new(replica: &Replica, replay: &Replay) -> Result<Self, CompileError> {
        let filter = &replay.spec().filter;
        let filter = if filter.is_empty() { None } else { Some(Expression::compile(filter, ResultType::Bool)?) };
        let with_samples = (!replay.spec().samples.is_empty()).then(|| replay.clone());
        let fed = replay.spec().is_child().then(|| (replica.fed_jobs.clone(), replay.state.number));
        Ok(Self { filter, with_samples, fed, ..Self::default() })
    }

    pub(crate) fn replace(&mut self, batches: Vec<Batch>) {
        self.batches = batches;
        self.wanted.clear();
    }

    /// End offset of the loaded batches; 0 if there are none.
    pub(crate) fn end(&self) -> u64 {
        if let Some(replay) = &self.with_samples {
            return replay.end;
        }
        if let Some((fed, number)) = &self.fed {
            return fed.end(*number);
        }
        self.batches.last().map_or(0, |batch| batch.header.next_offset().0)
    }

    pub(crate) fn batch_of(&self, offset: u64) -> Option<Batch> {
        if let Some(replay) = &self.with_samples {
            return samples::batch(replay, offset);
        }
        if let Some((fed, number)) = &self.fed {
            return fed.batch(*number, offset);
        }
        let after = self.batches.partition_point(|batch| batch.header.base_offset.0 <= offset);
        let batch = self.batches.get(after.checked_sub(1)?)?;
        (offset < batch.header.next_offset().0).then(|| batch.clone())
    }

    /// Whether the replay selects the job. If not, the caller must pass over it, because it may have been counted.
    pub(crate) fn is_wanted(&mut self, replica: &Replica, replay: &Replay, jobs: &JobBatch, offset: u64) -> bool {
        if self.with_samples.is_some() || self.fed.is_some() {
            return true;
        }
        let batch = &jobs.batch;
        let base = batch.header.base_offset.0;
        let Self { filter, wanted, .. } = self;
        let evaluate = || select(replay, filter.as_ref(), &Source::new(replica), batch).unwrap_or_default();
        let wanted = wanted.entry(base).or_insert_with(evaluate);
        let is_wanted = wanted.get((offset - base) as usize).copied().flatten();
        if is_wanted == Some(false) || !replay.spec().may_skip {
            return is_wanted == Some(true);
        }
        let first = jobs.grant_stamp(offset).first.unwrap_or(offset);
        if is_retried_before(replica.machine.lock().state.jobs(), first, replay.end) {
            self.skips.get_or_insert_default().retried += 1;
            return false;
        }
        if is_wanted.is_none() {
            self.skips.get_or_insert_default().filter_errors += 1;
        }
        is_wanted.is_some()
    }
}

/// Whether the run that was published at `first` has a manual retry before `end`, which is replayed in its place.
pub(crate) fn is_retried_before(jobs: &Jobs, first: u64, end: u64) -> bool {
    let mut retries = std::iter::successors(jobs.retry_of(first), |run| jobs.retry_of(*run));
    retries.any(|retry| retry < end && !jobs.is_cancelled(retry))
}

/// For each job of a batch, whether it is in the replay's sample and passes `filter`.
fn select(
    replay: &Replay,
    filter: Option<&Expression>,
    source: &Source,
    batch: &Batch,
) -> Result<Vec<Option<bool>>, DecodeError> {
    let base = batch.header.base_offset.0;
    let partition = source.stamp().partition;
    let sampled = (base..batch.header.next_offset().0).map(|offset| replay.spec().is_sampled(partition, offset));
    let mut wanted: Vec<_> = sampled.map(Some).collect();
    let Some(filter) = filter else { return Ok(wanted) };
    let mut records = RecordCursor::new(batch)?;
    for (offset, wanted) in (base..).zip(&mut wanted) {
        if *wanted == Some(false) {
            records.skip()?;
            continue;
        }
        let Some((record, section)) = records.read()? else { break };
        let event = source.event(offset, batch.header.time_ms, 0, record, section);
        *wanted = filter.run(&event.input).and_then(|value| value.to_bool()).ok();
    }
    Ok(wanted)
}
