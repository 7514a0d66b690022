//! Partitions on real Raft groups and real logs, one or three nodes in one process.

mod artifacts;
mod backlog;
mod circuits;
pub(crate) mod cluster;
mod compaction;
mod consumers;
mod dead_letters;
mod dispatch;
mod failover;
mod groups;
mod idempotence;
mod idle;
mod isolation;
mod job_ids;
mod jobs;
mod lookups;
mod outcomes;
mod produce;
pub(crate) mod queue;
mod random_options;
mod replays;
mod retention;
mod rigs;
mod schemas;
mod timestamps;
