//! Produce requests.

use std::{sync::Arc, time::Duration};

use arqon_kafka::{Code, IncomingBatch, Refusal, RequestHeader, messages::*, widen_sequence};
use arqon_proto::{
    Batch, Compression, EventType, IN_ORDER_HEADER, JOB_ID_HEADER, Need, RecordCursor, TopicClass, Verb, limits, wire,
};
use futures_util::future::BoxFuture;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout_at},
};

use super::{client::Client, connection::Reply, errors::of_produce, frames::End, lock, random_id};
use crate::{
    api::authorize,
    error::{Error, ErrorKind, bad_batch, error, invalid},
    metadata::Topic,
    panics::catch_panic,
    ports::client::requests::REQUEST_OVERHEAD_SIZE,
};

/// A client pauses for the reported time on top of the delay. A quota's burst makes up for this much.
const THROTTLE_REPORTED_MAX: Duration = Duration::from_secs(1);
/// Bounds of a request's timeout, in milliseconds. The lower one exceeds the delay of a quota.
const TIMEOUT_MS_MIN: i32 = 5_000;
const TIMEOUT_MS_MAX: i32 = 60_000;

pub(super) fn no_transactions() -> Refusal {
    Code::TransactionalIdAuthorizationFailed.because("ArqonBus does not support transactions; remove transactional.id")
}

/// Ids are random, so nothing is stored before a producer writes.
pub(super) fn init_producer_id(request: &InitProducerIdRequest) -> InitProducerIdResponse {
    match request.transactional_id {
        Some(_) => InitProducerIdResponse { code: no_transactions().code, ..Default::default() },
        None => InitProducerIdResponse {
            producer_id: random_id() as i64 & i64::MAX,
            producer_epoch: 0,
            ..Default::default()
        },
    }
}

/// What the batches of one request have used.
#[derive(Default)]
struct Usage {
    converted_size: usize,
    throttled_until: Option<Instant>,
}

/// One batch on its way to the log.
struct Write {
    group: u64,
    /// Of its first record, if the producer is idempotent.
    sequence: Option<u64>,
    log_start: u64,
    /// Gives its base offset, if it has one.
    task: Result<JoinHandle<Result<Option<u64>, Error>>, Error>,
}

