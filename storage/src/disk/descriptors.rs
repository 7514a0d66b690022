//! Keeps the descriptors and memory mappings of a data directory within the limits of the process.
//!
//! A log holds every segment open, and maps each one that it reads. Below the limits nothing here interferes. Above the
//! descriptor limit, files that were not used recently are closed and reopened on demand (clock replacement). Above
//! the mapping limits, reads copy instead of mapping. The length of a log is therefore bounded by the disk alone.

use std::collections::{HashMap, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use antidote::{Mutex, RwLock};

use super::limits::ProcessLimits;
use super::mount::sync_data;

/// Segments may map a limited address space divided by this.
const ADDRESS_SHARE: u64 = 8;
/// Segments may use `vm.max_map_count` divided by this.
const MAP_COUNT_SHARE: u64 = 2;
/// Entries of dropped files are not swept from tables smaller than this.
const SWEEP_COUNT_MIN: usize = 64;

/// Accounts for the descriptors and mappings of one data directory.
#[derive(Debug)]
pub struct Descriptors {
    limits: ProcessLimits,
    open_count: Arc<AtomicU64>,
    open_count_max: AtomicU64,
    map_count: Arc<AtomicU64>,
    map_size: Arc<AtomicU64>,
    table: Mutex<Table>,
    /// Shared while a path changes and exclusive while a file is reopened, so that recorded paths stay correct.
    renaming: RwLock<()>,
}

#[derive(Debug, Default)]
struct Table {
    /// The open files, in the order in which they are considered for closing.
    clock: VecDeque<Weak<CachedFile>>,
    names: HashMap<PathBuf, Weak<Name>>,
    /// Size of both collections at which dropped files are swept out.
    sweep_at: usize,
}

/// The current path of a file, shared by its handles; `None` once it was removed or replaced.
type Name = Mutex<Option<PathBuf>>;

/// An amount that is part of a total until it is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    total: Arc<AtomicU64>,
    amount: u64,
}

impl Charge {
    /// `None` if the total would exceed `limit`.
    fn within(total: &Arc<AtomicU64>, amount: u64, limit: u64) -> Option<Self> {
        let charge = Self::new(total, amount);
        (total.load(Relaxed) <= limit).then_some(charge)
    }

    fn new(total: &Arc<AtomicU64>, amount: u64) -> Self {
        total.fetch_add(amount, Relaxed);
        Self { total: Arc::clone(total), amount }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.amount, Relaxed);
    }
}

/// An open file that counts against the limit.
#[derive(Debug)]
pub(super) struct Descriptor {
    pub file: fs::File,
    _charge: Charge,
}

