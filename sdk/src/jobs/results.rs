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
    hash::{Hash, Hasher},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{DecodeError, cause_offsets, wire};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{AcquireError, Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep, sleep_until},
};
use wire::ErrorCode;

use super::waiters::{Round, Ticket, Waiters};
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
#[derive(Clone, Debug)]
pub(crate) struct ResultsPartition {
    topic: Arc<wire::TopicDescription>,
    partition: u32,
    recoveries: u32,
}

impl PartialEq for ResultsPartition {
    fn eq(&self, other: &Self) -> bool {
        let is_same_topic = || self.topic.topic == other.topic.topic && self.topic.topic_id == other.topic.topic_id;
        (self.partition, self.recoveries) == (other.partition, other.recoveries)
            && (Arc::ptr_eq(&self.topic, &other.topic) || is_same_topic())
    }
}

impl Eq for ResultsPartition {}

impl Hash for ResultsPartition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.topic.topic, self.partition).hash(state);
    }
}

/// How often a partition has been recovered.
pub(super) fn recoveries(topic: &wire::TopicDescription, partition: u32) -> u32 {
    let is_own = |known: &&wire::PartitionDescription| known.partition == partition;
    let known =
        topic.partitions.get(partition as usize).filter(is_own).or_else(|| topic.partitions.iter().find(is_own));
    known.map_or(0, |known| known.recoveries)
}

/// All partitions whose results a client waits for.
pub(crate) struct Results {
    partitions: Mutex<HashMap<ResultsPartition, Arc<PartitionWaiters>>>,
    /// Permits for job status requests.
    status_permits: Semaphore,
    pub(crate) resolve_payload: ResolvePayload,
    /// The same for an awaited result, which may stay packed.
    resolve_result: ResolvePayload,
}

/// The awaited jobs of one partition.
struct PartitionWaiters {
    source: ResultsPartition,
    state: Mutex<State>,
    waiter_added: Notify,
    /// Held during a lookup, so that all who need the same offset share one request.
    lookup: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    waiters: Waiters,
    /// By time in ms since the Unix epoch: the first offset written at or after it.
    time_offsets: BTreeMap<u64, u64>,
    /// Whether the reader task is running.
    has_reader: bool,
    /// When a waiter last got its result.
    delivered_at: Option<Instant>,
}

/// A wait for one job's result. Dropping it cancels the wait.
pub(crate) struct Wait {
    partition: Arc<PartitionWaiters>,
    /// `None` once the reply has been taken.
    ticket: Option<Ticket>,
    /// The job's original offset.
    pub(super) job: u64,
    /// The result is not before this offset.
    pub(super) start: u64,
}

impl Wait {
    pub(super) fn source(&self) -> &ResultsPartition {
        &self.partition.source
    }

    /// The offset up to which results were searched; `None` once the result is found.
    pub(super) fn searched_to(&self) -> Option<u64> {
        self.partition.state.lock().waiters.searched_to(self.ticket?)
    }

    pub(super) fn poll_result(&mut self, context: &Context<'_>) -> Poll<Result<Box<Event>, Error>> {
        let Some(ticket) = self.ticket else { return Poll::Ready(Err(Error::Closed)) };
        let polled = self.partition.state.lock().waiters.poll(ticket, context.waker());
        self.ticket.take_if(|_| polled.is_ready());
        polled
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.partition.state.lock().waiters.remove(ticket);
        }
    }
}

/// The decoded response to one fetch.
pub(crate) struct Found {
    /// Results of the listed jobs, and possibly others.
    #[expect(clippy::vec_box, reason = "each box goes to a waiter")]
    pub(crate) results: Vec<Box<Event>>,
    /// Everything before this offset has been scanned.
    pub(crate) next: u64,
    pub(crate) end: u64,
    pub(crate) log_start: u64,
}

impl ResultsPartition {
    pub(super) fn new(topic: Arc<wire::TopicDescription>, partition: u32) -> Self {
        Self { recoveries: recoveries(&topic, partition), topic, partition }
    }

    /// Fetches results once from an offset, filtered to `jobs` unless that is empty. `select` gets the jobs of each batch
    /// of the response, and says whose results to decode.
    pub(crate) async fn fetch(
        &self,
        router: &Router,
        from: u64,
        jobs: Vec<u64>,
        wait: Duration,
        linearizable: bool,
        select: impl Fn(&[u64]) -> Vec<bool>,
    ) -> Result<Found, Error> {
        let fetch = wire::Fetch {
            topic: self.topic.topic.clone(),
            partition: self.partition,
            offset: from,
            bytes_max: FETCH_SIZE,
            wait_ms: wait.as_millis() as u32,
            any_replica: false,
            linearizable,
            topic_id: self.topic.topic_id.clone(),
            recoveries: self.recoveries,
            jobs,
            accepts_gaps: false,
        };
        let (fetched, payload) = fetch_bytes(router, fetch, None).await?;
        let what = format!("fetch from {}/{}", self.topic.topic, self.partition);
        let bad = |source: DecodeError| Error::BadData { server: format!("the response to {what}"), source };
        let origin =
            Origin { topic: self.topic.topic.as_str().into(), tenant: router.tenant(), partition: self.partition };
        let mut results = Vec::new();
        let mut next = from;
        for batch in split_batches(payload, &what)? {
            next = batch.header.next_offset().0;
            let selected = select(&Vec::from_iter(cause_offsets(&batch.stamps)));
            if !selected.contains(&true) {
                continue;
            }
            let is_selected = |offset| selected.get((offset - batch.header.base_offset.0) as usize) == Some(&true);
            let mut events = Events::new(origin.clone(), &batch).map_err(bad)?.copying();
            while let Some(event) = events.next(is_selected).map_err(bad)? {
                results.push(Box::new(event));
            }
        }
        Ok(Found { results, next: next.max(fetched.next), end: fetched.committed, log_start: fetched.log_start })
    }
}

