//! Tracks free disk space, so that writes stop before the disk is full.
//!
//! ```text
//!   0          hard reserve         soft reserve                    total
//!   ├───────────────┼────────────────────┼───────────────────────────┤ free
//!        Full       │        Low         │          Enough
//!   no data from    │ no new data, no    │
//!   a leader        │ zero-fill          │
//! ```
//!
//! The file system is queried every 200 ms during writes, and whenever a segment is created. In between, bytes written
//! or queued by the store are subtracted, so the estimate lags only for writes by other processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::disk::{Disk, DiskSpace};
use crate::metrics::Metrics;
use crate::options::Options;

/// Polling interval during writes or when the disk is nearly full.
pub(crate) const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval otherwise, to notice writes by other processes.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The hard reserve is the soft reserve divided by this.
const HARD_DIVISOR: u64 = 4;
/// Spare files are kept only while free space is at least this multiple of the soft reserve.
const POOL_FACTOR: u64 = 2;
/// Below the hard reserve divided by this, a follower accepts no entries at all: the rest is for its own votes, marks
/// and manifests.
const FLOOR_DIVISOR: u64 = 2;

/// Which writes the free disk space allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceState {
    /// All writes are allowed.
    Enough,
    /// New data must be rejected. Writes already accepted, reads and trims continue.
    Low,
    /// Only writes needed to keep a log running and to trim it. Followers reject data too.
    Full,
}

/// The space of a store's disk; sizes in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free space, minus the bytes queued in the store.
    pub free_size: u64,
    /// The whole disk.
    pub total_size: u64,
    /// New data must be rejected when free space is below this.
    pub reserve_size: u64,
    /// The state derived from these sizes.
    pub state: SpaceState,
}

impl Space {
    fn of(disk: DiskSpace, consumed_size: u64, options: &Options) -> Self {
        let share = disk.total_size / 100 * options.reserve_percent_max.min(100);
        let free_size = disk.free_size.saturating_sub(consumed_size);
        let reserve_size = options.reserve_size_max.min(share);
        let state = match free_size {
            free if free >= reserve_size => SpaceState::Enough,
            free if free >= reserve_size / HARD_DIVISOR => SpaceState::Low,
            _ => SpaceState::Full,
        };
        Self { free_size, total_size: disk.total_size, reserve_size, state }
    }

    /// Whether there is enough free space to keep spare files.
    pub(crate) fn allows_spares(&self) -> bool {
        self.free_size >= self.reserve_size.saturating_mul(POOL_FACTOR)
    }

    /// Whether a follower should accept entries from the leader. On a full disk it accepts only entries without data,
    /// which are small and may free space.
    #[must_use]
    pub fn accepts_entries(&self, have_data: bool) -> bool {
        let floor = self.reserve_size / HARD_DIVISOR / FLOOR_DIVISOR;
        self.state != SpaceState::Full || !have_data && self.free_size >= floor
    }
}

/// The last free-space reading, and the store's write counters at that time.
pub(crate) struct SpaceWatch {
    metrics: Arc<Metrics>,
    free_size: AtomicU64,
    total_size: AtomicU64,
    used_before: AtomicU64,
}

impl SpaceWatch {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let unlimited = || AtomicU64::new(u64::MAX);
        Self { metrics, free_size: unlimited(), total_size: unlimited(), used_before: AtomicU64::new(0) }
    }

    /// Bytes that the store has written or queued.
    fn used_size(&self) -> u64 {
        let Metrics { written_size, queue_size, filled_size, .. } = self.metrics.as_ref();
        [written_size, queue_size, filled_size].into_iter().map(|size| size.load(Ordering::Relaxed)).sum()
    }

    /// Whether anything was written since the last reading.
    pub fn is_stale(&self) -> bool {
        self.used_size() != self.used_before.load(Ordering::Relaxed)
    }

    /// Queries the file system. Keeps the previous reading on failure.
    pub fn refresh(&self, disk: &dyn Disk) {
        // Queued bytes are not in the reading yet. Bytes written during the query are counted twice.
        let Metrics { written_size, filled_size, .. } = self.metrics.as_ref();
        let used = written_size.load(Ordering::Relaxed) + filled_size.load(Ordering::Relaxed);
        match disk.space() {
            Ok(space) => {
                self.free_size.store(space.free_size, Ordering::Relaxed);
                self.total_size.store(space.total_size, Ordering::Relaxed);
                self.used_before.store(used, Ordering::Relaxed);
            }
            Err(error) => tracing::debug!("cannot query the free space of {}: {error}", disk.name()),
        }
    }

    pub fn now(&self, options: &Options) -> Space {
        let consumed_size = self.used_size().saturating_sub(self.used_before.load(Ordering::Relaxed));
        let free_size = self.free_size.load(Ordering::Relaxed);
        let total_size = self.total_size.load(Ordering::Relaxed);
        Space::of(DiskSpace { free_size, total_size }, consumed_size, options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free_size: u64, total_size: u64, consumed_size: u64) -> Space {
        Space::of(DiskSpace { free_size, total_size }, consumed_size, &Options::default())
    }

    #[test]
    fn the_reserve_is_a_share_of_a_small_disk_and_bounded_on_a_large_one() {
        assert_eq!(space(1 << 40, 1 << 40, 0).reserve_size, 512 << 20);
        assert_eq!(space(0, 2_000_000, 0).reserve_size, 100_000);
        assert_eq!(space(u64::MAX, u64::MAX, 5).state, SpaceState::Enough);
    }

    #[test]
    fn queued_bytes_count_as_used() {
        let states =
            [(0, SpaceState::Enough), (1, SpaceState::Low), (75_000, SpaceState::Low), (75_001, SpaceState::Full)];
        for (consumed_size, state) in states {
            assert_eq!(space(100_000, 2_000_000, consumed_size).state, state, "{consumed_size}");
        }
    }

    #[test]
    fn full_disk_accepts_entries_without_data_down_to_the_floor() {
        let takes = |free_size| {
            let space = space(free_size, 2_000_000, 0);
            (space.accepts_entries(true), space.accepts_entries(false))
        };
        assert_eq!(takes(25_000), (true, true));
        assert_eq!(takes(24_999), (false, true));
        assert_eq!(takes(12_499), (false, false));
    }
}
