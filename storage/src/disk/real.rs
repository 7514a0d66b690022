//! The disk implementation for the real file system.
//!
//! Batches are written with O_DIRECT where supported, and read through mmap. The kernel invalidates cached pages before
//! and after a direct write, so a mapping shows every completed write. This holds only if no page in the range is
//! dirty, which [`BlockFile::write`] requires.

use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use antidote::Mutex;
use bytes::Bytes;
use rustix::fs::{FlockOperation, flock, statvfs};

use super::blocks::{self, READ_SIZE_MAX, ReadBuffer};
use super::descriptors::{CachedFile, Charge, Descriptor, Descriptors};
use super::limits::ProcessLimits;
use super::mount::{flushes_only_dirty_inodes, sync_data};
use super::platform::{is_ext4, open_direct, populate};
use super::reclaim::{self, Reclaimer};
use super::{BLOCK_SIZE, BlockFile, Disk, DiskSpace, File};
use arqon_proto::planted::{self, Bug};

/// Slices that one pwritev takes.
const SLICE_COUNT_MAX: usize = 512;

/// A directory of the file system.
pub struct RealDisk {
    root: PathBuf,
    read_only: bool,
    direct: bool,
    /// The lock file. Also used for disk flushes, because it always exists and has no data.
    lock: Mutex<Option<Arc<fs::File>>>,
    descriptors: Arc<Descriptors>,
    reclaimer: Arc<Reclaimer>,
}

impl RealDisk {
    /// Opens the directory `root`, creating it if necessary. Syncs its parent, because losing the directory entry
    /// would lose everything inside.
    ///
    /// # Errors
    /// The directory cannot be created, or its parent cannot be synced.
    pub fn create(root: &Path) -> io::Result<Self> {
        let missing = root.ancestors().take_while(|folder| !folder.as_os_str().is_empty() && !folder.exists());
        let missing: Vec<&Path> = missing.collect();
        fs::create_dir_all(root)?;
        for folder in &missing {
            sync_parent(folder)?;
        }
        // An earlier process may have created it and died before syncing. If we may not read the parent, the
        // directory's creator is responsible for the sync.
        match sync_parent(root) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
            Ok(()) | Err(_) => {}
        }
        Ok(Self { read_only: false, direct: true, ..Self::read_only(root) })
    }

    /// Opens the directory `root` read-only.
    #[must_use]
    pub fn read_only(root: &Path) -> Self {
        let descriptors = Descriptors::new(ProcessLimits::NONE);
        let reclaimer = Reclaimer::new(ProcessLimits::NONE.file_count);
        Self { root: root.to_owned(), read_only: true, direct: false, lock: Mutex::new(None), descriptors, reclaimer }
    }

    /// Enables or disables direct I/O for batch writes. Enabled by default.
    #[must_use]
    pub fn with_direct_writes(self, direct: bool) -> Self {
        Self { direct, ..self }
    }

    /// Keeps open files and mappings within `limits`. Without this call there is no limit.
    #[must_use]
    pub fn with_limits(self, limits: ProcessLimits) -> Self {
        Self { descriptors: Descriptors::new(limits), reclaimer: Reclaimer::new(limits.file_count), ..self }
    }

    fn file(&self, path: PathBuf, options: &fs::OpenOptions) -> io::Result<Arc<dyn File>> {
        let file = self.descriptors.open(path, options, !self.read_only)?;
        let map = OnceLock::new();
        let size_seen = AtomicU64::new(0);
        let may_be_direct = AtomicBool::new(self.direct);
        let user = Arc::default();
        Ok(Arc::new(RealFile { file, may_be_direct, map, user, size_seen }))
    }

    fn locked(&self) -> Option<Arc<fs::File>> {
        self.lock.lock().clone()
    }

    /// Whether one fdatasync of the lock file flushes `file` too: see ADR 4.
    fn flushed_with_lock(&self, file: &fs::File) -> io::Result<bool> {
        let Some(lock) = self.locked() else { return Ok(false) };
        let same_disk = lock.metadata()?.dev() == file.metadata()?.dev();
        Ok(same_disk && is_ext4(file)?)
    }

    fn change(&self, path: &str) -> io::Result<PathBuf> {
        if self.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(self.root.join(path))
    }
}

impl Disk for RealDisk {
    fn name(&self) -> String {
        self.root.display().to_string()
    }

