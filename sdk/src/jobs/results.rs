//! Fetches job results for all waiters of a client.
//!
//! ```text
//!   JobHandle::result ──┐
//!   JobHandle::result ──┼─ awaited jobs ◄── one task per results partition ── Fetch, listing the jobs
//!   JobHandle::result ──┘
//! ```
//!
//! A fetch lists the jobs that were awaited when it was sent. A new waiter during a long poll triggers another fetch
//! immediately, so long poll timeouts are used only when no waiter has been added for a while.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use arqon_proto::{DecodeError, wire};
use bytes::Bytes;
use tokio::{
    sync::{AcquireError, Notify, Semaphore, SemaphorePermit, oneshot},
    time::sleep,
};
use wire::ErrorCode;

use crate::{
    consumer::offsets::{ExpectedTopic, From, list_offsets},
    error::Error,
    event::{Event, Events, Origin},
    limits,
    transport::{
        fetch::{fetch_bytes, split_batches},
        retry::Backoff,
        router::Router,
    },
};

/// Concurrent job status requests per client while it awaits results. Each makes a server read a record.
const STATUS_REQUEST_COUNT_MAX: usize = 4;
/// Fetch size in bytes, unless a single batch is larger.
const FETCH_SIZE: u32 = 1 << 20;
/// Initial long-poll time. Short, because more waiters may be added soon.
const WAIT_MIN: Duration = Duration::from_millis(250);
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Waiters that are added within this time share one request.
const GATHER_TIME: Duration = Duration::from_millis(5);
/// An offset looked up for a timestamp is reused for timestamps up to this much later.
const OFFSET_REUSE_MS: u64 = 10_000;

/// One partition of a results topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResultsPartition {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: u32,
    pub(crate) topic_id: Bytes,
    pub(crate) recoveries: u32,
}

/// A job's original offset, and its topic's name and id. Its partition number is that of the results partition.
type Key = (u64, (String, Bytes));

fn key(jobs: &wire::TopicDescription, offset: u64) -> Key {
    (offset, (jobs.topic.clone(), jobs.topic_id.clone()))
}

/// All partitions whose results a client waits for.
pub(crate) struct Results {
    partitions: Mutex<HashMap<ResultsPartition, Arc<PartitionWaiters>>>,
    /// Permits for job status requests.
    status_permits: Semaphore,
}

impl Default for Results {
    fn default() -> Self {
        Self { partitions: Mutex::default(), status_permits: Semaphore::new(STATUS_REQUEST_COUNT_MAX) }
    }
}

/// The awaited jobs of one partition.
#[derive(Default)]
struct PartitionWaiters {
    state: Mutex<State>,
    waiter_added: Notify,
}

#[derive(Default)]
struct State {
    jobs: BTreeMap<Key, AwaitedJob>,
    /// Whether the reader task is running.
    has_reader: bool,
    /// The last offset lookup: a time in ms since the Unix epoch, and the first offset written at or after it.
    time_offset: Option<(u64, u64)>,
}

struct AwaitedJob {
    /// The topic of the job.
    jobs: Arc<wire::TopicDescription>,
    /// The results before this offset have been scanned.
    next: u64,
    callers: Vec<oneshot::Sender<Result<Event, Error>>>,
}

/// The start offset and job filter of one fetch.
struct Round {
    from: u64,
    /// Empty: all results.
    jobs: Vec<u64>,
}

impl Round {
    fn covers(&self, offset: u64, awaited: &AwaitedJob) -> bool {
        awaited.next >= self.from && (self.jobs.is_empty() || self.jobs.binary_search(&offset).is_ok())
    }
}

/// The decoded response to one fetch.
pub(crate) struct Found {
    /// Results of the listed jobs, and possibly others.
    pub(crate) results: Vec<Event>,
    /// Everything before this offset has been scanned.
    pub(crate) next: u64,
    pub(crate) end: u64,
    pub(crate) log_start: u64,
}

/// The original offset of a result's job; `None` for the result of a replay.
fn job_of(result: &Event) -> Option<u64> {
    let cause = result.cause.as_ref().filter(|cause| cause.replay_id.is_empty())?;
    Some(cause.first_offset.unwrap_or(cause.offset))
}

