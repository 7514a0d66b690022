//! Builds spans with the attributes of the OpenTelemetry conventions for messaging. Spans carry names and positions,
//! never payloads, keys, headers or error texts from workers.

use std::{
    ops::Range,
    time::{SystemTime, UNIX_EPOCH},
};

use prost::Message;

use super::{
    Position, TraceContext,
    otlp::{self, KeyValue},
};

/// What a span measures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Send,
    Wait,
    Process,
    Step,
}

impl Operation {
    pub fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Wait => "wait",
            Self::Process => "process",
            Self::Step => "step",
        }
    }
}

/// A finished span.
pub struct Span(otlp::Span);

impl Span {
    /// A span of the event `event_id`. `time_ns` is in nanoseconds since 1970.
    pub fn new(
        operation: Operation,
        (context, id): (TraceContext, [u8; 8]),
        (position, event_id): (Position<'_>, [u8; 16]),
        time_ns: Range<u64>,
    ) -> Self {
        let (kind, operation_type) = match operation {
            Operation::Send => (otlp::KIND_PRODUCER, "send"),
            // The conventions have no type for time spent in a queue, or for a part of the processing.
            Operation::Wait | Operation::Step => (otlp::KIND_INTERNAL, ""),
            Operation::Process => (otlp::KIND_CONSUMER, "process"),
        };
        let span = otlp::Span {
            trace_id: context.trace.into(),
            span_id: id.into(),
            parent_span_id: context.parent.map(Vec::from).unwrap_or_default(),
            name: format!("{} {}", operation.name(), position.topic),
            kind,
            // The start may come from another node's clock.
            start_time_unix_nano: time_ns.start.min(time_ns.end),
            end_time_unix_nano: time_ns.end,
            attributes: Vec::new(),
            status: None,
        };
        Self(span)
            .text("messaging.system", "arqonbus")
            .text("messaging.operation.name", operation.name())
            .text("messaging.operation.type", operation_type)
            .text("messaging.destination.name", position.topic)
            .text("messaging.destination.partition.id", &position.partition.to_string())
            .text("messaging.message.id", &uuid::Uuid::from_bytes(event_id).to_string())
            .text("arqonbus.tenant", position.tenant)
            .number("arqonbus.offset", position.offset)
    }

    /// Replaces the name, which is the operation and the topic.
    pub fn named(mut self, name: String) -> Self {
        self.0.name = name;
        self
    }

    /// Adds an attribute, unless `value` is empty.
    pub fn text(mut self, key: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.0.attributes.push(KeyValue::text(key, value));
        }
        self
    }

    pub fn number(mut self, key: &str, value: u64) -> Self {
        self.0.attributes.push(KeyValue::number(key, i64::try_from(value).unwrap_or(i64::MAX)));
        self
    }

    /// Adds the outcome. An error also sets the span's status.
    pub fn outcome(mut self, outcome: &str, is_error: bool) -> Self {
        if is_error {
            self.0.status = Some(otlp::Status { message: outcome.to_owned(), code: otlp::STATUS_ERROR });
            self = self.text("error.type", outcome);
        }
        self.text("arqonbus.outcome", outcome)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }
}

/// Nanoseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "spans must line up with those of other processes, and decide nothing")]
pub fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64)
}