    fn lock(&self, path: &str) -> io::Result<()> {
        let file = fs::File::options().create(true).truncate(false).write(true).open(self.change(path)?)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        *self.lock.lock() = Some(Arc::new(file));
        Ok(())
    }

    fn unlock(&self) {
        if let Some(file) = self.lock.lock().take() {
            // Unlock explicitly, or another reference to the file would keep the lock. Cannot fail on an open file.
            let _ = flock(&*file, FlockOperation::Unlock);
        }
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.file(self.root.join(path), fs::File::options().read(true).write(!self.read_only))
    }

    fn open_blocks(&self, path: &str) -> io::Result<Arc<dyn BlockFile>> {
        let path = self.change(path)?;
        if self.direct
            && let Some(file) = open_direct(&path, true)
        {
            let flushed_with_disk = self.flushed_with_lock(&file)?;
            return Ok(Arc::new(RealBlockFile { open: self.descriptors.count(file), flushed_with_disk }));
        }
        let file = fs::File::options().read(true).write(true).open(path)?;
        Ok(Arc::new(RealBlockFile { open: self.descriptors.count(file), flushed_with_disk: false }))
    }

    fn flush(&self) -> io::Result<()> {
        if planted::has(Bug::NoSharedFlush) {
            return Ok(());
        }
        let lock = self.locked().ok_or(io::ErrorKind::Unsupported)?;
        sync_data(&lock)
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.file(self.change(path)?, fs::File::options().read(true).write(true).create(true).truncate(true))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.descriptors.rename(&self.change(from)?, self.change(to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.change(path)?;
        let is_large = fs::symlink_metadata(&path).is_ok_and(|file| file.is_file() && file.len() > reclaim::STEP_SIZE);
        let kept_open = is_large.then(|| fs::File::options().write(true).open(&path).ok()).flatten();
        self.descriptors.remove(&path)?;
        if let Some(file) = kept_open {
            self.reclaimer.add(self.descriptors.count(file));
        }
        Ok(())
    }

    fn free_removed(&self) -> bool {
        self.reclaimer.finish()
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        fs::create_dir_all(self.change(path)?)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        fs::remove_dir(self.change(path)?)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        if planted::has(Bug::NoDirectorySync) {
            return Ok(());
        }
        fs::File::open(self.root.join(path))?.sync_all()
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let status = statvfs(&self.root)?;
        let size = |block_count: u64| block_count.saturating_mul(status.f_frsize);
        Ok(DiskSpace { free_size: size(status.f_bavail), total_size: size(status.f_blocks) })
    }

    fn descriptors(&self) -> Option<Arc<Descriptors>> {
        Some(Arc::clone(&self.descriptors))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.root.join(path))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }
}

fn sync_parent(folder: &Path) -> io::Result<()> {
    match folder.parent() {
        Some(parent) if parent.as_os_str().is_empty() => fs::File::open(".")?.sync_all(),
        Some(parent) => fs::File::open(parent)?.sync_all(),
        // The file system root has no parent to sync.
        None => Ok(()),
    }
}

fn read_at(file: &fs::File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], at + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

fn write_at(file: &fs::File, pieces: &[Bytes], mut at: u64) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    let mut rest = &mut slices[..];
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        let count = rest.len().min(SLICE_COUNT_MAX);
        let written = match rustix::io::pwritev(file, &rest[..count], at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => written,
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        };
        at += written as u64;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

struct RealFile {
    file: Arc<CachedFile>,
    /// Cleared if the file system rejects direct I/O reads.
    may_be_direct: AtomicBool,
    /// Maps the file's whole capacity. Every view counts as a user of the file.
    map: OnceLock<Map>,
    user: Arc<()>,
    /// The last observed size: a lower bound, since the file never shrinks.
    size_seen: AtomicU64,
}

impl RealFile {
    fn direct(&self) -> io::Result<Option<Arc<Descriptor>>> {
        if !self.may_be_direct.load(Ordering::Relaxed) {
            return Ok(None);
        }
        // Reopen by descriptor, since the path may now name another file.
        let open = |file: &fs::File| open_direct(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), false);
        let direct = self.file.direct(open)?;
        self.may_be_direct.store(direct.is_some(), Ordering::Relaxed);
        Ok(direct)
    }

