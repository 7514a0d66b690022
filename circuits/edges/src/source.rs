//! The input of an edge.

use arqon_expressions::Event;
use arqon_proto::{RecordRef, wire::Outcome};
use bytes::Bytes;

/// An event with its broker metadata.
pub struct SourceEvent<'a> {
    /// Identifies its partition, for the ids of derived events.
    pub identity: &'a [u8],
    pub offset: u64,
    /// Number of derivations and results that led to this event.
    pub hops: u32,
    pub is_result: bool,
    /// From the stamp of a result.
    pub stated_outcome: Outcome,
    pub record: RecordRef<'a>,
    pub payload: Bytes,
    /// Input for expressions, which share the decoded payload.
    pub input: Event<'a>,
}
