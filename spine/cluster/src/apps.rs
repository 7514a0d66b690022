//! What the cluster observes about the versions of apps (ADR 59). The metadata has their records.
//!
//! ```text
//!   workers.rs  their workers and queues, from the operator registry
//!   jobs.rs     their open and running jobs, from the partition leaders
//!   drains.rs   on the metadata leader: retires draining versions
//! ```

mod drains;
mod jobs;
mod workers;

pub use drains::DrainMonitor;
pub use jobs::{count_awaiting_answers, observe_jobs};
pub use workers::AppWorkers;