/// Whether `result` belongs to that job. Results outlive their queue, and a re-created queue reuses offsets.
pub(crate) fn is_result_of(result: &Event, jobs: &wire::TopicDescription, offset: u64) -> bool {
    job_of(result) == Some(offset)
        && result.cause.as_ref().is_some_and(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id))
}

impl ResultsPartition {
    /// Fetches results once from an offset, filtered to `jobs` unless that is empty.
    pub(crate) async fn fetch(
        &self,
        router: &Router,
        from: u64,
        jobs: Vec<u64>,
        wait: Duration,
        linearizable: bool,
    ) -> Result<Found, Error> {
        let fetch = wire::Fetch {
            topic: self.topic.to_string(),
            partition: self.partition,
            offset: from,
            bytes_max: FETCH_SIZE,
            wait_ms: wait.as_millis() as u32,
            any_replica: false,
            linearizable,
            topic_id: self.topic_id.clone(),
            recoveries: self.recoveries,
            jobs,
        };
        let (fetched, payload) = fetch_bytes(router, fetch, None).await?;
        let what = format!("fetch from {}/{}", self.topic, self.partition);
        let bad = |source: DecodeError| Error::BadData { server: format!("the response to {what}"), source };
        let origin = Origin { topic: self.topic.clone(), tenant: router.tenant(), partition: self.partition };
        let (mut results, mut next) = (Vec::new(), from);
        for batch in split_batches(payload, &what)? {
            next = batch.header.next_offset().0;
            let mut events = Events::new(origin.clone(), &batch).map_err(bad)?;
            while let Some(event) = events.next(|_| true).map_err(bad)? {
                results.push(event);
            }
        }
        Ok(Found { results, next: next.max(fetched.next), end: fetched.committed, log_start: fetched.log_start })
    }
}

impl Results {
    /// Waits for a job's result at or after offset `from`. Dropping the receiver cancels the wait.
    pub(crate) fn wait(
        &self,
        router: &Arc<Router>,
        source: &ResultsPartition,
        jobs: &Arc<wire::TopicDescription>,
        offset: u64,
        from: u64,
    ) -> oneshot::Receiver<Result<Event, Error>> {
        let (sender, receiver) = oneshot::channel();
        let waiters = self.waiters(source);
        let mut state = waiters.state();
        let awaited = state.jobs.entry(key(jobs, offset)).or_insert_with(|| AwaitedJob {
            jobs: jobs.clone(),
            next: from,
            callers: Vec::new(),
        });
        awaited.callers.push(sender);
        let has_reader = std::mem::replace(&mut state.has_reader, true);
        drop(state);
        if has_reader {
            waiters.waiter_added.notify_one();
        } else {
            tokio::spawn(waiters.read(router.clone(), source.clone()));
        }
        receiver
    }

    /// Acquires a permit for a job status request.
    pub(crate) async fn status_permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.status_permits.acquire().await
    }

    /// The offset up to which results were scanned for a job; `None` once its result is found.
    pub(crate) fn scanned_to(
        &self,
        source: &ResultsPartition,
        jobs: &wire::TopicDescription,
        offset: u64,
    ) -> Option<u64> {
        self.waiters(source).state().jobs.get(&key(jobs, offset)).map(|awaited| awaited.next)
    }

    /// The offset of the first result written at or after `time_ms`, or a somewhat earlier one.
    pub(crate) async fn offset_at(
        &self,
        router: &Router,
        source: &ResultsPartition,
        time_ms: u64,
    ) -> Result<u64, Error> {
        let waiters = self.waiters(source);
        let known = waiters.state().time_offset;
        if let Some((known_ms, offset)) = known
            && (known_ms..known_ms + OFFSET_REUSE_MS).contains(&time_ms)
        {
            return Ok(offset);
        }
        let expected = ExpectedTopic { topic_id: source.topic_id.clone(), recoveries: source.recoveries };
        let offset = list_offsets(router, &source.topic, source.partition, From::Time(time_ms), None, expected).await?;
        waiters.state().time_offset = Some((time_ms, offset));
        Ok(offset)
    }

    fn waiters(&self, source: &ResultsPartition) -> Arc<PartitionWaiters> {
        let mut partitions = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waiters) = partitions.get(source) {
            return waiters.clone();
        }
        partitions.retain(|_, waiters| Arc::strong_count(waiters) > 1);
        partitions.entry(source.clone()).or_default().clone()
    }
}

