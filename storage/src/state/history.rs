//! Recent flush statistics of a log, used to decide on inline flushes and zero-fill.

use std::time::{Duration, Instant};

/// Logs whose typical group is larger than this skip zero-fill: writing every byte twice would cost more than syncing
/// a growing file.
const FILL_GROUP_SIZE_MAX: usize = 128 << 10;
/// Smallest write of zeroes, in bytes.
const FILL_WRITE_SIZE_MIN: usize = 32 << 10;
/// Divisor of the exponential moving average of group sizes.
const GROUP_SIZE_SHARE: usize = 8;

/// Statistics of recent flush groups.
#[derive(Default)]
pub(crate) struct FlushHistory {
    last_at: Option<Instant>,
    /// Entries of the last group.
    last_count: usize,
    /// Typical size of the groups, in bytes.
    group_size: usize,
}

impl FlushHistory {
    /// A group of `count` entries and `size` bytes was flushed.
    pub fn push(&mut self, now: Instant, count: usize, size: usize) {
        (self.last_at, self.last_count) = (Some(now), count);
        self.group_size = self.group_size - self.group_size / GROUP_SIZE_SHARE + size / GROUP_SIZE_SHARE;
    }

    /// Whether nothing was flushed for `pause`.
    pub fn is_idle(&self, pause: Duration) -> bool {
        self.last_at.is_none_or(|at| at.elapsed() >= pause)
    }

    /// Whether the last group was more than one entry.
    pub fn last_was_batched(&self) -> bool {
        self.last_count > 1
    }

    /// Whether groups are small enough for zero-fill to pay off.
    pub fn wants_fill(&self) -> bool {
        self.group_size < FILL_GROUP_SIZE_MAX
    }

    /// The size of one write of zeroes. A group that waits for it waits about as long as its own flush takes.
    pub fn fill_write_size(&self) -> u64 {
        self.group_size.max(FILL_WRITE_SIZE_MIN) as u64
    }
}
