//! The broker: topics, partitions and queues built on Raft groups, and a node's network ports.
//!
//! This crate is the top layer; ARCHITECTURE.md shows the `arqon_spine_*` crates below it.
//!
//! ```text
//!   node        start-up, shutdown, and the wiring of all the rest
//!   ports       client frames, Kafka requests, admin HTTP, peer requests: decode, call, encode
//! ```
//!
//! Start a node from a [`Config`] with [`Node::start`]. [`Tls`] secures the client, control and peer ports.
//! `arqon_raft` hides openraft from this crate, and `arqon_storage` hides the log files.

#[cfg(test)]
mod fuzz;
mod node;
mod ports;

pub use arqon_spine_api::dry_run::{DryRun, Rejection};
pub use arqon_spine_cluster::{
    cluster::{Kept, LostPartition, RecoverError, UnsafeRecovery},
    restore::{IfStale, RestoreError, RestoreSource, restore, restore_into},
};
pub use arqon_spine_core::{
    clock::Clock,
    config::{
        Admin, Archive, Auth, AuthKey, Backend, CLUSTER_SECRET_SIZE_MIN, Config, ConfigError, Kafka, Listen,
        ListenAddresses, Log, Peer, Secret, Storage, Tls, Tracing,
    },
    error::StartError,
    extensions::{ExportError, Extensions, PolicyEngine, Providers, SpanExporter},
    schemas::{CheckedEvent, TopicSchemas, prepare_schema},
};
pub use node::{Listeners, Node};
