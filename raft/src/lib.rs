//! Multi-Raft: runs many Raft groups on one node, each using its segment log as the Raft log.
//!
//! ```text
//!     Spine ── propose ──► Group ──► openraft ──► store.rs ──► arqon_storage::Log
//!       ▲                              │  ▲
//!       │ StateMachine::apply          │  └── server.rs ◄── peers
//!       └── machine.rs ◄───────────────┤
//!                                      ├── network.rs ──► peer/ ──► peers
//!                                      ├── heartbeat.rs: heartbeats and election timers of all groups
//!                                      └── repair.rs: fetches damaged entries from peers
//! ```
//!
//! Imports point down this list, and form no cycle:
//!
//! | layer | modules |
//! |---|---|
//! | the node's entry point | `host`, `open_failures` |
//! | node-wide tasks | `server`, `network`, `heartbeat`, `election`, `repair` |
//! | node-wide state | `shared`, `group_table`, `peer` (with the peer table) |
//! | one replica | `membership`, `group`, `offline`, `catch_up`, `machine`, `store`, `damage`, `divergence`, `liveness` |
//! | batching and pacing | `commit_delay`, `apply_delay`, `coalesce`, `copy_limit` |
//! | basics | `types`, `runtime`, `config`, `clock`, `blocking`, `supervisor`, `panic_guard` |
//!
//! No other crate uses openraft. Its version is pinned, and `config.rs` asserts the safety-critical settings.

mod apply_delay;
mod blocking;
mod catch_up;
mod clock;
mod coalesce;
mod commit_delay;
mod config;
mod copy_limit;
mod damage;
mod divergence;
mod election;
mod group;
mod group_table;
mod heartbeat;
mod host;
mod liveness;
mod machine;
mod membership;
mod network;
mod offline;
mod open_failures;
mod panic_guard;
mod peer;
mod repair;
mod runtime;
mod server;
mod shared;
mod store;
mod supervisor;
mod types;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod openraft_suite;

pub use blocking::run_blocking;
pub use coalesce::Coalescer;
pub use damage::DamageSummary;
pub use group::{Checkpoint, Group, Proposal, ProposeError, Status};
pub use host::{ForwardError, GroupSpec, Host, HostOptions, OpenError};
pub use machine::{Readable, StateMachine};
pub use membership::{MembersStep, WantedMembers};
pub use offline::{OfflineReplica, Seed, Seeding};
pub use panic_guard::{DIVERGED, panic_message, unwind_poisoned};
pub use peer::PeerTls;
pub use shared::ForwardHandler;
pub use supervisor::Supervisor;
pub use types::Applied;
