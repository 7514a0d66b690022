//! JSON values that keep the digits of numbers, so that nothing is rounded before it is compared. `serde_json` checks
//! the syntax, but its values would round.

use std::borrow::Cow;

use serde::{Serialize, Serializer, de::IgnoredAny, ser};
use serde_json::value::RawValue;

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

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("is not JSON: {0}")]
    Encoding(#[from] std::str::Utf8Error),
    #[error("is not JSON: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("nests deeper than {JSON_DEPTH_MAX} levels")]
    Depth,
}

/// # Errors
/// The payload is not JSON, or is nested too deeply.
pub(crate) fn read(payload: &[u8]) -> Result<Value<'_>, Error> {
    Reader::new(payload)?.value(0)
}

/// A name that one object of this JSON has twice. Parsers keep only its last value.
pub fn repeated_name(json: &str) -> Option<String> {
    let mut reader = Reader::new(json.as_bytes()).ok()?;
    reader.value(0).ok().and(reader.repeated_name)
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
        serde_json::to_string(self).expect("names are strings, and numbers were read from JSON")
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
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null => to.serialize_unit(),
            Value::Bool(value) => to.serialize_bool(*value),
            Value::Number(it) => serde_json::from_str::<&RawValue>(it.0).map_err(ser::Error::custom)?.serialize(to),
            Value::String(text) => to.serialize_str(text),
            Value::Array(elements) => to.collect_seq(elements),
            Value::Object(fields) => to.collect_map(fields.iter().map(|(name, value)| (name, value))),
        }
    }
}

pub(crate) fn write_text(text: &str, out: &mut String) {
    out.push_str(&serde_json::to_string(text).expect("strings always serialize"));
}

/// Splits valid JSON into its values.
struct Reader<'a> {
    rest: &'a str,
    repeated_name: Option<String>,
}

impl<'a> Reader<'a> {
    fn new(payload: &'a [u8]) -> Result<Self, Error> {
        let rest = str::from_utf8(payload)?;
        serde_json::from_str::<IgnoredAny>(rest)?;
        Ok(Self { rest, repeated_name: None })
    }

    fn take(&mut self, size: usize) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(size);
        taken
    }

    fn take_while(&mut self, is_taken: impl Fn(&u8) -> bool) -> &'a str {
        self.take(self.rest.bytes().take_while(is_taken).count())
    }

    /// Skips white space and separators, and returns the first byte of the next value or closing bracket.
    fn peek(&mut self) -> u8 {
        self.take_while(|byte| matches!(byte, 0..=b' ' | b',' | b':'));
        self.rest.as_bytes()[0]
    }

    fn value(&mut self, depth: usize) -> Result<Value<'a>, Error> {
        Ok(match self.peek() {
            b'{' | b'[' if depth == JSON_DEPTH_MAX => return Err(Error::Depth),
            b'{' => {
                let fields = self.items(|reader| Ok((reader.string()?, reader.value(depth + 1)?)))?;
                Value::Object(self.sorted(fields))
            }
            b'[' => Value::Array(self.items(|reader| reader.value(depth + 1))?),
            b'"' => Value::String(self.string()?),
            _ => match self.take_while(|byte| !matches!(byte, 0..=b' ' | b',' | b']' | b'}')) {
                "null" => Value::Null,
                word @ ("true" | "false") => Value::Bool(word == "true"),
                number => Value::Number(Number(number)),
            },
        })
    }

    /// The elements of an array or the fields of an object, with both brackets.
    fn items<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        self.take(1);
        while !matches!(self.peek(), b']' | b'}') {
            items.push(item(self)?);
        }
        self.take(1);
        Ok(items)
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Error> {
        let end = 1 + self.rest.bytes().skip(1).take_while(|byte| !matches!(byte, b'"' | b'\\')).count();
        if self.rest.as_bytes()[end] == b'"' {
            return Ok(Cow::Borrowed(&self.take(end + 1)[1..end]));
        }
        // It has an escape. As a stream, `serde_json` stops at the closing quote.
        let mut stream = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        let text = stream.next().transpose()?.unwrap_or_default();
        self.take(stream.byte_offset());
        Ok(Cow::Owned(text))
    }

    fn sorted(&mut self, mut fields: Vec<(Cow<'a, str>, Value<'a>)>) -> Vec<(Cow<'a, str>, Value<'a>)> {
        fields.sort_by(|one, other| compare_names(&one.0, &other.0));
        // The sort is stable. `dedup_by` keeps the earlier entry, so swap to keep the last duplicate.
        fields.dedup_by(|later, earlier| {
            let is_same = compare_names(&later.0, &earlier.0).is_eq();
            if is_same {
                self.repeated_name = Some(later.0.to_string());
                std::mem::swap(later, earlier);
            }
            is_same
        });
        fields
    }
}

/// As `str::cmp`, whose call to `memcmp` costs more than comparing a short name.
pub(crate) fn compare_names(one: &str, other: &str) -> std::cmp::Ordering {
    one.bytes().cmp(other.bytes())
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
        assert_eq!([text, r#"{"a": {"a": 1}}"#].map(repeated_name), [Some("a".to_owned()), None]);
        assert_eq!(written(r#""\u00e9\ud83d\ude00\n\/""#).unwrap(), r#""é😀\n/""#);
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(written(&nested(JSON_DEPTH_MAX)).is_ok());
        assert!(matches!(written(&nested(JSON_DEPTH_MAX + 1)), Err(Error::Depth)));
        assert!(matches!(written(&nested(1 << 20)), Err(Error::Depth)));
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
