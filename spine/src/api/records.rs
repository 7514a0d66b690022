//! Reading and writing records. These operations authorize a request and find its partition, which does the rest.

use std::sync::Arc;

use arqon_proto::{Batch, Need, OPERATOR_TOPIC, Session, Verb, wire};
use bytes::Bytes;

use super::authorize;
use crate::{
    error::{Error, bad_batch, invalid},
    metadata::ExpectedTopic,
    operators::Operators,
    partition::{Partition, Submitted},
    routing::Router,
};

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

    /// Queues the batch in `body` on its partition. Batches are appended in the order of these calls.
    pub(crate) fn produce(
        &self,
        session: &Session,
        request: wire::Produce,
        mut body: Bytes,
    ) -> Result<Submitted, Error> {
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
        partition.submit(request, batch)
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
