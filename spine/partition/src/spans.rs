//! The `send` spans of the events that this partition stores.

use std::collections::BTreeMap;

use arqon_proto::{
    Batch, DEAD_SCHEMA, DecodeError, Offset, Outcome, RecordRef, StampView, TopicClass, decode_stamps, records,
};
use arqon_spine_core::traces::{Operation, Position, Span, TraceContext, now_ns, with_traceparents};
use tokio::time::Instant;

use super::Replica;

pub(super) fn position(replica: &Replica, offset: u64) -> Position<'_> {
    let Replica { topic, topic_id, partition, .. } = replica;
    Position { tenant: &topic.tenant, topic: &topic.name, topic_id, partition: partition.0, offset }
}

/// Visits each record with its index and stamp. The batch was validated when it was written, and is skipped if it has
/// been damaged since: its readers report that.
pub(super) fn visit_records(batch: &Batch, mut visit: impl FnMut(u32, &RecordRef<'_>, Option<StampView<'_>>)) {
    let Ok(stamps) = decode_stamps(&batch.stamps, batch.header.record_count) else { return };
    let _ = records(batch, |index, record| {
        visit(index, &record, stamps.as_ref().and_then(|stamps| stamps.at(index.into())));
        Ok::<_, DecodeError>(())
    });
}

/// Records a span for each sampled event of a batch that arrived at `started` and is now stored.
pub(super) fn record_stored(replica: &Replica, batch: &Batch, base_offset: Offset, started: Instant) {
    let Some(tracer) = replica.services.tracer() else { return };
    if replica.class == TopicClass::System || !replica.topic.artifacts_of.is_empty() {
        return;
    }
    let elapsed = started.elapsed();
    let end_ns = now_ns();
    let is_result = replica.class == TopicClass::Results;
    visit_records(batch, |index, record, stamp| {
        let position = position(replica, base_offset.0 + u64::from(index));
        let context = match stamp {
            Some(stamp) if !stamp.source.replay_id.is_empty() => None,
            _ if is_result && record.schema != DEAD_SCHEMA => TraceContext::of_result(record),
            _ => TraceContext::of(record, stamp, position, tracer.sample_ratio()),
        };
        let Some(context) = context else { return };
        tracer.record(|| {
            let time_ns = end_ns.saturating_sub(elapsed.as_nanos() as u64)..end_ns;
            let span = Span::new(Operation::Send, (context, position.send_id()), (position, record.id), time_ns)
                .number("messaging.message.body.size", record.payload.len() as u64);
            match stamp {
                Some(stamp) if is_result => {
                    let outcome = Outcome::of(stamp.outcome, record.schema, record.payload);
                    span.outcome(outcome.as_str(), !outcome.is_success() && outcome != Outcome::Cancelled)
                }
                Some(StampView { source, .. }) => {
                    span.text("arqonbus.circuit", &source.circuit).text("arqonbus.edge", &source.edge)
                }
                None => span,
            }
        });
    });
}

/// Gives a `traceparent` to the outputs of a circuit whose source event started a trace without one. An event names only
/// its direct cause, so the next edge could not find the trace otherwise.
pub(super) fn continue_traces(replica: &Replica, batch: Batch) -> Batch {
    let Some(tracer) = replica.services.tracer() else { return batch };
    let mut headers = BTreeMap::new();
    visit_records(&batch, |index, record, stamp| {
        // The context of an output depends on its cause, not on the offset that it will get.
        let context = TraceContext::of(record, stamp, position(replica, 0), tracer.sample_ratio());
        headers.extend(context.and_then(|context| Some((index, context.missing_header(record)?))));
    });
    with_traceparents(&batch, headers).unwrap_or(batch)
}
