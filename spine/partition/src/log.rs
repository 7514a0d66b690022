//! The partition as a log: writing, reading and deleting records.
//!
//! ```text
//!   produce.rs ---validated, stamped---> submit.rs ---in order---> proposer.rs ---> Raft ---> submitted.rs
//!
//!   produce.rs     validates a batch and queues it       fetch.rs        reads and long polls
//!   policies.rs    policy evaluation                     records.rs      reads of single records
//!   schemas.rs     schema checks                         read_ahead.rs   reads of old data
//!   quarantine.rs  events that a policy quarantines      scan.rs         reads backwards in steps
//!   submit.rs      the queue of entries to propose       time_search.rs  finds records by their Kafka timestamps
//!   proposer.rs    the task that admits and proposes     retention.rs    retention and explicit trims
//!   submitted.rs   waits for the outcome of a batch      holds.rs        retention holds
//!   duplicates.rs  compares a retried batch with the log size_limits.rs  topic and disk size limits
//!   uploader.rs    copies entries to the archive         compaction.rs   keeps the last record of each key
//! ```
//!
//! Where a record is a job or a result, these call `jobs/`.

mod backup;
mod compaction;
mod duplicates;
mod fetch;
mod history;
mod holds;
mod policies;
mod produce;
mod proposer;
mod quarantine;
pub(super) mod read_ahead;
pub(super) mod records;
mod retention;
pub(super) mod scan;
mod schemas;
mod size_limits;
pub(super) mod stamps;
mod submit;
mod submitted;
pub(super) mod time_search;
mod uploader;

pub(super) use self::{
    backup::BackupSteps,
    compaction::Compactor,
    fetch::Reader,
    holds::Holds,
    policies::{Author, PolicyGate},
    produce::Writer,
    proposer::Proposer,
    retention::Retention,
    size_limits::SizeLimits,
    submit::{NotProposed, Submission, SubmitQueue, WeakSubmitQueue},
    uploader::Uploader,
};
pub use self::{
    compaction::NodeCompaction, read_ahead::ReadAhead, retention::TrimBefore, size_limits::has_only_tombstones,
    submit::Chain, submitted::Submitted,
};
