//! Cluster metadata, replicated through Raft: nodes, topics with their placement, and lease keys.
//!
//! ```text
//!   state.rs      MetadataState: a pure state machine, command -> outcome
//!   admission.rs  checks that the leader runs before it proposes a command
//!   apps.rs       commands that release a version on all queues of an app
//!   artifacts.rs  topics that store the artifacts of other topics
//!   canaries.rs   commands that start, change and end canaries
//!   circuits.rs   commands that change circuits
//!   identity.rs   identity provider keys and revoked tokens
//!   lifecycle.rs  stages, SLOs and load-test records of operator versions
//!   members.rs    commands that change membership and replica placement
//!   policies.rs   commands that change policies and attach them to topics
//!   quotas.rs     the limits of each tenant
//!   rebalance.rs  plans the moves that even out the nodes, and tracks their progress
//!   replays.rs    commands for replays, and for promoting operator versions to live jobs
//!   verdicts.rs   the last verdict on each version, and what ends a refusal
//!   group.rs      the metadata Raft group on every node: submitting, watching, and the leader's duties
//!   migration.rs  raises a cluster with an older format before it serves clients
//!   freshness.rs  whether this node's copy is recent enough to serve clients, and to delete data
//! ```

mod admission;
mod apps;
mod artifacts;
mod canaries;
mod circuits;
#[cfg(test)]
mod fixtures;
mod freshness;
mod group;
mod identity;
pub(crate) mod lifecycle;
mod members;
mod migration;
mod policies;
mod queue_versions;
pub(crate) mod quotas;
mod rebalance;
mod replays;
mod state;
mod verdicts;

pub use canaries::{CANARY_LIMITS_DEFAULT, complete_limits};
pub use circuits::{
    current, failed_topic, is_broker_edge,
    removals::{continues, is_abandoned, pending_risk},
};
pub use freshness::Follower;
pub use group::{LocalReplica, MetadataGroup, MetadataReader, Published};
pub use members::{metadata_replica, replica_on, wanted_replicas};
pub use replays::{has_same_topic_and_operator, listed_name, may_drive, replay_results};
pub use state::{
    ExpectedTopic, KAFKA_SETTINGS_CONFLICT, MetadataState, QueuePartition, REPLICATION_DEFAULT, REQUIRE_APPROVAL,
    Topic, all_replicas, dead_topic, requires_approval,
};
