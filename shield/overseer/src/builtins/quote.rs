//! Quoting of strings and values that matches Go's.

use std::fmt::Write as _;

use super::Value;

/// Go's `strconv.Quote`, or `QuoteToASCII`, for strings in `"` and characters in `'`.
pub(super) fn quote(text: &str, mark: char, ascii: bool) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push(mark);
    for character in text.chars() {
        match character {
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\\' => out.push_str("\\\\"),
            _ if character == mark => out.extend(['\\', mark]),
            _ if is_printable(character) && (!ascii || character.is_ascii()) => out.push(character),
            _ => {
                let code = u32::from(character);
                let written = match code {
                    0..0x80 => write!(out, "\\x{code:02x}"),
                    0x80..0x1_0000 => write!(out, "\\u{code:04x}"),
                    _ => write!(out, "\\U{code:08x}"),
                };
                written.expect("writing to a String cannot fail");
            }
        }
    }
    out.push(mark);
    out
}

/// Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
pub(super) fn is_printable(character: char) -> bool {
    match character {
        ' '..='~' => true,
        ..='\u{a0}' => false,
        // After the first character of a string, `escape_debug` escapes exactly the unprintable characters.
        _ => ['a', character].iter().collect::<String>().escape_debug().count() == 2,
    }
}

/// Formats a value for `sprintf`: like [`Value`]'s `Display`, but with Go's string escapes.
pub(super) fn term(value: &Value) -> String {
    match value {
        Value::String(text) => quote(text, '"', false),
        Value::Array(items) => format!("[{}]", terms(items)),
        Value::Set(items) if !items.is_empty() => format!("{{{}}}", terms(items)),
        Value::Object(members) => {
            let members: Vec<_> =
                members.iter().map(|(key, value)| format!("{}: {}", term(key), term(value))).collect();
            format!("{{{}}}", members.join(", "))
        }
        other => other.to_string(),
    }
}

fn terms<'a>(items: impl IntoIterator<Item = &'a Value>) -> String {
    items.into_iter().map(term).collect::<Vec<_>>().join(", ")
}
