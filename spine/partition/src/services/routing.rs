//! Requests to other partitions.

use std::sync::Arc;

use arqon_proto::{Batch, NodeId, PartitionId, wire};
use arqon_spine_core::{error::Error, state::Predecessor};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use roaring::RoaringTreemap;

use crate::Derived;

/// How long a request for open jobs may wait. See [`wire::OpenJobsRequest`].
#[derive(Clone, Copy, Debug, Default)]
pub struct JobsWait {
    /// Until one of them is settled.
    pub settlement_ms: u32,
    /// Otherwise: until all have a result.
    pub results_ms: u32,
}

/// Reaches partitions that any node may lead.
pub trait RoutingServices {
    /// `host:port` at which clients reach `node`, when it is known.
    fn node_client_address(&self, node: NodeId) -> Option<String>;

    /// The statuses of a topic's partitions, without those whose leader does not respond.
    fn leader_statuses(&self, tenant: &str, topic: &str) -> BoxFuture<'static, Vec<wire::PartitionStatus>>;

    /// The partition count that a partition may log now without breaking key order: above `logged`, at most `wanted`.
    fn next_partition_count(
        &self,
        topic: &wire::TopicConfig,
        partition: PartitionId,
        logged: u32,
        wanted: u32,
    ) -> BoxFuture<'static, Option<u32>>;

    /// Produces to a partition that may be led by any node. `request` names topic and
    /// partition and carries the lease tokens.
    fn produce_routed(
        &self,
        tenant: String,
        request: wire::Produce,
        batch: Batch,
    ) -> BoxFuture<'static, Result<wire::Produced, Error>>;

    /// Writes outputs of an edge to a partition that any node may lead.
    fn derive(
        &self,
        tenant: String,
        target: wire::EdgeTarget,
        partition: u32,
        before: Predecessor,
        batch: Batch,
    ) -> BoxFuture<'static, Result<Derived, Error>>;

    /// Those of `offsets` whose jobs have not ended, in a partition that any node may lead. A deleted topic has none.
    fn open_jobs(
        &self,
        tenant: String,
        topic: String,
        topic_id: Bytes,
        partition: u32,
        offsets: &RoaringTreemap,
        wait: JobsWait,
    ) -> BoxFuture<'static, Result<RoaringTreemap, Error>>;

    /// Searches a jobs partition, which any node may lead, for the unsettled jobs of keys that have left it.
    fn moved_keys(
        &self,
        jobs: Arc<wire::TopicConfig>,
        partition: u32,
        request: wire::MovedKeysRequest,
    ) -> BoxFuture<'static, Result<wire::MovedKeys, Error>>;

    /// Searches the results of a jobs partition, which any node may lead.
    fn find_results(
        &self,
        jobs: Arc<wire::TopicConfig>,
        partition: u32,
        request: wire::FindResultsRequest,
    ) -> BoxFuture<'static, Result<wire::FoundResults, Error>>;

    /// Gives all partitions of a jobs topic the same worker groups where that matters, in the background.
    fn spread_groups(&self, _jobs: &wire::TopicConfig) {}

    /// Upload time of the oldest artifact in a topic that is still referenced, if there is one.
    fn artifacts_needed_ms(&self, artifacts: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<u64>, Error>>;

    /// The submission time and the topic of the oldest follow-up that needs the jobs or results in `topic`.
    fn oldest_join(&self, topic: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<(u64, String)>, Error>>;
}
