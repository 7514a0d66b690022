//! The JSON form of events. As in protobuf's JSON form, 64-bit integers are strings: JavaScript would round them.

use arqon_sdk::{Event, ListedStep};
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
    with_payload(event, start_of(&event.payload, size))
}

fn start_of(payload: &[u8], size: usize) -> &[u8] {
    let end = str::from_utf8(payload).map_or(size, |text| text.floor_char_boundary(size));
    &payload[..end.min(payload.len())]
}

/// A recorded step or checkpoint, with at most `size` bytes of each value.
pub(super) fn step(step: &ListedStep, size: usize) -> Value {
    let value_document = |value: &Event| {
        let mut document = json!({ "headers": value.headers });
        put_payload(&mut document, value, start_of(&value.payload, size));
        document
    };
    json!({
        "name": step.name,
        "state": step.state,
        "replay_safe": step.replay_safe,
        "group": step.group,
        "attempt": step.attempt,
        "worker": step.worker,
        "time_ms": int64(step.time_ms),
        "run_us": step.run_us.map(int64),
        "arguments": step.arguments.as_ref().map(value_document),
        "value": step.value.as_ref().map(value_document),
        "error": step.error.as_ref().map(|error| &error[..error.floor_char_boundary(size)]),
    })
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
    });
    if event.is_tombstone() {
        document["tombstone"] = true.into();
    }
    put_bytes(&mut document, "key", &event.key);
    put_payload(&mut document, event, payload);
    document
}

fn put_payload(document: &mut Value, event: &Event, payload: &[u8]) {
    document["payload_size"] = event.payload.len().into();
    match event.payload_reference() {
        Some(name) => (document["payload_artifact"], document["payload_size"]) = (name.into(), Value::Null),
        None => put_bytes(document, "payload", payload),
    }
}
