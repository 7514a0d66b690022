//! Jobs that end without a worker's result.
//!
//! ```text
//!   cancel.rs   job cancellation                 finalizer.rs           removes ended jobs
//!   notices.rs  notifies the job's worker        dead_letter_writer.rs  writes dead letters and results
//!   expiry.rs   jobs that wait past their TTL    stranded.rs            steps that no app version can run
//! ```

pub(super) mod cancel;
pub(super) mod dead_letter_writer;
pub(super) mod expiry;
pub(super) mod finalizer;
pub(super) mod notices;
pub(super) mod stranded;
