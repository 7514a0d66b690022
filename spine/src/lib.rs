//! The broker: topics, partitions and queues built on Raft groups, and a node's network ports.
//!
//! This crate is the top layer, above `arqon_spine_cluster`, `arqon_spine_metadata`, `arqon_spine_partition` and
//! `arqon_spine_core`. Its modules import only from those listed below them.
//!
//! ```text
//!   node        start-up, shutdown, and the wiring of all the rest
//!   ports       client frames, gRPC control plane, admin HTTP, peer requests: decode, call, encode
//!   dry_run     tries metadata commands on a copy of the state, for `arqon apply`
//!   api         every client operation, implemented and authorized once
//! ```
//!
//! Start a node from a [`Config`] with [`Node::start`]. [`Tls`] secures the client, control and peer ports.
//! `arqon_raft` hides openraft from this crate, and `arqon_storage` hides the log files.

mod api;
mod dry_run;
#[cfg(test)]
mod fuzz;
mod node;
mod ports;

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
pub use dry_run::{DryRun, Rejection};
pub use node::{Listeners, Node};
