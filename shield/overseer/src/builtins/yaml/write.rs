//! Writes block-style YAML with the quoting and key order of the Go library.

use std::cmp::Ordering;
use std::fmt::Write as _;

use super::super::Value;
use super::super::number::format_float;
use super::scalar::{Scalar, resolve};

/// Longer keys use the explicit `? key` syntax.
const KEY_SIZE_MAX: usize = 128;

pub(super) fn write(value: &Value) -> String {
    let mut out = String::new();
    if is_block(value) {
        block(&mut out, value, 0, true);
    } else {
        out.push_str(&scalar(value, 2, false));
        end(&mut out);
    }
    out
}

fn is_block(value: &Value) -> bool {
    match value {
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => false,
    }
}

/// Ends the line, unless a block scalar already has.
fn end(out: &mut String) {
    if !out.ends_with('\n') {
        out.push('\n');
    }
}

/// Writes a sequence or mapping indented to `column`. With `within_line`, the first entry continues the current line.
fn block(out: &mut String, value: &Value, column: usize, within_line: bool) {
    let mut within_line = within_line;
    let mut start = |out: &mut String| {
        if !std::mem::take(&mut within_line) {
            out.extend(std::iter::repeat_n(' ', column));
        }
    };
    match value {
        Value::Array(items) => {
            for item in items {
                start(out);
                out.push_str("- ");
                if is_block(item) {
                    block(out, item, column + 2, true);
                } else {
                    out.push_str(&scalar(item, column + 2, false));
                    end(out);
                }
            }
        }
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().filter_map(|(key, value)| Some((key.text()?, value))).collect();
            members.sort_by(|(left, _), (right, _)| compare(left, right));
            for (key, value) in members {
                start(out);
                if key.contains('\n') || key.len() > KEY_SIZE_MAX {
                    write!(out, "? {}", text(key, column + 2, false)).expect("writing to a String cannot fail");
                    end(out);
                    out.extend(std::iter::repeat_n(' ', column));
                } else {
                    out.push_str(&text(key, column + 2, true));
                }
                out.push(':');
                if is_block(value) {
                    out.push('\n');
                    block(out, value, column + 2, false);
                } else {
                    write!(out, " {}", scalar(value, column + 2, false)).expect("writing to a String cannot fail");
                    end(out);
                }
            }
        }
        _ => {}
    }
}

fn scalar(value: &Value, column: usize, is_key: bool) -> String {
    match value {
        Value::String(string) => text(string, column, is_key),
        Value::Number(number) => match resolve(&number.to_string()) {
            Scalar::Int(int) => int.to_string(),
            Scalar::Float(float) => format_float(float, 'g', None),
            _ => number.to_string(),
        },
        other => other.to_string(),
    }
}

fn text(text: &str, column: usize, is_key: bool) -> String {
    let lines = text.contains('\n');
    let style = Style::of(text);
    if lines && !is_key && style.literal_block {
        return literal_block(text, column);
    }
    if !lines && (!matches!(resolve(text), Scalar::Text) || is_yaml_1_1_bool(text) || is_base_60(text)) {
        return quoted(text);
    }
    if lines || !style.single_quoted {
        return quoted(text);
    }
    if style.plain {
        return text.to_owned();
    }
    // The Go library treats U+2028 and U+2029 as line breaks, and indents after them.
    let indent = " ".repeat(column);
    let text = text.replace('\'', "''");
    let text = ['\u{2028}', '\u{2029}'].into_iter().fold(text, |text, it| text.replace(it, &format!("{it}{indent}")));
    format!("'{text}'")
}

/// The scalar styles that can represent a string.
struct Style {
    plain: bool,
    single_quoted: bool,
    literal_block: bool,
}

impl Style {
    fn of(text: &str) -> Style {
        let is_break = |it: char| matches!(it, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}');
        let is_blank = |it: Option<char>| it.is_none_or(|it| matches!(it, ' ' | '\t') || is_break(it));
        let special = text.chars().any(|it| it != '\t' && !is_printable(it));
        let characters: Vec<char> = text.chars().collect();
        let is_indicator = |(at, character): (usize, &char)| {
            let before = at.checked_sub(1).map(|at| characters[at]);
            let after = characters.get(at + 1).copied();
            match character {
                '#' => is_blank(before),
                ':' => is_blank(after),
                '?' | '-' if at == 0 => is_blank(after),
                ',' | '[' | ']' | '{' | '}' | '&' | '*' | '!' | '|' | '>' | '\'' | '"' | '%' | '@' | '`' => at == 0,
                _ => false,
            }
        };
        let pair = |first: fn(char) -> bool, second: fn(char) -> bool| {
            characters.windows(2).any(|pair| first(pair[0]) && second(pair[1]))
        };
        let break_of = |it: char| matches!(it, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}');
        let space_break = pair(|it| it == ' ', break_of);
        let break_space = pair(break_of, |it| it == ' ');
        let at_end = |it: Option<&char>| it.is_some_and(|it| *it == ' ' || is_break(*it));
        let single_quoted = !break_space && !space_break && !special && !text.contains('\t');
        let plain = single_quoted
            && !text.contains(is_break)
            && !at_end(characters.first())
            && !at_end(characters.last())
            && !text.starts_with("---")
            && !text.starts_with("...")
            && !characters.iter().enumerate().any(is_indicator);
        Style { plain, single_quoted, literal_block: !space_break && !special && !text.ends_with(' ') }
    }
}

