//! The event as policies see it.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{EventType, RecordRef};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

/// An event to evaluate.
#[derive(Clone, Debug, Default)]
pub struct Event<'a> {
    /// The destination topic.
    pub topic: &'a str,
    /// Time of evaluation, or of the original write, in Unix milliseconds.
    pub time_ms: u64,
    /// The event type.
    pub event_type: EventType,
    /// Schema name or empty.
    pub schema: &'a str,
    /// Partitioning key or empty.
    pub key: &'a [u8],
    /// Names and values, in order.
    pub headers: Vec<(&'a str, &'a str)>,
    /// The payload.
    pub payload: &'a [u8],
    /// Whether the payload is null, and not just empty.
    pub is_tombstone: bool,
}

impl<'a> Event<'a> {
    /// Builds the event for a record that is being published to `topic`.
    #[must_use]
    pub fn of(topic: &'a str, record: &RecordRef<'a>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            topic,
            time_ms: now.as_millis() as u64,
            event_type: EventType::try_from(i32::from(record.event_type)).unwrap_or_default(),
            schema: record.schema,
            key: record.key,
            headers: record.headers().collect(),
            payload: record.payload,
            is_tombstone: record.is_tombstone(),
        }
    }

    /// The bytes that a policy has to read. Most of a Kafka record may be headers.
    pub(crate) fn size(&self) -> usize {
        const PUNCTUATION_SIZE: usize = 8;
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len() + PUNCTUATION_SIZE).sum();
        self.key.len() + headers + self.payload.len()
    }

    /// The whole event as JSON with the names that `arqon consume --json` uses, and with the payload as JSON.
    pub(crate) fn document(&self, tenant: &str, payload: &RawValue) -> String {
        let kind = self.event_type.as_str_name().trim_start_matches("EVENT_TYPE_").to_lowercase();
        let mut fields = Map::new();
        fields.insert("tenant".to_owned(), json!(tenant));
        fields.insert("topic".to_owned(), json!(self.topic));
        fields.insert("time_ms".to_owned(), json!(self.time_ms));
        fields.insert("type".to_owned(), json!(kind));
        fields.insert("schema".to_owned(), json!(self.schema));
        match std::str::from_utf8(self.key) {
            Ok(key) => fields.insert("key".to_owned(), json!(key)),
            Err(_) => fields.insert("key_base64".to_owned(), json!(BASE64_STANDARD.encode(self.key))),
        };
        let mut headers = Map::new();
        let mut earlier = Vec::new();
        for (name, value) in &self.headers {
            if let Some(hidden) = headers.insert((*name).to_owned(), json!(value)) {
                earlier.push(json!([name, hidden]));
            }
        }
        fields.insert("headers".to_owned(), Value::Object(headers));
        if !earlier.is_empty() {
            fields.insert("earlier_headers".to_owned(), Value::Array(earlier));
        }
        if self.is_tombstone {
            fields.insert("tombstone".to_owned(), json!(true));
        }
        let mut text = Value::Object(fields).to_string();
        text.pop();
        text + ",\"payload\":" + payload.get() + "}"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_header_hides_no_value() {
        let event = Event {
            topic: "t",
            time_ms: 0,
            event_type: EventType::Event,
            schema: "",
            key: b"",
            headers: vec![("a", "secret"), ("b", "1"), ("a", "2")],
            payload: b"",
            is_tombstone: false,
        };
        let document: Value = serde_json::from_str(&event.document("", RawValue::NULL)).unwrap();
        assert_eq!(document["headers"], json!({ "a": "2", "b": "1" }));
        assert_eq!(document["earlier_headers"], json!([["a", "secret"]]));
    }
}
