//! Event timestamps, and the times and positions that users type.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::{limits, wire};
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, parsing::Parsed};

/// The largest expected difference between the clocks of two nodes. A search by time starts this much earlier.
pub const CLOCK_SKEW_MS: u64 = limits::CLOCK_SKEW_MS_MAX;

/// Formats Unix milliseconds as RFC 3339, in whole seconds.
#[must_use]
pub fn format_time(time_ms: u64) -> String {
    // RFC 3339 ends with the year 9999, so a later time is shown as its last second.
    let last = Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms).min(last)).to_string()
}

/// Formats a duration in the units that flags accept, from days to milliseconds: `7d`, `3650d`, `1h 30m`.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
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
#[must_use]
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The accepted formats, for error messages.
const FORMATS: &str = "a timestamp such as 2031-05-01T12:00:00Z, 2031-05-01 14:00+02:00 (UTC by default) or \
    @1935403200 (Unix seconds), or a duration ago such as 36h";
/// A date with an optional time and offset, such as `2031-05-01T12:00:00+02:00`, as RFC 3339, `date` and databases write
/// them.
const TIMESTAMP: &[BorrowedFormatItem<'_>] = format_description!(
    version = 2,
    "[year]-[month]-[day]\
     [optional [[first [T] [ ]][hour]:[minute][optional [:[second][optional [.[subsecond]]]]]]]\
     [optional [ ]]\
     [optional [[first [Z] [[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]]]]]"
);
/// Numbers from this one (September 2001) are Unix milliseconds; smaller ones are offsets.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// An offset, in every partition.
    Offset(u64),
    /// Unix milliseconds.
    Time(u64),
}

impl From<Point> for wire::ReplayPoint {
    fn from(point: Point) -> Self {
        let at = match point {
            Point::Time(time_ms) => wire::replay_point::At::TimeMs(time_ms),
            Point::Offset(offset) => wire::replay_point::At::Offset(offset),
        };
        Self { at: Some(at) }
    }
}

/// Parses an offset, or a time as [`parse_past_time`] does.
///
/// # Errors
/// It is neither.
pub fn parse_point(text: &str) -> Result<Point, String> {
    match text.trim().parse::<u64>() {
        Ok(number) if number < TIME_MS_MIN => Ok(Point::Offset(number)),
        _ => {
            let time = parse_past_time(text).map_err(|problem| format!("{problem}, or an offset"))?;
            Ok(Point::Time(
                time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis().try_into().unwrap_or(u64::MAX)),
            ))
        }
    }
}

/// Parses an ISO timestamp as `date` prints it (UTC by default), Unix seconds after an `@`, Unix milliseconds, or a
/// duration ago.
///
/// # Errors
/// The text is none of these, or the time is before 1970.
pub fn parse_past_time(text: &str) -> Result<SystemTime, String> {
    let text = text.trim();
    let time = parse_absolute(text).or_else(|| {
        let span = text.strip_suffix("ago").unwrap_or(text).trim_end();
        humantime::parse_duration(span).ok().and_then(|span| SystemTime::now().checked_sub(span))
    });
    time.filter(|time| *time >= UNIX_EPOCH).ok_or_else(|| format!("expected {FORMATS}"))
}

/// As [`parse_past_time`], for future times. A duration is not accepted, because it would mean a time in the past.
///
/// # Errors
/// The text is not a timestamp, or the time is before 1970.
pub fn parse_time(text: &str) -> Result<SystemTime, String> {
    let time = parse_absolute(text.trim()).filter(|time| *time >= UNIX_EPOCH);
    time.ok_or_else(|| {
        "expected a timestamp such as 2031-05-01T12:00:00Z, 2031-05-01 14:00:00+02:00 or @1935403200 (Unix \
         seconds); for a duration, use --delay"
            .to_owned()
    })
}

