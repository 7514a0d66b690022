//! Reads the outcomes of the jobs that a follow-up job has waited for.
//!
//! The jobs are handled in chunks. Per chunk and partition, one filtered scan finds the results. Only the jobs without a
//! result are looked up in the queue.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
};

use arqon_proto::{AFTER_TIMEOUT_HEADER, JoinedJobs, LARGE_PAYLOAD_HEADER, provenance::REPLAY_MEMBERS_HEADER, wire};
use futures_util::{StreamExt, TryStreamExt, stream};
use wire::{ErrorCode, JobState};

use super::{
    handle::{JobHandle, JobOutcome, without_result},
    listing::partition_page,
    replayed_members,
    results::Results,
};
use crate::{error::Error, event::Event, transport::router::Router};

/// Jobs whose results are held in memory at a time.
const CHUNK_COUNT: usize = 1_000;
/// Concurrent partitions, and concurrent status requests in each.
const CONCURRENT_COUNT: usize = 8;
/// A page of a listing costs about as much as this many status requests.
const PAGE_COST: usize = 16;
/// How long before a follow-up is appended its timeout may have started.
const APPEND_LAG_MS: u64 = 10_000;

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
    /// The last step that it has handed over to, or else the job.
    pub last_step: JobHandle,
    /// How that step ended. `None` if it has not ended, which happens when the join timed out.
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
    /// A replayed follow-up, until its `live_run` is looked up.
    replayed: Option<Box<Event>>,
    live_run: Option<LiveRun>,
    ignores_handovers: bool,
}

/// When the live run of a follow-up started, and whether its join had timed out.
#[derive(Clone, Copy)]
struct LiveRun {
    started_ms: u64,
    has_timed_out: bool,
}

impl fmt::Debug for JoinedOutcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinedOutcomes({}, {} jobs)", self.topic, self.count())
    }
}

impl JoinedOutcomes {
    pub(crate) fn new(router: Arc<Router>, results: Arc<Results>, joined: JoinedJobs) -> Self {
        let topic = joined.topic.as_str().into();
        let loaded = VecDeque::new();
        Self {
            router,
            results,
            topic,
            joined,
            next_index: 0,
            loaded,
            replayed: None,
            live_run: None,
            ignores_handovers: false,
        }
    }

    /// For a replay: leaves out the results and retries that came after the live run of `follow_up` started, so that
    /// both runs have the same input. In a pipeline replay, returns the results of the replayed members.
    #[must_use]
    pub fn as_seen_by(self, follow_up: &Event) -> Self {
        Self { replayed: Some(Box::new(follow_up.clone())), ..self }
    }

    /// Returns each job's own result, even if that is a [reference](Event::handover) to its next step.
    #[must_use]
    pub fn without_handovers(self) -> Self {
        Self { ignores_handovers: true, ..self }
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
        if let Some(follow_up) = &self.replayed {
            match follow_up.headers.get(REPLAY_MEMBERS_HEADER) {
                Some(header) if self.joined.topic_id == replayed_members::TOPIC_ID => {
                    self.loaded = self.load_replayed(header).await?;
                    self.next_index = self.count();
                }
                _ => self.live_run = self.find_live_run(follow_up).await?,
            }
            self.replayed = None;
        }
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
        if !self.ignores_handovers {
            self.follow_next().await?;
        }
        Ok(self.loaded.pop_front())
    }

    /// If the next job has handed over, gives it the outcome of its last step.
    async fn follow_next(&mut self) -> Result<(), Error> {
        let Some(JoinedOutcome { job, outcome: Some(own), .. }) = self.loaded.front() else { return Ok(()) };
        if own.result().and_then(Event::handover).is_none() {
            return Ok(());
        }
        let (last_step, outcome) = Box::pin(job.follow(own.clone(), false)).await?;
        let outcome = outcome.filter(|outcome| !self.is_late(outcome));
        self.loaded[0] = JoinedOutcome { job: job.clone(), last_step, outcome };
        Ok(())
    }

    fn job(&self, partition: u32, offset: u64) -> JobHandle {
        JobHandle::new(self.router.clone(), self.results.clone(), self.topic.clone(), partition, offset, 0)
    }

    async fn load_replayed(&self, header: &str) -> Result<VecDeque<JoinedOutcome>, Error> {
        let results = replayed_members::load(&self.router, &self.results, header, self.count()).await?;
        let members = self.joined.jobs.iter().zip(results).map(|(&(partition, offset), result)| JoinedOutcome {
            job: self.job(partition, offset),
            last_step: self.job(partition, offset),
            outcome: Some(JobOutcome::Result(Box::new(result))),
        });
        Ok(members.collect())
    }

    /// `None` if the follow-up was not delivered from this record.
    async fn find_live_run(&self, follow_up: &Event) -> Result<Option<LiveRun>, Error> {
        let Event { ref topic, partition, offset, time_ms: due_ms, .. } = *follow_up;
        let cursor = Some(offset + 1);
        let request = wire::ListJobs { topic: topic.to_string(), partition, limit: 1, cursor, ..Default::default() };
        let listed = partition_page(&self.router, request).await?.jobs.pop();
        let Some(job) = listed.filter(|job| job.current_offset == offset && job.offset != offset) else {
            return Ok(None);
        };
        let started_ms = job.result.and_then(|result| result.time_ms.checked_sub(result.run_us? / 1_000));
        let handle = JobHandle::new(self.router.clone(), self.results.clone(), topic.clone(), partition, job.offset, 0);
        let has_timed_out = match follow_up.headers.get(AFTER_TIMEOUT_HEADER).and_then(|ms| ms.parse::<u64>().ok()) {
            Some(timeout_ms) => {
                due_ms.saturating_sub(handle.written_ms(job.offset).await) + APPEND_LAG_MS >= timeout_ms
            }
            None => false,
        };
        Ok(Some(LiveRun { started_ms: started_ms.unwrap_or(0).max(due_ms), has_timed_out }))
    }

    /// The latest runs of these jobs; in a replay, among those that the live run could see.
    async fn runs_of(&self, partition: u32, jobs: &BTreeSet<u64>) -> Result<BTreeMap<u64, u64>, Error> {
        let first = self.job(partition, jobs.first().copied().unwrap_or_default());
        let mut runs = first.latest_runs(jobs).await?;
        let Some(live) = self.live_run else { return Ok(runs) };
        for (job, run) in &mut runs {
            while *run > *job && first.written_ms(*run).await > live.started_ms {
                *run = self.job(partition, *run).describe().await?.retry_of.unwrap_or(*job);
            }
        }
        Ok(runs)
    }

    /// Whether the live run of a replayed follow-up started without this outcome.
    fn is_late(&self, outcome: &JobOutcome) -> bool {
        // Without a timeout no result was late, whatever the nodes' clocks say.
        let both = self.live_run.filter(|live| live.has_timed_out).zip(outcome.result());
        both.is_some_and(|(live, result)| result.time_ms > live.started_ms)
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
                let runs = self.runs_of(partition, &offsets).await?;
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
            let job = self.job(partition, run);
            JoinedOutcome { last_step: job.clone(), job, outcome: outcome.filter(|outcome| !self.is_late(outcome)) }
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
            let topic = self.topic.to_string();
            let limit = CHUNK_COUNT as u32;
            let cursor = Some(last + 1);
            let request = wire::ListJobs { topic, partition, limit, cursor, ..Default::default() };
            let jobs = partition_page(&self.router, request).await?.jobs;
            let known_count = states.len();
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
