//! The local replica of one partition, and the operations that it offers to clients.
//!
//! ```text
//!   Partition --produce--> log/ --submit--> proposer task --propose--> Raft --apply--> state
//!       |  '---fetch-----> log/                   ^
//!       |-----work, ack--> queue/ ----------------|   These run only on the leader. They reach other partitions,
//!       |-----sync-------> consumers/ ------------|   for dead letters and circuit outputs, through `Services`.
//!       '-----derive-----> circuits/ -------------'
//!
//!   log/        produce, fetch, policies, retention      replica.rs        the core that all parts share
//!   queue/      leases, scheduled jobs, dead letters     services.rs       what a partition needs from its node
//!   consumers/  the consumer group coordinator           settings.rs       settings from the cluster metadata
//!   circuits/   edges that read or write this partition  metadata_sync.rs  records metadata changes in the log
//!   term.rs     leader-only tasks                        replay.rs         a replay's share of this partition
//!   metrics.rs  counters and histograms                  backlog.rs        unfinished work (depths.rs: of queues)
//!   spans.rs    trace spans of stored events             canary.rs         splits and counts the jobs of a canary
//!   canary_results.rs  reads and scores results for the canary monitor
//!   jobs/       what the log does for jobs and results: stamps, look-ups and retention holds
//!   pipelines/  follows handovers
//!   deletions.rs  orders deletions with changes of the settings
//!   format.rs   raises the format of the log before its leader is ready
//!   growth.rs   reports whether a queue may use added partitions
//!   live_jobs.rs  which live jobs a worker gets because of its version
//!   leader_tasks.rs  lists the loops that a leader runs
//!   idle.rs     suspends periodic checks while nothing is due (alarms.rs: deadlines on the wall clock)
//! ```
//!
//! [`Partition`] only creates the parts and forwards calls to them. Each part documents its own errors.
//!
//! All waiting and clock reads happen in this crate. The state machine in `arqon_state` defines what each command does.

mod alarms;
mod backlog;
mod canary;
mod canary_results;
mod circuits;
mod consumers;
mod deletions;
mod depths;
mod error;
mod format;
mod growth;
mod idle;
mod job_offer;
mod jobs;
mod leader_tasks;
mod live_jobs;
mod log;
mod metadata_sync;
mod metrics;
mod partition;
mod pipelines;
mod queue;
mod replay;
mod replica;
mod services;
mod settings;
mod spans;
mod term;
#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the tests assert the error codes that clients receive")]
mod tests;

use self::replica::Replica;
pub use self::{
    alarms::Alarms,
    backlog::{Backlog, ConsumerOffsets, EdgeCondition},
    canary::{
        RUN_TIME_COUNT_MIN, add_run_time, hang_limit_ms, latency_ratio, quantile_ms, run_time_count, run_time_ms,
    },
    circuits::Derived,
    consumers::kafka::{GroupCaller, GroupView, KafkaGroups},
    depths::QueueDepth,
    log::{
        Chain, has_only_tombstones,
        time_search::{SearchPermits, TimeTarget},
    },
    log::{NodeCompaction, ReadAhead, Submitted, TrimBefore},
    metrics::PartitionMetrics,
    metrics::{RUN_TIME_BOUNDS_MS, VersionCounters, VersionLabels},
    partition::Partition,
    pipelines::{Follower, Ownership, Trail},
    queue::has_parallel_groups,
    queue::{Clearance, HeldLeases, PollKind, WorkReply, job_of},
    queue::{JobQuery, Operator, Receipt},
    replay::Replays,
    services::{
        ClockServices, JobsPartition, JobsWait, MetadataServices, PolicyServices, RoutingServices, Services, StepSource,
    },
    settings::{EdgeSettings, Edges, PartitionSpec},
};
pub use jobs::step_values::StepValues;
