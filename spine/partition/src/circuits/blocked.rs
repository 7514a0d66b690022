//! References to the events whose outputs a policy or a schema has refused, for the circuit's topic of failed events.
//!
//! No policy checks a reference, so it has nothing of the event's contents.

use arqon_edges::{FAILED_EDGE_HEADER, FAILED_REASON_HEADER};
#[expect(clippy::disallowed_types, reason = "a refused record arrives with its wire code")]
use arqon_proto::wire::ErrorCode;
use arqon_proto::{
    Batch, BatchBuilder, Compression, EventType, Record,
    wire::{BlockedRecord, StampSource},
};

const REFERENCE_SCHEMA: &str = "arqonbus.refused.v1";

/// An output that its target has refused.
#[derive(Debug)]
pub(super) struct Blocked {
    /// Of the source event.
    pub offset: u64,
    /// The output's id, so that a repeated reference has the same one.
    id: [u8; 16],
    /// A policy's own reasons may quote the payload.
    reason: &'static str,
}

impl Blocked {
    pub(super) fn new(offset: u64, output: &Record, refusal: &BlockedRecord) -> Self {
        let reason = match (refusal.code(), refusal.quarantined) {
            (_, true) => "the output was quarantined; see overseer.quarantine",
            (ErrorCode::Unspecified, false) => "a policy blocked the output; see overseer.verdicts",
            _ => "the output's job id was refused",
        };
        Self { offset, id: output.id, reason }
    }
}

/// One reference for each of the outputs that `target` has refused.
pub(super) fn references(source: &StampSource, target: &str, blocked: &[Blocked]) -> Batch {
    let mut builder = BatchBuilder::new();
    for Blocked { offset, id, reason } in blocked {
        let event = format!("{}/{}/{offset}", source.topic, source.partition);
        let record = Record {
            id: *id,
            event_type: EventType::Event as u8,
            schema: REFERENCE_SCHEMA.to_owned(),
            headers: vec![
                (FAILED_EDGE_HEADER.to_owned(), format!("{}/{}", source.circuit, source.edge)),
                (FAILED_REASON_HEADER.to_owned(), format!("{target}: {reason}")),
            ],
            payload: serde_json::json!({ "event": event }).to_string().into(),
            ..Record::default()
        };
        builder.push(&record).expect("a reference has only a few names, and an outlet's batch has few enough outputs");
    }
    builder.build(Compression::None, None)
}
