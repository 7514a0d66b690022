//! Builds the JSON form of Go's X.509 structs.

use std::collections::BTreeMap;

use num_bigint::BigInt;

use super::super::Value;
use super::super::encoding::encode_standard;

/// The fields of a Go struct, by name.
pub(super) type Members = BTreeMap<&'static str, Value>;

pub(super) fn base64(bytes: &[u8]) -> Value {
    encode_standard(bytes).into()
}

pub(super) fn oid_value(id: &[u64]) -> Value {
    id.iter().map(|number| BigInt::from(*number)).collect()
}

pub(super) fn oid_text(id: &[u64]) -> Value {
    id.iter().map(ToString::to_string).collect::<Vec<_>>().join(".").into()
}

pub(super) fn into_object(members: Members) -> Value {
    Value::Object(members.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

/// Appends to a list. Go serializes an empty list as null.
pub(super) fn push(members: &mut Members, name: &'static str, value: Value) {
    match members.get_mut(name) {
        Some(Value::Array(values)) => values.push(value),
        _ => drop(members.insert(name, Value::Array(vec![value]))),
    }
}