impl Client {
    /// Submits the batches in order. Returns the response, and the time until which a quota throttles the client.
    pub(super) async fn produce(
        self: &Arc<Self>,
        header: RequestHeader,
        request: ProduceRequest,
    ) -> (BoxFuture<'static, Result<Reply, End>>, Option<Instant>) {
        let ProduceRequest { transactional_id, acks, timeout_ms, topics } = request;
        let (mut usage, mut writes) = (Usage::default(), Vec::new());
        for ByName { name, partitions: batches } in topics {
            let mut partitions = Vec::with_capacity(batches.len());
            for batch in batches {
                let write = match acks {
                    _ if transactional_id.is_some() => Err(no_transactions()),
                    -1..=1 => self.write(&name, &batch, &mut usage).await,
                    _ => Err(Code::InvalidRequiredAcks.into()),
                };
                partitions.push((batch.index, write));
            }
            writes.push(ByName { name, partitions });
        }
        let (client, now, memory) = (self.clone(), Instant::now(), self.share.received(4 * header.decoded_size).await);
        let deadline = now + Duration::from_millis(timeout_ms.clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX) as u64);
        let throttle = usage.throttled_until.map_or(Duration::ZERO, |until| (until - now).min(THROTTLE_REPORTED_MAX));
        let response = async move {
            let (mut topics, _memory) = (Vec::new(), memory);
            for ByName { name, partitions: writes } in writes {
                let mut partitions = Vec::with_capacity(writes.len());
                for (index, write) in writes {
                    let produced = client.finish(index, write, deadline).await;
                    if acks == 0 && produced.code != Code::None {
                        tracing::warn!(client = %client.address, reason = produced.message, "a Kafka write with acks=0 has failed");
                        return Err("closing is the only way to report an error with acks=0");
                    }
                    partitions.push(produced);
                }
                topics.push(ByName { name, partitions });
            }
            let response = ProduceResponse { topics, throttle_ms: throttle.as_millis() as i32 };
            Ok(if acks == 0 { Reply::default() } else { client.with_memory(Reply::new(&header, &response)).await })
        };
        (Box::pin(response), usage.throttled_until)
    }

    async fn write(self: &Arc<Self>, name: &str, sent: &ProducePartition, usage: &mut Usage) -> Result<Write, Refusal> {
        let (session, index) = (self.session(), sent.index);
        self.port.clients.metrics.received_size.inc_by(sent.records.len() as u64);
        let topic = self.router.topic(&session, name);
        let event_type = match topic.as_ref().map_or("", |topic| &topic.config.class) {
            class if class == TopicClass::Jobs.name() => EventType::Job,
            class if class == TopicClass::Results.name() => EventType::JobResult,
            _ => EventType::Event,
        };
        let is_result = event_type == EventType::JobResult;
        authorize(&session, &if is_result { Need::Results(name) } else { Need::Topic(Verb::Publish, name) })?;
        let topic = topic?;
        let partition = self.router.local_partition(&topic, index)?;
        let (group, log_start) = (partition.group_id().0, partition.log_start().0);

        if usage.converted_size >= limits::KAFKA_PRODUCE_SIZE_MAX {
            let cause = error(ErrorKind::Overloaded, "the request decompresses to too much; send this batch again");
            return Ok(Write { group, sequence: None, log_start, task: Err(cause) });
        }
        let size_max = IncomingBatch::converted_size_max(&sent.records);
        let memory = self.share.received(size_max + REQUEST_OVERHEAD_SIZE).await;
        // A batch that fails may have been decompressed up to the limit.
        usage.converted_size += size_max;
        let mut incoming = IncomingBatch::decode(&sent.records)?;
        // Only a leader has applied enough to widen the sequence.
        let leading = partition.require_leader();
        if let Some(producer) = &mut incoming.producer {
            producer.base_sequence =
                widen_sequence(producer.base_sequence, partition.next_sequence(&producer.id, producer.epoch));
        }
        let sequence = incoming.producer.map(|producer| producer.base_sequence);
        let mut batch =
            incoming.convert(event_type, incoming.producer.map_or_else(|| random_id() as u64, |_| group))?;
        usage.converted_size -= size_max.saturating_sub(batch.records.len());
        if event_type == EventType::Job {
            check_placement(&topic, index, &batch).map_err(of_produce)?;
        }
        let compression = match Compression::of_setting(topic.config.compression) {
            Compression::None => incoming.compression,
            of_topic => of_topic,
        };
        drop(incoming);
        batch.compress(if is_result { Compression::None } else { compression });

        let memory = memory.map(|memory| memory.shrink_to(batch.header.batch_size() + REQUEST_OVERHEAD_SIZE));
        let partitioner = topic.config.partitioner;
        let request = wire::Produce { topic: name.to_owned(), partition: index, partitioner, ..Default::default() };
        let client = self.clone();
        let task = leading.and_then(|_| {
            if is_result {
                return Ok(tokio::spawn(async move {
                    let _memory = memory;
                    catch_panic(client.write_results(&request, &batch, compression)).await
                }));
            }
            let (submitted, charge) = self.api.records.produce_batch(&session, &self.quota, request, batch)?;
            usage.throttled_until =
                usage.throttled_until.max(charge.as_ref().and_then(|charge| charge.acknowledge_at()));
            Ok(tokio::spawn(async move {
                let mut outcome = catch_panic(submitted.outcome()).await;
                drop(memory);
                client.quota.settle(charge, &mut outcome).await;
                outcome.map(|produced| Some(produced.base_offset)).or_else(|cause| match &cause.kind {
                    // There are offsets only if the whole batch is stored.
                    ErrorKind::Duplicate(known) => known.first().and_then(|first| first.offset).map(Some).ok_or(cause),
                    _ => Err(cause),
                })
            }))
        });
        if let Err(Error { kind: ErrorKind::QuotaExceeded { .. }, retry_after_ms, .. }) = &task {
            let delay = Duration::from_millis((*retry_after_ms).into()).min(THROTTLE_REPORTED_MAX);
            usage.throttled_until = usage.throttled_until.max(Some(Instant::now() + delay));
        }
        Ok(Write { group, sequence, log_start, task })
    }

    /// Waits for the outcome of a write. It is called in request order.
    async fn finish(&self, index: u32, write: Result<Write, Refusal>, deadline: Instant) -> ProducedPartition {
        let failed = |Refusal { code, message }| ProducedPartition { index, code, message, ..Default::default() };
        let Write { group, sequence, log_start, task } = match write {
            Ok(write) => write,
            Err(refusal) => return failed(refusal),
        };
        let outcome = match task {
            Ok(task) => timeout_at(deadline, task).await.ok().and_then(Result::ok),
            Err(cause) => Some(Err(cause)),
        };
        let produced = match outcome {
            Some(Ok(offset)) => {
                ProducedPartition { index, base_offset: offset.map_or(-1, |it| it as i64), ..Default::default() }
            }
            Some(Err(cause)) => {
                self.port.clients.metrics.count_error(wire::Error::from(cause.clone()).code());
                failed(of_produce(cause))
            }
            None => failed(Code::RequestTimedOut.because("the batch was not committed in time; it may still be")),
        };
        let code = lock(&self.gaps).response(group, sequence, produced.code);
        ProducedPartition { code, log_start: log_start as i64, ..produced }
    }
}

/// Job ids and key order hold within a partition, so such a job must be where every other producer would put it.
fn check_placement(topic: &Topic, partition: u32, batch: &Batch) -> Result<(), Error> {
    let (partitioner, count) = (topic.config.partitioner(), topic.partitions.len() as u32);
    let mut jobs = RecordCursor::new(batch).map_err(|cause| bad_batch(&cause))?;
    while count > 1
        && let Some((job, _)) = jobs.read().map_err(|cause| bad_batch(&cause))?
    {
        let key = match (job.key, job.header(JOB_ID_HEADER)) {
            ([], Some(id)) => id.as_bytes(),
            (key @ [_, ..], id) if id.or(job.header(IN_ORDER_HEADER)).is_some() => key,
            _ => continue,
        };
        let expected = partitioner.partition_of(key, count);
        if expected != partition {
            let (name, hash) = (&topic.config.name, partitioner.name());
            let message = format_args!(
                "a job with an id or key order belongs in partition {expected} of {name}, not {partition}; give it a \
                 key, and use the queue's partitioner, {hash}"
            );
            return Err(invalid("partition", message));
        }
    }
    Ok(())
}
