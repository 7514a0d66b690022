//! Tracks the last durable entry of a log.

use std::collections::VecDeque;

use crate::position::{LogPosition, index_after};

/// The last flushed entry.
///
/// A truncation takes effect in memory first. Until it is durable, flushes of the entries it removes are ignored.
#[derive(Default)]
pub(crate) struct Flushed {
    last: Option<LogPosition>,
    /// The first removed index of each pending truncation.
    truncations: VecDeque<u64>,
}

impl Flushed {
    pub fn new(last: Option<LogPosition>) -> Self {
        Self { last, truncations: VecDeque::new() }
    }

    pub fn last(&self) -> Option<LogPosition> {
        self.last
    }

    /// Index after the last durable entry; 0 while a log restart is pending.
    pub fn end_index(&self) -> u64 {
        let truncated_at = self.truncations.iter().min().copied().unwrap_or(u64::MAX);
        index_after(self.last).min(truncated_at)
    }

    /// Records that the entries through `last` are flushed.
    pub fn advance(&mut self, last: LogPosition) {
        if self.truncations.iter().all(|truncated_at| last.index.0 < *truncated_at) {
            self.last = Some(last);
        }
    }

    /// Starts a truncation of the entries from `index` on. `last` is the entry before them.
    pub fn begin_truncation(&mut self, index: u64, last: Option<LogPosition>) {
        self.last = self.last.filter(|flushed| flushed.index.0 < index).or(last.filter(|_| self.last.is_some()));
        self.truncations.push_back(index);
    }

    /// The log restarts empty.
    pub fn begin_restart(&mut self) {
        self.truncations.push_back(0);
    }

    /// The oldest pending truncation is now durable, and the log on disk ends at `last`.
    pub fn end_truncation(&mut self, last: Option<LogPosition>) {
        self.truncations.pop_front();
        self.last = last;
    }
}
