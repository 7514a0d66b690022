//! `regex.*`, for patterns in Go's (RE2) syntax.

mod syntax;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use regex::{Captures, Regex, RegexBuilder};

use super::{ITEM_COUNT_MAX, TEXT_SIZE_MAX, Value};

/// Size limit in bytes for a compiled pattern, and for its DFA cache.
pub(super) const PATTERN_SIZE_MAX: usize = 1 << 20;
/// Compiled patterns cached per thread. Policies typically reuse a few patterns.
const PATTERN_COUNT_MAX: usize = 32;
/// Limit on text length times pattern cost, which bounds the steps of one search.
const SEARCH_STEP_COUNT_MAX: usize = 200_000_000;
/// Finding all matches can take quadratic time, because each search may scan the rest of the text.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

pub(super) struct Pattern {
    regex: Regex,
    /// Capture group names and indexes. Names need not be unique.
    names: Vec<(String, usize)>,
    cost: usize,
}

impl Pattern {
    pub(super) fn compile(pattern: &str) -> Option<Rc<Pattern>> {
        thread_local! {
            static COMPILED: RefCell<HashMap<String, Rc<Pattern>>> = RefCell::default();
        }
        let known = COMPILED.with_borrow(|compiled| compiled.get(pattern).cloned());
        if known.is_some() {
            return known;
        }
        let translated = syntax::translate(pattern)?;
        let regex = RegexBuilder::new(&translated.pattern)
            .size_limit(PATTERN_SIZE_MAX)
            .dfa_size_limit(PATTERN_SIZE_MAX)
            .build()
            .ok()?;
        let compiled = Rc::new(Pattern { regex, names: translated.names, cost: translated.cost });
        COMPILED.with_borrow_mut(|all| {
            if all.len() >= PATTERN_COUNT_MAX {
                all.clear();
            }
            all.insert(pattern.to_owned(), compiled.clone());
        });
        Some(compiled)
    }

    pub(super) fn is_match(&self, text: &str) -> Option<bool> {
        self.is_within_limit(text).then(|| self.regex.is_match(text))
    }

    /// The pattern in the syntax of the `regex` crate.
    pub(super) fn translation(&self) -> &str {
        self.regex.as_str()
    }

    pub(super) fn is_within_limit(&self, text: &str) -> bool {
        text.len().saturating_mul(self.cost) <= SEARCH_STEP_COUNT_MAX
    }

    /// Calls `on_match` for each match, up to `limit` times.
    fn for_each_match<'a>(
        &self,
        text: &'a str,
        limit: usize,
        mut on_match: impl FnMut(Captures<'a>) -> Option<()>,
    ) -> Option<()> {
        if !self.is_within_limit(text) {
            return None;
        }
        let started = Instant::now();
        for (index, found) in self.regex.captures_iter(text).take(limit).enumerate() {
            if index >= ITEM_COUNT_MAX || started.elapsed() > SEARCH_TIME_MAX {
                return None;
            }
            on_match(found)?;
        }
        Some(())
    }

    /// Appends a replacement template, expanding `$1`, `$name` and `${name}`.
    fn expand(&self, template: &str, found: &Captures<'_>, out: &mut String) {
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            rest = after;
            if let Some(after) = rest.strip_prefix('$') {
                out.push('$');
                rest = after;
                continue;
            }
            let (inner, braced) = rest.strip_prefix('{').map_or((rest, false), |inner| (inner, true));
            let size = inner.find(|it: char| !it.is_alphanumeric() && it != '_').unwrap_or(inner.len());
            let (name, after) = inner.split_at(size);
            let after = if braced { after.strip_prefix('}') } else { Some(after) };
            let (false, Some(after)) = (name.is_empty(), after) else {
                out.push('$');
                continue;
            };
            rest = after;
            let is_number = name.bytes().all(|byte| byte.is_ascii_digit()) && (name == "0" || !name.starts_with('0'));
            let mut groups = self.names.iter().filter(|(known, _)| known == name).map(|(_, group)| *group);
            let group = if is_number {
                name.parse().ok().and_then(|group| found.get(group))
            } else {
                groups.find_map(|group| found.get(group))
            };
            out.push_str(group.map_or("", |group| group.as_str()));
        }
        out.push_str(rest);
    }
}

pub(super) fn find_n(operands: &[Value]) -> Option<Value> {
    let [Value::String(pattern), Value::String(text), count] = operands else { return None };
    let limit = usize::try_from(count.int()?).unwrap_or(usize::MAX);
    let mut found = Vec::new();
    Pattern::compile(pattern)?.for_each_match(text, limit, |captures| {
        found.push(Value::from(&captures[0]));
        Some(())
    })?;
    Some(Value::Array(found))
}

pub(super) fn split(operands: &[Value]) -> Option<Value> {
    let [Value::String(pattern), Value::String(text)] = operands else { return None };
    let compiled = Pattern::compile(pattern)?;
    if text.is_empty() && !pattern.is_empty() {
        return Some([""].into_iter().collect());
    }
    let mut parts = Vec::new();
    let mut start = 0;
    let mut end = 0;
    compiled.for_each_match(text, usize::MAX, |captures| {
        let found = captures.get_match();
        end = found.start();
        if found.end() != 0 {
            parts.push(Value::from(&text[start..end]));
        }
        start = found.end();
        Some(())
    })?;
    if end != text.len() {
        parts.push(text[start..].into());
    }
    Some(Value::Array(parts))
}

pub(super) fn replace(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(pattern), Value::String(template)] = operands else { return None };
    let compiled = Pattern::compile(pattern)?;
    let mut out = String::new();
    let mut end = 0;
    compiled.for_each_match(text, usize::MAX, |captures| {
        let found = captures.get_match();
        out.push_str(&text[end..found.start()]);
        compiled.expand(template, &captures, &mut out);
        end = found.end();
        (out.len() <= TEXT_SIZE_MAX).then_some(())
    })?;
    out.push_str(&text[end..]);
    Some(out.into())
}

/// Matches a template that has patterns between delimiters, such as `urn:foo:{.*}`.
pub(super) fn template_match(operands: &[Value]) -> Option<Value> {
    let [Value::String(template), Value::String(text), Value::String(open), Value::String(close)] = operands else {
        return None;
    };
    let (&[open], &[close]) = (open.as_bytes(), close.as_bytes()) else { return None };
    let mut pattern = "^".to_owned();
    let mut end = 0;
    let mut start = 0;
    let mut depth = 0;
    for (at, byte) in template.bytes().enumerate() {
        if byte == open {
            depth += 1;
            if depth == 1 {
                start = at;
            }
        } else if byte == close {
            depth -= 1;
            if depth == 0 {
                let inner = template.get(start + 1..at)?;
                syntax::translate(&format!("^{inner}$"))?;
                pattern.push_str(&format!("{}({inner})", quote(template.get(end..start)?)));
                end = at + 1;
            } else if depth < 0 {
                return None;
            }
        }
    }
    pattern.push_str(&format!("{}$", quote(&template[end..])));
    if depth == 0 { Pattern::compile(&pattern)?.is_match(text).map(Value::from) } else { None }
}

/// Go's `regexp.QuoteMeta`.
fn quote(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        if r"\.+*?()|[]{}^$".contains(character) {
            out.push('\\');
        }
        out.push(character);
    }
    out
}
