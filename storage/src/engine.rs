//! The store's I/O threads, which execute the disk operations of all its logs.
//!
//! ```text
//!   append, truncate, vote ... ──> per-log queue ──> run queue ─┬─> flush round: one group from
//!                                  (in order, one at a time)    │   each log that has one ready
//!                                                               └─> one operation of one log
//!   zero-fill, marks, checkpoints, indexes ──> housekeeper       flushed entries ──> scrubber
//! ```
//!
//! Only one thread works on a log at a time, which keeps its operations and callbacks in order. While one group of
//! entries is being flushed, the next one accumulates (group commit). One thread runs a round from start to finish,
//! so a group costs one wakeup, and a single entry may cost none (see `inline_flush.rs`). While a round waits for the
//! disk, another thread may write the next one.

mod housekeeper;
mod logs;
mod round;
mod run_queue;
mod steps;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use antidote::{Condvar, Mutex};

use self::housekeeper::Tasks;
use self::logs::OpenLogs;
pub(crate) use self::round::Writer;
use self::run_queue::RunQueue;
use self::steps::Steps;
use crate::disk::Disk;
use crate::disk::ring::Ring;
use crate::error::OpenError;
use crate::metrics::Metrics;
use crate::options::{Backend, Options};
use crate::pool::FilePool;
use crate::recent::RecentTotal;
use crate::space::{Space, SpaceWatch};

/// Concurrent flush rounds with io_uring.
const ROUND_COUNT: usize = 2;
/// Maximum logs per round with io_uring.
const ROUND_LOG_COUNT_MAX: usize = 256;

pub(crate) struct Engine {
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    pub metrics: Arc<Metrics>,
    /// Recent entries of all logs.
    pub recent: Arc<RecentTotal>,
    /// Files of purged segments.
    pub files: FilePool,
    pub logs: OpenLogs,
    /// The first thread that panicked.
    pub panicked_thread: OnceLock<&'static str>,
    space: SpaceWatch,
    uring: bool,
    run_queue: Mutex<RunQueue>,
    run_queue_ready: Condvar,
    tasks: Mutex<Tasks>,
    tasks_ready: Condvar,
    /// For the scrubber's pauses.
    sleep_lock: Mutex<()>,
    sleep_interrupted: Condvar,
    /// Scheduled logs plus running background tasks. Threads exit only at zero, because any of these can create work
    /// for another thread.
    active_count: AtomicUsize,
    stopped: AtomicBool,
    /// Set only in a store without threads.
    steps: Option<Steps>,
}

fn rings() -> io::Result<Vec<Ring>> {
    if !arqon_proto::platform::is_linux() {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "it needs Linux"));
    }
    (0..ROUND_COUNT).map(|_| Ring::new(ROUND_LOG_COUNT_MAX as u32)).collect()
}

