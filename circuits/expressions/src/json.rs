//! Conversion between JSON and values.

use std::{collections::HashSet, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};

use crate::{
    EvalError, Key, Value,
    limits::{JSON_DEPTH_MAX, OUTPUT_SIZE_MAX},
    number::write_double,
    time::format_timestamp,
    value::Map,
};

/// Parses JSON for version 1 of the language. Integers become ints, or uints above the int range, and all other numbers
/// become doubles. Of duplicate fields, the last one wins.
///
/// # Errors
/// The input is not JSON, or nests deeper than 127 levels.
pub(crate) fn read(text: &[u8]) -> Result<Value, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    let value = Reader.deserialize(&mut reader)?;
    reader.end()?;
    Ok(value)
}

#[derive(Clone, Copy)]
struct Reader;

/// Initial capacity of an object. Larger objects are rare, and each reallocation costs a copy.
pub(crate) const FIELD_COUNT: usize = 7;

impl<'de> DeserializeSeed<'de> for Reader {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Int(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(i64::try_from(value).map_or(Value::Uint(value), Value::Int))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Double(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element_seed(self)? {
            list.push(element);
        }
        Ok(Value::List(list.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::with_capacity(FIELD_COUNT);
        while let Some(name) = entries.next_key_seed(self)? {
            let Value::String(name) = name else { unreachable!("names of fields are strings") };
            map.insert(Key::String(name), entries.next_value_seed(self)?);
        }
        Ok(Value::Map(map.into()))
    }
}

/// Serializes `value` as compact, deterministic JSON, with fields in map order.
///
/// # Errors
/// The value has no JSON form, or exceeds the size limit.
pub(crate) fn write(value: &Value) -> Result<Vec<u8>, EvalError> {
    let mut out = Vec::new();
    write_value(value, 0, &mut out)?;
    check_size(&out)?;
    Ok(out)
}

/// Shared values are written once per reference, so a value that is small in memory can be large as JSON.
fn check_size(out: &[u8]) -> Result<(), EvalError> {
    if out.len() > OUTPUT_SIZE_MAX {
        return Err(EvalError(format!("evaluation exceeded the size limit of {OUTPUT_SIZE_MAX} bytes")));
    }
    Ok(())
}

fn write_value(value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), EvalError> {
    if depth == JSON_DEPTH_MAX && matches!(value, Value::List(_) | Value::Map(_)) {
        return Err(EvalError(format!("the result is nested more than {JSON_DEPTH_MAX} levels deep")));
    }
    match value {
        Value::Null => out.extend(b"null"),
        Value::Bool(value) => out.extend(value.to_string().bytes()),
        Value::Int(value) => out.extend(value.to_string().bytes()),
        Value::Uint(value) => out.extend(value.to_string().bytes()),
        Value::Double(value) if value.is_finite() => out.extend(write_double(*value).bytes()),
        Value::Double(value) => return Err(EvalError(format!("cannot encode {} as JSON", write_double(*value)))),
        Value::Exact(number) => out.extend(number.text().bytes()),
        Value::String(text) => write_text(text, out),
        Value::Bytes(bytes) => write_text(&STANDARD.encode(bytes), out),
        Value::Timestamp(timestamp) => write_text(&format_timestamp(*timestamp), out),
        Value::Duration(duration) => write_text(&duration.to_string(), out),
        Value::Type(_) => return Err(EvalError::new("cannot encode a type as JSON")),
        Value::List(list) => {
            out.push(b'[');
            for (index, element) in list.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_value(element, depth + 1, out)?;
                check_size(out)?;
            }
            out.push(b']');
        }
        Value::Map(map) => {
            check_duplicate_names(map)?;
            out.push(b'{');
            for (index, (key, element)) in map.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_text(&name(key), out);
                out.push(b':');
                write_value(element, depth + 1, out)?;
                check_size(out)?;
            }
            out.push(b'}');
        }
    }
    Ok(())
}

fn name(key: &Key) -> std::borrow::Cow<'_, str> {
    match key {
        Key::String(name) => (&**name).into(),
        other => other.to_string().into(),
    }
}

/// # Errors
/// Two keys have the same JSON name, such as 1 and "1".
fn check_duplicate_names(map: &Map) -> Result<(), EvalError> {
    if map.keys().all(|key| matches!(key, Key::String(_))) {
        return Ok(());
    }
    let mut names = HashSet::new();
    match map.keys().map(name).find(|name| !names.insert(name.clone())) {
        Some(name) => Err(EvalError(format!("two map keys have the same JSON name {name:?}"))),
        None => Ok(()),
    }
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("serializing a string to memory cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_value() {
        let text =
            br#"{"a":10,"b":1.5,"c":18446744073709551615,"d":-9223372036854775808,"e":[true,null],"f":"\u00e9\n"}"#;
        let value = read(text).unwrap();
        assert_eq!(
            String::from_utf8(write(&value).unwrap()).unwrap(),
            String::from_utf8_lossy(text).replace("\\u00e9", "é")
        );
    }

    #[test]
    fn reading_and_writing_have_the_same_depth_limit() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        let deepest = read(nested(JSON_DEPTH_MAX).as_bytes()).unwrap();
        assert_eq!(write(&deepest).unwrap(), nested(JSON_DEPTH_MAX).as_bytes());
        assert!(read(nested(JSON_DEPTH_MAX + 1).as_bytes()).is_err());
        assert!(write(&Value::List(vec![deepest].into())).is_err());
    }

    #[test]
    fn the_last_duplicate_field_wins() {
        assert_eq!(write(&read(br#"{"a":1,"b":2,"a":3}"#).unwrap()).unwrap(), br#"{"a":3,"b":2}"#);
    }
}