/// Parses an absolute time.
fn parse_absolute(text: &str) -> Option<SystemTime> {
    let since = match text.strip_prefix('@') {
        Some(seconds) => Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?,
        None => match text.parse::<u64>() {
            Ok(time_ms) if time_ms >= TIME_MS_MIN => Duration::from_millis(time_ms),
            _ => return parse_timestamp(text),
        },
    };
    UNIX_EPOCH.checked_add(since)
}

/// Parses a [`TIMESTAMP`], which defaults to midnight and UTC.
fn parse_timestamp(text: &str) -> Option<SystemTime> {
    let mut parsed = Parsed::new().with_hour_24(0)?.with_offset_hour(0)?;
    let is_complete = parsed.parse_items(text.to_ascii_uppercase().as_bytes(), TIMESTAMP).ok()?.is_empty();
    let time = OffsetDateTime::try_from(parsed).ok()?;
    (is_complete && time.offset().whole_hours().abs() < 24).then(|| time.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed_in_their_time_zone() {
        let noon = UNIX_EPOCH + Duration::from_secs(1_935_403_200);
        for text in [
            "2031-05-01T12:00:00Z",
            "2031-05-01 12:00:00",
            "2031-05-01T14:00:00+02:00",
            "2031-05-01 17:30:00+05:30",
            "2031-05-01 08:00:00 -0400",
            "2031-05-01 14:00:00+02",
            "2031-05-01t12:00:00z",
            "1935403200000",
            "2031-05-01T12:00:00.000Z",
            "2031-05-01 12:00",
            "2031-05-01T14:00+02:00",
            "2031-05-01T12:00Z",
            "2031-05-01T11:30:00-00:30",
            "@1935403200",
        ] {
            assert_eq!(parse_past_time(text), Ok(noon), "{text}");
        }
        assert_eq!(parse_past_time("2031-05-01"), Ok(noon - Duration::from_secs(12 * 3_600)));
        assert_eq!(parse_past_time("@1.5"), Ok(UNIX_EPOCH + Duration::from_millis(1_500)));
    }

    #[test]
    fn a_number_is_an_offset_until_it_can_only_be_milliseconds() {
        assert_eq!(parse_point("17"), Ok(Point::Offset(17)));
        assert_eq!(parse_point("1798000000"), Ok(Point::Offset(1_798_000_000)));
        assert_eq!(parse_point("@1798000000"), Ok(Point::Time(1_798_000_000_000)));
        assert_eq!(parse_point("1798000000000"), Ok(Point::Time(1_798_000_000_000)));
        assert!(parse_past_time("1798000000").unwrap_err().contains("@"), "a bare number is not a time");
        assert!(parse_point("soon").unwrap_err().contains("offset"));
    }

    #[test]
    fn a_future_time_cannot_be_a_duration() {
        assert_eq!(parse_time("@1935403200"), parse_past_time("2031-05-01T12:00:00Z"));
        assert!(parse_time("10m").unwrap_err().contains("--delay"));
        assert_eq!(format_time(1_935_403_200_999), "2031-05-01T12:00:00Z");
        assert_eq!(format_time(u64::MAX), "9999-12-31T23:59:59Z");
    }

    #[test]
    fn a_duration_means_that_long_ago() {
        for text in ["1h", "60 minutes ago", "3600s"] {
            let ago = SystemTime::now().duration_since(parse_past_time(text).unwrap()).unwrap();
            // The clock may be adjusted in the meantime.
            assert!((3_500..3_700).contains(&ago.as_secs()), "{text}: {ago:?}");
        }
    }

    #[test]
    fn invalid_times_are_rejected_with_an_example() {
        for invalid in [
            "yesterday",
            "",
            "@",
            "@-1",
            "@x",
            "2031-05-01T12:00:00+2",
            "2031-05-01T12:00:00+24:00",
            "2031-05-01T12:00:00Z+01:00",
            "2031-02-30",
            "1969-12-31",
            "9999999999years",
        ] {
            assert!(parse_past_time(invalid).unwrap_err().contains("2031-05-01T12:00:00Z"), "{invalid}");
        }
        assert!(parse_past_time("2031-05-0é+01:00").is_err());
    }
}
