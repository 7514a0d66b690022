//! Reads the outcomes of the jobs that a follow-up job has waited for.
//!
//! The jobs are handled in chunks. Per chunk and partition, one filtered scan finds the results. Only the jobs without a
//! result are looked up in the queue.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
};

use arqon_proto::{JoinedJobs, LARGE_PAYLOAD_HEADER, wire};
use futures_util::{StreamExt, TryStreamExt, stream};
use wire::{ErrorCode, JobState};

use super::{
    handle::{JobHandle, JobOutcome, without_result},
    listing::partition_page,
    results::Results,
};
use crate::{error::Error, event::Event, transport::router::Router};

/// Jobs whose results are held in memory at a time.
const CHUNK_COUNT: usize = 1_000;
/// Concurrent partitions, and concurrent status requests in each.
const CONCURRENT_COUNT: usize = 8;
/// A page of a listing costs about as much as this many status requests.
const PAGE_COST: usize = 16;

impl Event {
    /// The jobs that this follow-up job has waited for, in the order in which they were submitted. `None` for any other
    /// event. [`crate::Client::joined_outcomes`] fetches their outcomes.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the list in the headers is malformed.
    pub fn joined_jobs(&self) -> Result<Option<JoinedJobs>, Error> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        JoinedJobs::from_headers(headers).map_err(|bad| Error::invalid(bad.header, bad.problem))
    }
}

/// One job of a join.
#[derive(Clone, Debug)]
pub struct JoinedOutcome {
    /// The job, or its latest retry.
    pub job: JobHandle,
    /// How it ended. `None` if it has not ended, which happens when the join timed out.
    pub outcome: Option<JobOutcome>,
}

/// The outcomes of the jobs of a join, in the order in which they were submitted. Created by
/// [`crate::Client::joined_outcomes`].
pub struct JoinedOutcomes {
    router: Arc<Router>,
    results: Arc<Results>,
    topic: Arc<str>,
    joined: JoinedJobs,
    /// The index of the first job that is not loaded.
    next_index: usize,
    loaded: VecDeque<JoinedOutcome>,
}

impl fmt::Debug for JoinedOutcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinedOutcomes({}, {} jobs)", self.topic, self.count())
    }
}

impl JoinedOutcomes {
    pub(crate) fn new(router: Arc<Router>, results: Arc<Results>, joined: JoinedJobs) -> Self {
        Self { router, results, topic: joined.topic.as_str().into(), joined, next_index: 0, loaded: VecDeque::new() }
    }

    /// The number of jobs in the join, including those already returned.
    #[must_use]
    pub fn count(&self) -> usize {
        self.joined.jobs.len()
    }

    /// Returns the next job with its outcome, or `None` after the last. Never waits for a job to end. Cancel-safe.
    ///
    /// # Errors
    /// No permission on the jobs topic or to read its results, or a timeout. Safe to call again after a transient error.
    pub async fn next(&mut self) -> Result<Option<JoinedOutcome>, Error> {
        if self.loaded.is_empty() && self.next_index < self.count() {
            self.loaded = self.load().await?;
            self.next_index += self.loaded.len();
        }
        if let Some(JoinedOutcome { outcome: Some(outcome), .. }) = self.loaded.front_mut()
            && let JobOutcome::Result(result) = outcome
            && result.headers.contains_key(LARGE_PAYLOAD_HEADER)
        {
            *outcome = self.results.resolve(&self.router, result).await?.map_or(JobOutcome::Gone, JobOutcome::Result);
        }
        Ok(self.loaded.pop_front())
    }

    fn job(&self, partition: u32, offset: u64) -> JobHandle {
        JobHandle::new(self.router.clone(), self.results.clone(), self.topic.clone(), partition, offset, 0)
    }

