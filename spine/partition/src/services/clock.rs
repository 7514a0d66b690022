//! The node's wall clock.

use arqon_spine_core::clock::ERROR_MS_MAX;

use crate::Alarms;

/// The time, and how far it can be trusted.
pub trait ClockServices {
    /// The time for timestamps, in ms since 1970.
    fn now_ms(&self) -> u64;

    /// Lower and upper bounds on the time by which jobs are due. They are equal unless clocks disagree and it is
    /// unknown which is right.
    fn times_ms(&self) -> (u64, u64);

    /// The time by which anything is deleted or forgotten. None of the other times is earlier.
    fn held_time_ms(&self) -> u64;

    /// Whether the wall clock can be trusted to compute the age of records.
    fn is_clock_trusted(&self) -> bool;

    /// Whether the wall clock disagrees with the held time.
    fn is_time_in_doubt(&self) -> bool {
        self.now_ms().saturating_sub(self.held_time_ms()) > ERROR_MS_MAX.unsigned_abs()
    }

    /// Wakes tasks by the upper bound of [`Self::times_ms`].
    fn alarms(&self) -> &Alarms;
}
