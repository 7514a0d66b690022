//! Inline flush: running a flush round on the appending thread.
//!
//! On a fast disk, the handoff to a store thread and back is a noticeable part of a small write's latency. So when a
//! single entry arrives and no other write is in progress, an otherwise idle appending thread may flush it itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::engine::Writer;
use crate::log::Log;

/// Largest entry that is flushed inline, in bytes.
pub(crate) const INLINE_SIZE_MAX: usize = 32 << 10;
/// An append sooner than this after the last flush suggests that more are coming, so it is not flushed inline.
pub(crate) const INLINE_IDLE_MIN: Duration = Duration::from_micros(50);
/// An inline flush that takes longer than this counts as slow.
const SLOW_FLUSH_TIME: Duration = Duration::from_millis(1);
/// A slow inline flush disables inline flushing for this multiple of its duration, so a slow disk blocks appending
/// threads for at most 1% of the time.
const SLOW_PAUSE: u32 = 100;

/// A permit to flush one log inline. The log is idle except for the entry just appended. Other threads can still
/// append to it.
///
/// If the permit is dropped unused, the store's threads do the flush.
#[must_use = "the appended entries are not flushed until this is run or dropped"]
pub struct InlineFlush {
    // Holds the store open: its threads must not be joined before this flush ends.
    log: Log,
    writer: Option<Box<Writer>>,
}

impl InlineFlush {
    pub(crate) fn new(log: Log, writer: Box<Writer>) -> Self {
        Self { log, writer: Some(writer) }
    }

    /// Flushes the appended entries and runs their callbacks on this thread.
    pub fn run(mut self) {
        if let Some(writer) = self.writer.take() {
            let core = &self.log.core;
            let begin = Instant::now();
            core.engine.run_inline_flush(Arc::clone(core), writer);
            let took = begin.elapsed();
            if took > SLOW_FLUSH_TIME {
                core.engine.pause_inline_flushes(took * SLOW_PAUSE);
            }
        }
    }
}

impl Drop for InlineFlush {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            let core = &self.log.core;
            core.engine.cancel_inline_flush(Arc::clone(core), writer);
        }
    }
}
