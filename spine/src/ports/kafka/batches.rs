//! Converts one batch of a produce request, and submits it.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use arqon_kafka::{IncomingBatch, Refusal, widen_sequence};
use arqon_proto::{
    Batch, Compression, EventType, IN_ORDER_HEADER, JOB_ID_HEADER, Need, ProducerStamp, RecordCursor, TopicClass, Verb,
    wire,
};
use arqon_spine_api::authorize;
use arqon_spine_cluster::routing::placement;
use arqon_spine_core::{
    clock,
    error::{Error, ErrorKind, bad_batch, error, invalid},
    panics::catch_panic,
    tenants::Charge,
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::{Chain, Partition, Submitted};
use bytes::Bytes;
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{client::Client, errors::of_produce, gaps::partition_key, order::Link, random_id};
use crate::ports::client::{budget::Reservation, requests::REQUEST_OVERHEAD_SIZE};

/// Bounds of the pause between two attempts to write a held batch, in milliseconds.
const RETRY_MS_MIN: u32 = 10;
const RETRY_MS_MAX: u32 = 250;

/// A batch as the client has sent it.
pub(super) struct Sent<'a> {
    pub name: &'a str,
    pub index: u32,
    pub records: Bytes,
    pub has_acks: bool,
    pub timeout: Duration,
}

/// What the batches of one request have used.
#[derive(Default)]
pub(super) struct Usage {
    pub converted_size: usize,
    pub throttled_until: Option<Instant>,
}

/// Gives a batch's base offset, if it has one.
type Task = JoinHandle<Result<Option<u64>, Error>>;

/// One batch on its way to the log.
pub(super) struct Write {
    pub group: u64,
    /// Of its first record, if the producer is idempotent.
    pub sequence: Option<u64>,
    /// Its [`partition_key`], and the stamp of the batch that follows it.
    pub next: Option<(u64, ProducerStamp)>,
    pub log_start: i64,
    /// Where to read its timestamp, if the topic has `LogAppendTime`.
    pub timed_by: Option<Partition>,
    pub task: Result<Task, Error>,
}

/// Where a batch goes.
struct Target {
    topic: Arc<Topic>,
    event_type: EventType,
    group: u64,
    /// The replica on this node, if it leads. Only a leader has applied enough to know a producer's sequence.
    leader: Result<Partition, Error>,
}

/// A batch in the native format.
struct Converted {
    request: wire::Produce,
    batch: Batch,
    compression: Compression,
    producer: Option<ProducerStamp>,
    /// The sequence after the producer's last applied batch; 0 if there is none.
    next_sequence: u64,
    memory: Option<Reservation>,
}

pub(super) fn timed_out() -> Error {
    error(ErrorKind::UnknownOutcome, "the batch was not committed in time; it may still be")
}

fn base_offset(outcome: Result<wire::Produced, Error>) -> Result<Option<u64>, Error> {
    outcome.map(|produced| Some(produced.base_offset)).or_else(|cause| match &cause.kind {
        // There are offsets only if the whole batch is stored.
        ErrorKind::Duplicate(known) => known.first().and_then(|first| first.offset).map(Some).ok_or(cause),
        _ => Err(cause),
    })
}

