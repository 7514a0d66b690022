//! Deterministic simulation: a whole cluster in one thread, with a simulated clock, network and disk. A seed reproduces
//! a run byte for byte.
//!
//! ```text
//!   command.rs ► runner.rs ── one process per seed ──► run.rs: start, run workload and faults, heal, check
//!
//!       workload/   clients, using the real SDK          faults/  fault injection, driven by the seed
//!       machine.rs  a real node on an in-memory disk      object_store.rs  the archive's store, with its own faults
//!
//!       world.rs    the scheduler: one runtime per machine, one clock
//!       network/    TCP at the system call level
//!       system/     replacements for libc's clock, random and socket functions
//!
//!   logs.rs   reads the disks after the run  ──►  invariants/  checked after every run
//!   costs.rs     no faults, to count the requests, entries and allocations of a job
//!   scale.rs     no faults, to count idle and metadata traffic by cluster size
//!   failover.rs  one fault instead of many, to measure how long clients wait
//!   may_stop.rs  lasting faults, to test the answers of `/may-stop`
//!   trace.rs  the event trace and its hash
//! ```

mod allocations;
mod cluster;
mod command;
mod costs;
mod escape;
mod failover;
mod faults;
mod found;
mod history;
mod invariants;
mod logs;
mod machine;
mod may_stop;
mod network;
mod object_store;
mod policy;
mod progress;
mod random;
mod run;
mod runner;
mod scale;
mod scripted;
mod system;
mod trace;
mod workload;
mod world;

pub use command::main;
pub use costs::Cost;
pub use failover::FailoverReport;
pub use may_stop::MayStopReport;
pub use run::Report;