/// Characters that the Go library does not escape. It escapes everything above U+FFFF.
fn is_printable(character: char) -> bool {
    matches!(character, '\n' | ' '..='~' | '\u{a0}'..='\u{d7ff}' | '\u{e000}'..='\u{fffd}') && character != '\u{feff}'
}

/// Whether YAML 1.1 reads the text as a boolean.
fn is_yaml_1_1_bool(text: &str) -> bool {
    matches!(
        text,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF"
    )
}

/// Whether YAML 1.1 reads the text as a base-60 number, such as `1:30`.
fn is_base_60(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
    let mut parts = digits.split(':');
    let first = parts.next().unwrap_or("");
    let is_part = |part: &str| match part.as_bytes() {
        [digit] => digit.is_ascii_digit(),
        [b'0'..=b'5', digit] => digit.is_ascii_digit(),
        _ => false,
    };
    let begins = first.starts_with(|first: char| first.is_ascii_digit());
    begins && digits.contains(':') && is_digits(first) && is_digits(fraction) && parts.all(is_part)
}

fn literal_block(text: &str, column: usize) -> String {
    let mut out = "|".to_owned();
    if text.starts_with([' ', '\n']) {
        out.push('2');
    }
    match text.strip_suffix('\n') {
        None => out.push('-'),
        Some(rest) if rest.is_empty() || rest.ends_with('\n') => out.push('+'),
        Some(_) => {}
    }
    out.push('\n');
    for line in text.split_inclusive('\n') {
        if line != "\n" {
            out.extend(std::iter::repeat_n(' ', column));
        }
        out.push_str(line);
    }
    out
}

fn quoted(text: &str) -> String {
    let mut out = "\"".to_owned();
    for character in text.chars() {
        let escape = match character {
            '\0' => '0',
            '\u{7}' => 'a',
            '\u{8}' => 'b',
            '\u{b}' => 'v',
            '\u{c}' => 'f',
            '\n' => 'n',
            '\r' => 'r',
            '\u{1b}' => 'e',
            '"' => '"',
            '\\' => '\\',
            '\u{85}' => 'N',
            '\u{2028}' => 'L',
            '\u{2029}' => 'P',
            '\t' => 't',
            _ if is_printable(character) => {
                out.push(character);
                continue;
            }
            _ => {
                let code = u32::from(character);
                let written = match code {
                    0..0x100 => write!(out, "\\x{code:02X}"),
                    0x100..0x1_0000 => write!(out, "\\u{code:04X}"),
                    _ => write!(out, "\\U{code:08X}"),
                };
                written.expect("writing to a String cannot fail");
                continue;
            }
        };
        out.extend(['\\', escape]);
    }
    out.push('"');
    out
}

/// Natural key order: digit runs compare numerically, and letters sort after other characters.
fn compare(left: &str, right: &str) -> Ordering {
    let left: Vec<char> = left.chars().collect();
    let right: Vec<char> = right.chars().collect();
    let Some(at) = left.iter().zip(&right).position(|(one, other)| one != other) else {
        return left.len().cmp(&right.len());
    };
    let one = left[at];
    let other = right[at];
    let after_digit = at > 0 && left[at - 1].is_numeric();
    match (one.is_alphabetic(), other.is_alphabetic()) {
        (true, true) => return one.cmp(&other),
        (false, false) => {}
        // Directly after a digit, a letter ends the number and so sorts first.
        (is_letter, _) => return if is_letter == after_digit { Ordering::Less } else { Ordering::Greater },
    }
    let within_number = (one == '0' || other == '0')
        && left[..at].iter().rev().take_while(|digit| digit.is_numeric()).any(|digit| *digit != '0');
    let number = |text: &[char]| {
        let digits = text[at..].iter().map_while(|digit| digit.to_digit(10));
        digits.fold((i64::from(within_number), 0), |(number, count), digit| {
            (number.wrapping_mul(10).wrapping_add(digit.into()), count + 1)
        })
    };
    number(&left).cmp(&number(&right)).then(one.cmp(&other))
}
