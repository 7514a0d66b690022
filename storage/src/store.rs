//! [`Store`]: opens and locks a data directory, checks its identity and manages its logs.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use antidote::{Mutex, RwLock, RwLockReadGuard};
use arqon_proto::planted;
use arqon_proto::{DecodeError, GroupId, Offset, ReplicaId, chain_start};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::disk::descriptors::Descriptors;
use crate::disk::limits::ProcessLimits;
use crate::disk::real::RealDisk;
use crate::disk::{self, Disk, join};
use crate::engine::Engine;
use crate::error::OpenError;
use crate::flush::encode_vote;
use crate::layout::{
    BlockType, DIVERGED_FILE, IDENTITY_FILE, INCOMPLETE_FILE, LOCK_FILE, LOGS_DIR, MANIFEST_FILE, Manifest,
    PLACED_FILE, POOL_DIR, STOPS_FILE, TIME_FILE, VOTE_FILE, decode_identity, encode_identity, log_dir, parse_log_dir,
    seal, unseal,
};
use crate::log::{Log, wait};
use crate::metrics::Metrics;
use crate::options::{Identity, Options};
use crate::pool::{self, Owner};
use crate::recovery::{Recovery, recover};
use crate::space::Space;
use crate::state::LogCore;
use crate::state::queue::{Done, Op};

/// Largest identity file, in bytes.
const IDENTITY_SIZE_MAX: usize = 64 << 10;
/// Largest file of pending stops or of the held time.
const VALUE_SIZE_MAX: usize = 64 << 20;
const PLACED_SIZE_MAX: usize = 4 << 10;

/// An open data directory. Clones share it; it closes with the last clone and the last
/// [`Log`] of it, or with [`Store::close`].
#[derive(Clone)]
pub struct Store {
    handle: Arc<StoreHandle>,
}

/// Keeps the threads running. Dropping it stops them once the queued work is done.
pub(crate) struct StoreHandle {
    engine: Arc<Engine>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Read-locked while a caller's thread modifies the directory, so that closing waits for it.
    is_closed: RwLock<bool>,
}

impl Drop for StoreHandle {
    fn drop(&mut self) {
        self.engine.stop();
        self.join();
    }
}

