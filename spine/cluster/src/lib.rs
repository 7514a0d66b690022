//! What a node does with the metadata and the partitions together, apart from serving clients.
//!
//! Modules import only from those listed below them.
//!
//! ```text
//!   backup    continuous backups, topic restores, and the upkeep of the archive
//!   restore   derives a consistent state from a backup, for a new node or for one topic
//!   apps      the workers and jobs of apps' versions; retires those that have drained
//!   canaries  watches running canaries, and rolls back bad ones
//!   audit     records who changed what
//!   identity  token authentication, keys of identity providers
//!   policies  policy evaluation and the verdict log
//!   cluster   membership, leadership, health, readiness
//!   routing   finds a partition's leader and sends requests to it
//!   replicas  opens and removes the local replicas that the metadata assigns
//!   quotas    exchanges the tenants' use between the nodes
//!   stops     operator stops, committed or announced
//! ```

pub mod apps;
pub mod audit;
pub mod backup;
pub mod canaries;
pub mod cluster;
pub mod identity;
pub mod policies;
pub mod quotas;
pub mod replicas;
pub mod restore;
pub mod routing;
pub mod stops;
