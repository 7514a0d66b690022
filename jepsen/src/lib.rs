//! Black-box fault tests of ArqonBus on real processes.
//!
//! ```text
//!   run   ─┬─ cluster    node processes, each on its own simulated host
//!          │    ├─ host   network namespaces and their cleanup
//!          │    └─ disk   ext4 on loop devices, FUSE, plain directories
//!          ├─ fault      the nemesis: injects faults from a seed     ─┐
//!          ├─ workload   client operations and the final read        ─┼─ history (JSON lines on disk)
//!          ├─ check      checks a history; one module per anomaly     ┤
//!          └─ report     verdict, plots, timeline, HTML page         ─┘
//!   soak      ── repeated runs, recorded in the ledger ── scorecard, results; archive stores their histories
//!   controls  ── the same runs against a binary with planted bugs
//!   found     ── reruns the seeds that have found bugs
//!   edge      ── malformed frames and invalid tokens in bulk
//! ```
//!
//! The tests use only the built `arqon` binary and the SDK, like any client. The checkers depend on neither, and can
//! check histories from other tools too.

mod archive;
mod check;
mod child;
mod cluster;
mod controls;
mod disk;
mod edge;
mod fault;
mod found;
mod history;
mod host;
mod ledger;
mod memory;
mod payload;
mod report;
mod results;
mod run;
mod scorecard;
mod soak;
mod workload;

pub use archive::load as load_history;
pub use check::{ANOMALIES, Anomaly, FailoverMs, FaultCount, MemoryMib, Verdict, check_history};
pub use cluster::{Binary, Cluster, Error as ClusterError, Options as ClusterOptions, find_arqon};
pub use controls::{ControlResult, ControlsArgs, controls};
pub use disk::{Disk, DiskKind, serve as serve_disk};
pub use edge::{EdgeArgs, edge};
pub use found::{FoundArgs, found};
pub use history::{Error as HistoryError, History};
pub use host::{Machine, Requirement, clean, reap};
pub use ledger::Twin;
pub use report::{Origin, json, text, write as write_report};
pub use run::{Run, RunArgs, list, parse_time, run};
pub use scorecard::{ScorecardArgs, scorecard};
pub use soak::{SoakArgs, SoakSummary, soak};
pub use workload::Kind as WorkloadKind;
