//! The node's wall clock.

use crate::Alarms;

/// The time, and how far it can be trusted.
pub trait ClockServices {
    /// The wall clock in ms since 1970.
    fn now_ms(&self) -> u64;

    /// Lower and upper bounds on the current time. They are equal unless clocks disagree and it is unknown which is
    /// right.
    fn times_ms(&self) -> (u64, u64);

    /// The time by which the age of records is computed before they are deleted. Never later than [`Self::now_ms`].
    fn retention_time_ms(&self) -> u64 {
        self.now_ms()
    }

    /// Whether the wall clock can be trusted to compute the age of records.
    fn is_clock_trusted(&self) -> bool;

    /// Wakes tasks by the upper bound of [`Self::times_ms`], which none of the other times exceeds.
    fn alarms(&self) -> &Alarms;
}
