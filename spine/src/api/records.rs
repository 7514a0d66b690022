//! Reading and writing records. These operations authorize a request and find its partition, which does the rest.

use std::sync::Arc;

use arqon_proto::{Batch, Need, OPERATOR_TOPIC, QuotaKind, Session, TopicClass, Verb, wire};
use bytes::Bytes;

use super::authorize;
use crate::{
    error::ErrorKind,
    error::{Error, bad_batch, invalid},
    metadata::ExpectedTopic,
    operators::Operators,
    partition::{Partition, Submitted},
    quotas::{Charge, ClientQuota},
    routing::Router,
};

/// Whether a write could be a worker's artifact or stream, which carry no lease token.
fn may_be_job_output(session: &Session, topic: &wire::TopicConfig) -> bool {
    let is_artifact = !topic.artifacts_of.is_empty() && session.allows_some_group(Verb::Subscribe, &topic.artifacts_of);
    is_artifact || topic.class == TopicClass::Streams.name() && session.executes_any()
}

/// Serves client requests for records and offsets.
pub(crate) struct RecordApi {
    pub(super) router: Arc<Router>,
    pub(super) operators: Arc<Operators>,
}

impl RecordApi {
    /// Handles a produce request without a batch, with which a producer registers.
    pub(crate) fn open_producer(&self, session: &Session, request: &wire::Produce) -> Result<wire::Produced, Error> {
        // Lease tokens, should the request have any, are not checked here.
        authorize(session, &Need::Topic(Verb::Publish, &request.topic))?;
        self.router.partition(session, &request.topic, request.partition)?.open_producer(request)
    }

    /// Queues the batch in `body` on its partition. Batches are appended in the order of these calls. The
    /// caller settles the charge with `quota` before it responds.
    pub(crate) fn produce(
        &self,
        session: &Session,
        quota: &ClientQuota,
        request: wire::Produce,
        mut body: Bytes,
    ) -> Result<(Submitted, Option<Charge>), Error> {
        // A lease token is the right to write its job's result; the partition checks it.
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition);
        let is_result = !request.lease_tokens.is_empty();
        let partition = partition.map_err(|error| if is_result { error.retryable() } else { error })?;
        let mut batch = Batch::split_from(&mut body).map_err(|cause| bad_batch(&cause))?;
        if !body.is_empty() {
            return Err(invalid("batch", "a produce request must carry exactly one batch"));
        }
        if request.topic == OPERATOR_TOPIC {
            authorize(session, &Need::Topic(Verb::Publish, OPERATOR_TOPIC))?;
            batch = self.operators.rewrite(session, &batch)?;
        }
        // No quota may keep a worker from finishing its job, or an operator from sending heartbeats.
        let charge = match is_result || request.topic == OPERATOR_TOPIC {
            true => None,
            false => match quota.admit(&batch.header, || may_be_job_output(session, partition.topic())) {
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
            .submit(Some(session), request, batch)
            .inspect_err(|_| charge.into_iter().for_each(|it| quota.refund(it)));
        Ok((submitted?, charge))
    }

    /// The partition that a fetch reads. The port reads it, possibly more than once, as its flow control allows.
    pub(crate) fn fetch_source(&self, session: &Session, request: &wire::Fetch) -> Result<Partition, Error> {
        authorize(session, request)?;
        let expected =
            ExpectedTopic { topic_id: &request.topic_id, partition: request.partition, recoveries: request.recoveries };
        let partition = self.router.expected_partition(session, &request.topic, expected);
        partition.map_err(|error| if request.wait_ms > 0 { error.for_poll() } else { error })
    }

    pub(crate) async fn list_offsets(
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
