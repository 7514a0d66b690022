//! The JSON form of events. As in protobuf's JSON form, 64-bit integers are strings: JavaScript would round them.

use arqon_sdk::Event;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::protobuf::to_json;

/// How much of a payload a list shows by default, in bytes.
pub(super) const PREVIEW_SIZE: usize = 256;
pub(super) const PREVIEW_SIZE_MAX: u64 = 4 << 10;

pub(super) fn int64(number: u64) -> Value {
    number.to_string().into()
}

/// `null` for the empty string.
pub(super) fn optional(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { text.into() }
}

/// Sets `name` if the bytes are UTF-8, and otherwise `NAME_base64`.
pub(super) fn put_bytes(document: &mut Value, name: &str, bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => document[name] = text.into(),
        Err(_) => document[format!("{name}_base64")] = BASE64_STANDARD.encode(bytes).into(),
    }
}

/// An event without its headers, and with at most `size` bytes of its payload.
pub(super) fn summary(event: &Event, size: usize) -> Value {
    let end = str::from_utf8(&event.payload).map_or(size, |text| text.floor_char_boundary(size));
    with_payload(event, &event.payload[..end.min(event.payload.len())])
}

/// A whole event.
pub(super) fn event(event: &Event) -> Value {
    let mut document = with_payload(event, &event.payload);
    document["id"] = uuid::Uuid::from_bytes(event.id).to_string().into();
    document["headers"] = arqon_admin::stored_headers(event).collect();
    document["artifacts"] = event.artifacts().iter().map(ToString::to_string).collect();
    document["cause"] = event.cause.as_deref().map(to_json).into();
    document["error"] = event.is_result().then(|| event.job_error()).flatten().into();
    document
}

fn with_payload(event: &Event, payload: &[u8]) -> Value {
    let mut document = json!({
        "position": format!("{}/{}/{}", event.topic, event.partition, event.offset),
        "partition": event.partition,
        "offset": int64(event.offset),
        "time_ms": int64(event.time_ms),
        "schema": &*event.schema,
        "outcome": event.is_result().then(|| event.outcome().as_str()),
        "payload_size": event.payload.len(),
    });
    if event.is_tombstone() {
        document["tombstone"] = true.into();
    }
    put_bytes(&mut document, "key", &event.key);
    match event.payload_reference() {
        Some(name) => (document["payload_artifact"], document["payload_size"]) = (name.into(), Value::Null),
        None => put_bytes(&mut document, "payload", payload),
    }
    document
}
