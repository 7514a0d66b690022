//! A JSON parser that keeps the digits of numbers, so that nothing is rounded before it is compared.

use std::borrow::Cow;

use crate::{limits::JSON_DEPTH_MAX, number::Number};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    Number(Number<'a>),
    String(Cow<'a, str>),
    Array(Vec<Value<'a>>),
    /// Sorted by name. Of duplicate names, the last one wins.
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("is not JSON at byte {0}")]
    Syntax(usize),
    #[error("nests deeper than {JSON_DEPTH_MAX} levels")]
    Depth,
}

/// # Errors
/// The payload is not JSON, or is nested too deeply.
pub(crate) fn read(payload: &[u8]) -> Result<Value<'_>, Error> {
    let text = std::str::from_utf8(payload).map_err(|error| Error::Syntax(error.valid_up_to()))?;
    let mut reader = Reader { text, at: 0 };
    let value = reader.value(0)?;
    match reader.next_byte() {
        None => Ok(value),
        Some(_) => Err(Error::Syntax(reader.at)),
    }
}

/// The payload as compact JSON with sorted names. Numbers keep their digits. `None` if it is not JSON.
#[must_use]
pub fn canonical_json(payload: &[u8]) -> Option<String> {
    read(payload).ok().map(|value| value.text())
}

impl<'a> Value<'a> {
    /// The value of an object's field.
    pub(crate) fn field(&self, name: &str) -> Option<&Value<'a>> {
        let Value::Object(fields) = self else { return None };
        Some(&fields[fields.binary_search_by(|field| compare_names(&field.0, name)).ok()?].1)
    }

    /// `None` unless it is a number in the range of a double.
    pub(crate) fn to_double(&self) -> Option<f64> {
        if let Value::Number(number) = self { number.to_double() } else { None }
    }

    /// As compact JSON.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }

    pub(crate) fn is_container(&self) -> bool {
        matches!(self, Value::Array(_) | Value::Object(_))
    }

    /// With its article, for messages.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a string",
            Value::Array(_) => "an array",
            Value::Object(_) => "an object",
        }
    }

    /// Writes compact JSON. Numbers keep their original text.
    pub(crate) fn write(&self, out: &mut String) {
        match self {
            Value::Null => out.push_str("null"),
            Value::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Value::Number(number) => out.push_str(number.as_str()),
            Value::String(text) => write_text(text, out),
            Value::Array(elements) => {
                for (index, element) in elements.iter().enumerate() {
                    out.push(if index == 0 { '[' } else { ',' });
                    element.write(out);
                }
                out.push_str(if elements.is_empty() { "[]" } else { "]" });
            }
            Value::Object(fields) => {
                for (index, (name, value)) in fields.iter().enumerate() {
                    out.push(if index == 0 { '{' } else { ',' });
                    write_text(name, out);
                    out.push(':');
                    value.write(out);
                }
                out.push_str(if fields.is_empty() { "{}" } else { "}" });
            }
        }
    }
}

