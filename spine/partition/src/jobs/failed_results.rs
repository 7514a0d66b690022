//! Counts failed results and handovers per operator version. A worker acks a job whatever its result says, so only the
//! results partition knows about them.

use std::sync::atomic::Ordering::Relaxed;

use arqon_proto::{
    Batch, DEAD_SCHEMA, DecodeError, Outcome,
    provenance::HANDOVER_SCHEMA,
    records,
    wire::{StampSource, Stamps},
};
use tokio::time::Instant;

use crate::log::Author;
use crate::{Replica, metrics::VersionLabels};

/// Counts the failures in a batch of results that was just written. The queue leader counts the jobs that it ends itself.
pub(crate) fn count_failed_results(replica: &Replica, author: Author, batch: &Batch, stamps: &Stamps) {
    let mut failed_sources = Vec::new();
    let mut handover_sources = Vec::<u32>::new();
    // The batch was validated before it was written.
    let _ = records(batch, |index, record| {
        if let Some(stamp) = stamps.stamps.get(index as usize)
            && (author == Author::Client || record.schema != DEAD_SCHEMA)
            && !Outcome::of(stamp.outcome(), record.schema, record.payload).is_success()
        {
            failed_sources.push((stamp.source, stamp.attempt == 1, stamp.offset));
        } else if record.schema == HANDOVER_SCHEMA {
            handover_sources.extend(stamps.stamps.get(index as usize).map(|stamp| stamp.source));
        }
        Ok::<_, DecodeError>(())
    });
    let counters_of = |source: &StampSource| {
        let labels = VersionLabels::of(&source.operator, !source.replay_id.is_empty());
        replica.metrics.versions.get(&replica.topic.tenant, labels, Instant::now())
    };
    for handovers in handover_sources.chunk_by(|a, b| a == b) {
        let Some(source) = stamps.sources.get(handovers[0] as usize) else { continue };
        counters_of(source).handover_count.fetch_add(handovers.len() as u64, Relaxed);
    }
    for failed in failed_sources.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
        let (source, is_first_attempt, _) = failed[0];
        let Some(source) = stamps.sources.get(source as usize) else { continue };
        counters_of(source).failed_count.fetch_add(failed.len() as u64, Relaxed);
        if is_first_attempt && let Some(canary) = replica.replays.borrow().running_canary(&source.topic, &source.group)
        {
            replica.canary_counters.record_failed(canary, source, failed.iter().map(|(.., offset)| *offset));
        }
    }
}
