//! A readable excerpt of a job's payload.

use crate::{
    Outcome,
    array::Array,
    display::counted,
    excerpt::{hexadecimal, shortened},
    json::{self, Value, write_text},
    limits::INPUT_LENGTH_MAX,
};

/// Elements shown of an array, and bytes shown of a binary payload.
const ITEM_COUNT_MAX: usize = 8;

pub(crate) fn excerpt(Outcome { payload, layout, .. }: &Outcome) -> String {
    if let Some(layout) = layout
        && let Ok(array) = Array::read(layout, payload)
    {
        let text = format!("{} ({}) {}", layout.dtype, layout.shape, array.view().excerpt());
        return shortened(&text, INPUT_LENGTH_MAX);
    }
    if let Ok(value) = json::read(payload) {
        return json_excerpt(&value);
    }
    match str::from_utf8(payload) {
        Ok(text) if !text.contains('\0') => shortened(text, INPUT_LENGTH_MAX),
        _ => format!("{}: {}", counted(payload.len() as u64, "byte"), hexadecimal(payload, ITEM_COUNT_MAX)),
    }
}

/// Shortens the values as little as possible, but so that one long value does not hide the other fields.
pub(crate) fn json_excerpt(value: &Value<'_>) -> String {
    let mut text = String::new();
    for length in [INPUT_LENGTH_MAX - 3, 160, 80, 40, 16] {
        text.clear();
        write(value, length, &mut text);
        if text.chars().nth(INPUT_LENGTH_MAX).is_none() {
            break;
        }
    }
    shortened(&text, INPUT_LENGTH_MAX)
}

/// Whether a string is a long run of base64 or hexadecimal, of which a reader needs only the start.
fn is_encoded(text: &str) -> bool {
    text.len() > 128 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=-_".contains(&byte))
}

/// Writes JSON in which strings, and the elements shown of arrays, take about `length` characters.
fn write(value: &Value<'_>, length: usize, out: &mut String) {
    match value {
        Value::String(text) if is_encoded(text) => write_text(&shortened(text, 16), out),
        Value::String(text) => write_text(&shortened(text, length), out),
        Value::Array(elements) => {
            let start = out.len();
            out.push('[');
            for (index, element) in elements.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { ", " });
                if index == ITEM_COUNT_MAX || out.len() - start > length {
                    out.push_str(&format!("… {} more", elements.len() - index));
                    break;
                }
                write(element, length, out);
            }
            out.push(']');
        }
        Value::Object(fields) => {
            out.push('{');
            for (index, (name, value)) in fields.iter().enumerate().take(INPUT_LENGTH_MAX) {
                out.push_str(if index == 0 { "" } else { ", " });
                write_text(name, out);
                out.push_str(": ");
                write(value, length, out);
            }
            out.push('}');
        }
        scalar => out.push_str(&scalar.text()),
    }
}
