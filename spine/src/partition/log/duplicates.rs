//! Idempotent produce: checks that a batch with known sequence numbers matches the one stored under them.
//!
//! | stored under the batch's epoch and sequences | a known sequence | an older epoch |
//! |---|---|---|
//! | the same events | `DUPLICATE` | `DUPLICATE` |
//! | other events, or nothing | `UNKNOWN_PRODUCER`: start a new epoch | `PRODUCER_FENCED`: likewise |
//! | no longer readable | `UNKNOWN_OUTCOME` | `UNKNOWN_OUTCOME` |
//!
//! `DUPLICATE` therefore guarantees that the same event is stored, even if the producer has lost track of its sequence
//! numbers. After an error from the second row, the producer can safely write the batch again.
//!
//! A deposed leader may lack recent writes, so it confirms its leadership with a quorum before reporting that a batch
//! is not stored.

use std::sync::Arc;

use arqon_proto::{Batch, DecodeError, Header, Offset, RaftIndex, RecordCursor, RecordRef, Term, wire};
use arqon_storage::ReadError;
use tokio::sync::Mutex;

use crate::{
    error::{Error, Why, error},
    partition::{Replica, error::unknown_outcome},
    state::Refused,
};

/// Maximum number of log bytes read to find one batch.
const SEARCH_SIZE_MAX: usize = 16 << 20;
const STEP_SIZE: usize = 1 << 20;
/// Retry delay after an inconclusive search. An immediate retry would be inconclusive too.
const RETRY_AFTER_MS: u32 = 1_000;

/// Searches the log for the stored copy of a rejected batch.
pub(super) struct DuplicateCheck {
    replica: Arc<Replica>,
    /// Serializes log searches for retried batches.
    searching: Mutex<()>,
}

impl DuplicateCheck {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, searching: Mutex::default() }
    }

    /// The answer to a producer's batch that was refused for `cause` by the leader of `term`.
    pub(super) async fn rejection_error(&self, sent: &Batch, term: Term, cause: Refused) -> Error {
        let answer = match cause {
            Refused::Duplicate(_) | Refused::Fenced { .. } => self.judge_repeat(sent, cause).await,
            other => self.replica.refused(other),
        };
        if !matches!(answer.why, Why::OutOfOrder | Why::ProducerFenced | Why::UnknownProducer) {
            return answer;
        }
        match self.replica.confirm_leader().await {
            Ok(()) if self.replica.leading_term() == Some(term) => answer,
            _ => self.replica.not_leader(),
        }
    }

    /// The error for a batch that was refused as a duplicate or for having an older epoch.
    async fn judge_repeat(&self, sent: &Batch, refused: Refused) -> Error {
        let before = self.replica.machine.lock().state.stands_before(&sent.header);
        let standing = match before {
            Some(before) => self.find(&sent.header, before).await,
            None => Ok(Vec::new()),
        };
        let policies = self.replica.services.policies(&self.replica.topic.tenant, &self.replica.topic.name);
        let is_judged = policies.is_some_and(|bound| bound.deciding.is_some());
        match standing.and_then(|standing| same_events(sent, &standing, is_judged)) {
            Ok(known) if !known.is_empty() => self.replica.refused(Refused::Duplicate(known)),
            Ok(_) if matches!(refused, Refused::Fenced { .. }) => self.replica.refused(refused),
            Ok(_) => error(
                Why::UnknownProducer,
                format_args!("other events of this producer are in {} under these sequences", self.replica.name()),
            ),
            Err(Unclear(why)) => unknown_outcome(why).about("producer_epoch").retry_after(RETRY_AFTER_MS),
        }
    }

    /// The batches before `before` that hold any of the header's sequences under its epoch, in order.
    async fn find(&self, header: &Header, before: Offset) -> Result<Vec<Batch>, Unclear> {
        // One search at a time, to bound disk and memory use when many batches are retried.
        let _turn = self.searching.lock().await;
        let (log_start, end) = (self.replica.log_start(), self.replica.group.log().next_offset());
        let mut before = before.min(end);
        let mut found = Vec::new();
        let mut left = SEARCH_SIZE_MAX;
        // The batch is usually right before `before`.
        let mut count = u64::from(header.record_count);
        while before > log_start {
            let from = Offset(before.0.saturating_sub(count)).max(log_start);
            let mut batches = self.read_between(from, before, &header.producer_id, &mut left).await?;
            before = from;
            while let Some(batch) = batches.pop() {
                match place(header, &batch.header) {
                    Place::Elsewhere => {}
                    Place::Before => return Ok(found),
                    Place::Among => found.insert(0, batch),
                }
            }
            if found.first().is_some_and(|first| first.header.base_sequence <= header.base_sequence) {
                return Ok(found);
            }
            count *= 2;
        }
        if log_start == Offset(0) { Ok(found) } else { Err(Unclear("the log does not reach back that far".to_owned())) }
    }

    /// The producer's batches that start in `from..end`. Reads at most `left` bytes.
    async fn read_between(
        &self,
        from: Offset,
        end: Offset,
        producer: &[u8; 16],
        left: &mut usize,
    ) -> Result<Vec<Batch>, Unclear> {
        let (log, anywhere) = (self.replica.group.log(), RaftIndex(u64::MAX));
        let mut out: Vec<Batch> = Vec::new();
        let mut next = from;
        while next < end {
            if *left == 0 {
                return Err(Unclear("it would stand too far back to look for it".to_owned()));
            }
            let read = if log.is_recent(next) {
                log.read_data(next, anywhere, STEP_SIZE)
            } else {
                let reading = self.replica.services.ahead().read(log, next, anywhere, STEP_SIZE);
                reading.await.map_err(|_| Unclear("the node is stopping".to_owned()))?
            };
            let batches = read.map_err(|cause| self.unreadable(cause))?;
            let Some(last) = batches.last() else { break };
            next = last.header.next_offset();
            *left = left.saturating_sub(batches.iter().map(|batch| batch.header.batch_size()).sum());
            let is_wanted =
                |header: &Header| header.producer_id == *producer && (from..end).contains(&header.base_offset);
            out.extend(batches.into_iter().filter(|batch| is_wanted(&batch.header)));
        }
        Ok(out)
    }

    fn unreadable(&self, cause: ReadError) -> Unclear {
        Unclear(self.replica.read_error(cause).message)
    }
}

