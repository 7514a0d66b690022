//! A JSON parser that keeps the text of numbers. serde_json offers that only through a feature that would change every
//! other crate in the binary, and it rejects numbers beyond the range of a double.

use serde::de::IgnoredAny;

use crate::{Key, Value, exact::Exact, json, limits::JSON_DEPTH_MAX, value::Map};

/// As [`json::read`], but numbers keep their text.
///
/// # Errors
/// It is not JSON, or nests deeper than 127 levels.
pub(crate) fn parse(bytes: &[u8]) -> Result<Value, String> {
    let parsed = str::from_utf8(bytes).ok().and_then(|rest| {
        let mut parser = Parser { rest };
        let value = parser.value(0)?;
        parser.skip_space();
        parser.rest.is_empty().then_some(value)
    });
    // serde_json describes the error. If it stops at a large number instead, a pass that skips values finds the real one.
    parsed.ok_or_else(|| {
        let error = json::read(bytes).err().filter(|error| !error.to_string().starts_with("number out of range"));
        let error = error.or_else(|| serde_json::from_slice::<IgnoredAny>(bytes).err());
        error.map_or_else(|| "invalid syntax".to_owned(), |error| error.to_string())
    })
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> Option<Value> {
        self.skip_space();
        match self.rest.bytes().next()? {
            b'[' | b'{' if depth == JSON_DEPTH_MAX => None,
            b'[' => self.list(depth + 1),
            b'{' => self.object(depth + 1),
            b'"' => self.string(),
            b't' => self.take("true").then_some(Value::Bool(true)),
            b'f' => self.take("false").then_some(Value::Bool(false)),
            b'n' => self.take("null").then_some(Value::Null),
            _ => self.number(),
        }
    }

    fn list(&mut self, depth: usize) -> Option<Value> {
        let mut list = Vec::new();
        self.take("[");
        while !self.take("]") {
            (list.is_empty() || self.take(",")).then_some(())?;
            list.push(self.value(depth)?);
        }
        Some(Value::List(list.into()))
    }

    fn object(&mut self, depth: usize) -> Option<Value> {
        let mut map = Map::with_capacity(json::FIELD_COUNT);
        self.take("{");
        while !self.take("}") {
            (map.is_empty() || self.take(",")).then_some(())?;
            let Value::String(name) = self.value(depth)? else { return None };
            self.take(":").then_some(())?;
            map.insert(Key::String(name), self.value(depth)?);
        }
        Some(Value::Map(map.into()))
    }

    fn string(&mut self) -> Option<Value> {
        let bytes = self.rest.as_bytes();
        let mut end = 1;
        let mut has_escapes = false;
        loop {
            end += bytes.get(end..)?.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..0x20))?;
            match bytes[end] {
                b'"' => break,
                b'\\' => (end, has_escapes) = (end + 2, true),
                _ => return None,
            }
        }
        let (quoted, rest) = self.rest.split_at(end + 1);
        self.rest = rest;
        if has_escapes {
            serde_json::from_str::<String>(quoted).ok().map(Value::from)
        } else {
            Some(quoted[1..end].into())
        }
    }

    fn number(&mut self) -> Option<Value> {
        let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let (text, rest) = self.rest.split_at(self.rest.bytes().take_while(is_part).count());
        self.rest = rest;
        serde_json::from_str::<IgnoredAny>(text).ok()?;
        Exact::parse(text)
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_space();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every deletion and replacement of one byte in a sample that has each kind of token.
    #[test]
    fn accepts_the_same_documents_as_serde_json() {
        let sample =
            r#" {"a":[10,-2.5e1,true,false,null,[],{}], "é\n\u00e9\ud83d\ude00" :"x\\\"","a":{"b":0}} "#.as_bytes();
        let replacements = b"{}[],:\"\\ 01-+.eEtx\n\x00\xff".iter().map(|byte| vec![*byte]).chain([Vec::new()]);
        let same = |value: &Value| serde_json::from_slice::<serde_json::Value>(&json::write(value).unwrap()).unwrap();
        for replacement in replacements {
            for at in 0..sample.len() {
                let text = [&sample[..at], &replacement, &sample[at + 1..]].concat();
                let expected = serde_json::from_slice::<serde_json::Value>(&text).ok();
                assert_eq!(parse(&text).ok().as_ref().map(same), expected, "{}", String::from_utf8_lossy(&text));
            }
        }
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        parse(nested(JSON_DEPTH_MAX).as_bytes()).unwrap();
        assert!(parse(nested(JSON_DEPTH_MAX + 1).as_bytes()).unwrap_err().contains("recursion limit"));
        parse(nested(100_000).as_bytes()).unwrap_err();
    }
}
