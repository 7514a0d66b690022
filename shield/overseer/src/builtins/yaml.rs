//! `yaml.*`, matching the Go YAML library that OPA uses.

mod read;
mod scalar;
mod write;

use super::json::{self, plain};
use super::{TEXT_SIZE_MAX, Value};

pub(super) fn marshal(operands: &[Value]) -> Option<Value> {
    let value = plain(operands.first()?);
    // The Go library parses the JSON form as YAML first, and rejects these characters.
    if !has_no_control_characters(&json::marshal(&value)) {
        return None;
    }
    let text = write::write(&value);
    (text.len() <= TEXT_SIZE_MAX).then(|| text.into())
}

/// Whether the text is free of control characters other than tabs and line breaks.
fn has_no_control_characters(text: &str) -> bool {
    let is_control = |it| matches!(it, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{7f}'..='\u{84}');
    !text.chars().any(|it| is_control(it) || matches!(it, '\u{86}'..='\u{9f}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'))
}

pub(super) fn unmarshal(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    read::read(text)
}

pub(super) fn is_valid(operands: &[Value]) -> Option<Value> {
    let [text] = operands else { return None };
    Some(text.text().is_some_and(|text| read::read(text).is_some()).into())
}
