//! The FUSE file system: a [`Volume`] plus fault injection.

use std::{
    ffi::OsStr,
    io,
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use antidote::{Mutex, MutexGuard};
use fuser::{
    AccessFlags, BsdFileFlags, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    KernelConfig, LockOwner, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

use super::volume::{Attributes, CAPACITY, PAGE_SIZE, Volume};

/// How long the kernel may cache attributes and entries. Nothing else changes them.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// Maximum size of one write, in bytes.
const WRITE_SIZE_MAX: u32 = 1 << 20;
/// Free space reported by a nearly full disk: less than a node's reserve for this disk size, but more than a quarter of
/// it.
const LOW_SIZE: u64 = CAPACITY / 32;
/// Mode flags of fallocate(2).
const KEEP_SIZE: i32 = 1;
const PUNCH_HOLE: i32 = 2;
const ZERO_RANGE: i32 = 16;

/// A sector of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sector {
    /// The file. The disk never reuses a number.
    pub inode: u64,
    /// The position in it, in sectors.
    pub index: u64,
}

impl Sector {
    /// Bytes per sector.
    pub const SIZE: u64 = 4_096;
}

/// The faults to inject. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFaults {
    /// Percentage of writes that fail with EIO. If nonzero, the first write always fails.
    pub write_errors_percent: u8,
    /// Percentage of fsyncs that fail with EIO and lose their data. If nonzero, the first fsync always fails.
    pub sync_errors_percent: u8,
    /// Files cannot grow or be created, but can be overwritten.
    pub full: bool,
    /// Report almost no free space, but accept all writes.
    #[serde(default)]
    pub low: bool,
    /// Percentage of reads that have one bit flipped.
    pub rot_percent: u8,
    /// Percentage of reads that fail with EIO.
    #[serde(default)]
    pub read_errors_percent: u8,
    /// Reads that start before this offset of a file neither fail nor have a bit flipped.
    #[serde(default)]
    pub bad_read_offset_min: u64,
    /// Reads of this sector fail with EIO once its file is opened again. This fault is never lifted.
    #[serde(default)]
    pub bad_sector: Option<Sector>,
    /// Minimum extra latency of reads, writes and fsyncs, in milliseconds.
    pub delay_ms_min: u32,
    /// Maximum extra latency.
    pub delay_ms_max: u32,
    /// Seed for the random choices.
    pub seed: u64,
}

/// Counts of injected faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// All writes, including failed ones.
    #[serde(default)]
    pub writes: u64,
    pub write_errors: u64,
    pub sync_errors: u64,
    pub full_errors: u64,
    /// `statfs` calls that reported little or no free space.
    pub full_looks: u64,
    pub read_errors: u64,
    pub rotten_reads: u64,
    pub delays: u64,
}

/// State shared by the FUSE threads and the command loop.
pub struct Shared {
    state: Mutex<State>,
}

pub struct State {
    pub volume: Volume,
    pub faults: DiskFaults,
    pub counters: Counters,
    /// While the power is off, every request fails and nothing changes.
    pub is_off: bool,
    /// Makes the first eligible request fail, so that a fault takes effect at least once.
    is_due: bool,
    bad_sectors: Vec<Sector>,
    random: StdRng,
}

