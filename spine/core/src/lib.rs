//! What all layers of the broker use. It knows neither the metadata nor the partitions.
//!
//! Modules import only from those listed below them.
//!
//! ```text
//!   archive         this node's access to the object store
//!   operators       registry of live operators
//!   traces          OpenTelemetry spans and their export
//!   tenants         each tenant's use of rates, bytes, connections and job slots on this node
//!   state           a partition's state machine (`arqon_state`), shared between Raft and the leader
//!   job_id_memory   the memory that job ids take on this node
//!   peer            typed requests to other nodes
//!   schemas         checks events against JSON Schemas
//!   cron            cron expressions in a time zone
//!   replay_state    reads the metadata's record of a replay
//!   bound_policies  the policies of one topic
//!   capacity        how many replicas and connections a node can hold
//!   panics          contains a panic to one replica or request
//!   error           errors, and their wire and Kafka codes
//!   config          a node's configuration
//!   extensions      what the binary passes to a node: policy engine, span exporter, key fetcher
//!   clock           the only reader of the wall clock
//! ```

pub mod archive;
pub mod bound_policies;
pub mod capacity;
pub mod clock;
pub mod config;
pub mod cron;
pub mod error;
pub mod extensions;
pub mod job_id_memory;
pub mod operators;
pub mod panics;
pub mod peer;
pub mod replay_state;
pub mod schemas;
pub mod state;
pub mod tenants;
pub mod traces;
