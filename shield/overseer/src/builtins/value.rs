//! Rego values, and the text format in which a module exchanges them with builtins: JSON plus sets (`{1, 2}`,
//! `set()`) and keys of any type.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::value::RawValue;

/// Maximum nesting, which protects the host's stack.
const DEPTH_MAX: usize = 200;

/// A Rego value, ordered as in OPA: by type, then by value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Value>),
    Object(BTreeMap<Value, Value>),
    Set(BTreeSet<Value>),
}

/// A number that keeps its full precision.
#[derive(Clone, Debug)]
pub(crate) enum Number {
    Int(i64),
    /// The JSON text of a number that has a fraction or exponent, or does not fit in an `i64`.
    Text(Box<str>),
}

impl Value {
    /// Parses JSON or the output of `opa_value_dump`.
    pub(crate) fn parse(text: &str) -> Option<Value> {
        let mut reader = Reader { text, at: 0 };
        let value = reader.value(DEPTH_MAX)?;
        reader.peek().is_none().then_some(value)
    }
}

impl Number {
    /// Parses a JSON number. As in Rego, it may also start with a decimal point.
    pub(crate) fn parse(text: &str) -> Option<Number> {
        if let Some(fraction) = text.strip_prefix('.') {
            return Number::parse(&format!("0.{fraction}"));
        }
        if let Some(fraction) = text.strip_prefix("-.") {
            return Number::parse(&format!("-0.{fraction}"));
        }
        let plain = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'));
        match serde_json::from_str(text) {
            Ok(int) if plain => Some(Number::Int(int)),
            // Parsing as `f64` would reject 1e400.
            _ if plain && serde_json::from_str::<&RawValue>(text).is_ok() => Some(Number::Text(text.into())),
            _ => None,
        }
    }

    /// The sign, decimal exponent and significant digits, for exact comparison.
    fn parts(&self) -> (bool, i64, Vec<u8>) {
        let text = self.to_string();
        let (negative, text) = text.strip_prefix('-').map_or((false, &*text), |rest| (true, rest));
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let overflow = if exponent.starts_with('-') { i64::MIN / 2 } else { i64::MAX / 2 };
        let exponent: i64 = exponent.parse().unwrap_or(overflow).clamp(i64::MIN / 2, i64::MAX / 2);
        let mut digits: Vec<u8> = whole.bytes().chain(fraction.bytes()).collect();
        let leading = digits.iter().take_while(|digit| **digit == b'0').count();
        digits.drain(..leading);
        while digits.last() == Some(&b'0') {
            digits.pop();
        }
        let magnitude = exponent + whole.len() as i64 - leading as i64;
        if digits.is_empty() { (false, 0, digits) } else { (negative, magnitude, digits) }
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        if let (Number::Int(left), Number::Int(right)) = (self, other) {
            return left.cmp(right);
        }
        let (left_negative, left_magnitude, left) = self.parts();
        let (right_negative, right_magnitude, right) = other.parts();
        let sign = |negative: bool, digits: &[u8]| if digits.is_empty() { 0 } else { 1 - 2 * i32::from(negative) };
        let left_sign = sign(left_negative, &left);
        let right_sign = sign(right_negative, &right);
        let size = (left_magnitude, left).cmp(&(right_magnitude, right));
        left_sign.cmp(&right_sign).then(if left_negative { size.reverse() } else { size })
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number {}

impl fmt::Display for Number {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Number::Int(int) => write!(out, "{int}"),
            Number::Text(text) => out.write_str(text),
        }
    }
}

/// Formats the value as an OPA term, which `opa_value_parse` accepts.
impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Null => out.write_str("null"),
            Value::Bool(bool) => write!(out, "{bool}"),
            Value::Number(number) => write!(out, "{number}"),
            Value::String(text) => out.write_str(&serde_json::to_string(text).map_err(|_| fmt::Error)?),
            Value::Array(items) => list(out, "[", items, "]"),
            Value::Set(items) if items.is_empty() => out.write_str("set()"),
            Value::Set(items) => list(out, "{", items, "}"),
            Value::Object(members) => {
                for (index, (key, value)) in members.iter().enumerate() {
                    write!(out, "{}{key}: {value}", if index == 0 { "{" } else { ", " })?;
                }
                out.write_str(if members.is_empty() { "{}" } else { "}" })
            }
        }
    }
}

