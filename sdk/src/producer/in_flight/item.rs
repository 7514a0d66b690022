//! A batch submitted for sending, and the callbacks that receive its outcome.

use std::sync::Arc;

use arqon_proto::{Batch, wire};
use bytes::Bytes;
use tokio::time::Instant;

use crate::{error::Error, producer::buffer_pool::BufferPool};

/// Receives the outcome of one batch.
pub(crate) trait BatchWaiter: Send {
    /// The batch was written or failed.
    fn resolved(self: Box<Self>, outcome: Result<wire::Produced, Error>);

    /// The batch timed out with an unknown outcome. Returns whether to keep retrying it.
    fn on_unknown_outcome(&mut self, _payload: &Payload, _error: Error) -> bool {
        false
    }

    /// Whether anything still needs the outcome of a batch that is being retried.
    fn is_wanted(&self) -> bool {
        false
    }

    /// Whether a gateway sends the batch on behalf of its client.
    fn is_relayed(&self) -> bool {
        false
    }

    /// These events were rejected for the given reasons. The others are retried without them.
    fn partly_blocked(&mut self, _blocked: &[wire::BlockedRecord]) {}

    /// The batch is replaced by `parts`. Returns a waiter for each, or `None` if the batch must stay whole.
    fn split(&mut self, _parts: &[Batch]) -> Option<Vec<Box<dyn BatchWaiter>>> {
        None
    }

    /// The batch was definitely not written, because its topic gained partitions.
    fn needs_repartition(self: Box<Self>, batch: Batch);
}

/// The bytes of one batch.
pub(crate) enum Payload {
    /// Encoded by the caller. `is_idempotent` says whether the Spine deduplicates it.
    Encoded { bytes: Bytes, is_idempotent: bool },
    /// Numbered and encoded when it is sent.
    Batch(Batch),
}

/// One batch to be produced.
pub(crate) struct Item {
    pub(crate) produce: wire::Produce,
    pub(crate) payload: Payload,
    pub(crate) deadline: Instant,
    pub(crate) waiter: Box<dyn BatchWaiter>,
    /// Receives the record buffer for reuse once the batch is resolved.
    pub(crate) buffer_pool: Option<Arc<BufferPool>>,
}
