//! What nodes report to each other about the use of quotas.

use arqon_proto::NodeId;
use prost::Message;

/// Asks for a node's part of the use. The empty request is for the tenants that have a quota.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UsageRequest {
    /// For every tenant.
    #[prost(bool, tag = "1")]
    pub all: bool,
    /// For this tenant.
    #[prost(string, tag = "2")]
    pub tenant: String,
}

/// The response to a [`UsageRequest`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UsageReport {
    /// One for each tenant.
    #[prost(message, repeated, tag = "1")]
    pub tenants: Vec<NodeUsage>,
}

impl UsageReport {
    /// Its entries, each with the `node` that sent it.
    pub fn by(self, node: NodeId) -> impl Iterator<Item = (NodeId, NodeUsage)> {
        self.tenants.into_iter().map(move |usage| (node, usage))
    }
}

/// What one tenant uses on one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeUsage {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The size of the partitions that the node leads.
    #[prost(uint64, tag = "2")]
    pub stored_bytes: u64,
    /// Events accepted so far. Only the difference between two reports has a meaning.
    #[prost(uint64, tag = "3")]
    pub published_events: u64,
    /// Like `published_events`.
    #[prost(uint64, tag = "4")]
    pub published_bytes: u64,
    /// The average of the last few seconds.
    #[prost(uint64, tag = "5")]
    pub events_per_second: u64,
    /// Like `events_per_second`.
    #[prost(uint64, tag = "6")]
    pub bytes_per_second: u64,
    /// The ids of the connected clients.
    #[prost(fixed64, repeated, tag = "7")]
    pub clients: Vec<u64>,
    /// Leased jobs in the partitions that the node leads.
    #[prost(uint64, tag = "8")]
    pub running_jobs: u64,
    /// Job slots that other nodes must not use; at least `running_jobs`.
    #[prost(uint64, tag = "9")]
    pub claimed_jobs: u64,
    /// Job slots that the node could use.
    #[prost(uint64, tag = "10")]
    pub wanted_jobs: u64,
    /// If queues wait for a job slot: the earliest time at which one of them last got one, in ms since 1970.
    #[prost(uint64, optional, tag = "11")]
    pub waiting_since_ms: Option<u64>,
    /// The node's token buckets for events and for bytes.
    #[prost(message, repeated, tag = "12")]
    pub buckets: Vec<BucketLevel>,
}

/// The state of a token bucket.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BucketLevel {
    /// Its limit; 0 if there is none.
    #[prost(uint64, tag = "1")]
    pub rate: u64,
    /// The time until it is full again.
    #[prost(uint32, tag = "2")]
    pub refill_ms: u32,
}
