//! Template values. Numbers in the data are `json.Number`s, which Go treats as text rather than as numbers.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::super::Value;
use super::super::number::format_float;
use super::super::quote::is_printable;

#[derive(Clone)]
pub(super) enum Item {
    /// The value of a missing key.
    Missing,
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Rc<str>),
    Number(Rc<str>),
    List(Rc<Vec<Item>>),
    Map(Rc<BTreeMap<String, Item>>),
}

impl Item {
    /// OPA parses the value's Rego notation as JSON. That fails for sets, non-string keys, and characters that JSON
    /// escapes differently.
    pub(super) fn new(value: &Value) -> Option<Item> {
        let is_same =
            |it| is_printable(it) || matches!(it, '\u{8}' | '\u{c}' | '\n' | '\r' | '\t' | '\u{80}'..='\u{ffff}');
        if value.text().is_some_and(|text| !text.chars().all(is_same)) {
            return None;
        }
        Some(match value {
            Value::Null => Item::Nil,
            Value::Bool(bool) => Item::Bool(*bool),
            Value::Number(number) => Item::Number(number.to_string().into()),
            Value::String(text) => Item::Text(text.as_str().into()),
            Value::Array(items) => Item::List(Rc::new(items.iter().map(Item::new).collect::<Option<_>>()?)),
            Value::Object(members) => {
                let members = members.iter().map(|(key, value)| {
                    Item::new(key)?;
                    Some((key.text()?.to_owned(), Item::new(value)?))
                });
                Item::Map(Rc::new(members.collect::<Option<_>>()?))
            }
            Value::Set(_) => return None,
        })
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Item::Missing | Item::Nil => false,
            Item::Bool(bool) => *bool,
            Item::Int(int) => *int != 0,
            Item::Float(float) => *float != 0.0,
            Item::Text(text) | Item::Number(text) => !text.is_empty(),
            Item::List(items) => !items.is_empty(),
            Item::Map(members) => !members.is_empty(),
        }
    }

    /// `None` if this type has no members.
    pub(super) fn member(&self, name: &str) -> Option<Item> {
        match self {
            Item::Missing => Some(Item::Missing),
            Item::Map(members) => Some(members.get(name).cloned().unwrap_or(Item::Missing)),
            _ => None,
        }
    }

    /// Formats the value as Go does.
    pub(super) fn show(&self) -> String {
        match self {
            Item::Missing | Item::Nil => "<no value>".to_owned(),
            other => other.show_inner(),
        }
    }

    fn show_inner(&self) -> String {
        match self {
            Item::Missing | Item::Nil => "<nil>".to_owned(),
            Item::Bool(bool) => bool.to_string(),
            Item::Int(int) => int.to_string(),
            Item::Float(float) => format_float(*float, 'g', None),
            Item::Text(text) | Item::Number(text) => text.to_string(),
            Item::List(items) => format!("[{}]", items.iter().map(Item::show_inner).collect::<Vec<_>>().join(" ")),
            Item::Map(members) => {
                let members: Vec<_> =
                    members.iter().map(|(name, item)| format!("{name}:{}", item.show_inner())).collect();
                format!("map[{}]", members.join(" "))
            }
        }
    }
}
