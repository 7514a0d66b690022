//! `strings.*` except for templates, `indexof_n` and `trace`.

use super::{Value, WORK_MAX};

/// The character index of every occurrence, including overlapping ones.
pub(super) fn indexof_n(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(needle)] = operands else { return None };
    let first = needle.chars().next()?.len_utf8();
    let mut found = Vec::new();
    let mut start = 0;
    let mut character_count = 0;
    while let Some(at) = text[start..].find(needle.as_str()) {
        character_count += text[start..start + at].chars().count();
        found.push(Value::from(character_count));
        (start, character_count) = (start + at + first, character_count + 1);
        if found.len().saturating_mul(needle.len()) > WORK_MAX {
            return None;
        }
    }
    Some(Value::Array(found))
}

/// Notes are discarded, as in OPA when tracing is off.
pub(super) fn trace(operands: &[Value]) -> Option<Value> {
    matches!(operands, [Value::String(_)]).then_some(Value::Bool(true))
}

pub(super) fn count(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(needle)] = operands else { return None };
    Some(text.matches(needle.as_str()).count().into())
}

/// The first `count` parts, or the last ones if `count` is negative.
pub(super) fn split_n(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(separator), count] = operands else { return None };
    let count = count.int()?;
    let parts: Vec<&str> = if separator.is_empty() {
        text.char_indices().map(|(at, character)| &text[at..at + character.len_utf8()]).collect()
    } else {
        text.split(separator.as_str()).collect()
    };
    let limit = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX).min(parts.len());
    let start = if count < 0 { parts.len() - limit } else { 0 };
    Some(parts[start..start + limit].iter().copied().collect())
}

pub(super) fn any_prefix_match(operands: &[Value]) -> Option<Value> {
    let [texts, prefixes] = operands else { return None };
    Some(any_has_prefix(one_or_more(texts)?, &one_or_more(prefixes)?).into())
}

pub(super) fn any_suffix_match(operands: &[Value]) -> Option<Value> {
    let [texts, suffixes] = operands else { return None };
    let reversed = |texts: Vec<Vec<u8>>| texts.into_iter().map(|text| text.into_iter().rev().collect()).collect();
    let suffixes: Vec<Vec<u8>> = reversed(one_or_more(suffixes)?);
    Some(any_has_prefix(reversed(one_or_more(texts)?), &suffixes).into())
}

fn one_or_more(value: &Value) -> Option<Vec<Vec<u8>>> {
    let texts = value.text().map(|text| vec![text]).or_else(|| value.texts())?;
    Some(texts.into_iter().map(|text| text.as_bytes().to_vec()).collect())
}

/// In sorted order, strings directly follow their prefix, so one binary search per prefix is enough.
fn any_has_prefix(mut texts: Vec<Vec<u8>>, prefixes: &[Vec<u8>]) -> bool {
    texts.sort_unstable();
    prefixes.iter().any(|prefix| {
        let first = texts.partition_point(|text| text < prefix);
        texts.get(first).is_some_and(|text| text.starts_with(prefix))
    })
}
