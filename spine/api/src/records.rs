//! Reading and writing records. These operations authorize a request and find its partition, which does the rest.

use std::sync::Arc;

use arqon_proto::{
    Batch, DecodeError, JOB_ID_HEADER, Need, OPERATOR_TOPIC, QuotaKind, RecordLimit, Session, TopicClass, Verb,
    check_each_record_within, records, wire,
};
use arqon_spine_cluster::routing::Router;
use arqon_spine_core::{
    error::{Error, ErrorKind, bad_batch, invalid},
    operators::Operators,
    tenants::{Charge, ClientQuota},
};
use arqon_spine_metadata::ExpectedTopic;
use arqon_spine_partition::{Chain, Partition, Submitted, has_only_tombstones};
use bytes::Bytes;

use super::authorize;

/// Whether a write could be a worker's artifact or stream, which carry no lease token.
fn may_be_job_output(session: &Session, topic: &wire::TopicConfig) -> bool {
    let is_artifact = !topic.artifacts_of.is_empty() && session.allows_some_group(Verb::Subscribe, &topic.artifacts_of);
    is_artifact || topic.class == TopicClass::Streams.name() && session.executes_any()
}

/// Refuses a batch from a client that does not use the topic's partitioner, if that could split a key over partitions.
fn check_other_partitioner(topic: &wire::TopicConfig, key_partition_count: u32, batch: &Batch) -> Result<(), Error> {
    let mut has_keys = false;
    let is_queue = topic.class == TopicClass::Jobs.name();
    if key_partition_count > 1 {
        let read = records::<DecodeError>(batch, |_, record| {
            has_keys |= !record.key.is_empty() || (is_queue && record.header(JOB_ID_HEADER).is_some());
            Ok(())
        });
        read.map_err(|cause| bad_batch(&cause))?;
    }
    if !has_keys {
        return Ok(());
    }
    let problem = format!(
        "topic {:?} partitions keys and job ids with {}, but this producer does not; upgrade the SDK and any Shield, \
         or restart the client if the topic was re-created",
        topic.name,
        topic.partitioner().name()
    );
    Err(invalid("partitioner", problem))
}

/// Refuses a Kafka record that could not replace or delete the value that a native client has written to a compacted
/// topic. With murmur2, that is only checked if the topic `places_keys`.
fn check_key_partitions(
    topic: &wire::TopicConfig,
    places_keys: bool,
    partition: u32,
    batch: &Batch,
) -> Result<(), Error> {
    let mut is_misplaced = false;
    let partitioner = topic.partitioner();
    if topic.partitions > 1 && (places_keys || partitioner == wire::Partitioner::Xxh3) {
        let read = records::<DecodeError>(batch, |_, record| {
            is_misplaced |= record.has_key() && partitioner.partition_of(record.key, topic.partitions) != partition;
            Ok(())
        });
        read.map_err(|cause| bad_batch(&cause))?;
    }
    if !is_misplaced {
        return Ok(());
    }
    let remedy = match partitioner {
        wire::Partitioner::Xxh3 => "for Kafka producers, create it with `--partitioner murmur2`",
        wire::Partitioner::Murmur2 => "use Kafka's Java partitioner, which librdkafka calls partitioner=murmur2_random",
    };
    let problem = format!(
        "topic {:?} is compacted and partitions keys with {}, which puts this key in another partition; {remedy}",
        topic.name,
        partitioner.name()
    );
    Err(invalid("key", problem))
}

/// Applies a topic's maximum message size to each payload of a native producer, where it is stricter than the limit
/// that the partition checks.
fn check_payload_sizes(partition: &Partition, batch: &Batch) -> Result<(), Error> {
    let setting = partition.message_size_max();
    let limit = RecordLimit::of(setting);
    if limit == RecordLimit::stored(setting) || batch.header.records_size_plain as usize <= limit.payload_size() {
        return Ok(());
    }
    match check_each_record_within::<DecodeError>(batch, limit, |_, _| Ok(())) {
        Err(cause) if !partition.is_repeated(batch) => Err(bad_batch(&cause)),
        _ => Ok(()),
    }
}

/// Serves client requests for records and offsets.
pub struct RecordApi {
    pub(super) router: Arc<Router>,
    pub(super) operators: Arc<Operators>,
}

