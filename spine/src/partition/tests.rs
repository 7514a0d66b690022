//! Partitions on real Raft groups and real logs, one or three nodes in one process.

mod artifacts;
mod circuits;
mod cluster;
mod consumers;
mod containment;
mod failover;
mod jobs;
mod mixed;
mod outcomes;
mod produce;
mod queue;
mod repeat;
mod replays;
mod retention;
