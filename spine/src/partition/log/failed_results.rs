//! Counts failed results per operator version. A worker acks a job whatever its result says, so only the results
//! partition knows about these failures.

use std::sync::atomic::Ordering::Relaxed;

use arqon_proto::{Batch, DEAD_SCHEMA, DecodeError, Outcome, records, wire::Stamps};
use tokio::time::Instant;

use super::Author;
use crate::partition::{Replica, metrics::VersionLabels};

/// Counts the failures in a batch of results that was just written. The queue leader counts the jobs that it ends itself.
pub(super) fn count_failed_results(replica: &Replica, author: Author, batch: &Batch, stamps: &Stamps) {
    let mut failed_sources = Vec::new();
    // The batch was validated before it was written.
    let _ = records(batch, |index, record| {
        if let Some(stamp) = stamps.stamps.get(index as usize)
            && (author == Author::Client || record.schema != DEAD_SCHEMA)
            && !Outcome::of(stamp.outcome(), record.schema, record.payload).is_success()
        {
            failed_sources.push((stamp.source, stamp.attempt == 1, stamp.offset));
        }
        Ok::<_, DecodeError>(())
    });
    let tenant = &replica.topic.tenant;
    for failed in failed_sources.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
        let (source, is_first_attempt, _) = failed[0];
        let Some(source) = stamps.sources.get(source as usize) else { continue };
        let labels = VersionLabels::of(&source.operator, !source.replay_id.is_empty());
        let counters = replica.metrics.versions.get(tenant, labels, Instant::now());
        counters.failed_count.fetch_add(failed.len() as u64, Relaxed);
        if is_first_attempt && let Some(canary) = replica.replays.borrow().running_canary(&source.topic, &source.group)
        {
            replica.canary_counters.record_failed(canary, source, failed.iter().map(|(.., offset)| *offset));
        }
    }
}