impl Shared {
    pub fn new(volume: Volume) -> Arc<Self> {
        let faults = DiskFaults::default();
        let counters = Counters::default();
        let random = StdRng::seed_from_u64(0);
        let state = State { volume, faults, counters, is_off: false, is_due: false, bad_sectors: Vec::new(), random };
        Arc::new(Self { state: Mutex::new(state) })
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    pub fn set_faults(&mut self, faults: DiskFaults) {
        (self.faults, self.counters, self.is_due) = (faults, Counters::default(), true);
        self.bad_sectors.extend(faults.bad_sector);
        self.random = StdRng::seed_from_u64(faults.seed);
    }

    fn should_fail(&mut self, percent: u8) -> bool {
        percent > 0 && (std::mem::take(&mut self.is_due) || self.random.random_range(0..100) < percent)
    }

    fn powered(&self) -> io::Result<()> {
        if self.is_off { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    fn check_write(&mut self, number: u64, end: u64) -> io::Result<()> {
        self.powered()?;
        if self.should_fail(self.faults.write_errors_percent) {
            self.counters.write_errors += 1;
            return Err(rustix::io::Errno::IO.into());
        }
        if self.faults.full && end > self.volume.attributes(number)?.size {
            self.counters.full_errors += 1;
            return Err(rustix::io::Errno::NOSPC.into());
        }
        Ok(())
    }

    fn sync(&mut self, number: u64) -> io::Result<()> {
        self.powered()?;
        if self.should_fail(self.faults.sync_errors_percent) {
            self.counters.sync_errors += 1;
            self.volume.fail_sync(number)?;
            return Err(rustix::io::Errno::IO.into());
        }
        self.volume.sync_file(number)
    }

    fn read(&mut self, number: u64, offset: u64, size: usize) -> io::Result<Vec<u8>> {
        self.powered()?;
        let mut bytes = self.volume.read(number, offset, size)?;
        if bytes.is_empty() || offset < self.faults.bad_read_offset_min {
            return Ok(bytes);
        }
        let sectors = offset / Sector::SIZE..(offset + bytes.len() as u64).div_ceil(Sector::SIZE);
        let has_bad_sector = self.bad_sectors.iter().any(|bad| bad.inode == number && sectors.contains(&bad.index));
        if has_bad_sector || self.should_fail(self.faults.read_errors_percent) {
            self.counters.read_errors += 1;
            return Err(rustix::io::Errno::IO.into());
        }
        if self.should_fail(self.faults.rot_percent) {
            let bit = self.random.random_range(0..bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            self.counters.rotten_reads += 1;
        }
        Ok(bytes)
    }

    fn allocate(&mut self, number: u64, offset: u64, size: u64, mode: i32) -> io::Result<()> {
        let end = offset.saturating_add(size);
        self.check_write(number, end)?;
        match mode {
            PUNCH_HOLE.. if mode & !(KEEP_SIZE | PUNCH_HOLE | ZERO_RANGE) == 0 => {
                self.volume.zero(number, offset, size)?;
            }
            0 | KEEP_SIZE => {}
            _ => return Err(rustix::io::Errno::OPNOTSUPP.into()),
        }
        if mode & KEEP_SIZE == 0 && end > self.volume.attributes(number)?.size {
            self.volume.resize(number, end)?;
        }
        Ok(())
    }
}

/// The type that implements fuser's callbacks.
pub struct FuseDisk(pub Arc<Shared>);

impl FuseDisk {
    /// Sleeps for the injected latency without blocking other requests.
    fn wait(&self) {
        let mut state = self.0.lock();
        let DiskFaults { delay_ms_min, delay_ms_max, .. } = state.faults;
        if delay_ms_max == 0 || state.is_off {
            return;
        }
        let delay = state.random.random_range(delay_ms_min.min(delay_ms_max)..=delay_ms_max);
        state.counters.delays += 1;
        drop(state);
        thread::sleep(Duration::from_millis(u64::from(delay)));
    }

    fn find(&self, directory: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        let state = self.0.lock();
        state.powered()?;
        let number = state.volume.lookup(directory.0, name)?;
        state.volume.attributes(number).map(attributes)
    }

    fn make(&self, directory: INodeNo, name: &OsStr, mode: u32, is_directory: bool) -> io::Result<FileAttr> {
        let mut state = self.0.lock();
        state.powered()?;
        if state.faults.full {
            state.counters.full_errors += 1;
            return Err(rustix::io::Errno::NOSPC.into());
        }
        let number = state.volume.make(directory.0, name, mode & 0o7777, is_directory)?;
        state.volume.attributes(number).map(attributes)
    }

    fn set(&self, number: INodeNo, mode: Option<u32>, size: Option<u64>) -> io::Result<FileAttr> {
        let mut state = self.0.lock();
        if let Some(size) = size {
            state.check_write(number.0, size)?;
            state.volume.resize(number.0, size)?;
        }
        if let Some(mode) = mode {
            state.powered()?;
            state.volume.set_mode(number.0, mode & 0o7777)?;
        }
        state.volume.attributes(number.0).map(attributes)
    }

    /// Runs `act` under the lock, or fails if the power is off.
    fn with<T>(&self, act: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.0.lock();
        state.powered()?;
        act(&mut state)
    }
}

fn attributes(of: Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(of.number),
        size: of.size,
        blocks: of.size.div_ceil(512),
        atime: of.changed,
        mtime: of.changed,
        ctime: of.changed,
        crtime: of.changed,
        kind: kind(of.is_directory),
        perm: (of.mode & 0o7777) as u16,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: PAGE_SIZE as u32,
        flags: 0,
    }
}

fn kind(is_directory: bool) -> FileType {
    if is_directory { FileType::Directory } else { FileType::RegularFile }
}

fn entry(result: io::Result<FileAttr>, reply: ReplyEntry) {
    match result {
        Ok(found) => reply.entry(&CACHE_TTL, &found, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

fn attr(result: io::Result<FileAttr>, reply: ReplyAttr) {
    match result {
        Ok(found) => reply.attr(&CACHE_TTL, &found),
        Err(error) => reply.error(error.into()),
    }
}

fn empty(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

impl Filesystem for FuseDisk {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // A lower kernel limit is fine.
        let _ = config.set_max_write(WRITE_SIZE_MAX);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        entry(self.find(parent, name), reply);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        attr(self.with(|state| state.volume.attributes(ino.0).map(attributes)), reply);
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        _: Option<u32>,
        _: Option<u32>,
        size: Option<u64>,
        _: Option<TimeOrNow>,
        _: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        attr(self.set(ino, mode, size), reply);
    }

    fn mkdir(&self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, reply: ReplyEntry) {
        entry(self.make(parent, name, mode & !umask, true), reply);
    }

    fn create(&self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, _: i32, reply: ReplyCreate) {
        let made = self.make(parent, name, mode & !umask, false);
        match made.and_then(|made| self.with(|state| state.volume.open(made.ino.0)).map(|()| made)) {
            Ok(made) => reply.created(&CACHE_TTL, &made, Generation(0), FileHandle(made.ino.0), FopenFlags::empty()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(self.with(|state| state.volume.remove(parent.0, name, false)), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(self.with(|state| state.volume.remove(parent.0, name, true)), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        if flags.contains(RenameFlags::RENAME_EXCHANGE) || flags.contains(RenameFlags::RENAME_WHITEOUT) {
            return reply.error(Errno::EINVAL);
        }
        let keep_existing = flags.contains(RenameFlags::RENAME_NOREPLACE);
        let renamed = self.with(|state| state.volume.rename((parent.0, name), (newparent.0, newname), keep_existing));
        empty(renamed, reply);
    }

    fn link(&self, _: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let linked = self.with(|state| {
            state.volume.link(ino.0, newparent.0, newname)?;
            state.volume.attributes(ino.0).map(attributes)
        });
        entry(linked, reply);
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let has_new_bad_sector = self.0.lock().faults.bad_sector.take_if(|bad| bad.inode == ino.0).is_some();
        match self.with(|state| state.volume.open(ino.0)) {
            // Evicts the file from the kernel's cache, which would hide the sector.
            Ok(()) if has_new_bad_sector => reply.opened(FileHandle(ino.0), FopenFlags::empty()),
            // The kernel's cached pages stay valid.
            Ok(()) => reply.opened(FileHandle(ino.0), FopenFlags::FOPEN_KEEP_CACHE),
            Err(error) => reply.error(error.into()),
        }
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().volume.close(ino.0);
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.wait();
        match self.0.lock().read(ino.0, offset, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.wait();
        let mut state = self.0.lock();
        state.counters.writes += 1;
        let checked = state.check_write(ino.0, offset + data.len() as u64);
        match checked.and_then(|()| state.volume.write(ino.0, offset, data)) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.wait();
        empty(self.0.lock().sync(ino.0), reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.wait();
        let synced = self.with(|state| {
            if state.should_fail(state.faults.sync_errors_percent) {
                state.counters.sync_errors += 1;
                return Err(rustix::io::Errno::IO.into());
            }
            state.volume.sync_directory(ino.0)
        });
        empty(synced, reply);
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        self.wait();
        empty(self.0.lock().allocate(ino.0, offset, length, mode), reply);
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let listed = self.with(|state| {
            let names = state.volume.list(ino.0)?.into_iter();
            names
                .map(|(name, number)| Ok((name, number, state.volume.attributes(number)?.is_directory)))
                .collect::<io::Result<Vec<_>>>()
        });
        let names = match listed {
            Ok(names) => names,
            Err(error) => return reply.error(error.into()),
        };
        let dots = [(".".into(), ino.0, true), ("..".into(), ino.0, true)];
        for (index, (name, number, is_directory)) in dots.into_iter().chain(names).enumerate().skip(offset as usize) {
            if reply.add(INodeNo(number), index as u64 + 1, kind(is_directory), name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let mut state = self.0.lock();
        let DiskFaults { full, low, .. } = state.faults;
        state.counters.full_looks += u64::from(full || low);
        let page = PAGE_SIZE as u64;
        let free = match CAPACITY.saturating_sub(state.volume.used()) / page {
            _ if full => 0,
            free if low => free.min(LOW_SIZE / page),
            free => free,
        };
        reply.statfs(CAPACITY / page, free, free, 1 << 20, 1 << 20, PAGE_SIZE as u32, 255, PAGE_SIZE as u32);
    }

    fn access(&self, _: &Request, _: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        reply.ok();
    }
}
