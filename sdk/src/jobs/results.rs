//! Fetches job results for all waiters of a client.
//!
//! ```text
//!   JobHandle::result ──┐
//!   JobHandle::result ──┼─ awaited jobs ◄── one task per results partition ── Fetch, listing the jobs
//!   JobHandle::result ──┘
//! ```
//!
//! `waiters.rs` decides what each fetch asks for. No fetch is abandoned, because it would stay pending on the server.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use arqon_proto::{DecodeError, cause_offsets, wire};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{AcquireError, Notify, Semaphore, SemaphorePermit, oneshot},
    time::{Instant, sleep, sleep_until},
};
use wire::ErrorCode;

use super::waiters::{Key, Round, Waiters};
use crate::{
    consumer::{
        offsets::{ExpectedTopic, From, list_offsets},
        payloads::ResolvePayload,
    },
    error::Error,
    event::{Event, Events, Origin},
    transport::{
        fetch::{fetch_bytes, split_batches},
        retry::Backoff,
        router::Router,
    },
};

/// Concurrent job status requests per client while it awaits results. Each makes a server read a record.
const STATUS_REQUEST_COUNT_MAX: usize = 4;
/// While results arrive, a status request waits this long for its turn. Few of those jobs will end without a result.
const STATUS_PAUSE: Duration = Duration::from_millis(20);
/// Results count as arriving for this long after the last one.
const ARRIVING_TIME: Duration = Duration::from_secs(1);
/// Fetch size in bytes, unless a single batch is larger.
const FETCH_SIZE: u32 = 1 << 20;
/// Beyond this many partitions, those without waiters are forgotten, with the offsets that were looked up in them.
const PARTITION_COUNT_MAX: usize = 1_024;
/// Offsets are looked up for multiples of this time, and this many are remembered.
const OFFSET_STEP_MS: u64 = 5_000;
const OFFSET_COUNT_MAX: usize = 64;

/// One partition of a results topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResultsPartition {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: u32,
    pub(crate) topic_id: Bytes,
    pub(crate) recoveries: u32,
}

/// All partitions whose results a client waits for.
pub(crate) struct Results {
    partitions: Mutex<HashMap<ResultsPartition, Arc<PartitionWaiters>>>,
    /// Permits for job status requests.
    status_permits: Semaphore,
    pub(crate) resolve_payload: ResolvePayload,
}

/// The awaited jobs of one partition.
#[derive(Default)]
struct PartitionWaiters {
    state: Mutex<State>,
    waiter_added: Notify,
    /// By time in ms since the Unix epoch: the first offset written at or after it.
    time_offsets: Mutex<BTreeMap<u64, u64>>,
    /// Held during a lookup, so that all who need the same offset share one request.
    lookup: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    waiters: Waiters,
    /// Whether the reader task is running.
    has_reader: bool,
    /// When a waiter last got its result.
    delivered_at: Option<Instant>,
}

/// A wait for one job's result. Dropping it cancels the wait.
pub(crate) struct Wait {
    partition: Arc<PartitionWaiters>,
    key: Key,
    pub(crate) result: oneshot::Receiver<Result<Box<Event>, Error>>,
}

impl Wait {
    /// The offset up to which results were searched; `None` once the result is found.
    pub(crate) fn searched_to(&self) -> Option<u64> {
        self.partition.state().waiters.searched_to(self.key)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if !self.result.is_terminated() {
            self.partition.state().waiters.remove(self.key);
        }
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

impl ResultsPartition {
    /// Fetches results once from an offset, filtered to `jobs` unless that is empty. Decodes only the results of jobs
    /// that are wanted when the response arrives.
    pub(crate) async fn fetch(
        &self,
        router: &Router,
        from: u64,
        jobs: Vec<u64>,
        wait: Duration,
        linearizable: bool,
        is_wanted: impl Fn(u64) -> bool,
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
            accepts_gaps: false,
        };
        let (fetched, payload) = fetch_bytes(router, fetch, None).await?;
        let what = format!("fetch from {}/{}", self.topic, self.partition);
        let bad = |source: DecodeError| Error::BadData { server: format!("the response to {what}"), source };
        let origin = Origin { topic: self.topic.clone(), tenant: router.tenant(), partition: self.partition };
        let mut results = Vec::new();
        let mut next = from;
        for batch in split_batches(payload, &what)? {
            next = batch.header.next_offset().0;
            let mut events = Events::new(origin.clone(), &batch).map_err(bad)?;
            let mut jobs = cause_offsets(&batch.stamps);
            while let Some(event) = events.next(|_| jobs.next().is_none_or(&is_wanted)).map_err(bad)? {
                results.push(event);
            }
        }
        Ok(Found { results, next: next.max(fetched.next), end: fetched.committed, log_start: fetched.log_start })
    }
}

impl Results {
    pub(crate) fn new(resolve_payload: ResolvePayload) -> Self {
        Self { partitions: Mutex::default(), status_permits: Semaphore::new(STATUS_REQUEST_COUNT_MAX), resolve_payload }
    }

    /// Downloads the payload of a result that was sent as an artifact. `None` if the artifact has been deleted.
    pub(crate) async fn resolve(&self, router: &Arc<Router>, result: &Event) -> Result<Option<Box<Event>>, Error> {
        match (self.resolve_payload)(router.clone(), result.clone()).await {
            Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => Ok(None),
            resolved => Ok(Some(Box::new(resolved?))),
        }
    }

