//! Per-process state, which a forked child must not use.

use std::{
    mem,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use pyo3::prelude::*;
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
};

use crate::{error, exit::Buffers, gateway::Gateways, log::Log};

/// The fork depth of this process: one more than its parent's.
static GENERATION: AtomicU32 = AtomicU32::new(0);
static FIRST: OnceLock<Process> = OnceLock::new();

/// Runtime threads. They only do I/O, so their number does not depend on the application's load.
const THREAD_COUNT: usize = 2;

/// The threads and queues of one process. A forked child never touches its parent's: the threads do not exist in the
/// child, and any lock may have been held at the fork.
pub struct Process {
    generation: u32,
    pub runtime: Runtime,
    pub log: Log,
    /// The number of producers that Python dropped and that are still flushing.
    pub flushing: watch::Sender<usize>,
    pub buffers: Buffers,
    pub gateways: Gateways,
    #[cfg(unix)]
    pub sockets: crate::sockets::Sockets,
    child: OnceLock<Box<Process>>,
}

impl Process {
    pub fn current() -> &'static Self {
        let generation = GENERATION.load(Ordering::Relaxed);
        let mut slot = FIRST.get_or_init(Self::new);
        while slot.generation != generation {
            slot = slot.child.get_or_init(|| Box::new(Self::new()));
        }
        slot
    }

    /// As [`Process::current`], but `None` if this process has not used the client: no threads are started.
    pub fn started() -> Option<&'static Self> {
        let generation = GENERATION.load(Ordering::Relaxed);
        let mut slot = FIRST.get()?;
        while slot.generation != generation {
            slot = slot.child.get()?;
        }
        Some(slot)
    }

    fn new() -> Self {
        let runtime =
            Builder::new_multi_thread().worker_threads(THREAD_COUNT).thread_name("arqonbus").enable_all().build();
        Self {
            generation: GENERATION.load(Ordering::Relaxed),
            runtime: runtime.expect("the process can start the runtime's threads"),
            log: Log::default(),
            flushing: watch::Sender::new(0),
            buffers: Buffers::default(),
            gateways: Gateways::default(),
            #[cfg(unix)]
            sockets: crate::sockets::Sockets::default(),
            child: OnceLock::new(),
        }
    }
}

/// Called by Python in each forked child, before any other code runs there.
#[pyfunction]
pub fn after_fork() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
    // Otherwise parent and children would generate the same random numbers, and so the same producer and event ids.
    let _reseeded = rand::rng().reseed();
}

/// A value that may be used only in the process that created it. A forked child leaks it instead of dropping it.
pub struct ProcessLocal<T> {
    generation: u32,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub fn new(value: T) -> Self {
        Self { generation: GENERATION.load(Ordering::Relaxed), value: Some(value) }
    }

    fn is_ours(&self) -> bool {
        self.generation == GENERATION.load(Ordering::Relaxed)
    }

    /// `None` in a forked process.
    pub fn ours(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.is_ours())
    }

    /// # Errors
    /// `Forked`.
    pub fn get(&self) -> PyResult<&T> {
        self.ours().ok_or_else(error::forked)
    }

    /// # Errors
    /// `Forked`.
    pub fn take(mut self) -> PyResult<T> {
        match self.is_ours() {
            true => self.value.take().ok_or_else(error::forked),
            false => Err(error::forked()),
        }
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if !self.is_ours() {
            mem::forget(self.value.take());
        }
    }
}
