//! The monotonic clock of heartbeats and election timeouts.

use std::time::Instant;

/// Counts from the start of the host.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    started: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { started: Instant::now() }
    }

    /// Milliseconds since the start, plus one: 0 is reserved for "never".
    pub(crate) fn now_ms(&self) -> u64 {
        self.to_ms(Instant::now())
    }

    /// What [`Self::now_ms`] returned at `time`.
    pub(crate) fn to_ms(self, time: Instant) -> u64 {
        time.saturating_duration_since(self.started).as_millis() as u64 + 1
    }
}
