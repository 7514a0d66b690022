//! The cluster metadata beyond a partition's own settings.

use std::{sync::Arc, time::Duration};

use arqon_proto::{LeaseKey, wire};
use arqon_spine_core::error::Error;
use futures_util::future::BoxFuture;

/// Reads the node's copy of the metadata, and reports to its leader.
pub trait MetadataServices {
    /// The cluster's lease keys, oldest first: the last one signs, all verify.
    fn lease_keys(&self) -> Arc<[LeaseKey]>;

    /// Partitions of a topic, when it exists.
    fn partition_count(&self, tenant: &str, topic: &str) -> Option<u32>;

    /// Whether a topic exists and is a queue of questions.
    fn has_questions(&self, tenant: &str, topic: &str) -> bool;

    /// Checks that the job in a lease token can still get a result. Its topic may have been deleted or re-created.
    ///
    /// # Errors
    /// LEASE_LOST; OVERLOADED while the node cannot determine the answer.
    fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error>;

    /// Whether a circuit edge may still write.
    ///
    /// # Errors
    /// OVERLOADED while the node cannot determine the answer.
    fn is_edge_open(&self, edge: u64) -> Result<bool, Error>;

    /// The edge of `source` if it was restored, and the source partition's recoveries after its last lost quorum.
    ///
    /// # Errors
    /// The edge is not open, or the node is shutting down.
    fn restored_edge(
        &self,
        _tenant: &str,
        _source: &wire::StampSource,
    ) -> Result<Option<(wire::CircuitEdge, u32)>, Error> {
        Ok(None)
    }

    /// Whether a quota limits the tenant's stored bytes.
    fn has_storage_quota(&self, tenant: &str) -> bool;

    /// # Errors
    /// OVERLOADED if the node may have missed a change of the metadata, such as a new policy.
    fn require_usable_metadata(&self) -> Result<(), Error>;

    /// Whether the replicas have the settings that a quorum has recently confirmed, and so may delete data.
    fn are_settings_confirmed(&self) -> bool;

    /// Whether a topic is known to be deleted, so that its remaining state can be removed.
    fn is_topic_deleted(&self, tenant: &str, topic: &str, topic_id: &[u8]) -> bool;

    /// The most recoveries of any partition that is known to be deleted, if the cluster records that.
    fn deleted_recoveries(&self) -> Option<u32> {
        None
    }

    /// Reports a replay's progress on a partition to the cluster metadata.
    fn report_replay_progress(
        &self,
        replay: Arc<wire::ReplayState>,
        part: wire::ReplayPart,
    ) -> BoxFuture<'static, Result<(), Error>>;

    /// Whether `artifacts` is the artifacts topic of the queue that `topic` belongs to. `None` if it is no artifacts topic.
    fn owns_artifacts(&self, topic: &wire::TopicConfig, artifacts: &str) -> Option<bool>;

    /// The latency target of an operator version's SLO, if it has one.
    fn latency_target(&self, tenant: &str, operator_type: &str, version: &str) -> Option<Duration>;
}
