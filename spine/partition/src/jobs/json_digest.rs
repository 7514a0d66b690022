//! A digest of JSON text that ignores spacing and the order of an object's members.
//!
//! It takes one pass and builds no values. Strings and numbers count as they are written. Checkpoints store what is
//! derived from it, so it must not change.

use memchr::memchr2;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Bounds the recursion.
const DEPTH_MAX: usize = 64;

/// `None` unless `text` is a JSON object or array with at most [`DEPTH_MAX`] levels.
pub(super) fn json_digest(text: &[u8]) -> Option<u64> {
    let mut reader = Reader { rest: text, members: Vec::new() };
    if !matches!(reader.peek()?, b'{' | b'[') {
        return None;
    }
    let digest = reader.value(0)?;
    reader.peek().is_none().then_some(digest)
}

struct Reader<'a> {
    rest: &'a [u8],
    /// The digests of the names and values read so far in all open objects.
    members: Vec<(u64, u64)>,
}

impl Reader<'_> {
    /// Skips spacing.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Consumes `byte` if it is next.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    fn token(&mut self, size: usize) -> u64 {
        let (token, rest) = self.rest.split_at(size);
        self.rest = rest;
        xxh3_64(token)
    }

    fn value(&mut self, depth: usize) -> Option<u64> {
        match self.peek()? {
            b'{' if depth < DEPTH_MAX => self.object(depth + 1),
            b'[' if depth < DEPTH_MAX => self.array(depth + 1),
            b'"' => self.string(),
            b'-' | b'0'..=b'9' | b't' | b'f' | b'n' => {
                let is_end = |byte: &u8| !byte.is_ascii_alphanumeric() && !matches!(byte, b'+' | b'-' | b'.');
                let size = self.rest.iter().position(is_end)?;
                Some(self.token(size))
            }
            _ => None,
        }
    }

    fn string(&mut self) -> Option<u64> {
        let mut end = 1;
        loop {
            end += memchr2(b'"', b'\\', self.rest.get(end..)?)?;
            if self.rest[end] == b'"' {
                return Some(self.token(end + 1));
            }
            end += 2;
        }
    }

    /// Reads an opening bracket, the items, and `close`.
    fn items(&mut self, close: u8, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.rest = &self.rest[1..];
        if self.skip(close) {
            return Some(());
        }
        loop {
            item(self)?;
            if !self.skip(b',') {
                return self.skip(close).then_some(());
            }
        }
    }

    fn array(&mut self, depth: usize) -> Option<u64> {
        let mut digest = u64::from(b'[');
        self.items(b']', |reader| {
            digest = chain(digest, reader.value(depth)?);
            Some(())
        })?;
        Some(digest)
    }

    fn object(&mut self, depth: usize) -> Option<u64> {
        let start = self.members.len();
        self.items(b'}', |reader| {
            (reader.peek()? == b'"').then_some(())?;
            let name = reader.string()?;
            reader.skip(b':').then_some(())?;
            let value = reader.value(depth)?;
            reader.members.push((name, value));
            Some(())
        })?;
        // The sort is stable, because the order of members with the same name decides which one counts.
        self.members[start..].sort_by_key(|(name, _)| *name);
        let members = self.members.drain(start..);
        Some(members.fold(u64::from(b'{'), |digest, (name, value)| chain(chain(digest, name), value)))
    }
}

fn chain(digest: u64, next: u64) -> u64 {
    xxh3_64_with_seed(&next.to_le_bytes(), digest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn digest(text: &str) -> Option<u64> {
        json_digest(text.as_bytes())
    }

    #[test]
    fn spacing_and_the_order_of_members_do_not_count() {
        let compact = digest(r#"{"a":[1,{"x":null,"y":-2.5e+3}],"b":"\"\\","c":{}}"#).unwrap();
        let spaced = r#" { "c": { }, "b" : "\"\\",
            "a": [ 1, {"y": -2.5e+3, "x": null} ] } "#;
        assert_eq!(digest(spaced), Some(compact));
    }

    #[test]
    fn other_values_have_other_digests() {
        let texts = [
            "{}",
            "[]",
            "[[]]",
            "[{}]",
            "[1,2]",
            "[2,1]",
            "[12]",
            "[[1],2]",
            "[[1,2]]",
            r#"["1",2]"#,
            r#"["a",1]"#,
            r#"["a b"]"#,
            r#"["ab"]"#,
            r#"{"a":1}"#,
            r#"{"a":1,"b":2}"#,
            r#"{"a":2,"b":1}"#,
            r#"{"a":1,"a":2}"#,
            r#"{"a":2,"a":1}"#,
            r#"{"a":{"b":1},"c":2}"#,
            r#"{"a":{"b":1,"c":2}}"#,
        ];
        assert_eq!(texts.iter().map(|text| digest(text).unwrap()).collect::<BTreeSet<_>>().len(), texts.len());
    }

    #[test]
    fn other_text_has_no_digest() {
        let whole = r#"{"a":[1,"\""]}"#;
        for size in 0..whole.len() {
            assert_eq!(digest(&whole[..size]), None, "{size}");
        }
        for text in ["1", r#""a""#, "[1 2]", "[1,]", "[a]", "{1:2}", r#"{"a" 1}"#, "{} {}", &"[".repeat(1 << 20)] {
            assert_eq!(digest(text), None, "{text:.20}");
        }
    }
}
