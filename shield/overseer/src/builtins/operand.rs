//! Accessors and conversions for the operands and results of builtins.

use std::collections::{BTreeMap, BTreeSet};

use super::{Number, Value};

impl Value {
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn number(&self) -> Option<&Number> {
        match self {
            Value::Number(number) => Some(number),
            _ => None,
        }
    }

    pub(super) fn int(&self) -> Option<i64> {
        self.number()?.int()
    }

    pub(super) fn bool(&self) -> Option<bool> {
        match self {
            Value::Bool(bool) => Some(*bool),
            _ => None,
        }
    }

    pub(super) fn array(&self) -> Option<&[Value]> {
        match self {
            Value::Array(items) => Some(items),
            _ => None,
        }
    }

    pub(super) fn object(&self) -> Option<&BTreeMap<Value, Value>> {
        match self {
            Value::Object(members) => Some(members),
            _ => None,
        }
    }

    /// The elements of an array or set.
    pub(super) fn items(&self) -> Option<Vec<&Value>> {
        match self {
            Value::Array(items) => Some(items.iter().collect()),
            Value::Set(items) => Some(items.iter().collect()),
            _ => None,
        }
    }

    /// The elements of an array or set, if all are strings.
    pub(super) fn texts(&self) -> Option<Vec<&str>> {
        self.items()?.into_iter().map(Value::text).collect()
    }

    /// The approximate cost of a copy: one per nested value, plus one per 32 bytes of string.
    pub(super) fn cost(&self) -> usize {
        match self {
            Value::String(text) => 1 + text.len() / 32,
            Value::Array(items) => 1 + items.iter().map(Value::cost).sum::<usize>(),
            Value::Set(items) => 1 + items.iter().map(Value::cost).sum::<usize>(),
            Value::Object(members) => 1 + members.iter().map(|(key, value)| key.cost() + value.cost()).sum::<usize>(),
            _ => 1,
        }
    }

    /// Looks up a string key in an object.
    pub(super) fn member(&self, name: &str) -> Option<&Value> {
        self.object()?.get(&Value::from(name))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::String(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::String(text)
    }
}

impl From<bool> for Value {
    fn from(bool: bool) -> Self {
        Value::Bool(bool)
    }
}

impl From<i64> for Value {
    fn from(int: i64) -> Self {
        Value::Number(Number::Int(int))
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Self {
        Value::from(i64::try_from(count).expect("in-memory sizes fit in an i64"))
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Value::Array(items.into_iter().map(Into::into).collect())
    }
}

/// Builds an object with string keys.
pub(super) fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    Value::Object(members.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

pub(super) fn set(items: impl IntoIterator<Item = Value>) -> Value {
    Value::Set(items.into_iter().collect::<BTreeSet<_>>())
}