impl Descriptors {
    pub(super) fn new(limits: ProcessLimits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            open_count: Arc::default(),
            // Half, until the owner has divided the limit between logs and connections.
            open_count_max: AtomicU64::new(limits.file_count / 2),
            map_count: Arc::default(),
            map_size: Arc::default(),
            table: Mutex::default(),
            renaming: RwLock::new(()),
        })
    }

    /// The limits of the process.
    #[must_use]
    pub fn limits(&self) -> ProcessLimits {
        self.limits
    }

    /// Descriptors that are open now.
    #[must_use]
    pub fn open_count(&self) -> u64 {
        self.open_count.load(Relaxed)
    }

    /// Keeps at most `count` descriptors open. The two through which each log writes are never closed.
    pub fn set_open_count_max(&self, count: u64) {
        self.open_count_max.store(count, Relaxed);
        self.close_surplus();
    }

    /// Counts `file`, and closes others if that exceeds the limit.
    pub(super) fn count(&self, file: fs::File) -> Descriptor {
        let descriptor = Descriptor { file, _charge: Charge::new(&self.open_count, 1) };
        self.close_surplus();
        descriptor
    }

    /// Reserves one mapping of `size` bytes, unless too much is mapped already.
    pub(super) fn reserve_map(&self, size: u64) -> Option<[Charge; 2]> {
        Some([
            Charge::within(&self.map_count, 1, self.limits.map_count / MAP_COUNT_SHARE)?,
            Charge::within(&self.map_size, size, self.limits.address_size / ADDRESS_SHARE)?,
        ])
    }

    /// Opens `path` with `options`. The file may be closed while it is idle, and is then reopened with `is_writable`.
    pub(super) fn open(
        self: &Arc<Self>,
        path: PathBuf,
        options: &fs::OpenOptions,
        is_writable: bool,
    ) -> io::Result<Arc<CachedFile>> {
        let file = options.open(&path)?;
        let name = {
            let mut table = self.table.lock();
            table.names.get(&path).and_then(Weak::upgrade).unwrap_or_else(|| {
                let name = Arc::new(Mutex::new(Some(path.clone())));
                table.names.insert(path, Arc::downgrade(&name));
                name
            })
        };
        let state = FileState { plain: Some(Arc::new(self.count(file))), ..FileState::default() };
        let descriptors = Arc::clone(self);
        let was_used = AtomicBool::new(true);
        let file = Arc::new(CachedFile { descriptors, name, is_writable, was_used, state: Mutex::new(state) });
        self.track(&file);
        Ok(file)
    }

    /// Renames a file or directory. Closed files inside a renamed directory cannot be reopened.
    pub(super) fn rename(&self, from: &Path, to: PathBuf) -> io::Result<()> {
        let _renaming = self.renaming.read();
        fs::rename(from, &to)?;
        let mut table = self.table.lock();
        table.forget(&to);
        if let Some(name) = table.names.remove(from).and_then(|name| name.upgrade()) {
            *name.lock() = Some(to.clone());
            table.names.insert(to, Arc::downgrade(&name));
        }
        Ok(())
    }

    /// Removes a file. Handles that are closed by then, or later, fail with `NotFound`.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        {
            let _renaming = self.renaming.read();
            self.table.lock().forget(path);
        }
        fs::remove_file(path)
    }

    fn track(&self, file: &Arc<CachedFile>) {
        let mut table = self.table.lock();
        table.clock.push_back(Arc::downgrade(file));
        if table.clock.len() + table.names.len() > table.sweep_at {
            table.clock.retain(|file| file.strong_count() > 0);
            table.names.retain(|_, name| name.strong_count() > 0);
            table.sweep_at = SWEEP_COUNT_MIN.max(2 * (table.clock.len() + table.names.len()));
        }
    }

    fn close_surplus(&self) {
        let is_over = || self.open_count() > self.open_count_max.load(Relaxed);
        if !is_over() {
            return;
        }
        // The first round may do no more than clear the marks of recent use.
        let step_count = 2 * self.table.lock().clock.len();
        for _ in (0..step_count).take_while(|_| is_over()) {
            let Some(next) = self.table.lock().clock.pop_front() else { return };
            let Some(file) = next.upgrade() else { continue };
            if file.was_used.swap(false, Relaxed) || !file.close() {
                self.table.lock().clock.push_back(next);
            }
        }
    }
}

impl Table {
    fn forget(&mut self, path: &Path) {
        if let Some(name) = self.names.remove(path).and_then(|name| name.upgrade()) {
            *name.lock() = None;
        }
    }
}

/// A file whose descriptors may be closed while it is idle.
#[derive(Debug)]
pub(super) struct CachedFile {
    pub descriptors: Arc<Descriptors>,
    name: Arc<Name>,
    is_writable: bool,
    was_used: AtomicBool,
    state: Mutex<FileState>,
}

#[derive(Debug, Default)]
struct FileState {
    plain: Option<Arc<Descriptor>>,
    /// For direct I/O reads.
    direct: Option<Arc<Descriptor>>,
    /// Written through `plain` since its last sync began.
    is_dirty: bool,
    /// The sync before closing failed. A new descriptor would not report that, so the next sync does.
    sync_error: Option<io::Error>,
    /// Device and inode, recorded at closing.
    identity: (u64, u64),
}

impl CachedFile {
    /// The descriptor, reopened if necessary. It stays open while the caller holds it.
    pub(super) fn get(self: &Arc<Self>) -> io::Result<Arc<Descriptor>> {
        self.was_used.store(true, Relaxed);
        let identity = {
            let state = self.state.lock();
            if let Some(open) = &state.plain {
                return Ok(Arc::clone(open));
            }
            state.identity
        };
        let reopened = Arc::new(self.descriptors.count(self.reopen(identity)?));
        let mut state = self.state.lock();
        if let Some(open) = &state.plain {
            return Ok(Arc::clone(open));
        }
        state.plain = Some(Arc::clone(&reopened));
        drop(state);
        self.descriptors.track(self);
        Ok(reopened)
    }

    fn reopen(&self, identity: (u64, u64)) -> io::Result<fs::File> {
        let _renaming = self.descriptors.renaming.write();
        let not_found = || io::Error::new(io::ErrorKind::NotFound, "the file was removed or replaced");
        let path = self.name.lock().clone().ok_or_else(not_found)?;
        let file = fs::File::options().read(true).write(self.is_writable).open(path)?;
        if identity_of(&file)? == identity { Ok(file) } else { Err(not_found()) }
    }

    /// A second descriptor that `open` derives from the first. Both are closed together.
    pub(super) fn direct(
        self: &Arc<Self>,
        open: impl FnOnce(&fs::File) -> Option<fs::File>,
    ) -> io::Result<Option<Arc<Descriptor>>> {
        let plain = self.get()?;
        if let Some(direct) = &self.state.lock().direct {
            return Ok(Some(Arc::clone(direct)));
        }
        let Some(file) = open(&plain.file) else { return Ok(None) };
        let direct = Arc::new(self.descriptors.count(file));
        Ok(Some(Arc::clone(self.state.lock().direct.get_or_insert(direct))))
    }

