//! Timestamps and durations. Only fixed UTC offsets are supported, because time zone databases differ between machines.

use std::fmt;

use time::{Date, OffsetDateTime, Time, UtcDateTime, UtcOffset, format_description::well_known::Rfc3339};

use crate::{EvalError, error::quoted};

/// A duration in nanoseconds, up to 292 years in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(pub i64);

/// Longest first, so that `m` is not taken for the start of `ms`.
const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
const SECOND: i64 = 1_000_000_000;

impl Duration {
    /// Parses durations such as `90s`, `1h30m` and `-1.5ms`.
    pub(crate) fn parse(text: &str) -> Result<Self, EvalError> {
        let invalid = || EvalError(format!("invalid duration {}; write it like \"1h30m\" or \"1.5s\"", quoted(text)));
        let sign = if text.starts_with('-') { -1 } else { 1 };
        let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
        if rest == "0" {
            return Ok(Self(0));
        }
        let mut total = 0_i128;
        loop {
            let digits = rest.find(|at: char| !at.is_ascii_digit() && at != '.').ok_or_else(invalid)?;
            let (number, tail) = rest.split_at(digits);
            let (unit, size) = UNITS.into_iter().find(|(unit, _)| tail.starts_with(unit)).ok_or_else(invalid)?;
            let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
            if integer.is_empty() && fraction.is_empty() || fraction.contains('.') {
                return Err(invalid());
            }
            // Further fraction digits are below a nanosecond, and longer integers are out of range.
            let parse = |digits: &str| if digits.is_empty() { Ok(0) } else { digits.parse::<i64>() };
            let integer = parse(integer).map_err(|_| Self::out_of_range())?;
            let fraction = &fraction[..fraction.len().min(15)];
            let scale = 10_i128.pow(fraction.len() as u32);
            total += i128::from(integer) * size + i128::from(parse(fraction).map_err(|_| invalid())?) * size / scale;
            rest = &tail[unit.len()..];
            if rest.is_empty() {
                return Self::from_nanoseconds(sign * total);
            }
        }
    }

    pub(crate) fn from_nanoseconds(nanoseconds: i128) -> Result<Self, EvalError> {
        i64::try_from(nanoseconds).map(Self).map_err(|_| Self::out_of_range())
    }

    fn out_of_range() -> EvalError {
        EvalError::new("duration out of range; the limit is 292 years")
    }

    pub(crate) fn seconds(self) -> i64 {
        self.0 / SECOND
    }

    pub(crate) fn milliseconds(self) -> i64 {
        self.0 % SECOND / 1_000_000
    }
}

impl fmt::Display for Duration {
    /// In seconds: `3.5s`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let seconds = self.seconds().unsigned_abs();
        let fraction = (self.0 % SECOND).unsigned_abs();
        write!(formatter, "{sign}{seconds}")?;
        if fraction > 0 {
            write!(formatter, ".{}", format!("{fraction:09}").trim_end_matches('0'))?;
        }
        formatter.write_str("s")
    }
}

/// # Errors
/// It is outside the years 1 to 9999.
pub(crate) fn timestamp(nanoseconds: i128) -> Result<UtcDateTime, EvalError> {
    const FIRST: UtcDateTime = match Date::from_ordinal_date(1, 1) {
        Ok(date) => UtcDateTime::new(date, Time::MIDNIGHT),
        Err(_) => panic!("the year 1 has a first day"),
    };
    let timestamp = UtcDateTime::from_unix_timestamp_nanos(nanoseconds).ok().filter(|timestamp| *timestamp >= FIRST);
    timestamp.ok_or_else(|| EvalError::new("timestamp out of range; the year must be 1 to 9999"))
}

/// Reads RFC 3339.
pub(crate) fn parse_timestamp(text: &str) -> Result<UtcDateTime, EvalError> {
    let invalid = |_| EvalError(format!("invalid timestamp {}; write it like \"2026-01-31T12:00:00Z\"", quoted(text)));
    timestamp(OffsetDateTime::parse(text, &Rfc3339).map_err(invalid)?.unix_timestamp_nanos())
}

/// As RFC 3339 in UTC.
pub(crate) fn format_timestamp(timestamp: UtcDateTime) -> String {
    timestamp.format(&Rfc3339).expect("years are 1 to 9999")
}

/// Converts to local time at `offset`, which is `UTC` or an offset such as `+02:00`.
pub(crate) fn local(timestamp: UtcDateTime, offset: &str) -> Result<OffsetDateTime, EvalError> {
    let local = timestamp.checked_to_offset(parse_offset(offset)?);
    local.ok_or_else(|| EvalError::new("the local time is out of range"))
}

pub(crate) fn parse_offset(text: &str) -> Result<UtcOffset, EvalError> {
    if matches!(text, "UTC" | "Z") {
        return Ok(UtcOffset::UTC);
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let number = |tens: u8, ones: u8| sign * ((tens - b'0') * 10 + (ones - b'0')).cast_signed();
    let offset = match *text.strip_prefix(['+', '-']).unwrap_or(text).as_bytes() {
        [a @ b'0'..=b'9', b @ b'0'..=b'9', b':', c @ b'0'..=b'9', d @ b'0'..=b'9'] => {
            UtcOffset::from_hms(number(a, b), number(c, d), 0).ok()
        }
        _ => None,
    };
    offset.ok_or_else(|| {
        EvalError(format!("invalid time zone {}; use \"UTC\" or an offset such as \"+02:00\"", quoted(text)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written() {
        let cases =
            [("90s", "90s"), ("1h30m", "5400s"), ("-1.5ms", "-0.0015s"), ("1.000000001s", "1.000000001s"), ("0", "0s")];
        for (text, written) in cases {
            assert_eq!(Duration::parse(text).unwrap().to_string(), written);
        }
        for text in
            ["", "1", "s", ".s", "1.2.3s", "1d", "1s ", "--1s", "99999999999999999999s", "300000h1m300000000000s"]
        {
            assert!(Duration::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn zones_are_fixed_offsets() {
        assert_eq!(parse_offset("-02:30").unwrap().whole_minutes(), -150);
        for text in ["Europe/Berlin", "", "+2:00", "+02:99", "+99:00", "é2:00"] {
            assert!(parse_offset(text).is_err(), "{text}");
        }
    }
}
