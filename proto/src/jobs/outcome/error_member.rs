//! Finds the top-level `error` member of a JSON object, in one pass and without building the document.
//!
//! A strict parser rejects payloads that workers do write: Python's `NaN` and `Infinity`, lone surrogates, a byte order mark,
//! huge numbers, deep nesting. A failure in such a payload would count as a success, so only the top level is checked here.
//! Nested values just need balanced brackets.

use std::ops::Range;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The top level of a JSON object.
pub(super) struct Object<'a> {
    /// The last member with that name, as in most JSON parsers.
    pub error: Option<ErrorMember<'a>>,
    pub is_empty: bool,
    /// Position of the closing brace.
    pub end: usize,
}

/// The value of `error`.
pub(super) struct ErrorMember<'a> {
    pub raw: &'a [u8],
    start: usize,
}

impl ErrorMember<'_> {
    pub(super) fn is_failure(&self) -> bool {
        matches!(self.raw, b"true" | [b'{' | b'[', ..] | [b'"', _, _, ..])
    }

    /// Whether it is an object or array that has no string value and no member named `code`, at any depth.
    pub(super) fn is_data(&self) -> bool {
        let mut scanner = Scanner { bytes: self.raw, at: 0 };
        while let Some(token) = scanner.token() {
            if token.starts_with(b"\"") && (scanner.peek() != Some(b':') || token.eq_ignore_ascii_case(br#""code""#)) {
                return false;
            }
        }
        matches!(self.raw, [b'{' | b'[', ..])
    }

    /// Where the value is in the payload.
    pub(super) fn range(&self) -> Range<usize> {
        self.start..self.start + self.raw.len()
    }

    /// The content of a string, or any other value without whitespace.
    pub(super) fn text(&self) -> String {
        if self.raw.starts_with(b"\"") {
            return unquoted(self.raw);
        }
        let mut scanner = Scanner { bytes: self.raw, at: 0 };
        let mut compact = Vec::new();
        while let Some(token) = scanner.token() {
            compact.extend_from_slice(token);
        }
        String::from_utf8_lossy(&compact).into_owned()
    }
}

/// `None` unless `payload` is exactly one object.
pub(super) fn scan(payload: &[u8]) -> Option<Object<'_>> {
    let at = if payload.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
    let mut scanner = Scanner { bytes: payload, at };
    if scanner.peek()? != b'{' {
        return None;
    }
    scanner.at += 1;
    let is_empty = scanner.peek()? == b'}';
    let mut error = None;
    let mut separator: &[u8] = if is_empty { scanner.token()? } else { b"," };
    while separator == b"," {
        let name = scanner.token().filter(|name| name.starts_with(b"\""))?;
        scanner.token().filter(|colon| *colon == b":")?;
        let value = scanner.value()?;
        if name == b"\"error\"" || (name.contains(&b'\\') && unquoted(name) == "error") {
            error = Some(ErrorMember { start: value.start, raw: &payload[value] });
        }
        separator = scanner.token()?;
    }
    let end = scanner.at - 1;
    (separator == b"}" && scanner.peek().is_none()).then_some(Object { error, is_empty, end })
}

struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while is_whitespace(*self.bytes.get(self.at)?) {
            self.at += 1;
        }
        Some(self.bytes[self.at])
    }

    /// The next string with its quotes, punctuation mark or bare word. `None` at the end and in an unterminated string.
    fn token(&mut self) -> Option<&'a [u8]> {
        let first = self.peek()?;
        let start = self.at;
        self.at += 1;
        if first == b'"' {
            while *self.bytes.get(self.at)? != b'"' {
                self.at += if self.bytes[self.at] == b'\\' { 2 } else { 1 };
            }
            self.at += 1;
        } else if !is_punctuation(first) {
            let ends_word = |byte: u8| byte == b'"' || is_punctuation(byte) || is_whitespace(byte);
            self.at += self.bytes[self.at..].iter().take_while(|byte| !ends_word(**byte)).count();
        }
        Some(&self.bytes[start..self.at])
    }

    /// Skips the next value and returns its position.
    fn value(&mut self) -> Option<Range<usize>> {
        self.peek().filter(|first| !matches!(first, b',' | b':'))?;
        let start = self.at;
        let mut depth = 0usize;
        loop {
            match self.token()? {
                b"{" | b"[" => depth += 1,
                b"}" | b"]" => depth = depth.checked_sub(1)?,
                _ => {}
            }
            if depth == 0 {
                return Some(start..self.at);
            }
        }
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn is_punctuation(byte: u8) -> bool {
    matches!(byte, b'{' | b'}' | b'[' | b']' | b',' | b':')
}

/// The content of a string token. Invalid UTF-8 and lone surrogates become U+FFFD.
fn unquoted(token: &[u8]) -> String {
    let content = String::from_utf8_lossy(&token[1..token.len() - 1]);
    let mut rest = &*content;
    let mut units = Vec::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let digits = escape.strip_prefix('u').and_then(|digits| digits.get(..4));
        let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let (unit, size) = match (digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()), escape.as_bytes()) {
            (Some(unit), _) => (unit, 5),
            (None, [b'b', ..]) => (0x08, 1),
            (None, [b't', ..]) => (0x09, 1),
            (None, [b'n', ..]) => (0x0a, 1),
            (None, [b'f', ..]) => (0x0c, 1),
            (None, [b'r', ..]) => (0x0d, 1),
            (None, [literal @ (b'"' | b'\\' | b'/'), ..]) => (u16::from(*literal), 1),
            // An unknown escape is kept as it was written.
            (None, _) => (u16::from(b'\\'), 0),
        };
        units.push(unit);
        rest = &escape[size..];
    }
    units.extend(rest.encode_utf16());
    String::from_utf16_lossy(&units)
}
