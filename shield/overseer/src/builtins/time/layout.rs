//! Go's time layouts, which describe a format by the reference time `Mon Jan 2 15:04:05 -0700 2006`.

use std::fmt::Write as _;

use super::moment::{Civil, Moment, Zone, days_in_month};

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// The elements of a layout. The first match wins.
const ELEMENTS: [&str; 37] = [
    "January",
    "Jan",
    "Monday",
    "Mon",
    "MST",
    "01",
    "02",
    "03",
    "04",
    "05",
    "06",
    "002",
    "15",
    "1",
    "2006",
    "2",
    "_2",
    "__2",
    "3",
    "4",
    "5",
    "PM",
    "pm",
    "-070000",
    "-07:00:00",
    "-0700",
    "-07:00",
    "-07",
    "Z070000",
    "Z07:00:00",
    "Z0700",
    "Z07:00",
    "Z07",
    ".0",
    ",0",
    ".9",
    ",9",
];

/// Splits a layout into literal prefix, next element and rest. A fraction element includes all its digits.
fn next(layout: &str) -> Option<(&str, &str, &str)> {
    layout.char_indices().find_map(|(at, _)| {
        let rest = &layout[at..];
        let element = ELEMENTS.into_iter().find(|element| rest.starts_with(element))?;
        let after = &rest[element.len()..];
        let size = match element {
            "Jan" | "Mon" if after.starts_with(|it: char| it.is_ascii_lowercase()) => return None,
            "_2" if after.starts_with("006") => return None,
            ".0" | ",0" | ".9" | ",9" => {
                let digits = after.trim_start_matches(&element[1..]);
                if digits.starts_with(|it: char| it.is_ascii_digit()) {
                    return None;
                }
                rest.len() - digits.len()
            }
            _ => element.len(),
        };
        Some((&layout[..at], &rest[..size], &rest[size..]))
    })
}

pub(super) fn format(moment: &Moment, layout: &str) -> String {
    let civil = moment.civil();
    let mut out = String::new();
    let mut rest = layout;
    while let Some((before, element, after)) = next(rest) {
        out.push_str(before);
        write(&mut out, element, &civil).expect("writing to a String cannot fail");
        rest = after;
    }
    out.push_str(rest);
    out
}

fn write(out: &mut String, element: &str, civil: &Civil) -> std::fmt::Result {
    let hour = civil.hour();
    let minute = civil.minute();
    let second = civil.second();
    let hour_12 = (hour + 11) % 12 + 1;
    let month = MONTHS[(civil.month - 1) as usize];
    match element {
        "January" => out.write_str(month),
        "Jan" => out.write_str(&month[..3]),
        "Monday" => out.write_str(civil.weekday()),
        "Mon" => out.write_str(&civil.weekday()[..3]),
        "MST" => out.write_str(&civil.zone),
        "01" => write!(out, "{:02}", civil.month),
        "02" => write!(out, "{:02}", civil.day),
        "03" => write!(out, "{hour_12:02}"),
        "04" => write!(out, "{minute:02}"),
        "05" => write!(out, "{second:02}"),
        "06" => write!(out, "{:02}", civil.year % 100),
        "002" => write!(out, "{:03}", civil.day_of_year()),
        "15" => write!(out, "{hour:02}"),
        "1" => write!(out, "{}", civil.month),
        "2006" => write!(out, "{:04}", civil.year),
        "2" => write!(out, "{}", civil.day),
        "_2" => write!(out, "{:2}", civil.day),
        "__2" => write!(out, "{:3}", civil.day_of_year()),
        "3" => write!(out, "{hour_12}"),
        "4" => write!(out, "{minute}"),
        "5" => write!(out, "{second}"),
        "PM" => out.write_str(if hour < 12 { "AM" } else { "PM" }),
        "pm" => out.write_str(if hour < 12 { "am" } else { "pm" }),
        _ if element.starts_with(['.', ',']) => {
            let digits = format!("{:09}", civil.nanoseconds);
            let digits = &digits[..(element.len() - 1).min(9)];
            let digits = if element.ends_with('9') { digits.trim_end_matches('0') } else { digits };
            if digits.is_empty() { Ok(()) } else { write!(out, "{}{digits}", &element[..1]) }
        }
        _ if element.starts_with('Z') && civil.offset == 0 => out.write_str("Z"),
        _ => {
            let amount = civil.offset.abs();
            let colon = if element.contains(':') { ":" } else { "" };
            let sign = if civil.offset <= -60 { '-' } else { '+' };
            write!(out, "{sign}{:02}", amount / 3600)?;
            if element.len() > 3 {
                write!(out, "{colon}{:02}", amount / 60 % 60)?;
            }
            if element.len() > 6 { write!(out, "{colon}{:02}", amount % 60) } else { Ok(()) }
        }
    }
}