impl Client {
    pub(super) async fn write(self: &Arc<Self>, sent: &Sent<'_>, usage: &mut Usage) -> Result<Write, Refusal> {
        let target = self.write_target(sent)?;
        let group = target.group;
        let log_start = target.leader.as_ref().map_or(-1, |leader| leader.log_start().0 as i64);
        let previous = self.gaps.lock().unknown.remove(&group);
        let converted = self.convert(sent, &target, true, usage).await?;
        let sequence = converted.producer.map(|producer| producer.base_sequence);
        let key = partition_key(sent.name, sent.index);
        let count = u64::from(converted.batch.header.record_count);
        let next = converted.producer.map(|it| (key, ProducerStamp { base_sequence: it.base_sequence + count, ..it }));
        let is_result = target.event_type == EventType::JobResult;
        let task = match (&target.leader, converted.producer) {
            (_, None) if !is_result => self.write_in_order(group, converted, sent.has_acks, usage).await,
            (Err(cause), _) => Err(cause.clone()),
            (Ok(leader), Some(producer)) if !is_result => {
                if target.topic.config.exclusive {
                    self.write_in_sequence(converted, ErrorKind::UnknownProducer, usage)
                } else if producer.base_sequence >= converted.next_sequence {
                    let may_resume = || {
                        let led_for = leader.led_for();
                        let mut gaps = self.gaps.lock();
                        gaps.may_resume(group, previous, producer) || gaps.is_oldest_open(key, producer, led_for)
                    };
                    if converted.next_sequence == 0 && may_resume() {
                        leader.resume_producer(producer);
                    }
                    self.write_in_sequence(converted, ErrorKind::Overloaded, usage)
                } else if leader.has_recent_sequences(&converted.batch) {
                    Box::pin(self.write_again(sent, &target, converted, usage)).await?
                } else {
                    self.write_in_sequence(converted, ErrorKind::OutOfOrder, usage)
                }
            }
            (Ok(_), _) => {
                let Converted { request, batch, compression, memory, .. } = converted;
                let client = self.clone();
                Ok(tokio::spawn(async move {
                    let _memory = memory;
                    catch_panic(client.write_results(&request, &batch, compression)).await
                }))
            }
        };
        let timed_by = target.leader.ok().filter(|_| target.topic.config.kafka_timestamps().is_append_time);
        self.gaps.lock().record_sent(key);
        Ok(Write { group, sequence, next, log_start, timed_by, task })
    }

    fn write_target(&self, sent: &Sent<'_>) -> Result<Target, Error> {
        let session = self.session();
        let name = sent.name;
        let topic = self.router.topic(&session, name);
        let event_type = match topic.as_ref().map_or("", |topic| &topic.config.class) {
            class if class == TopicClass::Jobs.name() => EventType::Job,
            class if class == TopicClass::Results.name() => EventType::JobResult,
            _ => EventType::Event,
        };
        let is_result = event_type == EventType::JobResult;
        authorize(&session, &if is_result { Need::Results(name) } else { Need::Topic(Verb::Publish, name) })?;
        let topic = topic?;
        let group = placement(&topic, sent.index)?.group;
        let replica = self.router.local_partition(&topic, sent.index);
        let leader = replica.and_then(|replica| replica.require_leader().map(|_| replica));
        Ok(Target { topic, event_type, group, leader })
    }

    async fn convert(
        &self,
        sent: &Sent<'_>,
        target: &Target,
        keeps_producer: bool,
        usage: &mut Usage,
    ) -> Result<Converted, Refusal> {
        let topic = &target.topic;
        let size_max = IncomingBatch::converted_size_max(&sent.records);
        let memory = self.share.received(size_max + REQUEST_OVERHEAD_SIZE).await;
        // A batch that fails may have been decompressed up to the limit.
        usage.converted_size += size_max;
        let mut incoming = IncomingBatch::decode(&sent.records)?;
        incoming.limit = super::message_size::check(&topic.config, sent.records.len())?;
        incoming.allowed_times_ms = allowed_times_ms(topic, clock::now_ms() as i64);
        incoming.producer = incoming.producer.filter(|_| keeps_producer);
        let mut next_sequence = 0;
        if let (Some(producer), Ok(leader)) = (&mut incoming.producer, &target.leader) {
            next_sequence = leader.next_sequence(&producer.id, producer.epoch);
            producer.base_sequence = widen_sequence(producer.base_sequence, next_sequence);
        }
        let producer = incoming.producer;
        let mut batch =
            incoming.convert(target.event_type, producer.map_or_else(|| random_id() as u64, |_| target.group))?;
        usage.converted_size -= size_max.saturating_sub(batch.records.len());
        // A batch that was stored before the keys were spread must not be reported as refused.
        let is_repeated = topic.growth.is_some() && target.leader.as_ref().is_ok_and(|it| it.is_repeated(&batch));
        if target.event_type == EventType::Job && !is_repeated {
            check_placement(topic, sent.index, &batch).map_err(of_produce)?;
        }
        let compression = match Compression::of_setting(topic.config.compression) {
            Compression::None => incoming.compression,
            of_topic => of_topic,
        };
        drop(incoming);
        batch.compress(if target.event_type == EventType::JobResult { Compression::None } else { compression });

        let memory = memory.map(|memory| memory.shrink_to(batch.header.batch_size() + REQUEST_OVERHEAD_SIZE));
        let partitioner = topic.config.partitioner;
        // The count that the placement was checked with, so that the batch waits while keys are being spread.
        let partition_count = topic.growth.map_or(0, |growth| growth.key_partitions);
        let request = wire::Produce {
            topic: sent.name.to_owned(),
            partition: sent.index,
            partitioner,
            partition_count,
            ..Default::default()
        };
        Ok(Converted { request, batch, compression, producer, next_sequence, memory })
    }

