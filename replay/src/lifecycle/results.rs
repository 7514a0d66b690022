//! Reads results with the broker metadata that says which operator version produced them, and how long that took.

use std::ops::Range;

use arqon_admin::Error;
use arqon_proto::{Batch, DecodeError, Outcome, decode_stamps, provenance::HANDOVER_SCHEMA, records, wire};
use arqon_sdk::{Client, From};
use futures_util::{StreamExt, TryStreamExt, stream};

const FETCH_SIZE: u32 = 1 << 20;
/// Partitions whose offsets are looked up concurrently.
const CONCURRENT_COUNT: usize = 32;

/// The result of one job.
pub(super) struct JobResult<'a> {
    /// `TYPE@VERSION`; empty if unknown.
    pub operator: &'a str,
    /// Empty for a live job.
    pub replay_id: &'a str,
    pub offset: u64,
    /// The queue, partition and original offset of its job.
    pub job: (&'a str, u32, u64),
    pub outcome: Outcome,
    pub is_handover: bool,
    /// `None` if the broker wrote the result.
    pub run_us: Option<u64>,
    pub time_ms: u64,
    pub payload: &'a [u8],
}

/// Consecutive records of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub topic: String,
    pub partition: u32,
    pub offsets: Range<u64>,
}

impl Span {
    pub(super) fn record_count(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }

    /// Calls `visit` with each result, and stops early after `size_max` bytes. Returns the number of bytes read.
    pub(super) async fn read(
        &self,
        client: &Client,
        size_max: u64,
        visit: &mut impl FnMut(&JobResult<'_>),
    ) -> Result<u64, Error> {
        let mut offset = self.offsets.start;
        let mut size = 0;
        while offset < self.offsets.end && size < size_max {
            let topic = self.topic.clone();
            let partition = self.partition;
            let fetch = wire::Fetch { topic, partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
            let fetched = client.fetch_raw(fetch).await?;
            if fetched.batches.is_empty() {
                // A new leader may not have applied the end of the span yet.
                let message = format!("{}/{partition} does not serve offset {offset} yet; try again", self.topic);
                return Err(Error::failed(message));
            }
            for batch in fetched.batches.iter().filter(|batch| batch.header.base_offset.0 < self.offsets.end) {
                let visited = visit_batch(batch, &(offset..self.offsets.end), visit);
                visited.map_err(|error| Error::failed(error).at(&self.topic))?;
                (offset, size) = (batch.header.next_offset().0, size + batch.header.batch_size() as u64);
            }
        }
        Ok(size)
    }
}

fn visit_batch(batch: &Batch, offsets: &Range<u64>, visit: &mut impl FnMut(&JobResult<'_>)) -> Result<(), DecodeError> {
    let Some(stamps) = decode_stamps(&batch.stamps, batch.header.record_count)? else { return Ok(()) };
    records(batch, |index, record| {
        let offset = batch.header.base_offset.0 + u64::from(index);
        if offsets.contains(&offset) {
            // `decode_stamps` has checked both indexes.
            let stamp = &stamps.stamps[index as usize];
            let source = &stamps.sources[stamp.source as usize];
            visit(&JobResult {
                operator: &source.operator,
                replay_id: &source.replay_id,
                offset,
                job: (source.topic.as_str(), source.partition, stamp.first.unwrap_or(stamp.offset)),
                outcome: Outcome::of(stamp.outcome(), record.schema, record.payload),
                is_handover: record.schema == HANDOVER_SCHEMA,
                run_us: stamp.run_us,
                time_ms: batch.header.time_ms,
                payload: record.payload,
            });
        }
        Ok(())
    })
}

/// The records of each partition of `topic`, between `from` and the current end.
pub(super) async fn spans(client: &Client, topic: &str, from: From) -> Result<Vec<Span>, arqon_sdk::Error> {
    let partition_count = client.describe_topic(topic).await?.partitions.len() as u32;
    let span = |partition| async move {
        let start = client.list_offsets(topic, partition, from).await?;
        let end = client.list_offsets(topic, partition, From::Latest).await?;
        Ok(Span { topic: topic.to_owned(), partition, offsets: start..end.max(start) })
    };
    stream::iter((0..partition_count).map(span)).buffered(CONCURRENT_COUNT).try_collect().await
}

/// Shortens `spans` to their newest `count` records, shared as evenly as their lengths allow. Returns whether any was cut.
pub(super) fn keep_newest(spans: &mut [Span], mut count: u64) -> bool {
    let mut by_length: Vec<_> = spans.iter_mut().collect();
    by_length.sort_by_key(|span| span.record_count());
    let mut is_cut = false;
    for (left_count, span) in (1..=by_length.len() as u64).rev().zip(by_length) {
        let kept = span.record_count().min(count / left_count);
        is_cut |= kept < span.record_count();
        span.offsets.start = span.offsets.end - kept;
        count -= kept;
    }
    is_cut
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_partitions_make_up_for_short_ones() {
        let kept = |count| {
            let mut spans =
                [0..100, 5..5, 0..3, 0..50].map(|offsets| Span { topic: String::new(), partition: 0, offsets });
            (keep_newest(&mut spans, count), spans.map(|span| span.offsets))
        };
        assert_eq!(kept(20), (true, [91..100, 5..5, 0..3, 42..50]));
        assert_eq!(kept(153), (false, [0..100, 5..5, 0..3, 0..50]));
    }
}
