//! Backs up a topic to a directory, and restores it.
//!
//! ```text
//!   leaders --fetch--> segments, listed in manifest.json --verify, produce--> a new topic
//!          create.rs       segment.rs, manifest.rs            restore.rs
//! ```
//!
//! Both operations do blocking file I/O with [`tokio::task::block_in_place`], and so need a multi-threaded runtime.

mod artifacts;
mod create;
mod dead_letters;
mod existing;
mod legacy;
mod manifest;
mod restore;
mod segment;
mod steps;
mod topic;

pub use create::{BackupOptions, BackupReport, backup};
pub use manifest::{Partition, Segment};
pub use restore::{Restore, RestoreOptions, RestoreReport};
pub use steps::StepFile;
