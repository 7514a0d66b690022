//! A monotonic clock that counts the time for which the machine was suspended, which `Instant` does not.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
/// On macOS this one counts a suspension.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// A moment, as the time since the machine started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uptime(Duration);

impl Uptime {
    pub fn now() -> Self {
        Self(clock_gettime(CLOCK).expect("every supported kernel has this clock").into())
    }

    pub fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }

    /// The moment halfway between this one and now.
    pub fn halfway_to_now(self) -> Self {
        Self(self.0 + self.elapsed() / 2)
    }
}
