//! Batches job results. Results of one partition that become ready while a request is in flight are sent together,
//! because each request is a separate log entry. Where the server allows it, the same request settles their jobs.

use std::{
    collections::HashMap,
    slice,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{BatchBuilder, Compression, wire};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use wire::{Durability, frame::Body};

use super::{
    leases::QueuePartition,
    next_jobs::{SlotTransfer, Successors},
    shared::Shared,
};
use crate::{
    error::Error,
    event::NewEvent,
    limits,
    session::Session,
    transport::retry::{RetryClass, classify},
};

/// In-flight requests per partition at which results start to be batched.
const IN_FLIGHT_COUNT: usize = 4;
/// The same after a batch of this many results. A worker with that many slots has other jobs to run while results wait.
const BULK_IN_FLIGHT_COUNT: usize = 2;
const BULK_RESULT_COUNT: usize = 8;
/// Maximum batching delay, in case the in-flight requests stall.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// Maximum results per request.
const MERGED_COUNT_MAX: usize = 256;

/// The batching key for results. A batch covers one queue only, so its job offsets are unambiguous.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct BatchKey {
    pub(crate) results_topic: String,
    pub(crate) queue_partition: QueuePartition,
}

/// The result of one job.
pub(crate) struct PendingResult {
    pub(crate) batch_key: BatchKey,
    pub(crate) token: Bytes,
    pub(crate) lease: wire::LeaseRef,
    /// Already validated, and has an id.
    pub(crate) result: NewEvent,
    /// Unspecified unless the handler stated it.
    pub(crate) outcome: wire::Outcome,
    /// The time since the application got the job.
    pub(crate) run_time: Duration,
    /// The encoded size of the result in bytes.
    pub(crate) size: usize,
    pub(crate) reply: oneshot::Sender<Result<Stored, Error>>,
}

/// A result that has committed.
#[derive(Clone, Default)]
pub(crate) struct Stored {
    pub(crate) offset: u64,
    /// Whether its job needs no ack any more.
    pub(crate) is_settled: bool,
    /// Gets the job's slot when the job is dropped.
    pub(crate) transfer: Option<Arc<SlotTransfer>>,
}

#[derive(Default)]
struct Pending {
    waiting: Vec<PendingResult>,
    /// When the oldest waiting result reaches the maximum delay.
    due: Option<Instant>,
    in_flight: usize,
    is_bulk: bool,
}

impl Pending {
    fn add(&mut self, result: PendingResult) {
        self.due.get_or_insert_with(|| Instant::now() + WAIT_MAX);
        self.waiting.push(result);
    }

    /// Takes the next batch, if one may be sent now.
    fn next(&mut self) -> Option<Vec<PendingResult>> {
        let is_due = self.due? <= Instant::now();
        let limit = if self.is_bulk { BULK_IN_FLIGHT_COUNT } else { IN_FLIGHT_COUNT };
        if self.in_flight >= limit && !is_due {
            return None;
        }
        let mut size = 0;
        let fits = |result: &&PendingResult| {
            size += result.size;
            size <= limits::BATCH_SIZE
        };
        let count = self.waiting.iter().take(MERGED_COUNT_MAX).take_while(fits).count().max(1);
        let rest = self.waiting.split_off(count);
        let results = std::mem::replace(&mut self.waiting, rest);
        self.due = self.due.filter(|_| !self.waiting.is_empty());
        self.in_flight += 1;
        self.is_bulk = count >= BULK_RESULT_COUNT;
        Some(results)
    }
}