impl PartitionWaiters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fetches results until no waiter is left.
    async fn read(self: Arc<Self>, router: Arc<Router>, source: ResultsPartition) {
        let (mut wait, mut poll_wait, mut backoff) = (Duration::ZERO, WAIT_MIN, Backoff::new(&router.options));
        while let Some(round) = self.next_round() {
            let fetch = source.fetch(&router, round.from, round.jobs.clone(), wait, false);
            let found = tokio::select! {
                found = fetch => found,
                // Only long polls are interrupted for a new waiter; otherwise a stream of new waiters would starve all.
                () = self.wait_for_uncovered(&round), if !wait.is_zero() => {
                    (wait, poll_wait) = (Duration::ZERO, WAIT_MIN);
                    sleep(GATHER_TIME).await;
                    continue;
                }
            };
            if !wait.is_zero() {
                poll_wait = (poll_wait * 2).min(WAIT_MAX);
            }
            match found {
                Ok(found) => {
                    backoff.reset();
                    let is_at_end = found.next >= found.end || found.next == round.from;
                    wait = if is_at_end { poll_wait } else { Duration::ZERO };
                    self.take(&round, found);
                }
                // Results that retention deleted in the meantime cannot be found.
                Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. })
                    if details.log_start > round.from =>
                {
                    self.skip_to(details.log_start);
                }
                Err(error) if error.is_transient() => sleep(backoff.after(&error)).await,
                Err(error) => self.fail(&error),
            }
        }
    }

    /// Resolves when a job is awaited that `round` does not cover.
    async fn wait_for_uncovered(&self, round: &Round) {
        loop {
            self.waiter_added.notified().await;
            if self.state().jobs.iter().any(|((offset, _), awaited)| !round.covers(*offset, awaited)) {
                return;
            }
        }
    }

    /// The next fetch; `None` if no waiter is left.
    fn next_round(&self) -> Option<Round> {
        let mut state = self.state();
        state.jobs.retain(|_, awaited| {
            awaited.callers.retain(|caller| !caller.is_closed());
            !awaited.callers.is_empty()
        });
        let from = state.jobs.values().map(|awaited| awaited.next).min();
        state.has_reader = from.is_some();
        let mut jobs: Vec<u64> = Vec::new();
        if state.jobs.len() <= limits::FILTERED_JOB_COUNT_MAX {
            jobs.extend(state.jobs.keys().map(|(offset, _)| offset));
            jobs.dedup();
        }
        Some(Round { from: from?, jobs })
    }

    fn take(&self, round: &Round, found: Found) {
        let mut state = self.state();
        for result in found.results {
            let Some(offset) = job_of(&result) else { continue };
            let keys_at_offset = (offset, Default::default())..(offset.saturating_add(1), Default::default());
            let answered =
                state.jobs.extract_if(keys_at_offset, |_, awaited| is_result_of(&result, &awaited.jobs, offset));
            for caller in answered.flat_map(|(_, awaited)| awaited.callers) {
                // The waiter may have been dropped.
                let _ = caller.send(Ok(result.clone()));
            }
        }
        for ((offset, _), awaited) in &mut state.jobs {
            if round.covers(*offset, awaited) {
                awaited.next = awaited.next.max(found.next);
            }
        }
    }

    fn skip_to(&self, log_start: u64) {
        self.state().jobs.values_mut().for_each(|awaited| awaited.next = awaited.next.max(log_start));
    }

    fn fail(&self, error: &Error) {
        let jobs = std::mem::take(&mut self.state().jobs);
        for caller in jobs.into_values().flat_map(|awaited| awaited.callers) {
            let _ = caller.send(Err(error.clone()));
        }
    }
}
