//! The partition as a log: writing, reading and deleting records.
//!
//! ```text
//!   produce.rs ---validated, stamped---> submit.rs ---in order---> proposer.rs ---> Raft ---> submitted.rs
//!
//!   produce.rs       validates a batch and queues it       fetch.rs        reads and long polls
//!   job_stamps.rs    job options and artifact references   records.rs      reads of single records
//!   lease_stamps.rs  lease tokens and outcomes of results  read_ahead.rs   reads of old data
//!   policies.rs      policy evaluation                     retention.rs    retention and explicit trims
//!   quarantine.rs    events that a policy quarantines      holds.rs        retention holds
//!   submit.rs        the queue of entries to propose       artifacts.rs    artifact retention
//!   proposer.rs      the task that admits and proposes     size_limits.rs  topic and disk size limits
//!   submitted.rs     waits for the outcome of a batch      duplicates.rs   compares a retried batch with the log
//!   failed_results.rs  counts failures by operator version
//!   join_holds.rs      retention holds of joins
//!   pipeline_holds.rs  retention holds of open pipelines
//!   merged_results.rs  one entry for the results of several workers
//!   result_index.rs    finds the results of given jobs
//!   result_search.rs   finds results for listings of jobs
//!   result_waiters.rs  wakes the long polls that await a result
//!   sweep_index.rs     finds the jobs of a named sweep or map
//!   time_search.rs     finds records by their Kafka timestamps
//!   compaction.rs    keeps the last record of each key
//!   scan.rs            reads backwards in steps
//! ```

mod artifacts;
mod backup;
mod compaction;
mod duplicates;
mod failed_results;
mod fetch;
mod history;
mod holds;
pub(super) mod job_stamps;
mod join_holds;
mod lease_stamps;
mod merged_results;
mod moved_keys;
mod pipeline_holds;
mod policies;
mod produce;
mod proposer;
mod quarantine;
pub(super) mod read_ahead;
pub(super) mod records;
mod result_index;
pub(super) mod result_search;
mod result_waiters;
mod retention;
pub(super) mod scan;
mod schemas;
mod size_limits;
pub(super) mod stamps;
mod submit;
mod submitted;
pub(super) mod sweep_index;
pub(super) mod time_search;
mod uploader;

pub use self::compaction::NodeCompaction;
pub(crate) use self::size_limits::has_only_tombstones;
pub(crate) use self::submit::Chain;
pub(super) use self::{
    artifacts::ArtifactRetention,
    backup::BackupSteps,
    compaction::Compactor,
    fetch::Reader,
    holds::Holds,
    job_stamps::Submitter,
    policies::{Author, PolicyGate},
    produce::Writer,
    proposer::Proposer,
    retention::Retention,
    size_limits::SizeLimits,
    submit::{NotProposed, Submission, SubmitQueue, WeakSubmitQueue},
    uploader::Uploader,
};
pub use self::{read_ahead::ReadAhead, retention::TrimBefore, submitted::Submitted};
