//! The in-memory cache of each log's recent entries, and the store-wide limit on these caches.
//!
//! While the store is under its limit, each log may cache up to the per-log limit. Above it, every log is trimmed to
//! the largest equal share that fits (max-min fairness). Logs below that share keep everything, so idle logs take
//! little from busy ones. Unflushed entries are never evicted.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arqon_proto::Batch;

use crate::metrics::{self, Metrics};
use crate::segment::Segment;

/// Minimum share per log in bytes, unless the per-log limit is lower.
const SHARE_MIN: usize = 64 << 10;
/// Shares are recomputed each time the total limit divided by this has been appended.
const TRIM_DIVISOR: u64 = 8;
/// The deque never shrinks below this many slots.
const SLOT_COUNT_MIN: usize = 64;

/// A cached entry and its location on disk.
pub(crate) struct Recent {
    pub batch: Batch,
    pub segment: Arc<Segment>,
    pub at: u64,
}

impl Recent {
    /// Approximate memory use: the deque grows by doubling, and a small entry has its own allocation.
    fn size(&self) -> usize {
        self.batch.header.batch_size() + 2 * size_of::<Self>()
    }
}

/// Store-wide cache accounting. The total is the `recent_size` metric.
#[derive(Default)]
pub(crate) struct RecentTotal {
    metrics: Arc<Metrics>,
    log_size_max: usize,
    size_max: usize,
    /// Per-log limit while the total is over its limit.
    share: AtomicUsize,
    /// Total bytes cached since the store was opened, including evicted ones.
    kept_size: AtomicU64,
    /// Shares may be recomputed once `kept_size` reaches this.
    trim_at: AtomicU64,
}

impl RecentTotal {
    pub fn new(metrics: Arc<Metrics>, log_size_max: usize, size_max: usize) -> Self {
        Self { metrics, log_size_max, size_max, share: AtomicUsize::new(usize::MAX), ..Self::default() }
    }

    fn is_over_limit(&self) -> bool {
        self.metrics.recent_size.load(Ordering::Relaxed) > self.size_max as u64
    }

    /// The current per-log limit.
    fn limit(&self) -> usize {
        if self.is_over_limit() { self.log_size_max.min(self.share.load(Ordering::Relaxed)) } else { self.log_size_max }
    }

    /// Whether the caller should trim all logs to a new share. True for only one thread at a time.
    pub fn begin_trim(&self) -> bool {
        let kept = self.kept_size.load(Ordering::Relaxed);
        let at = self.trim_at.load(Ordering::Relaxed);
        let next = kept + self.size_max as u64 / TRIM_DIVISOR;
        self.is_over_limit()
            && kept >= at
            && self.trim_at.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Recomputes the share from the logs' cache `sizes`.
    pub fn share_among(&self, sizes: Vec<usize>) {
        self.share.store(share_of(sizes, self.size_max).max(SHARE_MIN), Ordering::Relaxed);
    }
}

/// The largest share such that `sizes`, each capped at it, sum to at most `total`.
fn share_of(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    let mut count = sizes.len();
    for size in sizes {
        let share = left / count;
        if size > share {
            return share;
        }
        left -= size;
        count -= 1;
    }
    usize::MAX
}

/// The recent entries of one log, oldest first.
#[derive(Default)]
pub(crate) struct RecentEntries {
    entries: VecDeque<Recent>,
    size: usize,
    total: Arc<RecentTotal>,
}

impl RecentEntries {
    pub fn new(total: Arc<RecentTotal>) -> Self {
        Self { entries: VecDeque::new(), size: 0, total }
    }

    /// Approximate memory use, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Index of the oldest one.
    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|oldest| oldest.batch.header.index.0)
    }

    /// The one with `index`.
    pub fn at_index(&self, index: u64) -> Option<&Recent> {
        let at = index.checked_sub(self.first_index()?)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    pub fn push(&mut self, recent: Recent) {
        let size = recent.size();
        self.size += size;
        metrics::add(&self.total.metrics.recent_size, size);
        metrics::add(&self.total.kept_size, size);
        self.entries.push_back(recent);
    }

    fn dropped(&mut self, recent: Option<Recent>) {
        let size = recent.as_ref().map_or(0, Recent::size);
        self.size -= size;
        metrics::subtract(&self.total.metrics.recent_size, size);
    }

    /// Drops the oldest entries beyond the limit, but none from index `flushed_end` on.
    pub fn evict(&mut self, flushed_end: u64) {
        while let Some(oldest) = self.entries.front()
            && oldest.batch.header.index.0 < flushed_end
            && self.size > self.total.limit()
        {
            let oldest = self.entries.pop_front();
            self.dropped(oldest);
        }
        if self.entries.capacity() / 4 > self.entries.len().max(SLOT_COUNT_MIN) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Drops the entries below index `start`.
    pub fn keep_from(&mut self, start: u64) {
        while self.entries.front().is_some_and(|oldest| oldest.batch.header.index.0 < start) {
            let oldest = self.entries.pop_front();
            self.dropped(oldest);
        }
    }

    /// Drops the entries from index `end` on.
    pub fn keep_below(&mut self, end: u64) {
        while self.entries.back().is_some_and(|newest| newest.batch.header.index.0 >= end) {
            let newest = self.entries.pop_back();
            self.dropped(newest);
        }
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        metrics::subtract(&self.total.metrics.recent_size, std::mem::take(&mut self.size));
    }
}

impl Deref for RecentEntries {
    type Target = VecDeque<Recent>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl Drop for RecentEntries {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_the_largest_that_fits() {
        assert_eq!(share_of(vec![], 100), usize::MAX);
        assert_eq!(share_of(vec![50, 50], 100), usize::MAX);
        assert_eq!(share_of(vec![90, 30], 100), 70);
        assert_eq!(share_of(vec![1, 60, 2, 300, 60], 100), 32);
        assert_eq!(share_of(vec![40; 10], 100), 10);
    }
}
