//! Parses events from files: output of `arqon consume --json`, events with JSON payloads, or bare payloads.

use std::collections::BTreeMap;

use arqon_overseer::Event;
use arqon_proto::EventType;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::time::unix_seconds;

/// One event of a file.
pub(super) struct Line<'a> {
    /// The line on which it starts, from 1.
    pub number: usize,
    text: &'a str,
}

/// A parsed line.
pub(super) struct ParsedLine {
    /// `false` if the line is a bare payload.
    pub is_event: bool,
    pub tenant: String,
    topic: String,
    time_ms: u64,
    event_type: EventType,
    schema: String,
    key: Vec<u8>,
    headers: BTreeMap<String, String>,
    payload: Vec<u8>,
    is_tombstone: bool,
}

/// The output of `arqon consume --json`. A document with any other field is a bare payload.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Printed<'a> {
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    payload_base64: Option<String>,
    tombstone: bool,
    topic: String,
    r#type: String,
    schema: String,
    key: String,
    key_base64: Option<String>,
    tenant: String,
    headers: BTreeMap<String, String>,
    partition: IgnoredAny,
    offset: IgnoredAny,
    time_ms: Option<u64>,
    id: IgnoredAny,
    traceparent: IgnoredAny,
    cause: IgnoredAny,
}

/// Splits a text into events. They may be one per line, span several lines, or be the elements of an array.
pub(super) fn lines(text: &str) -> Vec<Line<'_>> {
    let mut found = Vec::new();
    let mut at = 0;
    let mut number = 1;
    while at < text.len() {
        let mut taken = text[at..].split_inclusive('\n').next().unwrap_or_default();
        if !taken.trim().is_empty() {
            if serde_json::from_str::<IgnoredAny>(taken).is_err() {
                taken = document(&text[at..]).unwrap_or(taken);
            }
            match members(taken) {
                Some(members) => found.extend(members.into_iter().map(|member| {
                    let before = &taken[..member.as_ptr() as usize - taken.as_ptr() as usize];
                    Line { number: number + before.matches('\n').count(), text: member }
                })),
                None => found.push(Line { number, text: taken.trim() }),
            }
        }
        number += taken.matches('\n').count();
        at += taken.len();
    }
    found
}

/// The lines of the JSON document that starts here.
fn document(text: &str) -> Option<&str> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    documents.next()?.ok()?;
    let (document, rest) = text.split_at(documents.byte_offset());
    let end = rest.split_inclusive('\n').next().unwrap_or_default();
    end.trim().is_empty().then(|| &text[..document.len() + end.len()])
}

/// The elements of an array of events. A single-line array counts as one payload, unless all its elements are events.
fn members(text: &str) -> Option<Vec<&str>> {
    let members: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    let members: Vec<&str> = members.into_iter().map(RawValue::get).collect();
    let is_list = text.trim().contains('\n') || !members.is_empty() && members.iter().all(|it| printed(it).is_some());
    is_list.then_some(members)
}

fn printed(text: &str) -> Option<ParsedLine> {
    let printed: Printed<'_> = serde_json::from_str(text).ok()?;
    let payload = match (printed.payload, printed.payload_base64) {
        // A JSON string holds the payload's text, as `arqon consume` prints it.
        (Some(payload), None) => match serde_json::from_str::<String>(payload.get()) {
            Ok(text) => text.into_bytes(),
            Err(_) => payload.get().as_bytes().to_vec(),
        },
        (None, Some(payload)) => BASE64_STANDARD.decode(payload).ok()?,
        _ => return None,
    };
    let event_type = format!("EVENT_TYPE_{}", printed.r#type.to_uppercase());
    Some(ParsedLine {
        is_event: true,
        tenant: printed.tenant,
        topic: printed.topic,
        time_ms: printed.time_ms.unwrap_or_else(now_ms),
        event_type: EventType::from_str_name(&event_type).unwrap_or_default(),
        schema: printed.schema,
        key: match printed.key_base64 {
            Some(key) => BASE64_STANDARD.decode(key).ok()?,
            None => printed.key.into_bytes(),
        },
        headers: printed.headers,
        is_tombstone: printed.tombstone && payload.is_empty(),
        payload,
    })
}

fn now_ms() -> u64 {
    unix_seconds() * 1_000
}

impl Line<'_> {
    pub(super) fn read(&self) -> ParsedLine {
        printed(self.text).unwrap_or_else(|| ParsedLine {
            is_event: false,
            tenant: String::new(),
            topic: String::new(),
            time_ms: now_ms(),
            event_type: EventType::default(),
            schema: String::new(),
            key: Vec::new(),
            headers: BTreeMap::new(),
            is_tombstone: false,
            payload: self.text.as_bytes().to_vec(),
        })
    }
}

impl ParsedLine {
    pub(super) fn event(&self) -> Event<'_> {
        Event {
            topic: &self.topic,
            time_ms: self.time_ms,
            event_type: self.event_type,
            schema: &self.schema,
            key: &self.key,
            headers: self.headers.iter().map(|(name, value)| (&**name, &**value)).collect(),
            payload: &self.payload,
            is_tombstone: self.is_tombstone,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payloads(text: &str) -> Vec<(usize, bool, String)> {
        let rows = lines(text).into_iter().map(|line| {
            let parsed = line.read();
            (line.number, parsed.is_event, String::from_utf8(parsed.payload).unwrap())
        });
        rows.collect()
    }

    #[test]
    fn events_and_bare_payloads_are_distinguished() {
        let printed = r#"{"topic":"a","offset":3,"key":"k","payload":"{\"size\":3}"}"#;
        let written = r#"{"payload":{"size":3.0}}"#;
        let encoded = r#"{"payload_base64":"e30="}"#;
        let payload = r#"{"payload":1,"size":3}"#;
        let text = format!("{printed}\r\n{written}\n\n{encoded}\n{payload}\nno json\n[1,2]");
        let expected = [
            (1, true, r#"{"size":3}"#),
            (2, true, r#"{"size":3.0}"#),
            (4, true, "{}"),
            (5, false, payload),
            (6, false, "no json"),
            (7, false, "[1,2]"),
        ];
        assert_eq!(payloads(&text), expected.map(|(line, event, payload)| (line, event, payload.to_owned())));
    }

    #[test]
    fn documents_may_span_lines_or_be_array_elements() {
        let numbers = |text| payloads(text).into_iter().map(|(number, ..)| number).collect::<Vec<_>>();
        assert_eq!(numbers("{\n  \"a\": 1\n}\n{\"a\": 2}\n"), [1, 4]);
        assert_eq!(numbers("\n[\n  {\"a\": 1},\n  {\n    \"a\": 2 }\n]\n"), [3, 4]);
        assert_eq!(numbers(r#"[{"payload":1},{"payload":2}]"#), [1, 1]);
        assert_eq!(numbers("{\"a\": 1\n{\"a\": 2}\n"), [1, 2]);
    }
}
