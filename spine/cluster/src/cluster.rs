//! Keeps the cluster working: membership, leadership and node health.
//!
//! ```text
//!   join.rs            bootstrap, join and rejoin: determines this node's metadata replica
//!   join_handler.rs    serves nodes that join
//!   ready.rs           readiness to serve clients
//!   safe_stop.rs       whether this node may be stopped
//!   report.rs          status reports that nodes exchange
//!   problems.rs        the one list of what is wrong
//!   health.rs          clock and disk health
//!   time.rs            the wall clock and the held time
//!   trust.rs           whether new connections between the nodes would work
//!   monitor.rs         exchanges health checks, and gives up leadership while unhealthy
//!   slow_disk.rs       slow disk detection
//!   token_keys.rs      detects token keys that other nodes have and this one lacks
//!   members.rs         reconciles Raft membership with the metadata
//!   shortfall.rs       missing replicas that need the administrator
//!   balance.rs         chooses the preferred leaders, so that nodes lead evenly
//!   growth.rs          opens the partitions that a queue got while in use
//!   leadership.rs      returns leadership to the preferred leaders
//!   remote_leaders.rs  tracks the leaders of partitions that have no local replica
//!   lost_quorums.rs    sends clients away from leaders without a quorum
//!   recover.rs         unsafe recovery after permanent loss of a quorum
//! ```

mod balance;
mod growth;
mod health;
mod join;
mod join_handler;
mod leadership;
mod lost_quorums;
mod members;
mod monitor;
mod problems;
mod ready;
mod recover;
mod remote_leaders;
mod report;
mod safe_stop;
mod shortfall;
mod slow_disk;
mod spread;
mod time;
mod token_keys;
mod trust;
mod uptime;

pub use balance::{Balancer, rebalance_status};
pub use growth::run_queue_growth;
pub use health::Health;
pub use join::open_metadata;
pub use join_handler::JoinHandler;
pub use leadership::{hand_over, keep_handing_over, restore_preferred_leaders, transfer_leadership};
pub use lost_quorums::track_lost_quorums;
pub use members::{Membership, run_upkeep};
pub use monitor::HealthMonitor;
pub use problems::cluster_problems;
pub use ready::Readiness;
pub use recover::{Kept, LostPartition, RecoverError, UnsafeRecovery};
pub use remote_leaders::track_remote_leaders;
pub use report::Reports;
pub use safe_stop::stop_blocker;
pub use slow_disk::watch_disk;
pub use spread::run_key_spreads;
pub use time::NodeClock;
pub use token_keys::TokenKeys;
pub use trust::Trust;