    /// `None` when the process cannot afford another mapping.
    fn map(&self, capacity: u64) -> io::Result<Option<&Map>> {
        if let Some(map) = self.map.get() {
            return Ok(Some(map));
        }
        let Some(charges) = self.file.descriptors.reserve_map(capacity) else { return Ok(None) };
        let open = self.file.get()?;
        let size = usize::try_from(capacity).map_err(io::Error::other)?;
        // SAFETY: a mapped file is not shrunk, and `view` returns only ranges that are inside the file at that time. Such
        // a range is never written again (the contract of `view`: batches are written once, and a truncation continues
        // in a new file), so the memory behind a shared slice does not change. A file is recycled only when no such
        // slice is left (see `users`), and then gets a new mapping. Memory past the end of the file is never read.
        // The one later write is the `Eraser`'s, which `Views` allows only while no slice of that range exists.
        // Another process that shrinks or rewrites a locked data directory is outside this guarantee.
        let pages = match unsafe { memmap2::MmapOptions::new().len(size).map(&open.file) } {
            Ok(map) => Arc::new(map),
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => return Ok(None),
            Err(error) => return Err(error),
        };
        let owner = Pages { map: Arc::clone(&pages), _user: Arc::clone(&self.user), _charges: charges };
        Ok(Some(self.map.get_or_init(|| Map { bytes: Bytes::from_owner(owner), pages })))
    }
}

/// A file's memory mapping, and a `Bytes` view of it.
struct Map {
    pages: Arc<memmap2::Mmap>,
    bytes: Bytes,
}

/// Counts as a user of the file until the last slice of it is gone.
struct Pages {
    map: Arc<memmap2::Mmap>,
    _user: Arc<()>,
    _charges: [Charge; 2],
}

impl AsRef<[u8]> for Pages {
    fn as_ref(&self) -> &[u8] {
        &self.map
    }
}

impl File for RealFile {
    fn write_at(&self, pieces: &[Bytes], at: u64) -> io::Result<()> {
        self.file.write(|file| write_at(file, pieces, at))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        read_at(&self.file.get()?.file, buffer, at)
    }

    fn size(&self) -> io::Result<u64> {
        let size = self.file.get()?.file.metadata()?.len();
        self.size_seen.store(size, Ordering::Relaxed);
        Ok(size)
    }

    fn view(&self, at: u64, size: usize, capacity: u64) -> io::Result<Bytes> {
        let end = at + size as u64;
        // An externally truncated file must produce an error, not SIGBUS.
        if end > capacity || end > self.size_seen.load(Ordering::Relaxed) && end > self.size()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let from = usize::try_from(at).map_err(io::Error::other)?;
        // Populate the pages now: touching an unreadable page later would kill the process with SIGBUS.
        if let Some(map) = self.map(capacity)?
            && populate(&map.pages, from, size)
        {
            return Ok(map.bytes.slice(from..from + size));
        }
        // Fall back to a read. It reports the actual error, and works without kernel support or a mapping.
        let mut bytes = vec![0; size];
        if self.read_at(&mut bytes, at)? < size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(bytes.into())
    }

    fn users(&self) -> Weak<()> {
        Arc::downgrade(&self.user)
    }

    fn read_past_cache(&self, at: u64, size: usize) -> io::Result<Option<(u64, Bytes)>> {
        let Some(direct) = self.direct()? else { return Ok(None) };
        let Some(mut buffer) = ReadBuffer::take() else { return Ok(None) };
        let from = blocks::round_down(at);
        let size = size.next_multiple_of(BLOCK_SIZE).min(READ_SIZE_MAX);
        let read = read_once(&direct.file, &mut buffer.bytes_mut()[..size], from)?;
        Ok(Some((from, buffer.into_bytes(read))))
    }
}

/// A single direct read. A read that ends inside a block has reached the end of the file, and a second one from that
/// unaligned position would be rejected.
fn read_once(file: &fs::File, bytes: &mut [u8], at: u64) -> io::Result<usize> {
    loop {
        match file.read_at(bytes, at) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

struct RealBlockFile {
    open: Descriptor,
    flushed_with_disk: bool,
}

impl BlockFile for RealBlockFile {
    fn write(&self, blocks: &[u8], at: u64) -> io::Result<()> {
        self.open.file.write_all_at(blocks, at)
    }

    fn sync(&self) -> io::Result<()> {
        sync_data(&self.open.file)
    }

    fn flushed_with_disk(&self) -> bool {
        self.flushed_with_disk
    }

    fn descriptor(&self) -> Option<RawFd> {
        // The ring would send a plain fdatasync.
        let is_enough = matches!(flushes_only_dirty_inodes(&self.open.file), Ok(false));
        is_enough.then(|| self.open.file.as_raw_fd())
    }
}
