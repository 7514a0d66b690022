//! Sends the batches of a worker's results. Where the server allows it, the same request settles their jobs.

use std::{
    slice,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{Batch, Compression, wire};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};
use wire::{Durability, frame::Body};

use super::{
    leases::QueuePartition,
    next_jobs::Successors,
    result_queue::{BatchKey, Completion, ReadyBatch, Reply, ResultBatch, ResultQueue, Stored},
    shared::Shared,
};
use crate::{
    error::Error,
    producer::in_flight::parts_of,
    session::Session,
    transport::retry::{RetryClass, classify},
};

/// The task that empties a queue. If the runtime drops it, the results that are left fail.
pub(super) struct ResultWriter(pub Arc<ResultQueue>);

impl Drop for ResultWriter {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ResultWriter {
    /// Writes results until the worker and its jobs are gone.
    pub(super) async fn run(self, session: Session, shared: Weak<Shared>) {
        let queue = &self.0;
        let mut requests = FuturesUnordered::new();
        let mut deliveries = FuturesUnordered::new();
        loop {
            requests.extend(queue.take_ready().into_iter().map(|ready| write_batch(&session, shared.upgrade(), ready)));
            if queue.is_finished() {
                return;
            }
            let due = queue.next_due();
            tokio::select! {
                () = queue.changed.notified() => {}
                Some((key, successors)) = requests.next() => {
                    queue.finish(&key);
                    deliveries.extend(Option::map(successors, Successors::deliver));
                }
                Some(()) = deliveries.next() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }
}

async fn write_batch(
    session: &Session,
    shared: Option<Arc<Shared>>,
    ready: ReadyBatch,
) -> (Arc<BatchKey>, Option<Successors>) {
    let ReadyBatch { key, batch: ResultBatch { records, completions, reply }, is_alone } = ready;
    let compression = session.compression.or_else(|| topic_compression(session, &key.results_topic));
    let batch = records.build(compression.unwrap_or_default(), None);
    let completed = match shared.filter(|shared| shared.can_complete.load(Ordering::Relaxed)) {
        // More requests that wait for jobs would hold up the later results.
        Some(shared) => Some(complete(shared, &key, &batch, &completions, is_alone).await),
        None => None,
    };
    let needs_retry = |error: &Error| classify(error) != RetryClass::Fatal;
    let outcome = match completed.filter(|completed| !completed.as_ref().is_err_and(needs_retry)) {
        Some(completed) => completed,
        None => produce(session, &key, &batch, &completions).await.map(|stored| (stored, None)),
    };
    match outcome {
        Ok((first, successors)) => {
            reply.send(Reply::All(Ok(first)));
            return (key, successors);
        }
        // The error may concern only one result. Resending is safe, because a result is stored only once.
        Err(error) if completions.len() > 1 && !error.is_transient() => {
            let singles = parts_of(&batch, 1);
            let writes = singles.iter().zip(&completions);
            let writes = writes.map(|(single, completion)| produce(session, &key, single, slice::from_ref(completion)));
            reply.send(Reply::Each(join_all(writes).await));
        }
        Err(error) => reply.send(Reply::All(Err(error))),
    }
    (key, None)
}

/// Makes one attempt to write results, settle their jobs and lease more. Returns the first result.
async fn complete(
    shared: Arc<Shared>,
    key: &BatchKey,
    batch: &Batch,
    completions: &[Completion],
    may_wait: bool,
) -> Result<(Stored, Option<Successors>), Error> {
    let QueuePartition { partition, queue_id, ref group } = key.queue_partition;
    let (produce, batch) = encode(key, batch, completions);
    let leases = completions.iter().map(|completion| completion.lease).collect();
    let ack = wire::Ack { topic: shared.queue.topic.clone(), partition, group: group.to_string(), leases, queue_id };
    let next = shared.next_request(partition, completions.len(), may_wait);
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
async fn produce(
    session: &Session,
    key: &BatchKey,
    batch: &Batch,
    completions: &[Completion],
) -> Result<Stored, Error> {
    let (produce, batch) = encode(key, batch, completions);
    let offset = session.submit(produce, batch).await?.outcome().await?.base_offset;
    Ok(Stored { offset, ..Stored::default() })
}

fn encode(key: &BatchKey, batch: &Batch, completions: &[Completion]) -> (wire::Produce, Bytes) {
    let mut bytes = BytesMut::with_capacity(batch.header.batch_size());
    batch.encode_into(&mut bytes);
    let is_stated = completions.iter().any(|completion| completion.outcome != wire::Outcome::Unspecified);
    let produce = wire::Produce {
        topic: key.results_topic.clone(),
        partition: key.queue_partition.partition,
        durability: Durability::MajorityFsync.into(),
        lease_tokens: completions.iter().map(|completion| completion.token.clone()).collect(),
        outcomes: completions.iter().filter(|_| is_stated).map(|completion| completion.outcome.into()).collect(),
        run_us: completions.iter().map(|completion| completion.run_time.as_micros() as u64).collect(),
        ..Default::default()
    };
    (produce, bytes.freeze())
}
