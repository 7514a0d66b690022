//! Converts between user-supplied times and the formats used on the wire and in tokens.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) use arqon_admin::{Point, format_time, parse_past_time, parse_point, parse_time};
pub(crate) use arqon_proto::quantity::parse_span as parse_duration;

/// Formats a duration in the units that flags accept, from days to milliseconds: `7d`, `3650d`, `1h 30m`.
pub(crate) fn format_duration(duration: Duration) -> String {
    let mut remaining_ms = millis(duration);
    let mut parts = Vec::new();
    for (unit, unit_ms) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if remaining_ms >= unit_ms {
            parts.push(format!("{}{unit}", remaining_ms / unit_ms));
            remaining_ms %= unit_ms;
        }
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Whole milliseconds, for the wire.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Seconds since 1970.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_printed_as_flags_accept_them() {
        for text in ["0s", "3ms", "1s 500ms", "1h 30m", "7d", "3650d"] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), text);
        }
    }
}