    async fn load(&self) -> Result<VecDeque<JoinedOutcome>, Error> {
        let chunk = &self.joined.jobs[self.next_index..self.count().min(self.next_index + CHUNK_COUNT)];
        let mut offsets = BTreeMap::<u32, BTreeSet<u64>>::new();
        chunk.iter().for_each(|(partition, offset)| _ = offsets.entry(*partition).or_default().insert(*offset));
        let is_deleted = match self.router.describe_fresh(&self.topic).await {
            Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => true,
            described => described?.topic_id != self.joined.topic_id,
        };
        let mut ended = BTreeMap::<u32, (BTreeMap<u64, u64>, BTreeMap<u64, JobOutcome>)>::new();
        if !is_deleted {
            let load = |(partition, offsets): (u32, BTreeSet<u64>)| async move {
                let runs =
                    self.job(partition, offsets.first().copied().unwrap_or_default()).latest_runs(&offsets).await?;
                let latest = offsets.iter().map(|job| *runs.get(job).unwrap_or(job)).collect();
                Ok::<_, Error>((partition, (runs, self.ended_in(partition, latest).await?)))
            };
            let loads: Vec<_> = offsets.into_iter().map(load).collect();
            ended = stream::iter(loads).buffer_unordered(CONCURRENT_COUNT).try_collect().await?;
        }
        let with_outcome = |&(partition, offset): &(u32, u64)| {
            let known = ended.get(&partition);
            let run = *known.and_then(|(runs, _)| runs.get(&offset)).unwrap_or(&offset);
            let outcome = known.map_or(Some(JobOutcome::Gone), |(_, outcomes)| outcomes.get(&run).cloned());
            JoinedOutcome { job: self.job(partition, run), outcome }
        };
        Ok(chunk.iter().map(with_outcome).collect())
    }

    /// The outcomes of those of these jobs that have ended.
    async fn ended_in(&self, partition: u32, mut offsets: BTreeSet<u64>) -> Result<BTreeMap<u64, JobOutcome>, Error> {
        let first = offsets.first().copied().unwrap_or_default();
        let job = self.job(partition, first);
        let Some(source) = job.results_partition().await? else {
            let states = self.ended_states(partition, offsets).await?;
            return Ok(states.into_keys().map(|offset| (offset, JobOutcome::Settled)).collect());
        };
        let start = job.start(&source, first).await?;
        let mut scan = job.find(&source, offsets.clone(), start).await?;
        offsets.retain(|offset| !scan.results.contains_key(offset));
        let states = self.ended_states(partition, offsets).await?;
        // These jobs may have ended since the scan.
        let mut late = job.find(&source, states.keys().copied().collect(), scan.next).await?;
        scan.results.append(&mut late.results);
        let missing = states.into_iter().map(|(offset, state)| match state {
            JobState::Gone => (offset, JobOutcome::Gone),
            _ => (offset, without_result(start, late.log_start)),
        });
        // A result replaces the earlier entry of its job.
        let mut ended: BTreeMap<_, _> = missing.collect();
        ended.extend(scan.results.into_iter().map(|(offset, result)| (offset, JobOutcome::Result(result))));
        Ok(ended)
    }

    /// The states of those of these jobs that have ended.
    async fn ended_states(&self, partition: u32, mut offsets: BTreeSet<u64>) -> Result<BTreeMap<u64, JobState>, Error> {
        let mut states = BTreeMap::new();
        while let Some(last) = offsets.last().filter(|_| offsets.len() >= PAGE_COST) {
            let (topic, limit, cursor) = (self.topic.to_string(), CHUNK_COUNT as u32, Some(last + 1));
            let request = wire::ListJobs { topic, partition, limit, cursor, ..Default::default() };
            let (jobs, known_count) = (partition_page(&self.router, request).await?.jobs, states.len());
            states.extend(jobs.iter().filter(|job| offsets.remove(&job.offset)).map(|job| (job.offset, job.state())));
            if states.len() - known_count < PAGE_COST {
                break;
            }
        }
        let describe =
            |offset| async move { Ok::<_, Error>((offset, self.job(partition, offset).describe().await?.state())) };
        let requests: Vec<_> = offsets.into_iter().map(describe).collect();
        states.extend(stream::iter(requests).buffer_unordered(CONCURRENT_COUNT).try_collect::<Vec<_>>().await?);
        states.retain(|_, state| matches!(state, JobState::Done | JobState::Gone));
        Ok(states)
    }
}
