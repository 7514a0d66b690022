//! The limits of a topic or queue, as flags and manifests write them. A parser's error says what it expects.

use std::time::Duration;

use arqon_proto::limits::RATE_PERIOD_MS_MAX;
use arqon_proto::quantity::{parse_size, parse_span as parse_duration};
use arqon_proto::wire::Rate;

use crate::format_duration;

/// Budgets count millionths of a joule or second.
pub const MICRO: f64 = 1e6;
/// On the wire, this removes a limit.
pub const UNLIMITED: u64 = u64::MAX;

/// Parses a topic's maximum message size. 0 selects the default.
///
/// # Errors
/// It is not a size, or more than Kafka can represent.
pub fn parse_message_size(text: &str) -> Result<u32, String> {
    i32::try_from(parse_size(text)?).map(i32::unsigned_abs).map_err(|_| "must be below 2GiB, such as 3MiB".to_owned())
}

pub fn parse_runs(text: &str) -> Result<u64, String> {
    if text == "none" {
        Ok(UNLIMITED)
    } else {
        text.parse().map_err(|_| "expected a whole number, or `none`".to_owned())
    }
}

pub fn parse_micros(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(UNLIMITED);
    }
    let amount = text.parse::<f64>().ok().filter(|amount| (0.0..=1e13).contains(amount));
    amount
        .map(|amount| (amount * MICRO).round() as u64)
        .ok_or_else(|| "expected a number from 0 to 1e13, or `none`".to_owned())
}

pub fn parse_seconds(text: &str) -> Result<u64, String> {
    parse_micros(text).or_else(|problem| {
        parse_duration(text).ok().and_then(|time| u64::try_from(time.as_micros()).ok()).ok_or(problem)
    })
}

/// On the wire, 0 removes a limit. It is refused here, because a user may expect it to stop the queue.
pub fn parse_concurrency(text: &str) -> Result<u32, String> {
    match text {
        "none" => Ok(0),
        count => count.parse().ok().filter(|count| *count > 0).ok_or("expected a number from 1 on, or none".to_owned()),
    }
}

pub fn parse_rate(text: &str) -> Result<Rate, String> {
    if text == "none" {
        return Ok(Rate::default());
    }
    let expected = || "expected a count from 1 on and a period, such as 10/s, 500/h or 3/10s, or none".to_owned();
    let (count, period) = text.split_once('/').ok_or_else(expected)?;
    let count = count.parse().ok().filter(|count| *count > 0).ok_or_else(expected)?;
    let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period_ms = parse_duration(&format!("{one}{period}")).map_err(|_| expected())?.as_millis();
    let period_ms = u32::try_from(period_ms).ok().filter(|period_ms| (1..=RATE_PERIOD_MS_MAX).contains(period_ms));
    Ok(Rate { count, period_ms: period_ms.ok_or("the period must be from 1ms to 1d")? })
}

/// The inverse of [`parse_rate`].
#[must_use]
pub fn format_rate(Rate { count, period_ms }: Rate) -> String {
    let period = format_duration(Duration::from_millis(period_ms.into()));
    let unit = period.strip_prefix('1').filter(|unit| unit.chars().all(char::is_alphabetic));
    format!("{count}/{}", unit.unwrap_or(&period))
}