impl RecordApi {
    /// Handles a produce request without a batch, with which a producer registers.
    pub fn open_producer(&self, session: &Session, request: &wire::Produce) -> Result<wire::Produced, Error> {
        // Lease tokens, should the request have any, are not checked here.
        authorize(session, &Need::Topic(Verb::Publish, &request.topic))?;
        self.router.partition(session, &request.topic, request.partition)?.open_producer(request)
    }

    /// Queues the batch in `body` on its partition. Batches are appended in the order of these calls. The
    /// caller settles the charge with `quota` before it responds.
    pub fn produce(
        &self,
        session: &Session,
        quota: &ClientQuota,
        request: wire::Produce,
        mut body: Bytes,
    ) -> Result<(Submitted, Option<Charge>), Error> {
        let partition = self.produce_target(session, &request)?;
        let batch = Batch::split_from(&mut body).map_err(|cause| bad_batch(&cause))?;
        if !body.is_empty() {
            return Err(invalid("batch", "a produce request must carry exactly one batch"));
        }
        check_payload_sizes(&partition, &batch)?;
        self.submit(session, quota, &partition, request, batch, None)
    }

    /// Like [`Self::produce`], for a batch that the port has built.
    pub fn produce_batch(
        &self,
        session: &Session,
        quota: &ClientQuota,
        request: wire::Produce,
        batch: Batch,
        chain: Option<Chain>,
    ) -> Result<(Submitted, Option<Charge>), Error> {
        let partition = self.produce_target(session, &request)?;
        if partition.topic().compaction.is_some() {
            let topic = self.router.topic(session, &request.topic)?;
            check_key_partitions(&topic.config, topic.places_keys, request.partition, &batch)?;
        }
        self.submit(session, quota, &partition, request, batch, chain)
    }

    fn produce_target(&self, session: &Session, request: &wire::Produce) -> Result<Partition, Error> {
        // A lease token is the right to write its job's result; the partition checks it.
        authorize(session, request)?;
        let partition = self.router.partition(session, &request.topic, request.partition);
        partition.map_err(|error| if request.lease_tokens.is_empty() { error } else { error.retryable() })
    }

    fn submit(
        &self,
        session: &Session,
        quota: &ClientQuota,
        partition: &Partition,
        request: wire::Produce,
        mut batch: Batch,
        chain: Option<Chain>,
    ) -> Result<(Submitted, Option<Charge>), Error> {
        let is_result = !request.lease_tokens.is_empty();
        // A batch that was stored while the topic had one partition must not be reported as refused.
        if !is_result && request.partitioner != partition.topic().partitioner && !partition.is_repeated(&batch) {
            let topic = self.router.topic(session, &request.topic)?;
            check_other_partitioner(&topic.config, topic.key_partition_count(), &batch)?;
        }
        if request.topic == OPERATOR_TOPIC {
            authorize(session, &Need::Topic(Verb::Publish, OPERATOR_TOPIC))?;
            batch = self.operators.rewrite(session, &batch)?;
        }
        let only_deletes = || partition.topic().compaction.is_some() && has_only_tombstones(&batch);
        // No quota may keep a worker from finishing its job, or an operator from sending heartbeats.
        let mut charge = match is_result || request.topic == OPERATOR_TOPIC {
            true => None,
            false => match quota.admit(&batch.header, || may_be_job_output(session, partition.topic()), only_deletes) {
                // The producer must learn that its batch is stored, before retention frees the quota and the proof.
                Err(Error { kind: ErrorKind::QuotaExceeded { quota: QuotaKind::StoredBytes, .. }, .. })
                    if partition.is_repeated(&batch) =>
                {
                    None
                }
                charge => Some(charge?),
            },
        };
        let submitted = partition
            .submit_in(chain, Some(session), request, batch)
            .inspect_err(|_| charge.take().into_iter().for_each(|it| quota.refund(it)));
        Ok((submitted?, charge))
    }

    /// The partition that a fetch reads. The port reads it, possibly more than once, as its flow control allows.
    pub fn fetch_source(&self, session: &Session, request: &wire::Fetch) -> Result<Partition, Error> {
        authorize(session, request)?;
        super::access::authorize_journal(&self.router, session, &request.topic)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected);
        partition.map_err(|error| if request.wait_ms > 0 { error.for_poll() } else { error })
    }

    pub async fn list_offsets(
        &self,
        session: &Session,
        request: wire::ListOffsets,
    ) -> Result<wire::OffsetsListed, Error> {
        authorize(session, &request)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        self.router.expected_partition(session, &request.topic, expected)?.list_offsets(request).await
    }
}