pub(crate) fn write_text(text: &str, out: &mut String) {
    out.push_str(&serde_json::to_string(text).expect("strings always serialize"));
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Reader<'a> {
    fn error<T>(&self) -> Result<T, Error> {
        Err(Error::Syntax(self.at))
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips whitespace and returns the next byte without consuming it.
    fn next_byte(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
        self.peek()
    }

    fn take(&mut self, byte: u8) -> bool {
        let is_there = self.peek() == Some(byte);
        self.at += usize::from(is_there);
        is_there
    }

    fn value(&mut self, depth: usize) -> Result<Value<'a>, Error> {
        let Some(byte) = self.next_byte() else { return self.error() };
        match byte {
            b'{' | b'[' if depth == JSON_DEPTH_MAX => Err(Error::Depth),
            b'{' => self.items(b'}', |reader| reader.field(depth + 1)).map(sorted).map(Value::Object),
            b'[' => self.items(b']', |reader| reader.value(depth + 1)).map(Value::Array),
            b'"' => self.string().map(Value::String),
            b'-' | b'0'..=b'9' => self.number(),
            b't' => self.word("true", Value::Bool(true)),
            b'f' => self.word("false", Value::Bool(false)),
            b'n' => self.word("null", Value::Null),
            _ => self.error(),
        }
    }

    fn word(&mut self, word: &str, value: Value<'a>) -> Result<Value<'a>, Error> {
        if !self.text.as_bytes()[self.at..].starts_with(word.as_bytes()) {
            return self.error();
        }
        self.at += word.len();
        Ok(value)
    }

    /// The elements of an array or the fields of an object, from the opening bracket to `end`.
    fn items<T>(&mut self, end: u8, item: impl Fn(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        self.at += 1;
        let mut items = Vec::new();
        while self.next_byte() != Some(end) {
            if !items.is_empty() && !self.take(b',') {
                return self.error();
            }
            items.push(item(self)?);
        }
        self.at += 1;
        Ok(items)
    }

    fn field(&mut self, depth: usize) -> Result<(Cow<'a, str>, Value<'a>), Error> {
        if self.next_byte() != Some(b'"') {
            return self.error();
        }
        let name = self.string()?;
        self.next_byte();
        if self.take(b':') { Ok((name, self.value(depth)?)) } else { self.error() }
    }

    fn digits(&mut self) -> Result<(), Error> {
        let start = self.at;
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at == start { self.error() } else { Ok(()) }
    }

    fn number(&mut self) -> Result<Value<'a>, Error> {
        let start = self.at;
        self.take(b'-');
        if !self.take(b'0') {
            self.digits()?;
        }
        if self.take(b'.') {
            self.digits()?;
        }
        if self.take(b'e') || self.take(b'E') {
            let _ = self.take(b'-') || self.take(b'+');
            self.digits()?;
        }
        Ok(Value::Number(Number(&self.text[start..self.at])))
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Error> {
        let rest = &self.text[self.at..];
        let inner = &rest[1..];
        let special = inner.bytes().position(|byte| byte == b'"' || byte == b'\\' || byte < b' ');
        if let Some(length) = special.filter(|length| inner.as_bytes()[*length] == b'"') {
            self.at += length + 2;
            return Ok(Cow::Borrowed(&inner[..length]));
        }
        // It has an escape or an error. As a stream, `serde_json` stops at the closing quote.
        let mut reader = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        let Some(Ok(text)) = reader.next() else { return self.error() };
        self.at += reader.byte_offset();
        Ok(Cow::Owned(text))
    }
}

/// As `str::cmp`, whose call to `memcmp` costs more than comparing a short name.
pub(crate) fn compare_names(one: &str, other: &str) -> std::cmp::Ordering {
    one.bytes().cmp(other.bytes())
}

fn sorted<'a>(mut fields: Vec<(Cow<'a, str>, Value<'a>)>) -> Vec<(Cow<'a, str>, Value<'a>)> {
    fields.sort_by(|one, other| compare_names(&one.0, &other.0));
    // The sort is stable. `dedup_by` keeps the earlier entry, so swap to keep the last duplicate.
    fields.dedup_by(|later, earlier| {
        let is_same = compare_names(&later.0, &earlier.0).is_eq();
        if is_same {
            std::mem::swap(later, earlier);
        }
        is_same
    });
    fields
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn written(text: &str) -> Result<String, Error> {
        Ok(read(text.as_bytes())?.text())
    }

    #[test]
    fn numbers_keep_their_digits_and_the_last_duplicate_field_wins() {
        let text =
            r#" {"b": [1.0, 123456789012345678901234567890, -0e+1], "a": 1, "a": "\u00e9\ud83d\ude00\n", "a": {}} "#;
        assert_eq!(written(text).unwrap(), r#"{"a":{},"b":[1.0,123456789012345678901234567890,-0e+1]}"#);
        assert_eq!(written(r#""\u00e9\ud83d\ude00\n\/""#).unwrap(), r#""é😀\n/""#);
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(written(&nested(JSON_DEPTH_MAX)).is_ok());
        assert_eq!(written(&nested(JSON_DEPTH_MAX + 1)), Err(Error::Depth));
        assert_eq!(written(&"[".repeat(1 << 20)), Err(Error::Depth));
    }

    /// Concatenates JSON fragments, so that many inputs are almost valid.
    fn nearly_json() -> impl Strategy<Value = String> {
        let pieces = [
            "{",
            "}",
            "[",
            "]",
            ",",
            ":",
            "\"a\"",
            "\"b\"",
            "\"\\u00",
            "41\"",
            "\"\\ud83d\\ude00\"",
            "\"\\ud83d\"",
            "1",
            "0",
            "-",
            ".5",
            "e3",
            "E-",
            "true",
            "null",
            "fals",
            " ",
            "\n",
            "\"",
            "\\",
            "é",
            "\u{1}",
            "{\"a\":1}",
            "[1,2]",
        ];
        proptest::collection::vec(proptest::sample::select(pieces.to_vec()), 0..10).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn accepts_the_same_documents_as_serde_json(text in nearly_json()) {
            let expected = serde_json::from_str::<serde_json::Value>(&text);
            match written(&text) {
                Ok(written) => {
                    let reparsed = serde_json::from_str::<serde_json::Value>(&written).unwrap();
                    prop_assert_eq!(reparsed, expected.unwrap());
                }
                // Numbers beyond the range of a double are valid here.
                Err(error) => prop_assert!(expected.is_err(), "{text:?}: {error}"),
            }
        }
    }
}