impl Engine {
    /// Starts the threads. Files without a descriptor use plain writes with any backend.
    pub fn start(disk: Arc<dyn Disk>, options: Options) -> Result<(Arc<Self>, Vec<JoinHandle<()>>), OpenError> {
        let name = disk.name();
        let rings = match options.backend {
            Backend::Plain => None,
            Backend::Auto => {
                rings().inspect_err(|error| tracing::info!("io_uring is unavailable, using plain writes: {error}")).ok()
            }
            Backend::Uring => Some(rings().map_err(|error| OpenError::NoUring { reason: error.to_string() })?),
        };
        let failed = |source| OpenError::Io { what: format!("starting the threads of {name}"), source };
        let thread_count = options.thread_count;
        let uring = rings.is_some();
        let writers: io::Result<Vec<Writer>> = match rings {
            Some(rings) => rings.into_iter().map(|ring| Writer::new(Some(ring))).collect(),
            None => (0..thread_count.max(1)).map(|_| Writer::new(None)).collect(),
        };
        let run_queue = RunQueue::new(writers.map_err(failed)?.into_iter(), thread_count);
        let metrics = Arc::<Metrics>::default();
        let recent = RecentTotal::new(Arc::clone(&metrics), options.recent_size_max, options.recent_total_max);
        let space = SpaceWatch::new(Arc::clone(&metrics));
        space.refresh(disk.as_ref());
        let files = FilePool::new(Arc::clone(&metrics), options.pool_size_max);
        let engine = Arc::new(Self {
            disk,
            files,
            options,
            metrics,
            recent: Arc::new(recent),
            space,
            logs: OpenLogs::new(),
            panicked_thread: OnceLock::new(),
            uring,
            run_queue: Mutex::new(run_queue),
            run_queue_ready: Condvar::new(),
            tasks: Mutex::default(),
            tasks_ready: Condvar::new(),
            sleep_lock: Mutex::default(),
            sleep_interrupted: Condvar::new(),
            active_count: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
            steps: (thread_count == 0).then(Steps::new),
        });
        if thread_count == 0 {
            return Ok((engine, Vec::new()));
        }
        let mut threads = Vec::new();
        #[expect(clippy::disallowed_methods, reason = "a simulated store has no threads, and returned above")]
        let mut spawn = |name: &'static str, run: Box<dyn FnOnce() + Send>| {
            let engine = Arc::clone(&engine);
            let run = move || {
                if catch_unwind(AssertUnwindSafe(run)).is_err() {
                    engine.panicked_thread.get_or_init(|| name);
                }
            };
            threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(run)?);
            Ok(())
        };
        for _ in 0..thread_count {
            let engine = Arc::clone(&engine);
            spawn("log-pool", Box::new(move || engine.run_io_thread())).map_err(failed)?;
        }
        let housekeeper = Arc::clone(&engine);
        spawn("log-chores", Box::new(move || housekeeper.run_housekeeper())).map_err(failed)?;
        if engine.options.scrub_rate_max > 0 {
            let scrubber = Arc::clone(&engine);
            spawn("log-scrub", Box::new(move || scrubber.run_scrubber())).map_err(failed)?;
        }
        Ok((engine, threads))
    }

    /// The current estimate of free disk space.
    pub fn space(&self) -> Space {
        self.space.now(&self.options)
    }

    /// Queries free disk space, and frees spare and removed files if it is low.
    pub fn refresh_space(&self) {
        let before = self.space().state;
        self.space.refresh(self.disk.as_ref());
        if !self.space().allows_spares() {
            let had_spares = self.files.clear(self.disk.as_ref(), None);
            if self.disk.free_removed() || had_spares {
                self.space.refresh(self.disk.as_ref());
            }
        }
        let now = self.space();
        if now.state != before {
            let name = self.disk.name();
            let free = now.free_size;
            let reserve = now.reserve_size;
            tracing::warn!("{name} has {free} bytes free and a reserve of {reserve}: space is {:?}", now.state);
        }
    }

    pub fn backend_name(&self) -> &'static str {
        if self.uring { "io_uring" } else { "plain" }
    }

    /// Stops the threads once the queued work is done.
    pub fn stop(&self) {
        {
            // Under this lock, so that a background task is either already counted or never starts.
            let _tasks = self.tasks.lock();
            self.stopped.store(true, Ordering::SeqCst);
        }
        self.wake_all();
    }

    fn wake_all(&self) {
        // Take the locks so that a thread between its check and its wait does not miss the wakeup.
        drop(self.run_queue.lock());
        self.run_queue_ready.notify_all();
        drop(self.tasks.lock());
        self.tasks_ready.notify_all();
        drop(self.sleep_lock.lock());
        self.sleep_interrupted.notify_all();
    }

    pub fn stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Sleeps for at most `pause`, or until the store stops.
    pub fn sleep(&self, pause: Duration) {
        let sleep_lock = self.sleep_lock.lock();
        if !self.stopped() {
            drop(self.sleep_interrupted.wait_timeout(sleep_lock, pause));
        }
    }

    fn may_exit(&self) -> bool {
        self.stopped.load(Ordering::SeqCst) && self.active_count.load(Ordering::SeqCst) == 0
    }

    fn begin(&self) {
        self.active_count.fetch_add(1, Ordering::SeqCst);
    }

    fn end(&self) {
        if self.active_count.fetch_sub(1, Ordering::SeqCst) == 1 && self.stopped.load(Ordering::SeqCst) {
            self.wake_all();
        }
    }

    /// If the caches of recent entries have grown, trims each to a share that fits the total limit.
    fn trim(&self) {
        if !self.recent.begin_trim() {
            return;
        }
        let logs = self.logs.all();
        // Upgrade one at a time, because a log counts as open while it is held here.
        let sizes = logs.iter().filter_map(|core| Some(core.upgrade()?.lock().recent.size()));
        self.recent.share_among(sizes.collect());
        logs.iter().filter_map(Weak::upgrade).for_each(|core| core.lock().evict());
    }
}