impl StoreHandle {
    fn join(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // The last handle may be dropped by a callback, on one of these threads.
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

/// A random number, used to distinguish this run from earlier ones.
#[expect(clippy::disallowed_methods, reason = "the store's only source of randomness")]
pub(crate) fn random_number() -> u64 {
    // Keyed from the system's randomness once per thread and different for each state.
    RandomState::new().build_hasher().finish()
}

impl Store {
    /// Opens the data directory `dir`, initializing it if it is absent or empty. Raises the process's open-file
    /// limit to the hard limit.
    ///
    /// # Errors
    /// The directory is in use, belongs to another cluster or node, contains unrelated files or was written by a
    /// newer version, or the disk failed. The directory is left unchanged.
    pub fn open(dir: &Path, identity: Identity, options: Options) -> Result<Self, OpenError> {
        let failed = |source| OpenError::Io { what: dir.display().to_string(), source };
        let limits = ProcessLimits::raise();
        let disk = RealDisk::create(dir).map_err(failed)?.with_direct_writes(options.direct_writes).with_limits(limits);
        Self::open_on(Arc::new(disk), identity, options)
    }

    /// As [`Store::open`], on another disk.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_on(disk: Arc<dyn Disk>, identity: Identity, options: Options) -> Result<Self, OpenError> {
        let dir = disk.name();
        let failed = |what: &str| {
            let what = join(&dir, what);
            move |source| OpenError::Io { what, source }
        };
        // Do not create a lock file in a directory that is not ours.
        let names = disk.list(".").map_err(failed("."))?;
        let ours = names.iter().any(|name| name == IDENTITY_FILE);
        let known = |name: &String| name == LOCK_FILE || name == "lost+found" || name.ends_with(".tmp");
        if !ours && let Some(found) = names.iter().find(|name| !known(name)) {
            return Err(OpenError::NotOurs { dir, found: found.clone() });
        }
        disk.lock(LOCK_FILE).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => OpenError::InUse { dir: dir.clone() },
            _ => failed(LOCK_FILE)(source),
        })?;
        if ours || disk.list(".").map_err(failed("."))?.iter().any(|name| name == IDENTITY_FILE) {
            check_identity(disk.as_ref(), &identity)?;
            check_placed(disk.as_ref())?;
        } else {
            let bytes = encode_identity(&identity.cluster, identity.node);
            disk::replace(disk.as_ref(), ".", IDENTITY_FILE, bytes, disk::STORE_POINTS)
                .map_err(failed(IDENTITY_FILE))?;
        }
        pool::prepare(disk.as_ref()).map_err(failed(POOL_DIR))?;
        prepare_logs_dir(disk.as_ref()).map_err(failed(LOGS_DIR))?;
        let (engine, threads) = Engine::start(disk, options)?;
        let handle = StoreHandle { engine, threads: Mutex::new(threads), is_closed: RwLock::new(false) };
        Ok(Self { handle: Arc::new(handle) })
    }

    /// How segments are written: `io_uring` or `plain`.
    #[must_use]
    pub fn backend_name(&self) -> &'static str {
        self.handle.engine.backend_name()
    }

    /// Free disk space. Costs only a few atomic loads.
    #[must_use]
    pub fn space(&self) -> Space {
        self.handle.engine.space()
    }

    /// Whether this store runs its own threads. False if [`Options::thread_count`] is 0; see [`Store::step`].
    #[must_use]
    pub fn has_threads(&self) -> bool {
        self.handle.engine.has_threads()
    }

    /// Drives a store without threads: performs one unit of pending I/O on this thread and runs its callbacks.
    /// Returns false if nothing is pending. Some work is timer-driven, so call this at least every 100 ms.
    pub fn step(&self) -> bool {
        self.handle.engine.step()
    }

    /// Waits until [`Store::step`] has work to do. Never completes in a store with threads.
    pub async fn step_announced(&self) {
        self.handle.engine.step_announced().await;
    }

    /// File descriptor accounting; `None` if the disk uses no descriptors.
    #[must_use]
    pub fn descriptors(&self) -> Option<Arc<Descriptors>> {
        self.handle.engine.disk.descriptors()
    }

    /// The name of a storage thread that has panicked. Its writes will never complete, so the process must exit.
    #[must_use]
    pub fn panicked_thread(&self) -> Option<&'static str> {
        self.handle.engine.panicked_thread.get().copied()
    }

    /// Counters of all logs together.
    #[must_use]
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.handle.engine.metrics)
    }

    /// The logs in the directory, open or not.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn logs(&self) -> io::Result<Vec<(GroupId, ReplicaId)>> {
        let mut logs: Vec<_> =
            self.handle.engine.disk.list(LOGS_DIR)?.iter().filter_map(|name| parse_log_dir(name)).collect();
        logs.sort_unstable();
        Ok(logs)
    }

    /// Whether a log exists for this replica, in any state.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn has_log(&self, group: GroupId, replica: ReplicaId) -> io::Result<bool> {
        match self.handle.engine.disk.list(&log_dir(group, replica)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The last value passed to [`Store::set_placed`], or replica 0 if it was never called.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, or the disk failed.
    pub fn placed(&self) -> io::Result<ReplicaId> {
        let disk = self.handle.engine.disk.as_ref();
        match read_placed(disk)? {
            None => Ok(ReplicaId(0)),
            Some(Ok(bound)) => Ok(bound),
            Some(Err(error)) => {
                let text = format!("{}: {error}", join(&disk.name(), PLACED_FILE));
                Err(io::Error::new(io::ErrorKind::InvalidData, text))
            }
        }
    }

    /// Records that every replica assigned to this node with an id below `bound` has a log, so that a log that is
    /// missing later is recognized as lost. Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn set_placed(&self, bound: ReplicaId) -> io::Result<()> {
        let _change = self.begin_change()?;
        let bytes = seal(BlockType::Placed, &bound.0.to_le_bytes());
        disk::replace(self.handle.engine.disk.as_ref(), ".", PLACED_FILE, bytes, disk::STORE_POINTS)
    }

    /// The last value passed to [`Store::set_pending_stops`]; empty if it was never called.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, or the disk failed.
    pub fn pending_stops(&self) -> io::Result<Vec<u8>> {
        self.read_value(BlockType::Stops, STOPS_FILE)
    }

    /// Stores the encoded emergency stops that no log has yet. Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn set_pending_stops(&self, stops: &[u8]) -> io::Result<()> {
        self.write_value(BlockType::Stops, STOPS_FILE, stops)
    }

    /// The last value passed to [`Store::set_held_time`]; empty if it was never called.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, or the disk failed.
    pub fn held_time(&self) -> io::Result<Vec<u8>> {
        self.read_value(BlockType::Time, TIME_FILE)
    }

    /// Stores the encoded time by which the node deletes data. Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn set_held_time(&self, time: &[u8]) -> io::Result<()> {
        self.write_value(BlockType::Time, TIME_FILE, time)
    }

    fn read_value(&self, block: BlockType, file: &str) -> io::Result<Vec<u8>> {
        let bytes = match disk::read_all(self.handle.engine.disk.as_ref(), file, VALUE_SIZE_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        let payload = unseal(block, &bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(payload.to_vec())
    }

    fn write_value(&self, block: BlockType, file: &str, value: &[u8]) -> io::Result<()> {
        let _change = self.begin_change()?;
        disk::replace(self.handle.engine.disk.as_ref(), ".", file, seal(block, value), disk::STORE_POINTS)
    }

    /// Opens a replica's log, creating it if necessary. Data left unsynced by a crash is synced before this returns.
    /// Several threads may open logs concurrently.
    ///
    /// # Errors
    /// The log is already open or being opened, is quarantined or has a newer format, or the disk failed.
    pub fn open_log(&self, group: GroupId, replica: ReplicaId) -> Result<(Log, Recovery), OpenError> {
        let engine = &self.handle.engine;
        let closed = |source| OpenError::Io { what: engine.disk.name(), source };
        let _change = self.begin_change().map_err(closed)?;
        let opening = engine.logs.begin_opening((group, replica)).ok_or(OpenError::LogOpen { group, replica })?;
        let dir = log_dir(group, replica);
        let created = create_log(engine.disk.as_ref(), group, replica)
            .map_err(|source| OpenError::Io { what: join(&engine.disk.name(), &dir), source })?;
        let (state, io, recovery) = recover(engine, group, replica)?;
        let core = Arc::new(LogCore::new(group, replica, dir, Arc::clone(engine), state, io));
        opening.finish(&core);
        Ok((Log { core, _store: Arc::clone(&self.handle) }, Recovery { created, ..recovery }))
    }

    /// The free bytes above the reserve, or the shortfall. Spare files count as free, because they are removed in time.
    #[must_use]
    pub fn headroom(&self) -> i64 {
        let space = self.space();
        let free_size =
            space.free_size.saturating_add(self.metrics().pool_size.load(std::sync::atomic::Ordering::Relaxed));
        i64::try_from(free_size).unwrap_or(i64::MAX).saturating_sub_unsigned(space.reserve_size)
    }

    /// Records that a log has lost acknowledged entries, so that it is quarantined when it is next opened. Durable on
    /// return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn mark_incomplete(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let _change = self.begin_change()?;
        let disk = self.handle.engine.disk.as_ref();
        let dir = log_dir(group, replica);
        if let Err(error) = disk.create(&join(&dir, INCOMPLETE_FILE)).and_then(|file| file.sync()) {
            // This needs no space, and a log without its vote is quarantined too.
            disk.remove(&join(&dir, VOTE_FILE)).or(Err(error))?;
        }
        disk.sync_dir(&dir)
    }

    /// Records that the other replicas of a log have another history. Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn mark_diverged(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let _change = self.begin_change()?;
        let disk = self.handle.engine.disk.as_ref();
        let dir = log_dir(group, replica);
        disk.create(&join(&dir, DIVERGED_FILE))?.sync()?;
        disk.sync_dir(&dir)
    }

    /// Whether [`Store::mark_diverged`] was called for this log.
    ///
    /// # Errors
    /// The log does not exist, or the disk failed.
    pub fn has_diverged(&self, group: GroupId, replica: ReplicaId) -> io::Result<bool> {
        Ok(self.handle.engine.disk.list(&log_dir(group, replica))?.iter().any(|name| name == DIVERGED_FILE))
    }

    /// Deletes a log, even if it is open; its handles fail from then on. Blocks on disk I/O. Its files are removed,
    /// never recycled for another log.
    ///
    /// # Errors
    /// The disk failed.
    pub fn delete_log(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let _change = self.begin_change()?;
        let engine = &self.handle.engine;
        let result = self.delete_files(group, replica);
        engine.files.clear(engine.disk.as_ref(), Some(&Owner::Log(group, replica)));
        result
    }

    fn delete_files(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let open = self.handle.engine.logs.take((group, replica));
        let Some(core) = open.filter(|core| !core.lock().gate.is_closed()) else {
            return delete_dir(self.handle.engine.disk.as_ref(), group, replica);
        };
        let (done, receiver) = std::sync::mpsc::channel();
        {
            let mut state = core.lock();
            state.gate.close();
            core.enqueue(&mut state, Op::Delete(Box::new(move |result| drop(done.send(result)))));
        }
        // Without threads, run the operations queued ahead of the deletion here.
        while !self.has_threads() && self.step() {}
        receiver.recv().unwrap_or_else(|_| Err(io::Error::other("the store was closed")))
    }

    /// Flushes all appends, syncs the durable marks, stops the threads and unlocks the directory. Afterwards the logs
    /// reject writes, and no log can be opened or deleted.
    pub async fn close(self) {
        // Wait for directory changes in progress, and reject new ones, before unlocking.
        *self.handle.is_closed.write() = true;
        let open = self.handle.engine.logs.take_all();
        for core in &open {
            let (done, receiver) = oneshot::channel();
            {
                let mut state = core.lock();
                state.gate.close();
                if state.gate.poisoned().is_some() {
                    continue;
                }
                core.enqueue(&mut state, Op::Mark(Some(Done::new(done))));
            }
            if let Err(error) = wait(receiver).await {
                tracing::error!(group = core.group.0, "closing the log failed: {error}");
            }
        }
        self.handle.engine.stop();
        self.handle.join();
        // Tasks that are shutting down may still hold log handles, but can no longer write.
        self.handle.engine.disk.unlock();
    }

    /// Returns a guard to hold while modifying the directory on the caller's thread.
    fn begin_change(&self) -> io::Result<RwLockReadGuard<'_, bool>> {
        let is_closed = self.handle.is_closed.read();
        if *is_closed { Err(io::Error::other("the store was closed")) } else { Ok(is_closed) }
    }
}

