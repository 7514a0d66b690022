//! Event timestamps.

use std::time::{Duration, UNIX_EPOCH};

/// The largest expected difference between the clocks of two nodes. A search by time starts this much earlier.
pub const CLOCK_SKEW_MS: u64 = 10_000;

/// Formats Unix milliseconds as RFC 3339, in whole seconds.
#[must_use]
pub fn format_time(time_ms: u64) -> String {
    // RFC 3339 ends with the year 9999, so a later time is shown as its last second.
    let last = Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms).min(last)).to_string()
}
