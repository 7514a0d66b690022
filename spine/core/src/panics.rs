//! Turns a panic during a request into an error for that request.
//!
//! Code that finds a partition's state poisoned unwinds instead of reading it. Every call into a partition from a session,
//! another partition or a node-wide task goes through here, so that the unwinding ends with that call.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use arqon_raft::panic_message;
use futures_util::FutureExt;

use crate::error::{Error, ErrorKind, error};

/// The result of `request`, or UNKNOWN_OUTCOME if it panics.
pub fn catch_panic<T>(request: impl Future<Output = Result<T, Error>>) -> impl Future<Output = Result<T, Error>> {
    AssertUnwindSafe(request).catch_unwind().map(|caught| caught.unwrap_or_else(|payload| Err(failed(&*payload))))
}

/// As [`catch_panic`], for a request that does not wait.
pub fn catch_panic_sync<T>(request: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(request)).unwrap_or_else(|payload| Err(failed(&*payload)))
}

fn failed(payload: &(dyn Any + Send)) -> Error {
    tracing::error!(panic = panic_message(payload), "a request was aborted by a panic");
    error(ErrorKind::UnknownOutcome, "the request was aborted by an internal error; see the node's log")
}
