//! The events of a batch that later policies have changed, which an earlier policy evaluates again.

use super::BatchVerdict;
use crate::{
    Batch, BatchBuilder, Compression, DecodeError, ProducerStamp, Record, RecordLimit, records, wire::Verdict,
};

/// The changed events of a batch.
pub(super) struct Changes {
    /// All events, as they are now.
    events: Vec<Record>,
    /// The positions of the changed ones, ascending.
    positions: Vec<usize>,
}

impl Changes {
    /// Also returns a batch of only the changed events. `None` if there are none.
    pub(super) fn between(before: &Batch, now: &Batch) -> Result<Option<(Self, Batch)>, DecodeError> {
        let events = decode(now)?;
        let before = decode(before)?;
        let pairs = before.iter().zip(&events).enumerate();
        let positions: Vec<usize> =
            pairs.filter(|(_, (before, now))| before.payload != now.payload).map(|(position, _)| position).collect();
        if positions.is_empty() {
            return Ok(None);
        }
        let part = encode(positions.iter().map(|position| &events[*position]))?.build(Compression::None, None);
        Ok(Some((Self { events, positions }, part)))
    }

    /// Turns the verdict on the changed events into one on the whole batch.
    pub(super) fn merge(mut self, whole: &Batch, mut verdict: BatchVerdict) -> Result<BatchVerdict, DecodeError> {
        for event in &mut verdict.blocked {
            let unknown = DecodeError::Value { field: "record", value: u64::from(event.record) };
            event.record = *self.positions.get(event.record as usize).ok_or(unknown)? as u32;
        }
        // The first evaluation has counted these events.
        verdict.verdicts.retain(|summary| summary.verdict() != Verdict::Allow);
        let Some(redacted) = verdict.batch.take() else { return Ok(verdict) };
        for (position, event) in self.positions.iter().zip(decode(&redacted)?) {
            self.events[*position] = event;
        }
        let header = &whole.header;
        let producer = header.has_producer().then_some(ProducerStamp {
            id: header.producer_id,
            epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
        });
        verdict.batch = Some(encode(self.events.iter())?.build(header.compression, producer));
        Ok(verdict)
    }
}

fn decode(batch: &Batch) -> Result<Vec<Record>, DecodeError> {
    let mut events = Vec::new();
    records(batch, |_, record| {
        events.push(record.to_record());
        Ok::<_, DecodeError>(())
    })?;
    Ok(events)
}

fn encode<'a>(events: impl Iterator<Item = &'a Record>) -> Result<BatchBuilder, DecodeError> {
    let mut builder = BatchBuilder::new();
    for event in events {
        builder.push_within(event, RecordLimit::of_stored(&event.parts()))?;
    }
    Ok(builder)
}
