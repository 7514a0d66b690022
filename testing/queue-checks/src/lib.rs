//! Workloads and checks for job queues, compacted topics and settings, shared by the simulation and the fault tests.
//!
//! ```text
//!   testing/sim/  simulated cluster and faults ─┐          ┌─ client/  submitters, workers, gateways, admin, final read
//!   jepsen/       real processes and disks     ─┴─► Setup ─┤      │ Fact, timestamped by the harness
//!                                                          └─ check/   one file per guarantee, over a History
//! ```
//!
//! This is a separate crate because neither harness can depend on the other: the simulation replaces libc functions,
//! and the fault tests need real hosts and disks.

mod check;
mod client;
mod deadline;
mod fact;
mod history;
mod mix;
mod payload;

pub use check::{
    RULES, Violation, check, check_with_clock_jump, cut_pulse_count, operation_counts, stop_delays_ms,
    unproven_settings,
};
pub use client::{Gateway, Kind, Setup, StopFlag, run, run_restored, set_up};
pub use deadline::ProgressDeadline;
pub use fact::{Event, Fact, JobOptions, Operation, Outcome, PulseEnd, Setting, StepEnd, Usage};
pub use mix::Mix;
