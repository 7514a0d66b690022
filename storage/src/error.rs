//! Errors, one enum per operation.

use std::io;

use arqon_proto::{GroupId, NodeId, Offset, RaftIndex, ReplicaId};

use crate::disk::is_unreadable;

/// Why a data directory or a log in it was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process (or another handle of this one) holds the directory.
    #[error("data directory {dir} is in use by another process")]
    InUse {
        /// The directory.
        dir: String,
    },
    /// The directory holds files and none of them is an ArqonBus identity.
    #[error("{dir} is not empty and is not an ArqonBus data directory: it contains {found}")]
    NotOurs {
        /// The directory.
        dir: String,
        /// One of the names found there.
        found: String,
    },
    /// The directory belongs to another cluster.
    #[error("data directory {dir} belongs to cluster {found:?}, not {expected:?}")]
    OtherCluster {
        /// The directory.
        dir: String,
        /// The cluster it belongs to.
        found: String,
        /// The expected cluster.
        expected: String,
    },
    /// The directory belongs to another broker.
    #[error("data directory {dir} belongs to node {found}, not {expected}")]
    OtherNode {
        /// The directory.
        dir: String,
        /// The node it belongs to.
        found: NodeId,
        /// The expected node.
        expected: NodeId,
    },
    /// A newer version wrote this file. Nothing was modified.
    #[error(
        "{what} has format version {version}, but this binary reads only version 1; use the newer binary that \
     wrote it"
    )]
    NewerFormat {
        /// The file.
        what: String,
        /// Its version.
        version: u32,
    },
    /// The identity file of the directory is damaged.
    #[error("identity file {what} is damaged: {reason}")]
    Identity {
        /// The file.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The log is too damaged to meet its durability guarantees. Nothing was modified.
    #[error("log of group {group} replica {replica} is quarantined: {reason}")]
    Quarantined {
        /// Group of the log.
        group: GroupId,
        /// Replica of the log.
        replica: ReplicaId,
        /// What was found, and where.
        reason: String,
    },
    /// This log is already open.
    #[error("log of group {group} replica {replica} is already open")]
    LogOpen {
        /// Group of the log.
        group: GroupId,
        /// Replica of the log.
        replica: ReplicaId,
    },
    /// The requested io_uring backend is unavailable.
    #[error("io_uring is unavailable: {reason}; use the backend \"plain\" or \"auto\"")]
    NoUring {
        /// The kernel's error.
        reason: String,
    },
    /// The disk failed.
    #[error("{what}: {source}")]
    Io {
        /// File or directory.
        what: String,
        /// The failure.
        source: io::Error,
    },
}

impl OpenError {
    /// Whether the device failed to read part of a file. The failure may be transient or permanent.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_unreadable(source))
    }
}

/// Why an append was rejected. None of its entries were stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An earlier write or sync failed; the log takes no writes until it is opened again.
    #[error("log is closed for writing: {0}")]
    Poisoned(String),
    /// Backpressure: too many bytes are waiting to be flushed.
    #[error("backpressure: {pending_size} bytes are waiting to be flushed, the limit is {limit}")]
    Overloaded {
        /// Bytes waiting.
        pending_size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The log was deleted or its store closed.
    #[error("log is closed")]
    Closed,
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the first one retained.
    #[error("offset is below the log start {log_start}")]
    OutOfRange {
        /// First offset retained.
        log_start: Offset,
    },
    /// The entry was purged.
    #[error("index is below the first retained index {first}")]
    Purged {
        /// First index retained.
        first: RaftIndex,
    },
    /// Data on disk is corrupt. No corrupt data was returned, and reading can resume at the offset after `last`.
    #[error("records at offsets {first} to {last} are damaged: {reason}")]
    Damaged {
        /// First offset that cannot be read.
        first: Offset,
        /// Last offset that cannot be read; below `first` when the entry holds no records.
        last: Offset,
        /// Index of the damaged entry.
        index: RaftIndex,
        /// What is wrong.
        reason: String,
    },
    /// The disk failed.
    #[error("reading the log failed: {0}")]
    Io(#[from] io::Error),
}
