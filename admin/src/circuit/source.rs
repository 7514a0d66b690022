//! The source text of a manifest, and the locations of items in it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;

use crate::Error;

/// Far more than a hundred edges need.
pub const SIZE_MAX: usize = 4 << 20;

/// Line and column, in characters, both from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub line: u64,
    pub column: u64,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// The contents of a manifest file.
#[derive(Clone, Debug)]
pub struct Source {
    /// The name to show in errors.
    pub name: String,
    pub text: String,
    /// The lines of the file before `text`, if that is one of several documents. Locations are relative to `text`.
    pub lines_before: u64,
}

impl Source {
    /// Reads a file, or standard input where `path` is `-`.
    ///
    /// # Errors
    /// It cannot be read, is too large, or is not text.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let is_input = path.as_os_str() == "-";
        let name = if is_input { "standard input".to_owned() } else { path.display().to_string() };
        if !is_input && path.is_dir() {
            return Err(Error::failed("expected a file, found a directory").at(name));
        }
        let mut bytes = Vec::new();
        let limit = SIZE_MAX as u64 + 1;
        let read = match is_input {
            true => io::stdin().lock().take(limit).read_to_end(&mut bytes),
            false => File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
        };
        read.map_err(|error| Error::failed(error).at(&name))?;
        if bytes.len() > SIZE_MAX {
            return Err(Error::failed(format!("the file exceeds the limit of {SIZE_MAX} bytes")).at(name));
        }
        let text = arqon_proto::decode_text(&bytes).map_err(|problem| Error::failed(problem).at(&name))?.into_owned();
        Ok(Self { name, text, lines_before: 0 })
    }

    /// An error at a location in this file.
    pub fn failure(&self, location: Location, problem: impl fmt::Display) -> Error {
        Error::failed(problem).with_code("INVALID").at(self.position(location))
    }

    /// `FILE:LINE:COLUMN`.
    pub fn position(&self, location: Location) -> String {
        format!("{}:{}", self.name, Location { line: self.lines_before + location.line, ..location })
    }

    /// The location of the byte at `offset`.
    pub fn location(&self, offset: usize) -> Location {
        let before = &self.text[..offset];
        let line_start = before.rfind('\n').map_or(0, |at| at + 1);
        Location {
            line: before.matches('\n').count() as u64 + 1,
            column: before[line_start..].chars().count() as u64 + 1,
        }
    }

    /// Maps the location `at` within a parsed `value` to its location in the file, where the value occupies the bytes
    /// `span`. Returns `None` if the value uses escapes that this does not handle.
    pub fn location_within(&self, span: Range<usize>, value: &str, at: Location) -> Option<Location> {
        // YAML folding and indentation only change whitespace, so match the other characters one by one.
        let source = self.text.get(span.clone())?;
        let wanted: Vec<char> = value.chars().filter(|c| !c.is_whitespace()).collect();
        let candidates = [Some(plain(source)), single_quoted(source), double_quoted(source)];
        let characters =
            candidates.into_iter().flatten().find(|characters| characters.iter().map(|(_, c)| c).eq(&wanted))?;
        let lines_before = value.split('\n').take(at.line.saturating_sub(1) as usize).flat_map(str::chars);
        let line = value.split('\n').nth(at.line.saturating_sub(1) as usize).unwrap_or_default();
        let before = lines_before.chain(line.chars().take(at.column.saturating_sub(1) as usize));
        let index = before.filter(|c| !c.is_whitespace()).count();
        let offset = match (characters.get(index), characters.last()) {
            (Some((offset, _)), _) => *offset,
            // Just after the last character.
            (None, Some((offset, last))) => offset + last.len_utf8(),
            (None, None) => 0,
        };
        Some(self.location(span.start + offset))
    }
}

/// The non-whitespace characters of a value, each with its byte offset in the source.
type Characters = Vec<(usize, char)>;

fn plain(source: &str) -> Characters {
    source.char_indices().filter(|(_, c)| !c.is_whitespace()).collect()
}

fn between(source: &str, quote: char) -> Option<&str> {
    source.strip_prefix(quote)?.strip_suffix(quote)
}

fn single_quoted(source: &str) -> Option<Characters> {
    let mut out = Vec::new();
    let mut rest = between(source, '\'')?.char_indices();
    while let Some((at, c)) = rest.next() {
        if c == '\'' {
            rest.next();
        }
        out.push((at + 1, c));
    }
    out.retain(|(_, c)| !c.is_whitespace());
    Some(out)
}

fn double_quoted(source: &str) -> Option<Characters> {
    let mut out = Vec::new();
    let mut rest = between(source, '"')?.char_indices();
    while let Some((at, c)) = rest.next() {
        match (c, if c == '\\' { rest.next().map(|(_, c)| c) } else { None }) {
            ('\\', Some(escaped @ ('"' | '\\' | '/'))) => out.push((at + 1, escaped)),
            ('\\', Some('n' | 't' | 'r' | ' ' | '\n' | '\r')) => {}
            ('\\', _) => return None,
            _ => out.push((at + 1, c)),
        }
    }
    out.retain(|(_, c)| !c.is_whitespace());
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Locates the `?` of an expression in each YAML scalar style.
    #[test]
    fn a_character_of_a_value_is_found_in_the_file() {
        let cases = [
            ("when: ", "a == ?", "a == ?"),
            ("when: ", "a ==\n    b ?", "a == b ?"),
            ("when: |\n    ", "a\n      == ?\n", "a\n  == ?\n"),
            ("when: |\n    ", "'a' == ?'b'", "'a' == ?'b'"),
            ("when: >-\n    ", "ä ==\n    ?", "ä == ?"),
            ("when: ", "'it''s ?'", "it's ?"),
            ("when: ", r#""\"a\\\" ==\n ?""#, "\"a\\\" ==\n ?"),
        ];
        for (before, source, value) in cases {
            let source = Source { name: "a.yaml".into(), text: format!("{before}{source}\n"), lines_before: 0 };
            let span = before.len()..source.text.len() - 1;
            let at =
                Source { name: String::new(), text: value.into(), lines_before: 0 }.location(value.find('?').unwrap());
            let expected = source.location(source.text.find('?').unwrap());
            assert_eq!(source.location_within(span, value, at), Some(expected), "{}", source.text);
        }
    }

    #[test]
    fn the_end_of_a_value_is_after_its_last_character() {
        let source = Source { name: "a.yaml".into(), text: "when: a ==\n".into(), lines_before: 0 };
        assert_eq!(
            source.location_within(6..10, "a ==", Location { line: 1, column: 5 }),
            Some(Location { line: 1, column: 11 })
        );
        let source = Source { name: "a.yaml".into(), text: "when: \"\\x41 ==\"\n".into(), lines_before: 0 };
        assert_eq!(source.location_within(6..15, "A ==", Location { line: 1, column: 3 }), None);
    }
}
