//! A disk wrapper that injects failures and delays, for tests.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use antidote::Mutex;
use bytes::Bytes;
use rustix::io::Errno;

use super::{BlockFile, Disk, DiskSpace, File};

/// The operations that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A write to a file.
    Write,
    /// A sync of a file, or a flush of the disk.
    Sync,
    /// A read or view of a file.
    Read,
    /// A file created, renamed or removed.
    Name,
    /// A sync of a directory.
    SyncDir,
}

#[derive(Default)]
struct Plan {
    counts: [AtomicU64; 5],
    faults: Mutex<Vec<(Operation, u64, io::ErrorKind)>>,
    /// Bytes of files that the device cannot read.
    unreadable: Mutex<Vec<(String, Range<u64>)>>,
    failed_count: AtomicU64,
    delays_ms: [AtomicU64; 5],
    space: Mutex<Option<DiskSpace>>,
}

impl Plan {
    fn check_read(&self, path: &str, at: u64, size: usize) -> io::Result<()> {
        self.check(Operation::Read)?;
        let end = at + size as u64;
        let overlaps = |bytes: &Range<u64>| bytes.start < end && at < bytes.end;
        if self.unreadable.lock().iter().any(|(name, bytes)| name == path && overlaps(bytes)) {
            self.failed_count.fetch_add(1, Ordering::SeqCst);
            return Err(Errno::IO.into());
        }
        Ok(())
    }

    fn check(&self, operation: Operation) -> io::Result<()> {
        let delay_ms = self.delays_ms[operation as usize].load(Ordering::SeqCst);
        if delay_ms > 0 {
            #[expect(clippy::disallowed_methods, reason = "only tests with threads inject delays")]
            std::thread::sleep(Duration::from_millis(delay_ms));
        }
        let count = self.counts[operation as usize].fetch_add(1, Ordering::SeqCst);
        let faults = self.faults.lock();
        match faults.iter().find(|(kind, at, _)| *kind == operation && count >= *at) {
            Some((.., error)) => {
                self.failed_count.fetch_add(1, Ordering::SeqCst);
                Err(io::Error::new(*error, format!("injected failure of {operation:?} {count}")))
            }
            None => Ok(()),
        }
    }
}

/// Forwards to another disk, except for operations configured to fail.
#[derive(Clone)]
pub struct FaultyDisk {
    disk: Arc<dyn Disk>,
    plan: Arc<Plan>,
}

impl FaultyDisk {
    /// Wraps `disk`; nothing fails yet.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, plan: Arc::default() }
    }

    /// Makes operations of this kind fail after `skip` more successes. Replaces earlier injected failures.
    pub fn fail(&self, operation: Operation, skip: u64, error: io::ErrorKind) {
        self.heal();
        self.add_failure(operation, skip, error);
    }

    /// Like [`FaultyDisk::fail`], but keeps earlier injected failures.
    pub fn add_failure(&self, operation: Operation, skip: u64, error: io::ErrorKind) {
        let now = self.plan.counts[operation as usize].load(Ordering::SeqCst);
        self.plan.faults.lock().push((operation, now + skip, error));
    }

    /// Simulates a bad sector: reads of this range fail with EIO until the file is replaced.
    pub fn make_unreadable(&self, path: &str, bytes: Range<u64>) {
        self.plan.unreadable.lock().push((path.to_owned(), bytes));
    }

    /// Clears all injected failures except bad sectors.
    pub fn heal(&self) {
        self.plan.faults.lock().clear();
    }

    /// From now on each operation of this kind takes this much longer, in ms.
    pub fn delay(&self, operation: Operation, delay_ms: u64) {
        self.plan.delays_ms[operation as usize].store(delay_ms, Ordering::SeqCst);
    }

    /// Overrides the reported space; `None` restores the real value. Writes are unaffected.
    pub fn set_space(&self, space: Option<DiskSpace>) {
        *self.plan.space.lock() = space;
    }

    /// Number of injected failures so far. Lets a test assert that a fault occurred.
    #[must_use]
    pub fn failed_count(&self) -> u64 {
        self.plan.failed_count.load(Ordering::SeqCst)
    }

    fn wrap(&self, path: &str, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(FaultyFile { file, path: path.to_owned(), plan: Arc::clone(&self.plan) })
    }
}

impl Disk for FaultyDisk {
    fn name(&self) -> String {
        self.disk.name()
    }

    fn lock(&self, path: &str) -> io::Result<()> {
        self.disk.lock(path)
    }

    fn unlock(&self) {
        self.disk.unlock();
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(path, self.disk.open(path)?))
    }

    fn open_blocks(&self, path: &str) -> io::Result<Arc<dyn BlockFile>> {
        Ok(Arc::new(FaultyBlockFile { file: self.disk.open_blocks(path)?, plan: Arc::clone(&self.plan) }))
    }

    fn flush(&self) -> io::Result<()> {
        self.plan.check(Operation::Sync)?;
        self.disk.flush()
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.plan.check(Operation::Name)?;
        Ok(self.wrap(path, self.disk.create(path)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.plan.check(Operation::Name)?;
        self.disk.rename(from, to)?;
        self.plan.unreadable.lock().retain(|(path, _)| path != to);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.plan.check(Operation::Name)?;
        self.disk.remove(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.plan.check(Operation::Name)?;
        self.disk.create_dir(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.plan.check(Operation::Name)?;
        self.disk.remove_dir(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.plan.check(Operation::SyncDir)?;
        self.disk.sync_dir(path)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let overridden = *self.plan.space.lock();
        overridden.map_or_else(|| self.disk.space(), Ok)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }
}

struct FaultyFile {
    /// The path it was opened with.
    path: String,
    file: Arc<dyn File>,
    plan: Arc<Plan>,
}

impl File for FaultyFile {
    fn write_at(&self, pieces: &[Bytes], at: u64) -> io::Result<()> {
        self.plan.check(Operation::Write)?;
        self.file.write_at(pieces, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.plan.check(Operation::Sync)?;
        self.file.sync()
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        self.plan.check_read(&self.path, at, buffer.len())?;
        self.file.read_at(buffer, at)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn view(&self, at: u64, size: usize, capacity: u64) -> io::Result<Bytes> {
        self.plan.check_read(&self.path, at, size)?;
        self.file.view(at, size, capacity)
    }

    fn users(&self) -> Weak<()> {
        self.file.users()
    }

    fn read_past_cache(&self, at: u64, size: usize) -> io::Result<Option<(u64, Bytes)>> {
        self.plan.check_read(&self.path, at, size)?;
        self.file.read_past_cache(at, size)
    }
}

struct FaultyBlockFile {
    file: Arc<dyn BlockFile>,
    plan: Arc<Plan>,
}

impl BlockFile for FaultyBlockFile {
    fn write(&self, blocks: &[u8], at: u64) -> io::Result<()> {
        self.plan.check(Operation::Write)?;
        self.file.write(blocks, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.plan.check(Operation::Sync)?;
        self.file.sync()
    }

    fn flushed_with_disk(&self) -> bool {
        self.file.flushed_with_disk()
    }
}