fn check_identity(disk: &dyn Disk, identity: &Identity) -> Result<(), OpenError> {
    let dir = disk.name();
    let what = join(&dir, IDENTITY_FILE);
    let bytes = disk::read_all(disk, IDENTITY_FILE, IDENTITY_SIZE_MAX)
        .map_err(|source| OpenError::Io { what: what.clone(), source })?;
    let (cluster, node) = decode_identity(&bytes).map_err(|error| match error {
        DecodeError::Version { version, .. } => OpenError::NewerFormat { what: what.clone(), version },
        error => OpenError::Identity { what: what.clone(), reason: error.to_string() },
    })?;
    if cluster != identity.cluster {
        return Err(OpenError::OtherCluster { dir, found: cluster, expected: identity.cluster.clone() });
    }
    if node != identity.node {
        return Err(OpenError::OtherNode { dir, found: node, expected: identity.node });
    }
    Ok(())
}

/// Reads the `placed` file; `None` if it does not exist.
fn read_placed(disk: &dyn Disk) -> io::Result<Option<Result<ReplicaId, DecodeError>>> {
    let bytes = match disk::read_all(disk, PLACED_FILE, PLACED_SIZE_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let decode = |payload: &[u8]| {
        let short = DecodeError::Truncated { what: "placed replicas", need: 8, have: payload.len() };
        payload.try_into().map(|bound| ReplicaId(u64::from_le_bytes(bound))).map_err(|_| short)
    };
    Ok(Some(unseal(BlockType::Placed, &bytes).and_then(decode)))
}

fn check_placed(disk: &dyn Disk) -> Result<(), OpenError> {
    let what = join(&disk.name(), PLACED_FILE);
    match read_placed(disk) {
        Ok(Some(Err(DecodeError::Version { version, .. }))) => Err(OpenError::NewerFormat { what, version }),
        // A damaged file is reported later, by `Store::placed`.
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(()),
        Err(source) => Err(OpenError::Io { what, source }),
    }
}

/// Prefix of a log directory under construction. The log exists only once it has its final name.
const CREATING: &str = "creating-";
/// Name of a log directory while it is removed.
const DELETED: &str = "deleted-";

fn prepare_logs_dir(disk: &dyn Disk) -> io::Result<()> {
    disk.create_dir(LOGS_DIR)?;
    disk.sync_dir(".")?;
    for name in disk.list(LOGS_DIR)? {
        if name.starts_with(CREATING) || name.starts_with(DELETED) {
            remove_tree(disk, &join(LOGS_DIR, &name))?;
        }
    }
    disk.sync_dir(LOGS_DIR)
}

fn remove_tree(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    for name in disk.list(dir)? {
        disk.remove(&join(dir, &name))?;
    }
    disk.remove_dir(dir)
}

/// Atomically creates a log's directory. Returns false if it already exists.
fn create_log(disk: &dyn Disk, group: GroupId, replica: ReplicaId) -> io::Result<bool> {
    let dir = log_dir(group, replica);
    match disk.list(&dir) {
        Ok(_) => return Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    let incarnation = random_number();
    let manifest = Manifest {
        group,
        replica,
        incarnation,
        generation: 0,
        purged: None,
        start_chain: chain_start(group, incarnation),
        start_offset: Offset(0),
        tail: None,
    };
    let temporary = format!("{LOGS_DIR}/{CREATING}{}-{}", group.0, replica.0);
    disk.create_dir(&temporary)?;
    for (name, bytes) in [(MANIFEST_FILE, manifest.encode()), (VOTE_FILE, encode_vote(None))] {
        let file = disk.create(&join(&temporary, name))?;
        file.write_at(&[Bytes::from(bytes)], 0)?;
        file.sync()?;
    }
    disk.sync_dir(&temporary)?;
    disk.rename(&temporary, &dir)?;
    planted::crash_point("log-created");
    disk.sync_dir(LOGS_DIR)?;
    Ok(true)
}

/// Removes a log's directory, if it exists. Durable on return.
pub(crate) fn delete_dir(disk: &dyn Disk, group: GroupId, replica: ReplicaId) -> io::Result<()> {
    let deleted_dir = format!("{LOGS_DIR}/{DELETED}{}-{}", group.0, replica.0);
    match disk.rename(&log_dir(group, replica), &deleted_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    }
    disk.sync_dir(LOGS_DIR)?;
    planted::crash_point("log-deleted");
    remove_tree(disk, &deleted_dir)?;
    disk.sync_dir(LOGS_DIR)
}
