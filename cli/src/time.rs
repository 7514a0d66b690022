//! Converts between user-supplied times and the formats used on the wire and in tokens.

use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) use arqon_admin::{Point, format_duration, format_time, millis, parse_past_time, parse_point, parse_time};
pub(crate) use arqon_proto::quantity::parse_span as parse_duration;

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
