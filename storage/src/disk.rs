//! The disk abstraction used by the log.
//!
//! Paths are relative to the data directory and use `/` as the separator. Any thread may call any operation.
//! File contents are durable after [`File::sync`], and directory entries after [`Disk::sync_dir`]. Block writes are
//! also durable after [`Disk::flush`] if [`BlockFile::flushed_with_disk`] is true.

pub(crate) mod blocks;
pub(crate) mod descriptors;
pub(crate) mod faulty;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod memory_limit;
pub(crate) mod mount;
mod platform;
pub(crate) mod real;
mod reclaim;
#[cfg(target_os = "linux")]
pub(crate) mod ring;

use std::io;
use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::{Arc, Weak};

use arqon_proto::planted;
use bytes::Bytes;
use rustix::io::Errno;

#[cfg(not(target_os = "linux"))]
pub(crate) use self::platform::ring;
pub use crate::layout::BLOCK_SIZE;

/// Sizes of the file system of a data directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Available space.
    pub free_size: u64,
    /// Total capacity.
    pub total_size: u64,
}

impl DiskSpace {
    /// A disk that never fills.
    pub const UNLIMITED: Self = Self { free_size: u64::MAX, total_size: u64::MAX };
}

/// One data directory.
pub trait Disk: Send + Sync + 'static {
    /// The name used in error messages, usually a path.
    fn name(&self) -> String;

    /// Locks the directory until this handle is dropped or [`Disk::unlock`] is called.
    ///
    /// # Errors
    /// `WouldBlock` if another handle holds the lock.
    fn lock(&self, path: &str) -> io::Result<()>;

    /// Releases the lock. No further changes are made through this handle.
    fn unlock(&self);

    /// Opens a file that exists, for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or a failure of the disk.
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>>;

    /// Creates a file, or empties the one that is there.
    ///
    /// # Errors
    /// A failure of the disk.
    fn create(&self, path: &str) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for whole-block writes, with direct I/O if supported.
    ///
    /// # Errors
    /// `NotFound`, or a failure of the disk.
    fn open_blocks(&self, path: &str) -> io::Result<Arc<dyn BlockFile>> {
        Ok(Arc::new(Buffered(self.open(path)?)))
    }

    /// Makes [`BlockFile::write`] overwrites of durable data durable, in every file that is
    /// [flushed with the disk](BlockFile::flushed_with_disk). Covers only writes that completed before the call.
    ///
    /// # Errors
    /// `Unsupported`, or a failure of the disk, which must not be retried.
    fn flush(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Renames a file or directory, replacing any file with the new name. When a file moves between directories, each
    /// directory must be synced for its side of the rename to be durable.
    ///
    /// # Errors
    /// A failure of the disk.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Its space may become free later: see [`Disk::free_removed`].
    ///
    /// # Errors
    /// `NotFound`, or a failure of the disk.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Frees the space of removed files now, even if that delays writes. Returns whether there was any.
    fn free_removed(&self) -> bool {
        false
    }

    /// Creates a directory unless it exists.
    ///
    /// # Errors
    /// A failure of the disk.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// A failure of the disk.
    fn remove_dir(&self, path: &str) -> io::Result<()>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// A failure of the disk.
    fn sync_dir(&self, path: &str) -> io::Result<()>;

    /// Free and total space available to this process; [`DiskSpace::UNLIMITED`] for a disk without a limit.
    ///
    /// # Errors
    /// A failure of the disk.
    fn space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace::UNLIMITED)
    }

    /// File descriptor accounting, for a disk that is subject to process limits.
    fn descriptors(&self) -> Option<Arc<descriptors::Descriptors>> {
        None
    }

    /// The names in a directory, sorted.
    ///
    /// # Errors
    /// `NotFound`, or a failure of the disk.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;
}

/// One open file.
pub trait File: Send + Sync {
    /// Writes all `pieces` one after the other from byte `at`; the file grows as needed.
    ///
    /// # Errors
    /// A failure of the disk; an unknown part may have been written.
    fn write_at(&self, pieces: &[Bytes], at: u64) -> io::Result<()>;

    /// Makes all bytes written so far, and the size, durable (fdatasync).
    ///
    /// # Errors
    /// A failure of the disk. Never retry: the kernel may have dropped the dirty pages and report success the second
    /// time.
    fn sync(&self) -> io::Result<()>;

    /// Reads into `buffer` from byte `at`, stopping at the end of the file. Returns the number of bytes read.
    ///
    /// # Errors
    /// A failure of the disk.
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize>;

    /// Size in bytes.
    ///
    /// # Errors
    /// A failure of the disk.
    fn size(&self) -> io::Result<u64>;

    /// Returns `size` bytes at `at`, zero-copy if possible. `capacity` is the file's maximum size. The range must not
    /// be written again while the bytes are in use.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is shorter, or a failure of the disk.
    fn view(&self, at: u64, size: usize, capacity: u64) -> io::Result<Bytes>;

    /// A token that stays alive as long as this handle or any zero-copy [`view`](Self::view) does.
    fn users(&self) -> Weak<()>;