/// The fields parsed so far.
#[derive(Default)]
struct Parsed {
    year: i64,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    hour: i64,
    minute: i64,
    second: i64,
    nanoseconds: i64,
    is_pm: Option<bool>,
    offset: i64,
}

/// Nanoseconds since 1970.
pub(super) fn parse(layout: &str, text: &str) -> Option<i64> {
    Zone(None).time(&read(layout, text)?)
}

/// Whether `text` matches the layout, which need not have a year.
pub(crate) fn matches(layout: &str, text: &str) -> bool {
    read(layout, text).is_some()
}

fn read(layout: &str, text: &str) -> Option<Civil> {
    let mut parsed = Parsed::default();
    let mut layout = layout;
    let mut text = text;
    while let Some((before, element, after)) = next(layout) {
        text = skip(text, before)?;
        text = parsed.read(element, after, text)?;
        layout = after;
    }
    if skip(text, layout)?.is_empty() { parsed.civil() } else { None }
}

/// Consumes the literal `before`, in which a space matches any number of spaces.
fn skip<'a>(mut text: &'a str, mut before: &str) -> Option<&'a str> {
    while let Some(first) = before.chars().next() {
        if first == ' ' {
            if !text.is_empty() && !text.starts_with(' ') {
                return None;
            }
            (before, text) = (before.trim_start_matches(' '), text.trim_start_matches(' '));
        } else {
            (before, text) = (&before[first.len_utf8()..], text.strip_prefix(first)?);
        }
    }
    Some(text)
}

/// Parses `size` digits, or fewer unless `exact`.
fn number(text: &str, size: usize, exact: bool) -> Option<(i64, &str)> {
    let count = text.bytes().take(size).take_while(u8::is_ascii_digit).count();
    let enough = count == size || (count > 0 && !exact);
    enough.then(|| Some((text[..count].parse().ok()?, &text[count..])))?
}

fn name<'a>(names: &[&str], size: Option<usize>, text: &'a str) -> Option<(i64, &'a str)> {
    names.iter().zip(1..).find_map(|(name, index)| {
        let name = &name[..size.unwrap_or(name.len())];
        let found = text.get(..name.len())?.eq_ignore_ascii_case(name);
        found.then(|| (index, &text[name.len()..]))
    })
}

