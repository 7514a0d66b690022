//! JSON serialization that matches Go's, for `json.marshal_with_options` and for builtins that hash or sign values.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::value::RawValue;

use super::Value;

/// Escapes one reference token of a JSON Pointer (RFC 6901).
pub(super) fn pointer_escape(operands: &[Value]) -> Option<Value> {
    let [Value::String(token)] = operands else { return None };
    Some(token.replace('~', "~0").replace('/', "~1").into())
}

pub(super) fn marshal_with_options(operands: &[Value]) -> Option<Value> {
    let [value, Value::Object(options)] = operands else { return None };
    let mut prefix = None;
    let mut indent = None;
    let mut pretty = None;
    for (name, option) in options {
        match name.text()? {
            "prefix" => prefix = Some(option.text()?),
            "indent" => indent = Some(option.text()?),
            "pretty" => pretty = Some(option.bool()?),
            _ => return None,
        }
    }
    let value = plain(value);
    if !pretty.unwrap_or(prefix.is_some() || indent.is_some()) {
        return Some(marshal(&value).into());
    }
    let prefix = prefix.unwrap_or("");
    let printer = PrettyPrinter { prefix, indent: indent.unwrap_or("\t") };
    let mut out = prefix.to_owned();
    printer.write(&mut out, &value, 0);
    (out.len() <= super::TEXT_SIZE_MAX).then(|| out.into())
}

/// Parses JSON. For duplicate keys, the last value wins.
pub(super) fn parse(text: &str) -> Option<Value> {
    serde_json::from_str::<&RawValue>(text).ok()?;
    Value::parse(text)
}

/// Converts to JSON's data model: sets become arrays, and keys become strings.
pub(super) fn plain(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(plain).collect(),
        Value::Set(items) => items.iter().map(plain).collect(),
        Value::Object(members) => Value::Object(members.iter().map(|(key, value)| (name(key), plain(value))).collect()),
        other => other.clone(),
    }
}

fn name(key: &Value) -> Value {
    match key {
        Value::String(_) => key.clone(),
        other => marshal(&plain(other)).into(),
    }
}

/// `json.Marshal` of a [`plain`] value.
pub(super) fn marshal(value: &Value) -> String {
    let mut out = String::new();
    write(&mut out, value);
    out
}

fn write(out: &mut String, value: &Value) {
    match value {
        Value::String(text) => quote(out, text),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                out.push(if index == 0 { '[' } else { ',' });
                write(out, item);
            }
            out.push_str(if items.is_empty() { "[]" } else { "]" });
        }
        Value::Object(members) => {
            for (index, (key, value)) in members.iter().enumerate() {
                out.push(if index == 0 { '{' } else { ',' });
                write(out, key);
                out.push(':');
                write(out, value);
            }
            out.push_str(if members.is_empty() { "{}" } else { "}" });
        }
        other => write!(out, "{other}").expect("writing to a String cannot fail"),
    }
}

/// Go also escapes characters that are special in HTML or JavaScript.
fn quote(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                write!(out, "\\u{:04x}", u32::from(character)).expect("writing to a String cannot fail");
            }
            _ => out.push(character),
        }
    }
    out.push('"');
}

struct PrettyPrinter<'a> {
    prefix: &'a str,
    indent: &'a str,
}

impl PrettyPrinter<'_> {
    fn write(&self, out: &mut String, value: &Value, depth: usize) {
        // Output above the limit is discarded, so stop early.
        if out.len() > super::TEXT_SIZE_MAX {
            return;
        }
        match value {
            Value::Array(items) if !items.is_empty() => {
                for (index, item) in items.iter().enumerate() {
                    out.push(if index == 0 { '[' } else { ',' });
                    self.next(out, depth + 1);
                    self.write(out, item, depth + 1);
                }
                self.next(out, depth);
                out.push(']');
            }
            Value::Object(members) if !members.is_empty() => self.object(out, members, depth),
            other => write(out, other),
        }
    }

    fn object(&self, out: &mut String, members: &BTreeMap<Value, Value>, depth: usize) {
        for (index, (key, value)) in members.iter().enumerate() {
            out.push(if index == 0 { '{' } else { ',' });
            self.next(out, depth + 1);
            write(out, key);
            out.push_str(": ");
            self.write(out, value, depth + 1);
        }
        self.next(out, depth);
        out.push('}');
    }

    fn next(&self, out: &mut String, depth: usize) {
        out.push('\n');
        out.push_str(self.prefix);
        (0..depth).for_each(|_| out.push_str(self.indent));
    }
}