    fn submit(
        &self,
        request: wire::Produce,
        batch: Batch,
        chain: Option<Chain>,
        usage: &mut Usage,
    ) -> Result<(Submitted, Option<Charge>), Error> {
        let (submitted, charge) =
            self.api.records.produce_batch(&self.session(), &self.quota, request, batch, chain)?;
        usage.throttled_until = usage.throttled_until.max(charge.as_ref().and_then(Charge::acknowledge_at));
        Ok((submitted, charge))
    }

    /// Submits an idempotent producer's batch. UNKNOWN_PRODUCER is fatal to most clients, and is reported as `if_unknown`.
    fn write_in_sequence(
        self: &Arc<Self>,
        converted: Converted,
        if_unknown: ErrorKind,
        usage: &mut Usage,
    ) -> Result<Task, Error> {
        let Converted { request, batch, memory, .. } = converted;
        let (submitted, charge) = self.submit(request, batch, None, usage)?;
        let client = self.clone();
        Ok(tokio::spawn(async move {
            let mut outcome = catch_panic(submitted.outcome()).await;
            drop(memory);
            client.quota.settle(charge, &mut outcome).await;
            if let Err(cause) = &mut outcome
                && cause.kind == ErrorKind::UnknownProducer
            {
                cause.kind = if_unknown;
            }
            base_offset(outcome)
        }))
    }

    /// Submits a batch with the sequences of a recent one. It is usually a retry, but KafkaJS gives the sequences of a failed
    /// request to whatever it sends next. Kafka acknowledges and drops such records, and an error would stop the producer
    /// for good. So they are stored, without sequences.
    async fn write_again(
        self: &Arc<Self>,
        sent: &Sent<'_>,
        target: &Target,
        converted: Converted,
        usage: &mut Usage,
    ) -> Result<Result<Task, Error>, Refusal> {
        // A duplicate is refunded, so it throttles nothing.
        let task = self.write_in_sequence(converted, ErrorKind::UnknownProducer, &mut Usage::default());
        let Ok(task) = task else { return Ok(task) };
        let outcome = timeout(sent.timeout, task).await.ok().and_then(Result::ok).unwrap_or_else(|| Err(timed_out()));
        if !outcome.as_ref().is_err_and(|cause| cause.kind == ErrorKind::UnknownProducer) {
            return Ok(Ok(tokio::spawn(std::future::ready(outcome))));
        }
        let converted = self.convert(sent, target, false, usage).await?;
        Ok(self.write_in_order(target.group, converted, sent.has_acks, usage).await)
    }

