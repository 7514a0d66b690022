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
    let mut text = String::new();
    read(payload).ok()?.write(&mut text);
    Some(text)
}

impl Value<'_> {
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
            b'{' => self.object(depth + 1),
            b'[' => self.array(depth + 1),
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

    fn array(&mut self, depth: usize) -> Result<Value<'a>, Error> {
        self.at += 1;
        let mut elements = Vec::new();
        if self.next_byte() == Some(b']') {
            self.at += 1;
            return Ok(Value::Array(elements));
        }
        loop {
            elements.push(self.value(depth)?);
            self.next_byte();
            if self.take(b']') {
                return Ok(Value::Array(elements));
            }
            if !self.take(b',') {
                return self.error();
            }
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value<'a>, Error> {
        self.at += 1;
        let mut fields = Vec::new();
        if self.next_byte() == Some(b'}') {
            self.at += 1;
            return Ok(Value::Object(fields));
        }
        loop {
            if self.next_byte() != Some(b'"') {
                return self.error();
            }
            let name = self.string()?;
            self.next_byte();
            if !self.take(b':') {
                return self.error();
            }
            fields.push((name, self.value(depth)?));
            self.next_byte();
            if self.take(b'}') {
                return Ok(Value::Object(sorted(fields)));
            }
            if !self.take(b',') {
                return self.error();
            }
        }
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
        Ok(Value::Number(Number::new(&self.text[start..self.at])))
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Error> {
        self.at += 1;
        let mut text = Cow::Borrowed("");
        loop {
            let rest = &self.text[self.at..];
            let Some(length) = rest.bytes().position(|byte| byte == b'"' || byte == b'\\' || byte < b' ') else {
                self.at = self.text.len();
                return self.error();
            };
            if text.is_empty() && rest.as_bytes()[length] == b'"' {
                self.at += length + 1;
                return Ok(Cow::Borrowed(&rest[..length]));
            }
            text += &rest[..length];
            self.at += length;
            if self.take(b'"') {
                return Ok(text);
            }
            if !self.take(b'\\') {
                return self.error();
            }
            let escaped = self.escaped()?;
            text.to_mut().push(escaped);
        }
    }

    fn escaped(&mut self) -> Result<char, Error> {
        let Some(byte) = self.peek() else { return self.error() };
        let escaped = match byte {
            b'"' | b'\\' | b'/' => char::from(byte),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                self.at += 1;
                return self.unicode();
            }
            _ => return self.error(),
        };
        self.at += 1;
        Ok(escaped)
    }

    fn unicode(&mut self) -> Result<char, Error> {
        let first = self.unit()?;
        if !(0xd800..0xdc00).contains(&first) {
            return char::from_u32(first).ok_or(Error::Syntax(self.at));
        }
        if !(self.take(b'\\') && self.take(b'u')) {
            return self.error();
        }
        let second = self.unit()?;
        if !(0xdc00..0xe000).contains(&second) {
            return self.error();
        }
        char::from_u32(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00)).ok_or(Error::Syntax(self.at))
    }

    /// Four hexadecimal digits.
    fn unit(&mut self) -> Result<u32, Error> {
        let digits = self.text.as_bytes().get(self.at..self.at + 4).ok_or(Error::Syntax(self.at))?;
        let unit = digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?));
        self.at += 4;
        unit.ok_or(Error::Syntax(self.at))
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
        let mut out = String::new();
        read(text.as_bytes())?.write(&mut out);
        Ok(out)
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