    /// Waits for a job's result at or after offset `from`.
    pub(crate) fn wait(
        &self,
        router: &Arc<Router>,
        source: &ResultsPartition,
        jobs: &Arc<wire::TopicDescription>,
        offset: u64,
        from: u64,
    ) -> Wait {
        let (reply, result) = oneshot::channel();
        let partition = self.waiters(source);
        let mut state = partition.state();
        // The reader knows of earlier uncovered waiters, and this one will share their fetch.
        let is_first = !state.waiters.has_uncovered();
        let key = state.waiters.add(jobs.clone(), offset, from, reply);
        let has_reader = std::mem::replace(&mut state.has_reader, true);
        drop(state);
        if !has_reader {
            tokio::spawn(partition.clone().read(router.clone(), source.clone()));
        } else if is_first {
            partition.waiter_added.notify_one();
        }
        Wait { partition, key, result }
    }

    /// Acquires a permit for a status request about a job of `source`.
    pub(crate) async fn status_permit(&self, source: &ResultsPartition) -> Result<SemaphorePermit<'_>, AcquireError> {
        let permit = self.status_permits.acquire().await?;
        if self.waiters(source).state().delivered_at.is_some_and(|at| at.elapsed() < ARRIVING_TIME) {
            sleep(STATUS_PAUSE).await;
        }
        Ok(permit)
    }

    /// The offset of the first result written at or after `time_ms`, or a somewhat earlier one.
    pub(crate) async fn offset_at(
        &self,
        router: &Router,
        source: &ResultsPartition,
        time_ms: u64,
    ) -> Result<u64, Error> {
        let partition = self.waiters(source);
        let time_ms = time_ms - time_ms % OFFSET_STEP_MS;
        let offsets = || partition.time_offsets.lock().unwrap_or_else(PoisonError::into_inner);
        let known = || offsets().get(&time_ms).copied();
        if let Some(offset) = known() {
            return Ok(offset);
        }
        let _lookup = partition.lookup.lock().await;
        if let Some(offset) = known() {
            return Ok(offset);
        }
        let expected = ExpectedTopic { topic_id: source.topic_id.clone(), recoveries: source.recoveries };
        let lookup = list_offsets(router, &source.topic, source.partition, From::Time(time_ms), None, expected);
        let offset = Box::pin(lookup).await?;
        let mut offsets = offsets();
        if offsets.len() == OFFSET_COUNT_MAX {
            offsets.pop_first();
        }
        offsets.insert(time_ms, offset);
        Ok(offset)
    }

    fn waiters(&self, source: &ResultsPartition) -> Arc<PartitionWaiters> {
        let mut partitions = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waiters) = partitions.get(source) {
            return waiters.clone();
        }
        if partitions.len() >= PARTITION_COUNT_MAX {
            partitions.retain(|_, waiters| Arc::strong_count(waiters) > 1);
        }
        partitions.entry(source.clone()).or_default().clone()
    }
}

impl PartitionWaiters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fetches results until no waiter is left and no fetch is pending.
    async fn read(self: Arc<Self>, router: Arc<Router>, source: ResultsPartition) {
        let mut backoff = Backoff::new(&router.options);
        let mut retry_at = Instant::now();
        let mut pending = FuturesUnordered::new();
        loop {
            {
                let mut state = self.state();
                while let Some(round) = state.waiters.next_round() {
                    pending.push(self.fetch(&router, &source, round, retry_at));
                }
                if pending.is_empty() {
                    state.has_reader = false;
                    return;
                }
            }
            let (round, found) = tokio::select! {
                biased;
                Some(ended) = pending.next() => ended,
                () = self.waiter_added.notified() => continue,
            };
            let finished = self.state().finish(&round, found);
            match finished {
                Ok(()) => backoff.reset(),
                // Fetches that fail together count as one failure.
                Err(_) if Instant::now() < retry_at => {}
                Err(error) => retry_at = Instant::now() + backoff.after(&error),
            }
        }
    }

    async fn fetch(
        &self,
        router: &Router,
        source: &ResultsPartition,
        round: Round,
        not_before: Instant,
    ) -> (Round, Result<Found, Error>) {
        if Instant::now() < not_before {
            sleep_until(not_before).await;
        }
        let is_wanted = |job| self.state().waiters.awaits(job);
        let found = source.fetch(router, round.from, round.jobs(), round.wait, false, is_wanted).await;
        (round, found)
    }
}

impl State {
    /// Passes the response to `round` on to the waiters. Returns only transient errors.
    fn finish(&mut self, round: &Round, found: Result<Found, Error>) -> Result<(), Error> {
        let error = match found {
            Ok(found) => {
                if self.waiters.finish_round(round, found.results, found.next) > 0 {
                    self.delivered_at = Some(Instant::now());
                }
                return Ok(());
            }
            Err(error) => error,
        };
        self.waiters.finish_round(round, Vec::new(), round.from);
        match error {
            // Results that retention deleted in the meantime cannot be found.
            Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. } if details.log_start > round.from => {
                self.waiters.skip_to(details.log_start);
            }
            error if error.is_transient() => return Err(error),
            error => self.waiters.fail(&error),
        }
        Ok(())
    }
}
