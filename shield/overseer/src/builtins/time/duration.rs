//! Durations such as `1h30m` and `1.5d`.

use super::super::number::format_float;

/// The length in hours of the units that OPA adds to Go's.
fn hours(unit: &str) -> Option<f64> {
    match unit {
        "d" => Some(24.0),
        "w" => Some(7.0 * 24.0),
        "y" => Some(365.0 * 24.0),
        _ => None,
    }
}

fn nanoseconds(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// In nanoseconds.
pub(super) fn parse(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits == "0" {
        return Some(0);
    }
    let is_long = text.contains(['d', 'w', 'y']);
    let mut rest = digits;
    let mut sum = 0u64;
    while !rest.is_empty() || digits.is_empty() {
        let (amount, after) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let end = after.find(|it: char| it.is_ascii_digit() || it == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        rest = after;
        let nanoseconds = match hours(unit) {
            Some(hours) => {
                let hours = amount.parse::<f64>().ok()? * hours;
                count(&format_float(hours, 'f', None), "h")?
            }
            // With `d`, `w` or `y`, OPA accepts the micro sign (U+00B5) but not the Greek mu (U+03BC).
            None if is_long && unit == "μs" => return None,
            None => count(amount, unit)?,
        };
        sum = sum.checked_add(nanoseconds).filter(|sum| *sum <= 1 << 63)?;
    }
    if text.starts_with('-') { 0i64.checked_sub_unsigned(sum) } else { i64::try_from(sum).ok() }
}

fn count(amount: &str, unit: &str) -> Option<u64> {
    let unit = nanoseconds(unit)?;
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut scale = 1.0;
    let mut digits = 0u64;
    for digit in fraction.bytes().map(|byte| u64::from(byte - b'0')) {
        if digits > i64::MAX as u64 / 10 || digits * 10 + digit > 1 << 63 {
            break;
        }
        (scale, digits) = (scale * 10.0, digits * 10 + digit);
    }
    // The same float arithmetic as in Go, so that truncation matches.
    let part = (digits as f64 * (unit as f64 / scale)) as u64;
    whole.checked_mul(unit)?.checked_add(part).filter(|sum| *sum <= 1 << 63)
}
