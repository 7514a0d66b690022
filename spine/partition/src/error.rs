//! Errors that all parts of a partition return.

use std::fmt::Display;

use arqon_spine_core::error::{Error, ErrorKind, error};

/// Retry delay sent to clients with OVERLOADED, in milliseconds.
pub(super) const RETRY_AFTER_MS: u32 = 50;
/// The retry delay while the leader changes. A leadership transfer takes only milliseconds.
pub(super) const NEW_LEADER_RETRY_MS: u32 = 5;
/// The retry delay after a failed read from the disk.
pub(super) const DISK_RETRY_MS: u32 = 500;

pub(super) fn overloaded(what: impl Display) -> Error {
    error(ErrorKind::Overloaded, what).retry_after(RETRY_AFTER_MS)
}

pub(super) fn unknown_outcome(reason: impl Display) -> Error {
    error(ErrorKind::UnknownOutcome, format_args!("the write may or may not have been committed: {reason}"))
}
