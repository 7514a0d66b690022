//! `time.*` except `time.now_ns`. Times are Unix nanoseconds, layouts are Go's, and zones are IANA names.

mod duration;
mod layout;
mod moment;

use self::moment::{Civil, Moment};
use super::Value;

pub(super) use self::layout::matches as matches_layout;
pub(super) use self::moment::iso_8601;

/// Adding more years, months or days than this overflows `i64` nanoseconds.
const STEP_MAX: i64 = 1_000_000;

const LAYOUTS: [(&str, &str); 10] = [
    ("ANSIC", "Mon Jan _2 15:04:05 2006"),
    ("UnixDate", "Mon Jan _2 15:04:05 MST 2006"),
    ("RubyDate", "Mon Jan 02 15:04:05 -0700 2006"),
    ("RFC822", "02 Jan 06 15:04 MST"),
    ("RFC822Z", "02 Jan 06 15:04 -0700"),
    ("RFC850", "Monday, 02-Jan-06 15:04:05 MST"),
    ("RFC1123", "Mon, 02 Jan 2006 15:04:05 MST"),
    ("RFC1123Z", "Mon, 02 Jan 2006 15:04:05 -0700"),
    ("RFC3339", RFC_3339),
    ("RFC3339Nano", RFC_3339_NANO),
];
const RFC_3339: &str = "2006-01-02T15:04:05Z07:00";
const RFC_3339_NANO: &str = "2006-01-02T15:04:05.999999999Z07:00";

fn layout(name: &str) -> &str {
    LAYOUTS.iter().find(|(known, _)| *known == name).map_or(name, |(_, layout)| layout)
}

pub(super) fn parse_ns(operands: &[Value]) -> Option<Value> {
    let [Value::String(format), Value::String(text)] = operands else { return None };
    layout::parse(layout(format), text).map(Value::from)
}

pub(super) fn parse_rfc3339_ns(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    layout::parse(RFC_3339, text).map(Value::from)
}

pub(super) fn parse_duration_ns(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    duration::parse(text).map(Value::from)
}

pub(super) fn format(operands: &[Value]) -> Option<Value> {
    let [time] = operands else { return None };
    let format = match time.array().and_then(|parts| parts.get(2)) {
        Some(format) => format.text()?,
        None => "",
    };
    let format = if format.is_empty() { RFC_3339_NANO } else { layout(format) };
    Some(layout::format(&Moment::new(time)?, format).into())
}

pub(super) fn date(operands: &[Value]) -> Option<Value> {
    let [time] = operands else { return None };
    let civil = Moment::new(time)?.civil();
    Some([civil.year, civil.month, civil.day].into_iter().collect())
}

pub(super) fn clock(operands: &[Value]) -> Option<Value> {
    let [time] = operands else { return None };
    let civil = Moment::new(time)?.civil();
    Some([civil.hour(), civil.minute(), civil.second()].into_iter().collect())
}

pub(super) fn weekday(operands: &[Value]) -> Option<Value> {
    let [time] = operands else { return None };
    Some(Moment::new(time)?.civil().weekday().into())
}

pub(super) fn add_date(operands: &[Value]) -> Option<Value> {
    let [time, years, months, days] = operands else { return None };
    let moment = Moment::new(time)?;
    let step = |steps: &Value| steps.int().filter(|steps| steps.unsigned_abs() <= STEP_MAX as u64);
    let civil = moment.civil();
    let added = Civil {
        year: civil.year + step(years)?,
        month: civil.month + step(months)?,
        day: civil.day + step(days)?,
        ..civil
    };
    moment.zone.time(&added).map(Value::from)
}

/// Years, months, days, hours, minutes and seconds between two times.
pub(super) fn diff(operands: &[Value]) -> Option<Value> {
    let [left, right] = operands else { return None };
    let left = Moment::new(left)?;
    let right = Moment::new(right)?;
    let right = Moment { zone: left.zone.clone(), ..right };
    let (first, last) = if left.time > right.time { (right, left) } else { (left, right) };
    let first = first.civil();
    let last = last.civil();
    let mut seconds = last.seconds - first.seconds;
    let mut years = last.year - first.year;
    let mut months = last.month - first.month;
    let mut days = last.day - first.day;
    if seconds < 0 {
        seconds += moment::DAY_SECONDS;
        days -= 1;
    }
    if days < 0 {
        days += moment::days_in_month(first.year, first.month);
        months -= 1;
    }
    if months < 0 {
        months += 12;
        years -= 1;
    }
    Some([years, months, days, seconds / 3600, seconds / 60 % 60, seconds % 60].into_iter().collect())
}
