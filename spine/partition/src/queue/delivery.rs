//! Decides which worker gets which job. `granter.rs` owns the state.
//!
//! ```text
//!   waiting.rs         waiting workers, by group        grants.rs      assigns jobs to workers
//!   known_workers.rs   all workers of this term         candidates.rs  the next jobs of a group
//!   working_groups.rs  groups with live workers         job_batch.rs   batches read for grants
//!   schema_routing.rs  matches schemas to workers       parked.rs      skips undeliverable offsets
//!   wakeups.rs         paces the wake-ups of watches    withholding.rs returns jobs that may not start yet
//!   spread_gate.rs     key order after a spread         new_groups.rs  when a group may start
//! ```

pub(super) mod candidates;
pub(super) mod granter;
pub(super) mod grants;
pub(super) mod job_batch;
pub(super) mod known_workers;
pub(super) mod new_groups;
pub(super) mod parked;
pub(super) mod schema_routing;
pub(super) mod spread_gate;
pub(super) mod waiting;
mod wakeups;
pub(super) mod withholding;
pub(super) mod working_groups;
