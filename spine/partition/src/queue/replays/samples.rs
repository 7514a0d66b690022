//! The sample jobs of a load test.
//!
//! They are built from the replay's spec whenever they are needed and are never written to the log, so no live worker,
//! circuit, consumer or other replay can see them.

use arqon_proto::{Batch, BatchBuilder, Compression, EventType, Offset, Record, lifecycle::SAMPLE_OFFSET_FIRST};

use crate::replay::Replay;

/// The sample job at `offset`; `None` if the replay has none there. The samples repeat to fill its ranges.
pub(crate) fn record(replay: &Replay, offset: u64) -> Option<Record> {
    let spec = replay.spec();
    let index = offset.checked_sub(SAMPLE_OFFSET_FIRST)?.checked_rem(spec.samples.len() as u64)?;
    // The same for every attempt, and different for every job of every replay.
    let request_id = replay.state.request_id.first_chunk().copied().unwrap_or_default();
    let id = u128::from_be_bytes(request_id) ^ u128::from(offset);
    Some(Record {
        id: id.to_be_bytes(),
        event_type: EventType::Job as u8,
        schema: spec.sample_schema.clone(),
        payload: spec.samples[index as usize].clone(),
        ..Default::default()
    })
}

/// A batch with only the sample job at `offset`.
pub(crate) fn batch(replay: &Replay, offset: u64) -> Option<Batch> {
    let mut builder = BatchBuilder::new();
    builder.push(&record(replay, offset)?).ok()?;
    let mut batch = builder.build(Compression::None, None);
    (batch.header.base_offset, batch.header.time_ms) = (Offset(offset), replay.state.created_ms);
    Some(batch)
}
