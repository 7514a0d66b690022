//! What a partition needs from the node that hosts it.

use bytes::Bytes;
use roaring::RoaringTreemap;
use std::{sync::Arc, time::Duration};

use arqon_proto::{Batch, BatchVerdict, LeaseKey, NodeId, PartitionId, wire};
use futures_util::future::BoxFuture;

use super::{Derived, NodeCompaction, ReadAhead};
use crate::{
    archive::NodeArchive, error::Error, metadata::BoundPolicies, quotas::Tenant, state::Predecessor, traces::Tracer,
};

/// Node services that a partition depends on. Methods never block; those that have to wait return a future.
pub trait Services: Send + Sync + 'static {
    /// The cluster's lease keys, oldest first: the last one signs, all verify.
    fn lease_keys(&self) -> Arc<[LeaseKey]>;

    /// `host:port` at which clients reach `node`, when it is known.
    fn node_client_address(&self, node: NodeId) -> Option<String>;

    /// Partitions of a topic, when it exists.
    fn partition_count(&self, tenant: &str, topic: &str) -> Option<u32>;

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

    /// Checks that the job in a lease token can still get a result. Its topic may have been deleted or re-created.
    ///
    /// # Errors
    /// LEASE_LOST; OVERLOADED while the node cannot determine the answer.
    fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error>;

    /// Produces to a partition that may be led by any node. `request` names topic and
    /// partition and carries the lease tokens.
    fn produce_routed(
        &self,
        tenant: String,
        request: wire::Produce,
        batch: Batch,
    ) -> BoxFuture<'static, Result<wire::Produced, Error>>;

    /// Whether a circuit edge may still write.
    ///
    /// # Errors
    /// OVERLOADED while the node cannot determine the answer.
    fn is_edge_open(&self, edge: u64) -> Result<bool, Error>;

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
    ) -> BoxFuture<'static, Result<RoaringTreemap, Error>>;

    /// Searches the results of a jobs partition, which any node may lead.
    fn find_results(
        &self,
        jobs: Arc<wire::TopicConfig>,
        partition: u32,
        request: wire::FindResultsRequest,
    ) -> BoxFuture<'static, Result<wire::FoundResults, Error>>;
    /// Gives all partitions of a jobs topic the same worker groups if it has several, in the background.
    fn spread_groups(&self, _jobs: &wire::TopicConfig) {}
    /// The tenant's quotas and their use.
    fn quotas(&self, tenant: &str) -> Arc<Tenant>;

    /// Whether a quota limits the tenant's stored bytes.
    fn has_storage_quota(&self, tenant: &str) -> bool;

    /// The wall clock in ms since 1970.
    fn now_ms(&self) -> u64;

    /// Lower and upper bounds on the current time. They are equal unless clocks disagree and it is unknown which is
    /// right.
    fn times_ms(&self) -> (u64, u64);

    /// The node's read-ahead cache for consumers of old data.
    fn read_ahead(&self) -> &ReadAhead;

    /// What the node's compacted partitions share.
    fn compaction(&self) -> &NodeCompaction;

    /// The bytes above the reserve that this node and a quorum of `nodes` can still store.
    fn disk_headroom(&self, nodes: &[NodeId]) -> i64;

    /// # Errors
    /// OVERLOADED if the node may have missed a change of the metadata, such as a new policy.
    fn require_usable_metadata(&self) -> Result<(), Error>;

    /// Whether the replicas have the settings that a quorum has recently confirmed, and so may delete data.
    fn are_settings_confirmed(&self) -> bool;

    /// The node's archive, if it has one configured.
    ///
    /// # Errors
    /// The archive that the cluster was restored from cannot be opened.
    fn archive(&self) -> Result<Option<&NodeArchive>, arqon_archive::Error> {
        Ok(None)
    }

    /// A one-line reason to reject new records if the disks of the replicas on `nodes` are nearly full.
    fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String>;

    /// Whether a topic is known to be deleted, so that its remaining state can be removed.
    fn is_topic_deleted(&self, tenant: &str, topic: &str, topic_id: &[u8]) -> bool;

    /// The operators that may want the jobs of `queue` later.
    fn busy_operators(&self, _queue: &wire::TopicConfig) -> Vec<crate::operators::BusyOperator> {
        Vec::new()
    }

    /// The JSON Schemas of a topic, if it has any.
    fn schemas(&self, _topic: &wire::TopicConfig) -> Option<Arc<crate::schemas::TopicSchemas>> {
        None
    }

    /// What the operators that work on a replay's source offer.
    fn worker_labels(&self, _replay: &wire::ReplaySpec) -> Vec<wire::WorkerLabels> {
        Vec::new()
    }

    /// Reports a replay's progress on a partition to the cluster metadata.
    fn report_replay_progress(
        &self,
        replay: Arc<wire::ReplayState>,
        part: wire::ReplayPart,
    ) -> BoxFuture<'static, Result<(), Error>>;

    /// Whether `artifacts` is the artifacts topic of the queue that `topic` belongs to. `None` if it is no artifacts topic.
    fn owns_artifacts(&self, topic: &wire::TopicConfig, artifacts: &str) -> Option<bool>;
    /// Upload time of the oldest artifact in a topic that is still referenced, if there is one.
    fn artifacts_needed_ms(&self, artifacts: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<u64>, Error>>;

    /// The submission time and the topic of the oldest follow-up that needs the jobs or results in `topic`.
    fn oldest_join(&self, topic: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<(u64, String)>, Error>>;

    /// The policies attached to a topic, if any.
    fn policies(&self, tenant: &str, topic: &str) -> Option<BoundPolicies>;

    /// Evaluates a policy on a batch. The batch must not be written unless the evaluation completes.
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict>;

    /// Evaluates a policy on a batch only to report the verdicts, without enforcing them.
    fn evaluate_shadow(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    );

    /// Publishes policy verdicts to a tenant.
    fn record_verdicts(&self, tenant: &str, verdicts: Vec<wire::Verdicts>);

    /// The latency target of an operator version's SLO, if it has one.
    fn latency_target(&self, tenant: &str, operator_type: &str, version: &str) -> Option<Duration>;

    /// Where spans are recorded; `None` if tracing is off.
    fn tracer(&self) -> Option<&Tracer> {
        None
    }

    /// The time by which the age of records is computed before they are deleted. Never later than [`Self::now_ms`].
    fn retention_time_ms(&self) -> u64 {
        self.now_ms()
    }

    /// Whether the wall clock can be trusted to compute the age of records.
    fn is_clock_trusted(&self) -> bool;
}
