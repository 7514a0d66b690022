//! The broker: topics, partitions and queues built on Raft groups, and a node's network ports.
//!
//! Modules import only from those listed below them.
//!
//! ```text
//!   node        start-up, shutdown, and the wiring of all the rest
//!   ports       client frames, gRPC control plane, admin HTTP, peer requests: decode, call, encode
//!   dry_run     tries metadata commands on a copy of the state, for `arqon apply`
//!   api         every client operation, implemented and authorized once
//!   backup      continuous backups, topic restores, and the upkeep of the archive
//!   restore     derives a consistent state from a backup, for a new node or for one topic
//!   apps        the workers and jobs of apps' versions; retires those that have drained
//!   canaries    watches running canaries, and rolls back bad ones
//!   audit       records who changed what
//!   identity    token authentication, keys of identity providers
//!   policies    policy evaluation and the verdict log
//!   cluster     membership, leadership, health, readiness
//!   routing     finds a partition's leader and sends requests to it
//!   replicas    opens and removes the local replicas that the metadata assigns
//!   partition   one Raft group each: log, queue, consumer groups, circuits
//!   archive     this node's access to the object store
//!   operators   registry of live operators
//!   traces      OpenTelemetry spans and their export
//!   quotas      tenants' use of rates, bytes, connections and job slots, across the nodes
//!   stops       operator stops, committed or announced
//!   metadata    the cluster-wide Raft group and its state machine: nodes, topics, placement
//!   state       a partition's state machine (`arqon_state`), shared between Raft and the leader
//!   peer        typed requests to other nodes
//!   schemas     checks events against JSON Schemas
//!   cron        cron expressions in a time zone
//!   capacity, panics, error, config, extensions, clock
//! ```
//!
//! Start a node from a [`Config`] with [`Node::start`]. [`Tls`] secures the client, control and peer ports.
//! `arqon_raft` hides openraft from this crate, and `arqon_storage` hides the log files.

mod api;
mod apps;
mod archive;
mod audit;
mod backup;
mod bound_policies;
mod canaries;
mod capacity;
mod clock;
mod cluster;
mod config;
mod cron;
mod dry_run;
mod error;
mod extensions;
#[cfg(test)]
mod fuzz;
mod identity;
mod metadata;
mod node;
mod operators;
mod panics;
mod partition;
mod peer;
mod policies;
mod ports;
mod quotas;
mod replay_state;
mod replicas;
mod restore;
mod routing;
mod schemas;
mod state;
mod stops;
mod tenants;
mod traces;

pub use clock::Clock;
pub use cluster::{Kept, LostPartition, RecoverError, UnsafeRecovery};
pub use config::{
    Admin, Archive, Auth, AuthKey, Backend, CLUSTER_SECRET_SIZE_MIN, Config, ConfigError, Kafka, Listen,
    ListenAddresses, Log, Peer, Secret, Storage, Tls, Tracing,
};
pub use dry_run::{DryRun, Rejection};
pub use error::StartError;
pub use extensions::{ExportError, Extensions, PolicyEngine, Providers, SpanExporter};
pub use node::{Listeners, Node};
pub use restore::{IfStale, RestoreError, RestoreSource, restore, restore_into};
pub use schemas::{CheckedEvent, TopicSchemas, prepare_schema};
