//! Parses human-readable durations and sizes, for command lines and configuration files.
//!
//! | | as text | as a number |
//! |---|---|---|
//! | duration | `90s`, `1h 30m`, `7d` | milliseconds |
//! | size | `64MiB` or `64M`, `10GB` | bytes |

use std::{fmt, time::Duration};

use serde::{
    Deserializer,
    de::{self, Unexpected, Visitor},
};

pub use crate::jobs::cron_steps::shorten_cron_steps;

/// Unit multipliers, as in `dd` and `ls`: powers of 1000 with a plain `B` suffix, otherwise powers of 1024.
const UNITS: [(&str, u64); 14] = [
    ("", 1),
    ("b", 1),
    ("k", 1 << 10),
    ("kib", 1 << 10),
    ("kb", 1_000),
    ("m", 1 << 20),
    ("mib", 1 << 20),
    ("mb", 1_000_000),
    ("g", 1 << 30),
    ("gib", 1 << 30),
    ("gb", 1_000_000_000),
    ("t", 1 << 40),
    ("tib", 1 << 40),
    ("tb", 1_000_000_000_000),
];

/// Parses a duration such as `90s`, `1h 30m` or `7d`.
///
/// # Errors
/// The problem, with an example.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text.trim())
        .map_err(|error| format!("{error}; expected a duration such as 90s, 36h or 7d"))
}

/// Parses a size in bytes such as `1048576`, `64MiB` or `1.5GB`.
///
/// # Errors
/// The text is not a size, or the size exceeds 64 bits.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let factor = UNITS.iter().find(|(name, _)| *name == unit).map(|(_, factor)| *factor);
    let size = factor.and_then(|factor| match number.parse::<u64>() {
        Ok(number) => number.checked_mul(factor),
        Err(_) => {
            let size = number.parse::<f64>().ok()? * factor as f64;
            // Reject fractional bytes, and a unitless "1.000", which may mean one thousand.
            (size.fract() == 0.0 && factor > 1 && size < u64::MAX as f64).then_some(size as u64)
        }
    });
    size.ok_or_else(|| format!("{text:?} is not a size; expected a value such as 1048576, 64MiB or 10GB"))
}

/// Deserialises a duration for a configuration key in milliseconds; use with `deserialize_with`.
///
/// # Errors
/// The value is not a duration, or does not fit `T`.
pub fn millis<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<T, D::Error> {
    let parse = |text: &str| parse_span(text).map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
    narrow(
        from.deserialize_any(QuantityVisitor {
            form: "a number of milliseconds, or a duration such as \"90s\"",
            parse,
        })?,
    )
}

/// Deserialises a size for a configuration key in bytes; use with `deserialize_with`.
///
/// # Errors
/// The value is not a size, or does not fit `T`.
pub fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(from: D) -> Result<T, D::Error> {
    narrow(from.deserialize_any(QuantityVisitor {
        form: "a number of bytes, or a size such as \"64MiB\"",
        parse: parse_size,
    })?)
}

fn narrow<T: TryFrom<u64>, E: de::Error>(number: u64) -> Result<T, E> {
    T::try_from(number).map_err(|_| E::custom(format!("{number} is too large")))
}

/// Accepts a number, or text that `parse` converts to one.
struct QuantityVisitor<F> {
    form: &'static str,
    parse: F,
}

impl<F: Fn(&str) -> Result<u64, String>> Visitor<'_> for QuantityVisitor<F> {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.form)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u64, E> {
        u64::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        (self.parse)(text).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn sizes_with_units_are_parsed() {
        let cases = [
            ("0", 0),
            ("1048576", 1 << 20),
            ("64MiB", 64 << 20),
            ("64 mib", 64 << 20),
            ("64M", 64 << 20),
            ("10GB", 10_000_000_000),
            ("1.5GiB", 3 << 29),
            ("2T", 2 << 40),
        ];
        for (text, size) in cases {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        for wrong in ["", "MiB", "-1", "1,5GB", "1.000", "0.3k", "1.2.3M", "5 apples", "99999999999T"] {
            assert!(parse_size(wrong).unwrap_err().contains("64MiB"), "{wrong}");
        }
    }

    #[test]
    fn config_keys_accept_numbers_and_text() {
        #[derive(Debug, Deserialize, PartialEq)]
        struct Keys {
            #[serde(deserialize_with = "millis")]
            wait_ms: u32,
            #[serde(deserialize_with = "bytes")]
            size: u64,
        }
        let read = |text: &str| serde_json::from_str::<Keys>(text).map_err(|error| error.to_string());
        assert_eq!(read(r#"{"wait_ms": 1500, "size": 17}"#), Ok(Keys { wait_ms: 1_500, size: 17 }));
        assert_eq!(read(r#"{"wait_ms": "1m 30s", "size": "2GiB"}"#), Ok(Keys { wait_ms: 90_000, size: 2 << 30 }));
        for (wrong, part) in [
            (r#"{"wait_ms": -1, "size": 1}"#, "milliseconds"),
            (r#"{"wait_ms": "90", "size": 1}"#, "90s"),
            (r#"{"wait_ms": "1year", "size": 1}"#, "too large"),
            (r#"{"wait_ms": 1, "size": true}"#, "64MiB"),
        ] {
            assert!(read(wrong).unwrap_err().contains(part), "{wrong}");
        }
    }
}