    /// Runs `write` on the descriptor, and remembers that it needs a sync before it is closed.
    pub(super) fn write(self: &Arc<Self>, write: impl FnOnce(&fs::File) -> io::Result<()>) -> io::Result<()> {
        let open = self.get()?;
        let written = write(&open.file);
        self.state.lock().is_dirty = true;
        written
    }

    /// fdatasync.
    pub(super) fn sync(self: &Arc<Self>) -> io::Result<()> {
        let open = self.get()?;
        let earlier = {
            let mut state = self.state.lock();
            state.is_dirty = false;
            state.sync_error.take()
        };
        earlier.map_or_else(|| sync_data(&open.file), Err)
    }

    /// Closes the descriptors unless they are in use. Returns whether they are closed.
    fn close(&self) -> bool {
        let mut state = self.state.lock();
        let Some(open) = &state.plain else { return true };
        if Arc::strong_count(open) > 1 {
            return false;
        }
        let Ok(identity) = identity_of(&open.file) else { return false };
        let failure = if state.is_dirty { sync_data(&open.file).err() } else { None };
        *state = FileState { identity, sync_error: state.sync_error.take().or(failure), ..FileState::default() };
        true
    }
}

fn identity_of(file: &fs::File) -> io::Result<(u64, u64)> {
    file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::disk::{Disk, File, real::RealDisk};

    fn disk(folder: &Path, limits: ProcessLimits) -> (RealDisk, Arc<Descriptors>) {
        let disk = RealDisk::create(folder).unwrap().with_limits(limits);
        let descriptors = disk.descriptors().unwrap();
        (disk, descriptors)
    }

    fn file_with(disk: &RealDisk, name: &str) -> Arc<dyn File> {
        let file = disk.create(name).unwrap();
        file.write_at(&[Bytes::copy_from_slice(name.as_bytes())], 0).unwrap();
        file
    }

    fn text(file: &dyn File) -> io::Result<String> {
        let mut buffer = [0; 16];
        let size = file.read_at(&mut buffer, 0)?;
        Ok(String::from_utf8_lossy(&buffer[..size]).into_owned())
    }

    #[test]
    fn more_files_than_the_limit_stay_usable() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, descriptors) = disk(folder.path(), ProcessLimits::NONE);
        descriptors.set_open_count_max(4);
        let files: Vec<_> = (0..100).map(|number| file_with(&disk, &number.to_string())).collect();
        for (number, file) in files.iter().enumerate() {
            assert_eq!(text(&**file).unwrap(), number.to_string());
            assert!(descriptors.open_count() <= 4);
        }
        files[0].sync().unwrap();
        drop(files);
        assert_eq!(descriptors.open_count(), 0);
    }

    #[test]
    fn a_closed_file_follows_renames_and_is_never_confused_with_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, descriptors) = disk(folder.path(), ProcessLimits::NONE);
        let [moved, replaced, removed] = ["moved", "replaced", "removed"].map(|name| file_with(&disk, name));
        descriptors.set_open_count_max(0);
        assert_eq!(descriptors.open_count(), 0);
        disk.rename("moved", "replaced").unwrap();
        disk.remove("removed").unwrap();
        let successors = ["moved", "removed"].map(|name| disk.create(name).unwrap());
        assert_eq!(text(&*moved).unwrap(), "moved");
        for not_found in [replaced, removed] {
            assert_eq!(text(&*not_found).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
        assert!(successors.iter().all(|file| text(&**file).unwrap().is_empty()));
    }

    #[test]
    fn reads_copy_once_the_share_of_the_address_space_or_of_the_mappings_is_used() {
        const CAPACITY: u64 = 1 << 20;
        let by_size = ProcessLimits { address_size: 2 * CAPACITY * ADDRESS_SHARE, ..ProcessLimits::NONE };
        let by_count = ProcessLimits { map_count: 2 * MAP_COUNT_SHARE, ..ProcessLimits::NONE };
        for limits in [by_size, by_count] {
            let folder = tempfile::tempdir().unwrap();
            let (disk, descriptors) = disk(folder.path(), limits);
            let files = ["a", "b", "c", "d"].map(|name| (name, file_with(&disk, name)));
            for (name, file) in &files {
                assert_eq!(file.view(0, 1, CAPACITY).unwrap(), name.as_bytes());
            }
            assert_eq!(descriptors.map_size.load(Relaxed), 2 * CAPACITY);
            drop(files);
            assert_eq!(descriptors.map_count.load(Relaxed), 0);
        }
    }
}
