//! The client's connections, so that a forked child can close its copies of them.

use std::{collections::HashMap, mem::MaybeUninit, os::fd::RawFd};

use antidote::Mutex;
use pyo3::prelude::*;

use crate::process::Process;

/// The inode of each descriptor that has been a connection. An entry is stale once the descriptor has another inode.
#[derive(Default)]
pub struct Sockets(Mutex<HashMap<RawFd, libc::ino_t>>);

/// Records a new connection.
pub fn record(descriptor: RawFd) {
    let mut status = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: `status` is large enough for `fstat`, and is read only if `fstat` has filled it.
    let inode = unsafe { (libc::fstat(descriptor, status.as_mut_ptr()) == 0).then(|| status.assume_init().st_ino) };
    let mut sockets = Process::current().sockets.0.lock();
    sockets.extend(inode.map(|inode| (descriptor, inode)));
}

#[pyfunction]
pub fn sockets() -> HashMap<RawFd, libc::ino_t> {
    let recorded = |process: &Process| process.sockets.0.lock().clone();
    Process::started().map(recorded).unwrap_or_default()
}
