//! What a partition needs from the node that hosts it. Methods never block; those that have to wait return a future.

mod clock;
mod metadata;
mod policies;
mod routing;
mod steps;

use std::sync::{Arc, atomic::AtomicUsize};

use arqon_proto::{NodeId, wire};
use arqon_spine_core::{archive::NodeArchive, job_id_memory::JobIdMemory, tenants::Tenant, traces::Tracer};

pub use self::{
    clock::ClockServices,
    metadata::MetadataServices,
    policies::PolicyServices,
    routing::{JobsWait, RoutingServices},
    steps::{JobsPartition, StepSource},
};
use super::{NodeCompaction, ReadAhead};

/// All services of a node. Its own methods cover the resources that the node's partitions share.
pub trait Services:
    ClockServices + MetadataServices + PolicyServices + RoutingServices + StepSource + Send + Sync + 'static
{
    /// The tenant's quotas and their use.
    fn quotas(&self, tenant: &str) -> Arc<Tenant>;

    /// The node's read-ahead cache for consumers of old data.
    fn read_ahead(&self) -> &ReadAhead;

    /// The memory that the jobs of pipeline replays use on this node.
    fn fed_size(&self) -> Arc<AtomicUsize>;

    /// What the node's compacted partitions share.
    fn compaction(&self) -> &NodeCompaction;

    /// The bytes above the reserve that this node and a quorum of `nodes` can still store.
    fn disk_headroom(&self, nodes: &[NodeId]) -> i64;

    /// The node's archive, if it has one configured.
    ///
    /// # Errors
    /// The archive that the cluster was restored from cannot be opened.
    fn archive(&self) -> Result<Option<&NodeArchive>, arqon_archive::Error> {
        Ok(None)
    }

    /// A one-line reason to reject new records if the disks of the replicas on `nodes` are nearly full.
    fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String>;

    /// The memory that the job ids of the node's replicas take.
    fn job_id_memory(&self) -> Option<Arc<JobIdMemory>> {
        None
    }

    /// A reason to refuse new job ids if one of `nodes` has no memory for them.
    fn job_id_rejection(&self, _nodes: &[NodeId]) -> Option<String> {
        None
    }

    /// The operators that may want the jobs of `queue` later.
    fn busy_operators(&self, _queue: &wire::TopicConfig) -> Vec<arqon_spine_core::operators::BusyOperator> {
        Vec::new()
    }

    /// What the operators that work on a replay's source offer.
    fn worker_labels(&self, _replay: &wire::ReplaySpec) -> Vec<wire::WorkerLabels> {
        Vec::new()
    }

    /// Where spans are recorded; `None` if tracing is off.
    fn tracer(&self) -> Option<&Tracer> {
        None
    }
}