    /// Reads at most `size` bytes around byte `at` in one direct I/O read. Returns their start position and the
    /// bytes, or `None` if direct I/O is unsupported or no buffer is free.
    ///
    /// # Errors
    /// A failure of the disk.
    fn read_past_cache(&self, _at: u64, _size: usize) -> io::Result<Option<(u64, Bytes)>> {
        Ok(None)
    }
}

/// An open file that is written in whole blocks of [`BLOCK_SIZE`].
pub trait BlockFile: Send + Sync {
    /// Writes `blocks` from byte `at`; the file grows as needed. `at`, the size and the address
    /// of `blocks` are multiples of [`BLOCK_SIZE`]. No [`File::write_at`] that touches the same
    /// blocks may be unsynced: a dirty page would hide these bytes from readers or overwrite them.
    ///
    /// # Errors
    /// A failure of the disk; an unknown part may have been written.
    fn write(&self, blocks: &[u8], at: u64) -> io::Result<()>;

    /// As [`File::sync`], for everything written to the file through any handle.
    ///
    /// # Errors
    /// As [`File::sync`].
    fn sync(&self) -> io::Result<()>;

    /// Whether [`Disk::flush`] makes overwrites of durable data in this file durable. All other writes need a sync of
    /// the file.
    fn flushed_with_disk(&self) -> bool {
        false
    }

    /// The descriptor, where io_uring may use it.
    fn descriptor(&self) -> Option<RawFd> {
        None
    }
}

/// Implements block writes with ordinary buffered writes.
struct Buffered(Arc<dyn File>);

impl BlockFile for Buffered {
    fn write(&self, blocks: &[u8], at: u64) -> io::Result<()> {
        self.0.write_at(&[Bytes::copy_from_slice(blocks)], at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

/// Whether a read error is a persistent media error. Such data is treated like data that fails its checksum.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    const ERRORS: [Errno; 4] = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG];
    error.raw_os_error().is_some_and(|code| ERRORS.iter().any(|errno| errno.raw_os_error() == code))
}

/// Like [`File::read_at`], but returns zeroes for unreadable ranges for which `is_unneeded` is true.
///
/// # Errors
/// A failure of the disk, or a needed range is unreadable.
pub(crate) fn read_around(
    file: &dyn File,
    buffer: &mut [u8],
    at: u64,
    mut is_unneeded: impl FnMut(Range<u64>) -> bool,
) -> io::Result<usize> {
    match file.read_at(buffer, at) {
        Err(error) if is_unreadable(&error) => {}
        read => return read,
    }
    let readable_size = usize::try_from(file.size()?.saturating_sub(at)).unwrap_or(usize::MAX).min(buffer.len());
    let mut from = 0;
    while from < readable_size {
        let begin = at + from as u64;
        let block_end = blocks::round_down(begin) + BLOCK_SIZE as u64;
        let to = usize::try_from(block_end - at).unwrap_or(usize::MAX).min(readable_size);
        match file.read_at(&mut buffer[from..to], begin) {
            Err(error) if is_unreadable(&error) && is_unneeded(begin..at + to as u64) => buffer[from..to].fill(0),
            read => drop(read?),
        }
        from = to;
    }
    Ok(readable_size)
}

/// Joins a directory and a name.
pub(crate) fn join(dir: &str, name: &str) -> String {
    format!("{dir}/{name}")
}

/// Atomically replaces a small file. Durable on return. `points` names two crash points: after the temporary file is
/// synced, and after the rename but before the directory is synced.
pub(crate) fn replace(disk: &dyn Disk, dir: &str, name: &str, bytes: Vec<u8>, points: CrashPoints) -> io::Result<()> {
    let path = join(dir, name);
    let temporary = join(dir, &format!("{name}.tmp"));
    let file = disk.create(&temporary)?;
    file.write_at(&[Bytes::from(bytes)], 0)?;
    file.sync()?;
    planted::crash_point(points[0]);
    disk.rename(&temporary, &path)?;
    planted::crash_point(points[1]);
    disk.sync_dir(dir)
}

/// Crash points of [`replace`].
pub(crate) type CrashPoints = [&'static str; 2];
pub(crate) const MANIFEST_POINTS: CrashPoints = ["manifest-written", "manifest-named"];
pub(crate) const VOTE_POINTS: CrashPoints = ["vote-written", "vote-named"];
pub(crate) const CHECKPOINT_POINTS: CrashPoints = ["checkpoint-written", "checkpoint-named"];
/// Crash points for top-level files of the data directory.
pub(crate) const STORE_POINTS: CrashPoints = ["node-file-written", "node-file-named"];

/// Reads a small file, of at most `size_max` bytes.
pub(crate) fn read_all(disk: &dyn Disk, path: &str, size_max: usize) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let size = usize::try_from(file.size()?).unwrap_or(usize::MAX);
    if size > size_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{path} is {size} bytes, the limit is {size_max}"),
        ));
    }
    let mut bytes = vec![0; size];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}