    /// Submits a batch without sequences, which cannot overtake the one before it. See `order.rs`.
    async fn write_in_order(
        self: &Arc<Self>,
        group: u64,
        converted: Converted,
        has_acks: bool,
        usage: &mut Usage,
    ) -> Result<Task, Error> {
        let Converted { request, batch, memory, .. } = converted;
        let mut previous = self.order.lock().take_last(group);
        if let Some(held) = previous.take_if(|it| it.chain.has_failed()) {
            held.wait().await;
        }
        if previous.is_none() {
            self.order.lock().check(group, &batch)?;
        }
        let mut chain = previous.as_ref().map(|it| it.chain.clone()).unwrap_or_default();
        let mut attempt = self.submit(request.clone(), batch.clone(), Some(chain.clone()), usage);
        if attempt.is_err() {
            // The queued batches precede this one, so their chain continues.
            chain = Chain::default();
            chain.fail();
        }
        let (guard, placed) = oneshot::channel();
        let mut guard = Some(guard);
        self.order.lock().set_last(group, Link { chain: chain.clone(), placed });
        let client = self.clone();
        Ok(tokio::spawn(catch_panic(async move {
            let mut held_since: Option<Instant> = None;
            let (mut outcome, charge) = loop {
                let (outcome, charge) = match attempt {
                    Ok((submitted, charge)) => (submitted.outcome_with(|| guard = None).await, charge),
                    Err(cause) => (Err(cause), None),
                };
                let cause = match outcome {
                    Err(cause) if guard.is_some() => cause,
                    proposed => break (proposed, charge),
                };
                chain.fail();
                if let Some(previous) = previous.take() {
                    previous.wait().await;
                    if let Err(refused) = client.order.lock().check(group, &batch) {
                        // An unknown outcome must not be reported as a refusal.
                        break (Err(if cause.kind == ErrorKind::UnknownOutcome { cause } else { refused }), charge);
                    }
                }
                if cause.kind != ErrorKind::OutOfOrder {
                    let is_memory_short = client.port.clients.budget.is_short();
                    let hold_max = client.order.lock().hold_max(&cause.kind, has_acks, is_memory_short);
                    if held_since.map_or(Duration::ZERO, |since| since.elapsed()) >= hold_max {
                        client.order.lock().refuse(group, &batch, &cause, held_since.is_some());
                        break (Err(cause), charge);
                    }
                    held_since.get_or_insert_with(Instant::now);
                    sleep(Duration::from_millis(cause.retry_after_ms.clamp(RETRY_MS_MIN, RETRY_MS_MAX).into())).await;
                }
                charge.into_iter().for_each(|charge| client.quota.refund(charge));
                attempt = client.submit(request.clone(), batch.clone(), None, &mut Usage::default());
            };
            drop((guard, batch, memory));
            client.quota.settle(charge, &mut outcome).await;
            base_offset(outcome)
        })))
    }
}

/// The timestamps that a producer may set.
fn allowed_times_ms(topic: &Topic, now_ms: i64) -> RangeInclusive<i64> {
    let settings = topic.config.kafka_timestamps();
    if settings.is_append_time {
        return i64::MIN..=i64::MAX;
    }
    let earliest_ms = if settings.before_ms_max == i64::MAX { i64::MIN } else { now_ms - settings.before_ms_max };
    earliest_ms..=now_ms.saturating_add(settings.after_ms_max)
}

/// Job ids and key order hold within a partition, so such a job must be where every other producer would put it.
fn check_placement(topic: &Topic, partition: u32, batch: &Batch) -> Result<(), Error> {
    let partitioner = topic.config.partitioner();
    let count = topic.key_partition_count();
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
            let name = &topic.config.name;
            let hash = partitioner.name();
            let message = format_args!(
                "a job with an id or key order belongs in partition {expected} of {name}, not {partition}; give it a \
                 key, and use the queue's partitioner, {hash}"
            );
            return Err(invalid("partition", message));
        }
    }
    Ok(())
}