/// Writes results until the worker and its jobs are gone.
pub(crate) async fn write(session: Session, shared: Weak<Shared>, mut queued: mpsc::UnboundedReceiver<PendingResult>) {
    let mut received = Vec::new();
    let mut by_key: HashMap<BatchKey, Pending> = HashMap::new();
    let mut requests = FuturesUnordered::new();
    let mut deliveries = FuturesUnordered::new();
    let mut open = true;
    while open || !requests.is_empty() {
        let due = by_key.values().filter_map(|pending| pending.due).min();
        tokio::select! {
            count = queued.recv_many(&mut received, MERGED_COUNT_MAX), if open => {
                open = count > 0;
                for result in received.drain(..) {
                    match by_key.get_mut(&result.batch_key) {
                        Some(pending) => pending.add(result),
                        None => by_key.entry(result.batch_key.clone()).or_default().add(result),
                    }
                }
            }
            Some((batch_key, successors)) = requests.next() => {
                by_key.entry(batch_key).and_modify(|pending| pending.in_flight -= 1);
                deliveries.extend(Option::map(successors, Successors::deliver));
            }
            Some(()) = deliveries.next() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        for (batch_key, pending) in &mut by_key {
            while let Some(results) = pending.next() {
                // More waiting requests would hold up the later results.
                let may_wait = pending.in_flight == 1;
                requests.push(write_batch(&session, shared.upgrade(), batch_key.clone(), results, may_wait));
            }
        }
        by_key.retain(|_, pending| pending.in_flight > 0);
    }
}

async fn write_batch(
    session: &Session,
    shared: Option<Arc<Shared>>,
    batch_key: BatchKey,
    results: Vec<PendingResult>,
    may_wait: bool,
) -> (BatchKey, Option<Successors>) {
    let completed = match shared.filter(|shared| shared.can_complete.load(Ordering::Relaxed)) {
        Some(shared) => Some(complete(shared, &batch_key, &results, may_wait).await),
        None => None,
    };
    let needs_retry = |error: &Error| classify(error) != RetryClass::Fatal;
    let outcome = match completed.filter(|completed| !completed.as_ref().is_err_and(needs_retry)) {
        Some(completed) => completed,
        None => produce(session, &batch_key, &results).await.map(|stored| (stored, None)),
    };
    // The caller may have stopped waiting; the results are stored regardless.
    match outcome {
        Ok((first, successors)) => {
            for (offset, result) in (first.offset..).zip(results) {
                let _ = result.reply.send(Ok(Stored { offset, ..first.clone() }));
            }
            return (batch_key, successors);
        }
        // The error may concern only one result. Resending is safe, because a result is stored only once.
        Err(error) if results.len() > 1 && !error.is_transient() => {
            let singly = results.into_iter().map(|result| async {
                let outcome = produce(session, &batch_key, slice::from_ref(&result)).await;
                let _ = result.reply.send(outcome);
            });
            join_all(singly).await;
        }
        Err(error) => {
            for result in results {
                let _ = result.reply.send(Err(error.clone()));
            }
        }
    }
    (batch_key, None)
}

/// Makes one attempt to write results, settle their jobs and lease more. Returns the first result.
async fn complete(
    shared: Arc<Shared>,
    batch_key: &BatchKey,
    results: &[PendingResult],
    may_wait: bool,
) -> Result<(Stored, Option<Successors>), Error> {
    let QueuePartition { partition, queue_id, ref group } = batch_key.queue_partition;
    let (produce, batch) = encode(&shared.session, batch_key, results)?;
    let leases = results.iter().map(|result| result.lease).collect();
    let ack = wire::Ack { topic: shared.queue.topic.clone(), partition, group: group.to_string(), leases, queue_id };
    let next = shared.next_request(partition, results.len(), may_wait);
    let name = next.as_ref().map(|next| next.request);
    let request = Box::new(wire::Complete { produce: Some(produce), ack: Some(ack), next });
    let answer = shared.session.router.complete(request, &[batch]).await;
    if let Some(name) = name.filter(|_| answer.as_ref().is_err_and(Error::is_transient)) {
        shared.abandon(partition, name);
    }
    let (Body::Completed(completed), payload) = answer? else { return Err(Error::unexpected("the leader")) };
    let offset = completed.produced.ok_or_else(|| Error::unexpected("the leader"))?.base_offset;
    let leased = completed.leased.filter(|leased| !leased.leases.is_empty());
    if name.is_some() {
        shared.next_jobs.record_wait(leased.as_ref().map(|_| Duration::ZERO));
    }
    let successors = name.zip(leased).map(|(name, leased)| Successors::new(shared, name, (leased, payload)));
    let transfer = successors.as_ref().map(|successors| successors.transfer.clone());
    Ok((Stored { offset, is_settled: completed.settled.is_some(), transfer }, successors))
}

/// The topic's default, if it is known. Results do not wait for a lookup.
fn topic_compression(session: &Session, topic: &str) -> Option<Compression> {
    let known = session.router.cached_topic(topic);
    // Without a Shield, the write itself looks the topic up.
    if known.is_none() && session.router.is_websocket() {
        let router = session.router.clone();
        let topic = topic.to_owned();
        tokio::spawn(async move { router.describe(&topic).await.is_ok() });
    }
    known.map(|topic| Compression::of_setting(topic.compression))
}

/// Writes results as one batch, with retries, and returns the first.
async fn produce(session: &Session, batch_key: &BatchKey, results: &[PendingResult]) -> Result<Stored, Error> {
    let (produce, batch) = encode(session, batch_key, results)?;
    let offset = session.submit(produce, batch).await?.outcome().await?.base_offset;
    Ok(Stored { offset, ..Stored::default() })
}

fn encode(session: &Session, batch_key: &BatchKey, results: &[PendingResult]) -> Result<(wire::Produce, Bytes), Error> {
    let mut builder = BatchBuilder::new();
    for result in results {
        let is_added = result.result.checked(|record| builder.append(&record))?;
        debug_assert!(is_added, "the merged results are far below the batch size limit");
    }
    let mut batch = BytesMut::new();
    let compression = session.compression.or_else(|| topic_compression(session, &batch_key.results_topic));
    builder.build(compression.unwrap_or_default(), None).encode_into(&mut batch);
    let is_stated = results.iter().any(|result| result.outcome != wire::Outcome::Unspecified);
    let produce = wire::Produce {
        topic: batch_key.results_topic.clone(),
        partition: batch_key.queue_partition.partition,
        durability: Durability::MajorityFsync.into(),
        lease_tokens: results.iter().map(|result| result.token.clone()).collect(),
        outcomes: results.iter().filter(|_| is_stated).map(|result| result.outcome.into()).collect(),
        run_us: results.iter().map(|result| result.run_time.as_micros() as u64).collect(),
        ..Default::default()
    };
    Ok((produce, batch.freeze()))
}
