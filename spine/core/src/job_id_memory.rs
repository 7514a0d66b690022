//! The memory that the job ids of all replicas take on a node.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// Job ids may take one part in this many of the node's memory. A checkpoint copies those of one partition.
const MEMORY_DIVISOR: u64 = 4;
/// Assumed where the system does not report its memory.
const ASSUMED_MEMORY_SIZE: u64 = 8 << 30;

/// A node's total. Leaders refuse new ids of callers while one of their replicas is on a node that is full.
#[derive(Debug)]
pub struct JobIdMemory {
    size: AtomicU64,
    size_max: u64,
}

impl JobIdMemory {
    /// For a node with `memory_size` bytes.
    pub fn new(memory_size: Option<u64>) -> Self {
        Self { size: AtomicU64::new(0), size_max: memory_size.unwrap_or(ASSUMED_MEMORY_SIZE) / MEMORY_DIVISOR }
    }

    /// In bytes.
    pub fn size(&self) -> u64 {
        self.size.load(Relaxed)
    }

    /// In bytes.
    pub fn size_max(&self) -> u64 {
        self.size_max
    }

    pub fn is_full(&self) -> bool {
        self.size() >= self.size_max
    }
}

/// One replica's part of the total, until it is dropped.
#[derive(Debug)]
pub(crate) struct JobIdShare {
    node: Arc<JobIdMemory>,
    size: AtomicU64,
}

impl JobIdShare {
    pub(crate) fn new(node: Arc<JobIdMemory>) -> Self {
        Self { node, size: AtomicU64::new(0) }
    }

    pub(crate) fn set(&self, size: u64) {
        let before = self.size.swap(size, Relaxed);
        if size != before {
            self.node.size.fetch_add(size.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for JobIdShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_follows_the_open_replicas() {
        let node = Arc::new(JobIdMemory::new(Some(400)));
        let [one, other] = [(); 2].map(|()| JobIdShare::new(node.clone()));
        one.set(70);
        other.set(30);
        assert!(node.is_full());
        one.set(60);
        drop(other);
        assert_eq!((node.size(), node.is_full()), (60, false));
    }
}
