//! GraphQL lexer. Each token carries the comments that precede it.

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// A punctuation character; `.` represents `...`.
    Punctuator(char),
    Name,
    Int,
    Float,
    Text,
    Block,
    End,
}

#[derive(Clone)]
pub(super) struct Token {
    pub(super) kind: Kind,
    pub(super) text: String,
    pub(super) comments: Vec<String>,
}

pub(super) fn tokens(text: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut comments = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(['\t', ' ', ',', '\n', '\r', '\u{feff}']);
        let Some(first) = rest.chars().next() else {
            tokens.push(Token { kind: Kind::End, text: String::new(), comments });
            return Some(tokens);
        };
        if first == '#' {
            let size = rest.find(|it: char| it < ' ' && it != '\t').unwrap_or(rest.len());
            comments.push(rest[..size].to_owned());
            rest = &rest[size..];
            continue;
        }
        let (kind, text, size) = match first {
            '!' | '$' | '&' | '(' | ')' | ':' | '=' | '@' | '[' | ']' | '{' | '}' | '|' => {
                (Kind::Punctuator(first), String::new(), 1)
            }
            '.' if rest.starts_with("...") => (Kind::Punctuator('.'), String::new(), 3),
            '_' | 'a'..='z' | 'A'..='Z' => {
                let size = rest.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(rest.len());
                (Kind::Name, rest[..size].to_owned(), size)
            }
            '-' | '0'..='9' => {
                let (kind, size) = number(rest)?;
                (kind, rest[..size].to_owned(), size)
            }
            '"' if rest.starts_with("\"\"\"") => {
                let (text, size) = block(rest)?;
                (Kind::Block, text, size)
            }
            '"' => {
                let (text, size) = string(rest)?;
                (Kind::Text, text, size)
            }
            _ => return None,
        };
        tokens.push(Token { kind, text, comments: std::mem::take(&mut comments) });
        rest = &rest[size..];
    }
}

fn number(text: &str) -> Option<(Kind, usize)> {
    let bytes = text.as_bytes();
    let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut at = usize::from(bytes[0] == b'-');
    let whole = digits(at);
    if whole == 0 || (whole > 1 && bytes[at] == b'0') {
        return None;
    }
    at += whole;
    let mut kind = Kind::Int;
    if bytes.get(at) == Some(&b'.') {
        let fraction = digits(at + 1);
        (kind, at) = (Kind::Float, at + 1 + fraction);
        (fraction > 0).then_some(())?;
    }
    if matches!(bytes.get(at), Some(b'e' | b'E')) {
        at += 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-')));
        let exponent = digits(at);
        (kind, at) = (Kind::Float, at + exponent);
        (exponent > 0).then_some(())?;
    }
    Some((kind, at))
}

/// Returns a string's value, and its length in the source including quotes.
fn string(text: &str) -> Option<(String, usize)> {
    let mut out = String::new();
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((out, at + 1)),
            '\\' => {
                let (_, escape) = characters.next()?;
                out.push(match escape {
                    '"' | '/' | '\\' => escape,
                    'b' => '\u{8}',
                    'f' => '\u{c}',
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    'u' => {
                        let rest = &text[at + 2..];
                        let (character, size) = unicode(rest)?;
                        // The escape is ASCII, so its bytes and characters correspond.
                        characters.nth(size - 1)?;
                        character
                    }
                    _ => return None,
                });
            }
            '\t' | ' '.. => out.push(character),
            _ => return None,
        }
    }
    None
}

/// Parses what follows `\u`: four hex digits, a surrogate pair, or hex digits in braces.
fn unicode(text: &str) -> Option<(char, usize)> {
    let code = |digits: &str| {
        let plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        plain.then(|| u32::from_str_radix(digits, 16).ok())?
    };
    if let Some(braced) = text.strip_prefix('{') {
        let digits = &braced[..braced.find('}').filter(|size| (1..=8).contains(size))?];
        return Some((char::from_u32(code(digits)?)?, digits.len() + 2));
    }
    let first = code(text.get(..4)?)?;
    let second = text.get(4..10).and_then(|next| next.strip_prefix("\\u")).and_then(code);
    match (first, second) {
        (0xd800..0xdc00, Some(second @ 0xdc00..0xe000)) => {
            Some((char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00))?, 10))
        }
        _ => Some((char::from_u32(first).unwrap_or('\u{fffd}'), 4)),
    }
}

/// Parses a `"""` block string and removes its common indentation.
fn block(text: &str) -> Option<(String, usize)> {
    let mut out = String::new();
    let mut rest = &text[3..];
    loop {
        let quotes = rest.len() - rest.trim_start_matches('"').len();
        if quotes >= 3 {
            out.push_str(&"\"".repeat(quotes - 3));
            return Some((unindented(&out), text.len() - rest.len() + quotes));
        }
        if let Some(after) = rest.strip_prefix("\\\"\"\"") {
            out.push_str("\"\"\"");
            rest = after;
            continue;
        }
        let character = rest.chars().next()?;
        rest = &rest[character.len_utf8()..];
        match character {
            '\r' => {
                rest = rest.strip_prefix('\n').unwrap_or(rest);
                out.push('\n');
            }
            '\t' | '\n' | ' '.. => out.push(character),
            _ => return None,
        }
    }
}

fn unindented(text: &str) -> String {
    let indent = |line: &str| line.len() - line.trim_start_matches([' ', '\t']).len();
    let lines: Vec<&str> = text.split('\n').collect();
    let is_blank = |line: &&str| indent(line) == line.len();
    let common = lines.iter().filter(|line| !is_blank(line)).map(|line| indent(line)).min();
    let cut = |(index, line): (usize, &&'_ str)| {
        let skipped = if index == 0 { 0 } else { common.unwrap_or(0) };
        line.get(skipped..).unwrap_or_default().to_owned()
    };
    let lines: Vec<String> = lines.iter().enumerate().map(cut).collect();
    let is_blank = |line: &String| line.trim_matches([' ', '\t']).is_empty();
    let start = lines.iter().position(|line| !is_blank(line)).unwrap_or(lines.len());
    let end = lines.iter().rposition(|line| !is_blank(line)).map_or(start, |last| last + 1);
    lines[start..end].join("\n")
}
