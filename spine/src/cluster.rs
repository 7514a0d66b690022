//! One node's view of the cluster: membership, leadership and node health.
//!
//! ```text
//!   join.rs        bootstrap, join and rejoin: determines this node's metadata replica
//!   ready.rs       readiness to serve clients
//!   report.rs      status reports that nodes exchange
//!   health.rs      clock and disk health
//!   slow.rs        slow disk detection
//!   members.rs     reconciles Raft membership with the metadata
//!   leadership.rs  returns leadership to the preferred leaders
//!   leaders.rs     chooses the preferred leaders, so that nodes lead evenly
//!   upgrade.rs     finalizes a rolling upgrade
//!   recover.rs     unsafe recovery after permanent loss of a quorum
//!   token_keys.rs  detects token keys that other nodes have and this one lacks
//!   halted.rs      replicas that a panic has stopped
//! ```

mod halted;
mod health;
mod join;
mod leaders;
mod leadership;
mod members;
mod ready;
mod recover;
mod report;
mod slow;
mod token_keys;
mod upgrade;

pub(crate) use health::{GetPulse, Health, Pulse};
pub(crate) use join::{Rejoin, WhoIs, WhoIsByLeader, open_metadata};
pub(crate) use leaders::GetStanding;
pub(crate) use members::{LostReplica, Progress, TransferLeader};
pub(crate) use ready::{Lagging, Ready};
pub use recover::{Kept, LostPartition, RecoverError, UnsafeRecovery};
pub(crate) use report::{GetReport, Report};
pub(crate) use token_keys::TokenKeys;
pub(crate) use upgrade::format_max;
