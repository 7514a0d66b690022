//! Accounts for the events that compaction has removed.

use arqon_proto::wire;
use arqon_sdk::Client;

/// The number of events in a partition. It is an upper bound if a compacted partition was trimmed since its last pass.
#[must_use]
pub fn event_count(status: &wire::PartitionStatus) -> u64 {
    let since = |offset| status.committed.saturating_sub(offset);
    since(status.log_start).min(status.compaction.as_ref().map_or(u64::MAX, |it| it.record_count + since(it.end)))
}

/// Whether an offset is known to be in a gap.
pub(crate) async fn is_compacted_away(client: &Client, topic: &str, partition: u32, offset: u64) -> bool {
    let topic = topic.to_owned();
    let fetch = wire::Fetch { topic, partition, offset, bytes_max: 1, accepts_gaps: true, ..Default::default() };
    let fetched = client.fetch_raw(fetch).await;
    fetched.is_ok_and(|fetched| fetched.batches.first().is_some_and(|batch| batch.header.base_offset.0 > offset))
}
