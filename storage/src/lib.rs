//! Segmented Raft log storage. A data directory holds one log per replica of a Raft group.
//!
//! ```text
//!      purged      committed       flushed         last
//!         │            │              │              │
//!   ──────┼────────────┼──────────────┼──────────────┤ append
//!   gone  │     read from the mmap    │ in memory,   │
//!         │     or from memory        │ not durable  │
//!         ▲                           ▲
//!     log start                 durable mark: at or before this point
//!
//!   DIR/identity                        cluster, node
//!   DIR/lock                            held while the store is open
//!   DIR/logs/GROUP-REPLICA/manifest     log start and newest segment
//!                         /vote
//!                         /OFFSET-INDEX.seg
//!                         /OFFSET-INDEX.idx
//!                         /checkpoint-KIND-INDEX-TERM
//!   DIR/pool/N.spare                    purged segment files, kept for reuse
//!
//!   store.rs     opens a directory          recovery.rs      crash recovery
//!   log.rs       write API                  flush.rs         disk side of each write
//!   read.rs      read API                   engine.rs        I/O threads, group commit
//!   segment.rs   one segment file           inline_flush.rs  inline flush
//!   layout.rs    on-disk formats            index.rs         sparse segment index
//!   space.rs     free-space tracking        pool.rs          segment file recycling
//!   damage.rs    corrupt ranges             repair.rs        repair from another replica
//!   scrub.rs     background verification    state.rs         in-memory state of a log
//!   disk.rs      disk abstraction: real, in-memory, fault-injecting
//! ```
//!
//! The *durable mark* is an on-disk watermark: every entry below it has been fsynced. Entries form a hash chain: each
//! header carries a *chain value* that covers all earlier entries.
//!
//! Guarantees: an entry whose `on_flushed` ran with `Ok` survives any crash, unchanged and at the same position; a
//! truncated entry never reappears; a saved vote is never lost. Batch bytes are immutable once written, so memory
//! mappings stay valid: after a truncation or a torn tail, appends continue in a new segment, and a purged segment's
//! file is reused only once it is no longer mapped.
//!
//! This crate has no Raft logic and does not parse records: votes, checkpoints and payloads are opaque bytes.

mod checkpoint;
mod damage;
mod disk;
mod engine;
mod erase;
mod error;
mod flush;
mod index;
mod inline_flush;
mod inspect;
mod layout;
mod locate;
mod log;
mod metrics;
mod options;
mod pool;
mod position;
mod read;
mod recent;
mod recovery;
mod repair;
mod resync;
mod scrub;
mod segment;
mod space;
mod state;
mod store;
mod views;

pub use checkpoint::CheckpointKind;
pub use damage::Damage;
pub use disk::descriptors::Descriptors;
pub use disk::faulty::{FaultyDisk, Operation};
pub use disk::limits::ProcessLimits;
pub use disk::memory::{MemoryDisk, Unsynced};
pub use disk::memory_limit::{cgroup_memory_limit, memory_size};
pub use disk::mount::barrier_warning;
pub use disk::real::RealDisk;
pub use disk::{BLOCK_SIZE, BlockFile, Disk, DiskSpace, File};
pub use erase::Eraser;
pub use error::{Error, OpenError, ReadError};
pub use inline_flush::InlineFlush;
pub use inspect::{
    BatchInspection, Fault, Inspection, LogCheck, LogInspection, SegmentInspection, TermSpan, inspect, inspect_on,
};
pub use log::{Log, OnFlushed};
pub use metrics::{Histogram, Metrics};
pub use options::{Backend, Identity, Options};
pub use position::LogPosition;
pub use recovery::{Cut, Recovery};
pub use space::{Space, SpaceState};
pub use store::Store;