/// Why the records stored under a batch's sequence numbers cannot be determined.
struct Unclear(String);

/// How a stored batch relates to the one being searched for.
enum Place {
    /// Another producer's, or one of later sequences.
    Elsewhere,
    /// It holds sequences that are looked for.
    Among,
    /// Of the same producer, and older than all that is looked for.
    Before,
}

fn place(wanted: &Header, stored: &Header) -> Place {
    let end = |header: &Header| header.base_sequence + u64::from(header.record_count);
    if stored.producer_id != wanted.producer_id || stored.producer_epoch > wanted.producer_epoch {
        return Place::Elsewhere;
    }
    if stored.producer_epoch < wanted.producer_epoch || end(stored) <= wanted.base_sequence {
        return Place::Before;
    }
    if stored.base_sequence >= end(wanted) { Place::Elsewhere } else { Place::Among }
}

/// The records of `sent` that are stored in `standing` under the same sequences. Empty if any stored record differs.
/// Offsets are included only if all records are stored, because clients use the first as the batch's offset.
fn same_events(sent: &Batch, standing: &[Batch], is_judged: bool) -> Result<Vec<wire::Duplicate>, Unclear> {
    let compared = compare(sent, standing, is_judged);
    let mut known = compared.map_err(|cause| Unclear(format!("the records cannot be compared: {cause}")))?;
    if known.len() < sent.header.record_count as usize {
        known.iter_mut().for_each(|known| known.offset = None);
    }
    Ok(known)
}

fn compare(sent: &Batch, standing: &[Batch], is_judged: bool) -> Result<Vec<wire::Duplicate>, DecodeError> {
    let (first, count) = (sent.header.base_sequence, u64::from(sent.header.record_count));
    let mut known = Vec::new();
    for stored in standing {
        let header = &stored.header;
        let begin = header.base_sequence.max(first);
        let end = (header.base_sequence + u64::from(header.record_count)).min(first + count);
        let is_whole = header.base_sequence == first && header.record_count == sent.header.record_count;
        let is_equal = is_whole && header.compression == sent.header.compression && stored.records == sent.records;
        if !is_equal && !have_equal_records(sent, stored, begin..end, is_judged)? {
            return Ok(Vec::new());
        }
        let offset = |sequence| Some(header.base_offset.0 + (sequence - header.base_sequence));
        known.extend((begin..end).map(|sequence| wire::Duplicate {
            sequence,
            offset: offset(sequence),
            ..Default::default()
        }));
    }
    Ok(known)
}

fn have_equal_records(
    one: &Batch,
    other: &Batch,
    sequences: std::ops::Range<u64>,
    is_judged: bool,
) -> Result<bool, DecodeError> {
    let at = |batch: &Batch| {
        let mut records = RecordCursor::new(batch)?;
        (batch.header.base_sequence..sequences.start).try_for_each(|_| records.skip())?;
        Ok::<_, DecodeError>(records)
    };
    let (mut one, mut other) = (at(one)?, at(other)?);
    for _ in sequences {
        let (one, other) = (one.read()?.map(|(record, _)| record), other.read()?.map(|(record, _)| record));
        if !one.zip(other).is_some_and(|(one, other)| is_same(one, other, is_judged)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// If the topic has a policy (`is_judged`), it may have modified the stored payload, so the id decides instead.
fn is_same<'a>(mut sent: RecordRef<'a>, stored: RecordRef<'a>, is_judged: bool) -> bool {
    if is_judged && sent.id != [0; 16] {
        sent.payload = stored.payload;
    }
    sent == stored
}
