//! Answers questions about jobs.
//!
//! ```text
//!   describe.rs  the status of a job        listing.rs  pages of jobs
//!   explain.rs   why a job waits            reports.rs  stores progress and logs
//!   ends.rs      whether a job has ended    job_log.rs  reads them
//!   held.rs      the leases of one worker   steps.rs    jobs as steps of pipelines
//!
//!   step_writes.rs  stores the steps that a job records    recorded_steps.rs  reads them
//!   recent_reports.rs  the latest reports, for the readers that follow a job
//! ```

pub(super) mod describe;
pub(super) mod ends;
pub(super) mod explain;
pub(super) mod held;
pub(super) mod job_log;
pub(super) mod listing;
pub(super) mod recent_reports;
pub(super) mod recorded_steps;
pub(super) mod reports;
pub(super) mod step_writes;
pub(super) mod steps;