fn list<'a>(
    out: &mut fmt::Formatter<'_>,
    open: &str,
    items: impl IntoIterator<Item = &'a Value>,
    close: &str,
) -> fmt::Result {
    out.write_str(open)?;
    for (index, item) in items.into_iter().enumerate() {
        write!(out, "{}{item}", if index == 0 { "" } else { ", " })?;
    }
    out.write_str(close)
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl Reader<'_> {
    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let rest = &self.text.as_bytes()[self.at..];
        self.at += rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.text.as_bytes().get(self.at).copied()
    }

    fn take(&mut self, word: &str) -> bool {
        self.peek();
        let found = self.text.as_bytes()[self.at..].starts_with(word.as_bytes());
        self.at += if found { word.len() } else { 0 };
        found
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        let inner = depth.checked_sub(1)?;
        match self.peek()? {
            b'"' => self.string().map(Value::String),
            b'[' => self.array(inner),
            b'{' => self.object_or_set(inner),
            b'-' | b'.' | b'0'..=b'9' => self.number(),
            _ if self.take("null") => Some(Value::Null),
            _ if self.take("true") => Some(Value::Bool(true)),
            _ if self.take("false") => Some(Value::Bool(false)),
            _ if self.take("set()") => Some(Value::Set(BTreeSet::new())),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<Value> {
        let rest = &self.text[self.at..];
        let size =
            rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')).count();
        self.at += size;
        Number::parse(&rest[..size]).map(Value::Number)
    }

    fn string(&mut self) -> Option<String> {
        let rest = &self.text[self.at..];
        let mut escaped = false;
        let end = rest.bytes().skip(1).position(|byte| {
            let ends = byte == b'"' && !escaped;
            escaped = byte == b'\\' && !escaped;
            ends
        })?;
        self.at += end + 2;
        serde_json::from_str(&rest[..end + 2]).ok()
    }

    fn array(&mut self, depth: usize) -> Option<Value> {
        self.take("[");
        let mut items = Vec::new();
        if self.take("]") {
            return Some(Value::Array(items));
        }
        loop {
            items.push(self.value(depth)?);
            if !self.take(",") {
                return self.take("]").then_some(Value::Array(items));
            }
        }
    }

    fn object_or_set(&mut self, depth: usize) -> Option<Value> {
        self.take("{");
        let mut members = BTreeMap::new();
        let mut items = BTreeSet::new();
        if self.take("}") {
            return Some(Value::Object(members));
        }
        loop {
            let first = self.value(depth)?;
            if self.take(":") {
                members.insert(first, self.value(depth)?);
            } else {
                items.insert(first);
            }
            if !self.take(",") {
                let value = match (members.is_empty(), items.is_empty()) {
                    (false, true) => Value::Object(members),
                    (true, false) => Value::Set(items),
                    _ => return None,
                };
                return self.take("}").then_some(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dumped_values_round_trip() {
        for text in [
            r#"{"a": [1, 2.50, -3e7, 123456789012345678901234567890], "b": {1, "x\n\"}"}, {}: set()}"#,
            "[]",
            "[null, true, false, {}]",
        ] {
            assert_eq!(Value::parse(text).map(|value| value.to_string()).as_deref(), Some(text));
        }
        for invalid in ["", "{1, 2: 3}", "[1", "[1,]", "01", "+1", "\"", "1 2", "{1", &"[".repeat(10_000)] {
            assert_eq!(Value::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn numbers_compare_by_value() {
        let ordered =
            ["-1e400", "-12", "-1.5", "0", "1e-400", "0.5", "1", "9007199254740993", "9007199254740993.5", "1e20"];
        let numbers: Vec<_> = ordered.iter().map(|text| Number::parse(text).unwrap()).collect();
        assert!(numbers.is_sorted() && numbers.windows(2).all(|pair| pair[0] != pair[1]));
        for (left, right) in [("1", "1.0"), ("100", "1e2"), ("0", "-0.0"), ("1200000000000000000000", "1.2e21")] {
            assert_eq!(Number::parse(left), Number::parse(right));
        }
    }
}
