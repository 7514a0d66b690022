//! What the log does because its records are jobs and results. `queue/` delivers the jobs to workers.
//!
//! ```text
//!   writing    admission.rs       checks and stamps a batch, with the next two
//!              job_stamps.rs      job options and artifact references
//!              lease_stamps.rs    lease tokens and outcomes of results
//!              job_ids.rs         refuses reused job ids, and forgets old ones
//!              json_digest.rs     compares their payloads if they are JSON
//!              moved_keys.rs      refuses jobs whose key has moved to another partition
//!              merged_results.rs  one entry for the results of several workers
//!              failed_results.rs  counts failures by operator version
//!              step_values.rs     limits, artifacts and policies for the values of recorded steps
//!   reading    result_index.rs    finds the results of given jobs
//!              result_search.rs   finds results for listings of jobs
//!              result_waiters.rs  wakes the long polls that await a result
//!              submitters.rs      limits a client that may only publish to its own jobs
//!              sweep_index.rs     finds the jobs of a named sweep or map
//!   retention  join_holds.rs      retention holds of joins
//!              pipeline_holds.rs  retention holds of open pipelines
//!              artifacts.rs       artifact retention
//! ```

pub(super) mod admission;
pub(super) mod artifacts;
pub(super) mod failed_results;
pub(super) mod job_ids;
pub(super) mod job_stamps;
pub(super) mod join_holds;
mod json_digest;
pub(super) mod lease_stamps;
pub(super) mod merged_results;
pub(super) mod moved_keys;
mod payload_artifacts;
pub(super) mod pipeline_holds;
pub(super) mod result_index;
pub(super) mod result_search;
pub(super) mod result_waiters;
pub(super) mod step_values;
pub(super) mod submitters;
pub(super) mod sweep_index;