impl Results {
    pub(crate) fn new(resolve_payload: ResolvePayload, resolve_result: ResolvePayload) -> Self {
        Self {
            partitions: Mutex::default(),
            status_permits: Semaphore::new(STATUS_REQUEST_COUNT_MAX),
            resolve_payload,
            resolve_result,
        }
    }

    /// Downloads the payload of a result that was sent as an artifact. `None` if the artifact has been deleted.
    pub(crate) async fn resolve(&self, router: &Arc<Router>, result: &Event) -> Result<Option<Box<Event>>, Error> {
        match (self.resolve_result)(router.clone(), result.clone()).await {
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
        let partition = self.waiters(source);
        let ticket = partition.add(partition.state.lock(), router, jobs, offset, from);
        Wait { partition, ticket: Some(ticket), job: offset, start: from }
    }

    /// Like [`Self::wait`] from [`Self::offset_at`], if that offset is already known.
    pub(crate) fn try_wait(
        &self,
        router: &Arc<Router>,
        source: &ResultsPartition,
        jobs: &Arc<wire::TopicDescription>,
        offset: u64,
        time_ms: u64,
    ) -> Option<Wait> {
        let partition = self.waiters(source);
        let state = partition.state.lock();
        let start = *state.time_offsets.get(&step_of(time_ms))?;
        let ticket = partition.add(state, router, jobs, offset, start);
        Some(Wait { partition, ticket: Some(ticket), job: offset, start })
    }

    /// Acquires a permit for a status request about a job of `source`.
    pub(crate) async fn status_permit(&self, source: &ResultsPartition) -> Result<SemaphorePermit<'_>, AcquireError> {
        let permit = self.status_permits.acquire().await?;
        if self.waiters(source).state.lock().delivered_at.is_some_and(|at| at.elapsed() < ARRIVING_TIME) {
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
        let time_ms = step_of(time_ms);
        let known = || partition.state.lock().time_offsets.get(&time_ms).copied();
        if let Some(offset) = known() {
            return Ok(offset);
        }
        let _lookup = partition.lookup.lock().await;
        if let Some(offset) = known() {
            return Ok(offset);
        }
        let expected = ExpectedTopic { topic_id: source.topic.topic_id.clone(), recoveries: source.recoveries };
        let lookup = list_offsets(router, &source.topic.topic, source.partition, From::Time(time_ms), None, expected);
        let offset = Box::pin(lookup).await?;
        let offsets = &mut partition.state.lock().time_offsets;
        if offsets.len() == OFFSET_COUNT_MAX {
            offsets.pop_first();
        }
        offsets.insert(time_ms, offset);
        Ok(offset)
    }

    fn waiters(&self, source: &ResultsPartition) -> Arc<PartitionWaiters> {
        let mut partitions = self.partitions.lock();
        if let Some(waiters) = partitions.get(source) {
            return waiters.clone();
        }
        if partitions.len() >= PARTITION_COUNT_MAX {
            partitions.retain(|_, waiters| Arc::strong_count(waiters) > 1);
        }
        let waiters = PartitionWaiters {
            source: source.clone(),
            state: Mutex::default(),
            waiter_added: Notify::new(),
            lookup: Default::default(),
        };
        partitions.entry(source.clone()).or_insert(Arc::new(waiters)).clone()
    }
}

/// The time for which the offset of `time_ms` is looked up.
fn step_of(time_ms: u64) -> u64 {
    time_ms - time_ms % OFFSET_STEP_MS
}

impl PartitionWaiters {
    /// Adds a waiter, and makes sure that the reader fetches for it.
    fn add(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        router: &Arc<Router>,
        jobs: &Arc<wire::TopicDescription>,
        offset: u64,
        from: u64,
    ) -> Ticket {
        // The reader knows of earlier uncovered waiters, and this one will share their fetch.
        let is_first = !state.waiters.has_uncovered();
        let ticket = state.waiters.add(jobs.clone(), offset, from);
        let has_reader = std::mem::replace(&mut state.has_reader, true);
        drop(state);
        if !has_reader {
            tokio::spawn(self.clone().read(router.clone()));
        } else if is_first {
            self.waiter_added.notify_one();
        }
        ticket
    }

    /// Fetches results until no waiter is left and no fetch is pending.
    async fn read(self: Arc<Self>, router: Arc<Router>) {
        let mut backoff = Backoff::new(&router.options);
        let mut retry_at = Instant::now();
        let mut pending = FuturesUnordered::new();
        loop {
            {
                let mut state = self.state.lock();
                while let Some(round) = state.waiters.next_round() {
                    pending.push(self.fetch(&router, round, retry_at));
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
            let (finished, wakers) = {
                let mut state = self.state.lock();
                (state.finish(&round, found), state.waiters.take_wakers())
            };
            wakers.into_iter().for_each(Waker::wake);
            match finished {
                Ok(()) => backoff.reset(),
                // Fetches that fail together count as one failure.
                Err(_) if Instant::now() < retry_at => {}
                Err(error) => retry_at = Instant::now() + backoff.after(&error),
            }
        }
    }

    async fn fetch(&self, router: &Router, round: Round, not_before: Instant) -> (Round, Result<Found, Error>) {
        if Instant::now() < not_before {
            sleep_until(not_before).await;
        }
        let select = |jobs: &[u64]| {
            let state = self.state.lock();
            jobs.iter().map(|job| state.waiters.awaits(*job)).collect()
        };
        let found = self.source.fetch(router, round.from, round.jobs(), round.wait, false, select).await;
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
            error => self.waiters.fail(error),
        }
        Ok(())
    }
}
