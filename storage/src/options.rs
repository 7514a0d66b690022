//! Store configuration.

use arqon_proto::{NodeId, limits};

/// How segments are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    /// io_uring where the kernel allows it, otherwise as [`Backend::Plain`].
    #[default]
    Auto,
    /// io_uring, or an error at open.
    Uring,
    /// pwrite and fdatasync on a small pool of threads.
    Plain,
}

/// The owner of a data directory. Opening a directory of another cluster or node fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Name of the cluster.
    pub cluster: String,
    /// The broker.
    pub node: NodeId,
}

/// Settings of a [`Store`](crate::Store). Sizes in bytes, times in milliseconds.
#[derive(Clone, Debug)]
pub struct Options {
    /// How segments are written.
    pub backend: Backend,
    /// Use direct I/O for batch writes and bulk reads, if the file system supports it.
    pub direct_writes: bool,
    /// Capacity of a log's first segment. Each new segment is up to eight times as large.
    pub segment_size_first: u64,
    /// Capacity at which segments stop growing.
    pub segment_size_max: u64,
    /// Bytes of a segment between two points of its sparse index.
    pub index_step: u64,
    /// Size of each log's in-memory cache of recent entries. Unflushed entries are kept even above this limit.
    pub recent_size_max: usize,
    /// Total size of all logs' caches, excluding unflushed entries. Above it, every log is trimmed to the same share,
    /// at least 64 KiB. It may briefly be exceeded by an eighth.
    pub recent_total_max: usize,
    /// Limit on unflushed bytes per log. Appends above it are rejected.
    pub pending_size_max: usize,
    /// Maximum size of one log's flush group (one write and one fdatasync).
    pub flush_size_max: usize,
    /// The initial step of zero-filling ahead of appends. The step grows for a busy log. A new segment starts with this
    /// many zeroes, but at most 64 KiB.
    pub fill_size: u64,
    /// Limit on bytes zero-filled per second across all logs. Above it, appends extend the file instead.
    pub fill_rate_max: u64,
    /// Total size of purged segment files kept for reuse; 0 disables recycling. They are deleted before the store
    /// becomes [`Low`](crate::SpaceState::Low).
    pub pool_size_max: u64,
    /// Free-space reserve: the smaller of this and [`Self::reserve_percent_max`] of the disk. The store is
    /// [`Low`](crate::SpaceState::Low) below the reserve and [`Full`](crate::SpaceState::Full) below a quarter of
    /// it. 0 disables the reserve.
    pub reserve_size_max: u64,
    /// See [`Self::reserve_size_max`]; in percent of the disk.
    pub reserve_percent_max: u64,
    /// Scrubber read rate in bytes per second, across all logs. 0 disables scrubbing.
    pub scrub_rate_max: u64,
    /// Approximate maximum delay before the durable mark is synced.
    pub mark_delay_ms: u64,
    /// Number of threads that write, sync and create files. With 0 the store starts no threads, not even background
    /// ones, and the caller drives it with [`Store::step`](crate::Store::step).
    pub thread_count: usize,
}

/// See [`Options::index_step`].
pub(crate) const INDEX_STEP: u64 = 64 << 10;

impl Default for Options {
    fn default() -> Self {
        Self {
            backend: Backend::Auto,
            direct_writes: true,
            segment_size_first: 1 << 20,
            segment_size_max: 64 << 20,
            index_step: INDEX_STEP,
            recent_size_max: limits::RECENT_SIZE_MAX,
            recent_total_max: limits::RECENT_TOTAL_MAX,
            pending_size_max: 4 * limits::UNCOMMITTED_SIZE_MAX,
            flush_size_max: 8 << 20,
            fill_size: 256 << 10,
            fill_rate_max: 512 << 20,
            pool_size_max: limits::SEGMENT_POOL_SIZE_MAX,
            reserve_size_max: limits::DISK_RESERVE_SIZE_MAX,
            reserve_percent_max: limits::DISK_RESERVE_PERCENT_MAX,
            scrub_rate_max: limits::SCRUB_RATE_MAX,
            mark_delay_ms: 100,
            thread_count: 6,
        }
    }
}
