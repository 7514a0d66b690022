//! What nodes report to each other about their health and their replicas.

use arqon_proto::{GroupId, RaftIndex, wire};
use prost::Message;

use crate::clock::HeldTime;

/// A node's response to a health check.
#[derive(Clone, PartialEq, Message)]
pub struct HealthReport {
    /// Its wall clock, in ms since 1970.
    #[prost(uint64, tag = "1")]
    pub wall_ms: u64,
    /// Its disk is nearly full.
    #[prost(bool, tag = "2")]
    pub is_disk_low: bool,
    /// It has no memory for more job ids.
    #[prost(bool, tag = "30")]
    pub is_job_id_memory_full: bool,
    /// It knows that its clock is wrong.
    #[prost(bool, tag = "3")]
    pub is_skewed: bool,
    /// Its disk is slow, its metadata is outdated or stopped, or it rejects tokens that other nodes accept.
    #[prost(bool, tag = "4")]
    pub is_slow: bool,
    /// Fingerprints of its token keys.
    #[prost(fixed64, repeated, tag = "5")]
    pub token_keys: Vec<u64>,
    /// Groups whose replica a panic has stopped there.
    #[prost(uint64, repeated, tag = "6")]
    pub halted: Vec<u64>,
    /// The number of partition replicas that it can hold.
    #[prost(uint64, tag = "7")]
    pub replica_count_max: u64,
    /// The process resource limit that determines that number.
    #[prost(string, tag = "8")]
    pub replica_limit: String,
    /// The highest index of the metadata that it knows to be committed.
    #[prost(uint64, optional, tag = "9")]
    pub metadata_committed: Option<u64>,
    /// See `Store::headroom`.
    #[prost(sint64, optional, tag = "10")]
    pub disk_headroom: Option<i64>,
    /// Whether one of its replicas is quarantined.
    #[prost(bool, optional, tag = "11")]
    pub has_quarantined: Option<bool>,
    #[prost(message, optional, tag = "12")]
    pub held_time: Option<HeldTime>,
}

/// A node's status report.
#[derive(Clone, PartialEq, Message)]
pub struct Report {
    /// Groups that it leads and accepts writes for.
    #[prost(uint64, repeated, tag = "1")]
    pub led: Vec<u64>,
    /// The applied index of each group in `led`.
    #[prost(uint64, repeated, tag = "20")]
    pub applied: Vec<u64>,
    /// Lagging or unresponsive replicas of the groups that it leads, including the metadata group.
    #[prost(message, repeated, tag = "21")]
    pub lagging: Vec<Lagging>,
    /// The next group id in its metadata, which shows how current that is.
    #[prost(uint64, tag = "2")]
    pub next_group: u64,
    /// Whether all its replicas are open.
    #[prost(bool, tag = "3")]
    pub complete: bool,
    /// Number of open replicas.
    #[prost(uint32, tag = "4")]
    pub replica_count: u32,
    /// One line for each of its problems.
    #[prost(string, repeated, tag = "5")]
    pub problems: Vec<String>,
    /// Its quarantined replicas.
    #[prost(message, repeated, tag = "6")]
    pub quarantined: Vec<LostReplica>,
    /// The progress of the replica changes that it leads.
    #[prost(message, repeated, tag = "7")]
    pub moves: Vec<Progress>,
    /// The version of its binary.
    #[prost(string, tag = "9")]
    pub program: String,
    /// The highest peer protocol version that it supports.
    #[prost(uint32, tag = "10")]
    pub peer_version_max: u32,
    /// The newest format that it supports; 0 means the first.
    #[prost(uint32, tag = "11")]
    pub format_max: u32,
    /// A one-line reason why it is not ready; empty if it is ready.
    #[prost(string, tag = "12")]
    pub not_ready: String,
    /// The applied index of its metadata replica.
    #[prost(uint64, tag = "13")]
    pub metadata_applied: u64,
    /// The number of partition replicas that it can hold.
    #[prost(uint64, tag = "14")]
    pub replica_count_max: u64,
    #[prost(message, optional, tag = "30")]
    pub settings: Option<wire::NodeSettings>,
    /// The kind of each of `problems`.
    #[prost(string, repeated, tag = "31")]
    pub problem_kinds: Vec<String>,
    /// The nodes that it reaches without a relay.
    #[prost(uint64, repeated, tag = "32")]
    pub linked: Vec<u64>,
    /// The voters of those groups that it leads whose members are changing; two entries during joint consensus.
    #[prost(message, repeated, tag = "33")]
    pub changing_voters: Vec<Lagging>,
    /// The groups whose replica there is closed or has stopped.
    #[prost(uint64, repeated, tag = "34")]
    pub stopped: Vec<u64>,
    /// Its disk is too full to store new records.
    #[prost(bool, tag = "35")]
    pub is_disk_low: bool,
}

impl Report {
    /// The applied index of a group that the reporting node leads.
    pub fn applied_in(&self, group: GroupId) -> Option<RaftIndex> {
        let at = self.led.iter().position(|led| *led == group.0)?;
        self.applied.get(at).copied().map(RaftIndex)
    }
}

/// Some replicas of a group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lagging {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Their nodes.
    #[prost(uint64, repeated, tag = "2")]
    pub nodes: Vec<u64>,
}

/// A quarantined replica.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LostReplica {
    /// Its group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Its replica id.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
}

/// What a replica has, for the recovery of a partition that has lost its quorum.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplicaLog {
    /// 0 if the node has no working replica of the group.
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// The position of its last entry.
    #[prost(message, optional, tag = "2")]
    pub last: Option<wire::LogId>,
    #[prost(uint64, tag = "3")]
    pub log_start: u64,
    #[prost(uint64, tag = "4")]
    pub log_end: u64,
    /// The replicas that vote, by the newest membership in its log.
    #[prost(uint64, repeated, tag = "5")]
    pub voters: Vec<u64>,
    /// Whether no entry can have been committed without this replica.
    #[prost(bool, tag = "6")]
    pub is_in_every_quorum: bool,
    /// Whether `voters` are those of two configurations.
    #[prost(bool, tag = "8")]
    pub is_joint: bool,
    /// The offset of its first damaged entry.
    #[prost(uint64, optional, tag = "7")]
    pub damaged_from: Option<u64>,
}

/// The progress of a replica change.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Progress {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// A one-line description of the current step.
    #[prost(string, tag = "2")]
    pub phase: String,
    /// The lag, in entries, of the new replica that is farthest behind.
    #[prost(uint64, tag = "3")]
    pub behind: u64,
}

/// The status of a node's replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplicaStatus {
    /// Its clock is right, its disk neither slow nor nearly full, and all its replicas are open.
    #[prost(bool, tag = "1")]
    pub may_lead: bool,
    /// Groups whose replica here works and has no damage.
    #[prost(uint64, repeated, tag = "2")]
    pub healthy: Vec<u64>,
    /// Of these, the ones that it leads and whose other replicas have caught up.
    #[prost(uint64, repeated, tag = "3")]
    pub in_sync: Vec<u64>,
    /// The bytes on disk of each group in `healthy`.
    #[prost(uint64, repeated, tag = "4")]
    pub sizes: Vec<u64>,
}
