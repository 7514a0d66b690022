//! Resolves the type of an unquoted YAML scalar.

use super::super::number::format_float;
use super::super::time::matches_layout;
use super::super::{Number, Value};

pub(super) enum Scalar {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    /// A YAML 1.1 timestamp. It is read as a string, and quoted when written.
    Time,
    /// The merge key `<<`.
    Merge,
    Text,
}

/// The Go layouts of YAML timestamps.
const TIMES: [&str; 4] =
    ["2006-1-2T15:4:5.999999999Z07:00", "2006-1-2t15:4:5.999999999Z07:00", "2006-1-2 15:4:5.999999999", "2006-1-2"];

pub(super) fn resolve(text: &str) -> Scalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
        "true" | "True" | "TRUE" => return Scalar::Bool(true),
        "false" | "False" | "FALSE" => return Scalar::Bool(false),
        ".nan" | ".NaN" | ".NAN" => return Scalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Scalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return Scalar::Float(f64::NEG_INFINITY),
        "<<" => return Scalar::Merge,
        _ if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) => return Scalar::Text,
        _ => {}
    }
    if text.as_bytes().get(4) == Some(&b'-')
        && text.as_bytes()[..4].iter().all(u8::is_ascii_digit)
        && TIMES.iter().any(|layout| matches_layout(layout, text))
    {
        return Scalar::Time;
    }
    let plain = if text.starts_with('.') { text.to_owned() } else { text.replace('_', "") };
    match int(&plain) {
        Some(int) => Scalar::Int(int),
        None if is_float(&plain) => plain.parse().map_or(Scalar::Text, Scalar::Float),
        None => Scalar::Text,
    }
}

/// Parses a decimal, hex, octal or binary integer. A leading `0` means octal.
fn int(text: &str) -> Option<i128> {
    let (sign, digits) = match text.strip_prefix(['+', '-']) {
        Some(digits) => (if text.starts_with('-') { -1 } else { 1 }, digits),
        None => (1, text),
    };
    let (radix, digits) = match digits.get(..2) {
        Some("0x" | "0X") => (16, &digits[2..]),
        Some("0o" | "0O") => (8, &digits[2..]),
        Some("0b" | "0B") => (2, &digits[2..]),
        Some(_) if digits.starts_with('0') => (8, &digits[1..]),
        _ => (10, digits),
    };
    let plain = digits.chars().all(|digit| digit.is_digit(radix));
    let int = i128::from_str_radix(digits, radix).ok().filter(|_| plain)? * sign;
    (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&int).then_some(int)
}

fn is_float(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    digits.bytes().all(|byte| byte.is_ascii_digit() || b".eE+-".contains(&byte))
        && digits.starts_with(|first: char| first.is_ascii_digit() || first == '.')
}

impl Scalar {
    /// The JSON value; `None` for infinity and NaN.
    pub(super) fn value(&self, text: &str) -> Option<Value> {
        Some(match self {
            Scalar::Null => Value::Null,
            Scalar::Bool(bool) => (*bool).into(),
            Scalar::Int(int) => Value::Number(Number::parse(&int.to_string())?),
            Scalar::Float(float) => Value::Number(Number::from_float(*float)?),
            Scalar::Time | Scalar::Merge | Scalar::Text => text.into(),
        })
    }

    /// The scalar's text as a mapping key.
    pub(super) fn name(&self, text: &str) -> Option<String> {
        Some(match self {
            Scalar::Null => return None,
            Scalar::Bool(bool) => bool.to_string(),
            Scalar::Int(int) => int.to_string(),
            Scalar::Float(float) if float.is_nan() => ".nan".to_owned(),
            Scalar::Float(float) if float.is_infinite() => (if *float < 0.0 { "-.inf" } else { ".inf" }).to_owned(),
            // Go formats keys with `float32` precision.
            Scalar::Float(float) => format_float((*float as f32).to_string().parse().ok()?, 'g', None),
            Scalar::Time | Scalar::Merge | Scalar::Text => text.to_owned(),
        })
    }
}