impl Parsed {
    fn read<'a>(&mut self, element: &str, layout: &str, text: &'a str) -> Option<&'a str> {
        let (value, rest) = match element {
            "January" | "Jan" => name(&MONTHS, (element.len() == 3).then_some(3), text)?,
            "Monday" | "Mon" => name(&WEEKDAYS, (element.len() == 3).then_some(3), text)?,
            "2006" => number(text, 4, true)?,
            "002" => number(text, 3, true)?,
            "__2" => number(text.strip_prefix("  ").or(text.strip_prefix(' ')).unwrap_or(text), 3, false)?,
            "_2" => number(text.strip_prefix(' ').unwrap_or(text), 2, false)?,
            "15" | "1" | "2" | "3" | "4" | "5" => number(text, 2, false)?,
            "01" | "02" | "03" | "04" | "05" | "06" => number(text, 2, true)?,
            "PM" | "pm" => {
                let half = text.get(..2)?;
                let is_pm = half == element;
                if !is_pm && half != element.replace(['P', 'p'], if element == "PM" { "A" } else { "a" }) {
                    return None;
                }
                self.is_pm = Some(is_pm);
                return Some(&text[2..]);
            }
            "MST" => return Self::read_zone(text),
            _ if element.starts_with(['.', ',']) => return self.read_fraction(element, text),
            _ => return self.read_offset(element, text),
        };
        let (field, max) = match element {
            "January" | "Jan" | "01" | "1" => {
                self.month = Some(value);
                return (1..=12).contains(&value).then_some(rest);
            }
            "02" | "2" | "_2" => {
                self.day = Some(value);
                return Some(rest);
            }
            "002" | "__2" => {
                self.day_of_year = Some(value);
                return Some(rest);
            }
            "06" => {
                self.year = if value >= 69 { 1900 } else { 2000 } + value;
                return Some(rest);
            }
            "2006" => (&mut self.year, 9999),
            "15" => (&mut self.hour, 23),
            "03" | "3" => (&mut self.hour, 12),
            "04" | "4" => (&mut self.minute, 59),
            "05" | "5" => (&mut self.second, 59),
            _ => return Some(rest),
        };
        *field = value;
        if value > max {
            return None;
        }
        // A fraction may follow the seconds without being in the layout.
        let has_fraction = next(layout).is_some_and(|(_, element, _)| element.starts_with(['.', ',']));
        if matches!(element, "05" | "5") && !has_fraction { self.read_fraction(".9", rest) } else { Some(rest) }
    }

    fn read_fraction<'a>(&mut self, element: &str, text: &'a str) -> Option<&'a str> {
        let digits = text.strip_prefix(['.', ',']).unwrap_or("");
        let mut count = digits.bytes().take_while(u8::is_ascii_digit).count();
        if element.ends_with('0') {
            count = (count >= element.len() - 1).then_some(element.len() - 1)?;
        } else if count == 0 {
            return Some(text);
        }
        self.nanoseconds = format!("{:0<9}", &digits[..count.min(9)]).parse().ok()?;
        Some(&digits[count..])
    }

    fn read_offset<'a>(&mut self, element: &str, text: &'a str) -> Option<&'a str> {
        if element.starts_with('Z')
            && let Some(rest) = text.strip_prefix('Z')
        {
            self.offset = 0;
            return Some(rest);
        }
        let sign = match text.chars().next()? {
            '+' => 1,
            '-' => -1,
            _ => return None,
        };
        let mut amount = 0;
        let mut rest = &text[1..];
        let mut unit = 3600;
        for (index, _) in element[1..].chars().filter(|it| *it != ':').enumerate().step_by(2) {
            rest = if index > 0 && element.contains(':') { rest.strip_prefix(':')? } else { rest };
            let (value, after) = number(rest, 2, true)?;
            (amount, rest) = (amount + value * unit, after);
            if value > if index == 0 { 24 } else { 60 } {
                return None;
            }
            unit /= 60;
        }
        self.offset = sign * amount;
        Some(rest)
    }

    /// Skips a zone abbreviation. Abbreviations are ambiguous, so they set no offset; Go ignores even that of `GMT+3`.
    fn read_zone(text: &str) -> Option<&str> {
        let offset_size = |text: &str| {
            let digits = text.strip_prefix(['+', '-'])?;
            let size = digits.bytes().take_while(u8::is_ascii_digit).count();
            digits[..size].parse().ok().filter(|hours: &u64| *hours < 24).map(|_| size + 1)
        };
        if let Some(rest) = text.strip_prefix("UTC") {
            return Some(rest);
        }
        if let Some(rest) = text.strip_prefix("GMT") {
            return Some(&rest[offset_size(rest).unwrap_or(0)..]);
        }
        if text.starts_with(['+', '-']) {
            return Some(&text[offset_size(text).filter(|_| text.len() >= 3)?..]);
        }
        let size = match text.bytes().take(6).take_while(u8::is_ascii_uppercase).count() {
            _ if text.starts_with("ChST") || text.starts_with("MeST") => 4,
            5 if text.as_bytes()[4] == b'T' => 5,
            4 if text.as_bytes()[3] == b'T' || text.starts_with("WITA") => 4,
            3 => 3,
            _ => return None,
        };
        Some(&text[size..])
    }

    fn civil(mut self) -> Option<Civil> {
        match self.is_pm {
            Some(true) if self.hour < 12 => self.hour += 12,
            Some(false) if self.hour == 12 => self.hour = 0,
            _ => {}
        }
        let (month, day) = match self.day_of_year {
            Some(day) => {
                let mut month = 1;
                let mut rest = day;
                while month < 12 && rest > days_in_month(self.year, month) {
                    rest -= days_in_month(self.year, month);
                    month += 1;
                }
                (month, rest)
            }
            None => (self.month.unwrap_or(1), self.day.unwrap_or(1)),
        };
        let matches = |given: Option<i64>, found| given.is_none_or(|given| given == found);
        if !matches(self.month, month)
            || !matches(self.day, day)
            || !(1..=days_in_month(self.year, month)).contains(&day)
        {
            return None;
        }
        let seconds = (self.hour * 60 + self.minute) * 60 + self.second - self.offset;
        Some(Civil {
            year: self.year,
            month,
            day,
            seconds,
            nanoseconds: self.nanoseconds,
            offset: 0,
            zone: String::new(),
        })
    }
}
