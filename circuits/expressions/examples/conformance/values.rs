//! Converts the specification's protobuf messages to expression values.

use std::sync::Arc;

use arqon_expressions::{Duration, Key, Map, Type, Value};
use prost_reflect::{DescriptorPool, DynamicMessage, Value as Field};

pub fn text(message: &DynamicMessage, field: &str) -> String {
    message.get_field_by_name(field).and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

pub fn flag(message: &DynamicMessage, field: &str) -> bool {
    message.get_field_by_name(field).and_then(|value| value.as_bool()).unwrap_or_default()
}

pub fn message(message: &DynamicMessage, field: &str) -> Option<DynamicMessage> {
    let field = message.has_field_by_name(field).then(|| message.get_field_by_name(field)).flatten()?;
    field.as_message().cloned()
}

pub fn messages(message: &DynamicMessage, field: &str) -> impl Iterator<Item = DynamicMessage> {
    let list = message.get_field_by_name(field).and_then(|value| value.as_list().map(<[Field]>::to_vec));
    list.unwrap_or_default().into_iter().filter_map(|value| value.as_message().cloned())
}

/// Returns `None` for protobuf-only values.
pub fn value(message: &DynamicMessage, pool: &DescriptorPool) -> Option<Value> {
    let (field, value) = message.fields().next()?;
    Some(match (field.name(), value) {
        ("null_value", _) => Value::Null,
        ("bool_value", Field::Bool(value)) => Value::Bool(*value),
        ("int64_value", Field::I64(value)) => Value::Int(*value),
        ("uint64_value", Field::U64(value)) => Value::Uint(*value),
        ("double_value", Field::F64(value)) => Value::Double(*value),
        ("string_value", Field::String(value)) => value.as_str().into(),
        ("bytes_value", Field::Bytes(value)) => Value::Bytes(Arc::from(&**value)),
        ("type_value", Field::String(name)) => Value::Type(type_named(name)?),
        ("list_value", Field::Message(list)) => {
            let elements = messages(list, "values").map(|element| self::value(&element, pool));
            Value::List(Arc::new(elements.collect::<Option<_>>()?))
        }
        ("map_value", Field::Message(map)) => {
            let part = |entry: &DynamicMessage, name| self::value(&self::message(entry, name)?, pool);
            let entries =
                messages(map, "entries").map(|entry| Some((key(&part(&entry, "key")?)?, part(&entry, "value")?)));
            Value::Map(Arc::new(entries.collect::<Option<Map>>()?))
        }
        ("object_value", Field::Message(any)) => return object(any, pool),
        _ => return None,
    })
}

fn key(value: &Value) -> Option<Key> {
    Some(match value {
        Value::Bool(value) => Key::Bool(*value),
        Value::Int(value) => Key::Int(*value),
        Value::Uint(value) => Key::Uint(*value),
        Value::String(value) => Key::String(value.clone()),
        _ => return None,
    })
}

fn object(any: &DynamicMessage, pool: &DescriptorPool) -> Option<Value> {
    let url = text(any, "type_url");
    let name = url.rsplit('/').next()?;
    let bytes = any.get_field_by_name("value")?.as_bytes()?.clone();
    let object = DynamicMessage::decode(pool.get_message_by_name(name)?, bytes).ok()?;
    let seconds = || object.get_field_by_name("seconds")?.as_i64();
    let nanoseconds = || object.get_field_by_name("nanos")?.as_i32().map(i128::from);
    let total = || Some(i128::from(seconds()?) * 1_000_000_000 + nanoseconds()?);
    match name {
        "google.protobuf.Duration" => Some(Value::Duration(Duration(total()?.try_into().ok()?))),
        "google.protobuf.Timestamp" => {
            let moment = time::UtcDateTime::from_unix_timestamp_nanos(total()?);
            moment.ok().map(Value::Timestamp)
        }
        _ => None,
    }
}

const TYPES: [Type; 13] = [
    Type::Dyn,
    Type::Null,
    Type::Bool,
    Type::Int,
    Type::Uint,
    Type::Double,
    Type::String,
    Type::Bytes,
    Type::List,
    Type::Map,
    Type::Timestamp,
    Type::Duration,
    Type::Type,
];

fn type_named(name: &str) -> Option<Type> {
    TYPES.into_iter().find(|kind| kind.name() == name)
}

/// The type of a declaration. Returns `None` for protobuf-only types.
pub fn declared(kind: &DynamicMessage) -> Option<Type> {
    let (field, value) = kind.fields().next()?;
    Some(match (field.name(), value) {
        ("dyn", _) => Type::Dyn,
        ("null", _) => Type::Null,
        ("list_type", _) => Type::List,
        ("map_type", _) => Type::Map,
        ("type", _) => Type::Type,
        ("message_type", Field::String(name)) => type_named(name)?,
        ("primitive", Field::EnumNumber(number)) => {
            [Type::Bool, Type::Int, Type::Uint, Type::Double, Type::String, Type::Bytes]
                [usize::try_from(*number - 1).ok()?]
        }
        ("well_known", Field::EnumNumber(2)) => Type::Timestamp,
        ("well_known", Field::EnumNumber(3)) => Type::Duration,
        _ => return None,
    })
}

/// Whether both have the same type and value. NaN equals NaN, and map order is ignored.
pub fn are_same(one: &Value, two: &Value) -> bool {
    match (one, two) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(one), Value::Bool(two)) => one == two,
        (Value::Int(one), Value::Int(two)) => one == two,
        (Value::Uint(one), Value::Uint(two)) => one == two,
        (Value::Double(one), Value::Double(two)) => one == two || one.is_nan() && two.is_nan(),
        (Value::String(one), Value::String(two)) => one == two,
        (Value::Bytes(one), Value::Bytes(two)) => one == two,
        (Value::Timestamp(one), Value::Timestamp(two)) => one == two,
        (Value::Duration(one), Value::Duration(two)) => one == two,
        (Value::Type(one), Value::Type(two)) => one == two,
        (Value::List(one), Value::List(two)) => {
            one.len() == two.len() && one.iter().zip(two.iter()).all(|(one, two)| are_same(one, two))
        }
        (Value::Map(one), Value::Map(two)) => {
            let is_in_two = |(key, one): (&Key, &Value)| {
                two.get_key_value(key)
                    .is_some_and(|(other, two)| are_same(&key.to_value(), &other.to_value()) && are_same(one, two))
            };
            one.len() == two.len() && one.iter().all(is_in_two)
        }
        _ => false,
    }
}
