//! Recycles purged segment files, so that a log in steady state needs neither zero-fill nor block allocation.
//!
//! ```text
//!   purge: unused, uncut, full size ─────> DIR/pool/N.spare ──> new segment of the same owner
//!             │ otherwise                      │ pool full, low space, too old, next start
//!             └──> removed                     └──> removed
//! ```
//!
//! Stale data in a recycled file is never mistaken for entries: see ADR 13.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use antidote::Mutex;
use arqon_proto::{GroupId, ReplicaId};

use crate::disk::{Disk, join};
use crate::layout::POOL_DIR;
use crate::metrics::Metrics;

const SUFFIX: &str = ".spare";
/// A spare file holds purged data, so it is removed if no log needs it within this time.
const AGE_MAX: Duration = Duration::from_secs(4 * 60);

/// The owner of the data in a file. A file is reused only by logs with the same owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// One log.
    Log(GroupId, ReplicaId),
    /// All logs that were given this name with `Log::set_owner`.
    Named(Arc<str>),
}

/// A file that may become a segment.
#[derive(Debug)]
pub(crate) struct Spare {
    /// Path below the data directory.
    pub path: String,
    /// Blocks up to here are allocated and were written; in bytes.
    pub durable_end: u64,
    /// Of the segment that it was, and of those that it may become.
    capacity: u64,
    owner: Owner,
    added_at: Instant,
}

#[derive(Default)]
struct Files {
    /// Oldest first.
    spares: VecDeque<Spare>,
    size: u64,
    next_number: u64,
}

/// The spare files of one data directory.
pub(crate) struct FilePool {
    files: Mutex<Files>,
    metrics: Arc<Metrics>,
    size_max: u64,
}

impl FilePool {
    pub fn new(metrics: Arc<Metrics>, size_max: u64) -> Self {
        Self { files: Mutex::default(), metrics, size_max }
    }

    fn note_size(&self, files: &Files) {
        self.metrics.pool_size.store(files.size, Ordering::Relaxed);
    }

    /// Whether the pool accepts the file of a segment of `capacity` bytes.
    pub fn takes(&self, capacity: u64) -> bool {
        capacity <= self.size_max
    }

    /// A path that is unique within this run.
    pub fn next_path(&self) -> String {
        let mut files = self.files.lock();
        files.next_number += 1;
        join(POOL_DIR, &format!("{}{SUFFIX}", files.next_number))
    }

    /// Adds a file that has been durably renamed into the pool. Returns the oldest files, for the caller to remove,
    /// if the pool is over its limit.
    pub fn put(&self, path: String, durable_end: u64, capacity: u64, owner: Owner) -> Vec<Spare> {
        let mut files = self.files.lock();
        files.size += durable_end;
        files.spares.push_back(Spare { path, durable_end, capacity, owner, added_at: Instant::now() });
        let mut evicted = Vec::new();
        while files.size > self.size_max
            && let Some(oldest) = files.spares.pop_front()
        {
            files.size -= oldest.durable_end;
            evicted.push(oldest);
        }
        self.note_size(&files);
        evicted
    }

    /// A file for a segment of `capacity` bytes of `owner`.
    pub fn take(&self, owner: &Owner, capacity: u64) -> Option<Spare> {
        let mut files = self.files.lock();
        let newest = files.spares.iter().rposition(|spare| spare.owner == *owner && spare.capacity == capacity)?;
        let spare = files.spares.remove(newest)?;
        files.size -= spare.durable_end;
        self.note_size(&files);
        Some(spare)
    }

    /// Removes the files of `owner`, or all files. Returns whether there were any.
    pub fn clear(&self, disk: &dyn Disk, owner: Option<&Owner>) -> bool {
        self.evict(disk, |spare| owner.is_none_or(|owner| spare.owner == *owner))
    }

    /// Removes the files that are too old at `now`.
    pub fn expire(&self, disk: &dyn Disk, now: Instant) {
        self.evict(disk, |spare| now >= spare.added_at + AGE_MAX);
    }

    fn evict(&self, disk: &dyn Disk, is_evicted: impl Fn(&Spare) -> bool) -> bool {
        let evicted: Vec<Spare> = {
            let mut files = self.files.lock();
            let (evicted, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut files.spares).into_iter().partition(is_evicted);
            files.spares = kept.into();
            files.size = files.spares.iter().map(|spare| spare.durable_end).sum();
            self.note_size(&files);
            evicted
        };
        remove(disk, &evicted);
        !evicted.is_empty()
    }
}

/// Removes files that left the pool. What cannot be removed stays until the next start.
pub(crate) fn remove(disk: &dyn Disk, spares: &[Spare]) {
    for spare in spares {
        if let Err(error) = disk.remove(&spare.path) {
            tracing::warn!("{} cannot be removed: {error}", join(&disk.name(), &spare.path));
        }
    }
}

/// Creates the pool directory and removes files from an earlier run, since their owner and the durability of their
/// blocks are unknown.
pub(crate) fn prepare(disk: &dyn Disk) -> io::Result<()> {
    disk.create_dir(POOL_DIR)?;
    for name in disk.list(POOL_DIR)?.iter().filter(|name| name.ends_with(SUFFIX)) {
        disk.remove(&join(POOL_DIR, name))?;
    }
    disk.sync_dir(POOL_DIR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    fn named(name: &str) -> Owner {
        Owner::Named(name.into())
    }

    #[test]
    fn files_are_reused_only_by_their_owner_and_the_oldest_are_evicted() {
        let metrics = Arc::<Metrics>::default();
        let pool = FilePool::new(Arc::clone(&metrics), 2 * SIZE);
        let [first, second, third] = [0; 3].map(|_| pool.next_path());
        assert!(pool.put(first.clone(), SIZE, SIZE, named("alpha")).is_empty());
        assert!(pool.put(second.clone(), SIZE, SIZE, named("beta")).is_empty());
        let log = Owner::Log(GroupId(1), ReplicaId(1));
        assert!(pool.take(&log, SIZE).is_none() && pool.take(&named("gamma"), SIZE).is_none());
        assert!(pool.take(&named("alpha"), SIZE / 2).is_none(), "a smaller segment would waste it");
        let evicted = pool.put(third.clone(), SIZE, SIZE, named("beta"));
        assert_eq!(evicted.iter().map(|spare| &spare.path).collect::<Vec<_>>(), [&first]);
        assert_eq!(metrics.pool_size.load(Ordering::Relaxed), 2 * SIZE);
        assert_eq!(pool.take(&named("beta"), SIZE).map(|spare| spare.path), Some(third));
        assert_eq!(pool.take(&named("beta"), SIZE).map(|spare| spare.path), Some(second));
        assert!(pool.take(&named("beta"), SIZE).is_none());
        assert_eq!(metrics.pool_size.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn unused_files_are_removed_after_a_while() {
        let pool = FilePool::new(Arc::default(), SIZE);
        let disk = crate::MemoryDisk::new();
        let path = pool.next_path();
        let before = Instant::now();
        prepare(&disk).unwrap();
        disk.create(&path).unwrap();
        pool.put(path, SIZE, SIZE, named("alpha"));
        for (now, count) in [(before, 1), (Instant::now() + AGE_MAX, 0)] {
            pool.expire(&disk, now);
            assert_eq!(disk.list(POOL_DIR).unwrap().len(), count);
        }
    }

    #[test]
    fn zero_size_pool_accepts_nothing() {
        assert!(!FilePool::new(Arc::default(), 0).takes(SIZE));
    }
}
