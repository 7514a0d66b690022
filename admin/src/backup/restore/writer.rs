//! Writes one partition of a backup.

use std::collections::VecDeque;
use std::path::Path;

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, Offset, RaftIndex, Record, RecordLimit, Term, limits, records, wire,
};
use arqon_sdk::Submitted;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::merge::Merger;
use super::references::{References, is_reference};
use super::rewrite::Rewriter;
use crate::backup::{manifest::Partition, segment::batches, topic::TopicClient};
use crate::{Error, Progress, ProgressFn};

/// The most unacknowledged batches. The broker remembers the offsets of this many per producer, to deduplicate retries.
const WINDOW: usize = limits::PRODUCER_BATCH_COUNT;
/// Cancellations in flight.
const CANCEL_WINDOW: usize = 64;
const BLOCKED_ADVICE: &str = "a restore cannot skip events: restore to a topic without a policy (--as), and use a \
    circuit to forward the events that the policy allows";

/// A batch that is ready to be written, or one record of a batch that has references.
pub(super) enum Piece {
    Batch(Batch),
    Record(Record, Compression),
}

/// Pieces with their sequence numbers.
type Pieces<'a> = Box<dyn Iterator<Item = Result<(u64, Piece), Error>> + Send + 'a>;

/// The rewritten events of `saved`, without the first `present`.
pub(super) fn pieces<'a>(dir: &'a Path, saved: &'a Partition, is_queue: bool, present: u64) -> Pieces<'a> {
    let first = saved.first_offset();
    let mut rewriter = Rewriter::new(saved, is_queue);
    // How a job is rewritten depends on the jobs before it.
    let skipped = saved.segments.partition_point(|segment| !is_queue && segment.end_offset <= first + present);
    let mut split = move |batch: Batch| {
        let failed = |problem: String| Error::failed(problem).at(format_args!("partition {}", saved.partition));
        let mut sequence = batch.header.base_offset.0 - first;
        let mut pieces = Vec::new();
        let may_have_references = is_queue || !batch.stamps.is_empty();
        for batch in rewriter.rewrite(batch).map_err(failed)? {
            let end = sequence + u64::from(batch.header.record_count);
            let compression = batch.header.compression;
            let mut all = Vec::new();
            let mut is_split = (sequence + 1..end).contains(&present);
            if may_have_references || is_split {
                let read = records::<DecodeError>(&batch, |_, record| {
                    is_split |= record.headers().any(is_reference);
                    all.push(Piece::Record(record.to_record(), compression));
                    Ok(())
                });
                read.map_err(|error| failed(error.to_string()))?;
            }
            let all = if is_split { all } else { vec![Piece::Batch(batch)] };
            pieces.extend((sequence..).zip(all).filter(|(sequence, _)| *sequence >= present).map(Ok));
            sequence = end;
        }
        Ok(pieces)
    };
    let batches = batches(dir, &saved.segments[skipped..]);
    Box::new(batches.flat_map(move |batch| batch.and_then(&mut split).unwrap_or_else(|error| vec![Err(error)])))
}

pub(super) struct PartitionWriter<'a> {
    saved: &'a Partition,
    pieces: Pieces<'a>,
    /// A job that refers to one that another partition has yet to write.
    blocked: Option<(u64, Piece)>,
    merger: Merger,
    /// The partition's first offset before this run.
    start: u64,
    /// The sequence number of the next record to send.
    next: u64,
    in_flight: VecDeque<(u32, Submitted)>,
    progress: ProgressFn<'a>,
}

impl<'a> PartitionWriter<'a> {
    pub(super) async fn open(
        references: &References<'a>,
        saved: &'a Partition,
        progress: ProgressFn<'a>,
    ) -> Result<Self, Error> {
        let start = TopicClient::new(references.client, &references.target.topic).start(saved.partition).await?;
        let next = references.target.count(saved.partition);
        let pieces = pieces(references.dir, saved, references.is_queue(), next);
        let merger = Merger::default();
        Ok(Self { saved, pieces, blocked: None, merger, start, next, in_flight: VecDeque::new(), progress })
    }

