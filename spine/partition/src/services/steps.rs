//! The request by which handovers are followed.

use arqon_proto::wire::{FindStepsRequest, FoundSteps};
use arqon_spine_core::error::Error;
use bytes::Bytes;
use futures_util::future::BoxFuture;

/// One partition of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobsPartition {
    pub topic: String,
    /// Empty for whichever topic has the name.
    pub topic_id: Bytes,
    pub partition: u32,
}

/// Reaches the leaders of jobs partitions.
pub trait StepSource: Sync {
    /// A partition that does not exist gives an empty answer.
    fn find_steps<'a>(
        &'a self,
        tenant: &'a str,
        at: &'a JobsPartition,
        request: FindStepsRequest,
    ) -> BoxFuture<'a, Result<FoundSteps, Error>>;
}