    /// Writes up to the first job that refers to one that is not acknowledged yet. Returns the number of events written.
    pub(super) async fn advance(&mut self, references: &mut References<'_>) -> Result<u64, Error> {
        let partition = self.saved.partition;
        let before = self.next;
        let location = format!("{}/{partition}", references.target.topic.topic);
        while let Some((sequence, piece)) = self.blocked.take().map(Ok).or_else(|| self.pieces.next()).transpose()? {
            let failed = |error: DecodeError| Error::failed(error).at(format_args!("{location}, event {sequence}"));
            let batch = match piece {
                Piece::Batch(batch) => batch,
                Piece::Record(ref record, compression) => {
                    let Some(record) = references.rewrite(record.clone(), partition, sequence).await? else {
                        self.blocked = Some((sequence, piece));
                        break;
                    };
                    let mut builder = BatchBuilder::new();
                    builder.push_within(&record, RecordLimit::LARGEST).map_err(failed)?;
                    builder.build(compression, None)
                }
            };
            for batch in self.merger.add(batch).map_err(failed)? {
                self.send(references, batch).await?;
            }
        }
        if let Some(last) = self.merger.finish() {
            self.send(references, last).await?;
        }
        while self.await_oldest().await? {}
        if self.next > before && !references.target.read(references.client, partition, self.next).await? {
            return Err(Error::failed("the partition has other events: another client is writing to it").at(location));
        }
        Ok(self.next - before)
    }

    /// Checks that the partition is complete, and ends the jobs that are cancelled or dead-lettered. Idempotent.
    pub(super) async fn finish(self, references: &References<'_>) -> Result<(), Error> {
        let target = &references.target;
        let partition = self.saved.partition;
        let topic = TopicClient::new(references.client, &target.topic);
        let failed = |problem: String| Err(Error::failed(problem).at(topic.location(partition)));
        if let Some((sequence, _)) = self.blocked {
            let problem = format!("job {sequence} refers to a job that can only be written after it");
            return failed(format!("{problem}; restore to an events topic with --as"));
        }
        // Events that were dropped before this run had reached their normal retention, and do not count.
        let dropped = topic.start(partition).await? - self.start;
        if dropped > 0 {
            let advice = "raise the retention with `arqon topic alter`, and restore under another name with --as";
            return failed(format!("retention dropped {dropped} events during the restore; {advice}"));
        }
        // The broker dead-letters a job that has a reason in its headers, whatever ends it.
        let ended = self.saved.cancelled.iter().chain(self.saved.dead_letters.keys());
        let offsets = ended.filter_map(|offset| target.offset((partition, *offset)));
        let offsets: Vec<u64> = offsets.filter(|offset| references.is_queue() && *offset >= self.start).collect();
        let cancel = |offset| topic.cancel(partition, offset, "retried or cancelled before the backup");
        stream::iter(offsets).map(cancel).buffer_unordered(CANCEL_WINDOW).try_collect().await
    }

    /// Sends a batch as a producer does, without the fields that the broker fills in.
    async fn send(
        &mut self,
        References { client, target, .. }: &References<'_>,
        mut batch: Batch,
    ) -> Result<(), Error> {
        if self.in_flight.len() >= WINDOW {
            self.await_oldest().await?;
        }
        batch.set_stamps(Bytes::new());
        let header = &mut batch.header;
        (header.producer_id, header.producer_epoch, header.base_sequence) = (target.producer_id, 0, self.next);
        (header.time_ms, header.base_offset, header.chain) = (0, Offset(0), 0);
        (header.term, header.index) = (Term(0), RaftIndex(0));
        let count = header.record_count;
        let mut encoded = BytesMut::new();
        batch.encode_into(&mut encoded);
        self.next += u64::from(count);
        let topic = target.topic.topic.clone();
        let partition = self.saved.partition;
        let produce = wire::Produce {
            topic,
            partition,
            partitioner: target.topic.partitioner,
            restores: true,
            ..Default::default()
        };
        self.in_flight.push_back((count, client.submit(produce, encoded.freeze()).await?));
        Ok(())
    }

    /// Waits until the oldest batch in flight is acknowledged. Returns `false` if there is none.
    async fn await_oldest(&mut self) -> Result<bool, Error> {
        let Some((count, submitted)) = self.in_flight.pop_front() else { return Ok(false) };
        submitted.outcome().await.map_err(|error| match error.code() {
            Some(wire::ErrorCode::PolicyBlocked) => Error::from(error).with_advice(BLOCKED_ADVICE),
            _ => error.into(),
        })?;
        (self.progress)(Progress::Advanced(u64::from(count)));
        Ok(true)
    }
}
