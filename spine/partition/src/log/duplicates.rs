//! Idempotent produce: checks that a batch with known sequence numbers matches the one stored under them.
//!
//! | stored under the batch's epoch and sequences | a known sequence | an older epoch |
//! |---|---|---|
//! | the same events | `DUPLICATE` | `DUPLICATE` |
//! | other events, or nothing | `UNKNOWN_PRODUCER`: start a new epoch | `PRODUCER_FENCED`: likewise |
//! | no longer readable, with the same remembered checksum | `DUPLICATE` | `DUPLICATE` |
//! | otherwise no longer readable | `UNKNOWN_OUTCOME` | `UNKNOWN_OUTCOME` |
//!
//! `DUPLICATE` therefore guarantees that the same event is stored, even if the producer has lost track of its sequence
//! numbers. After an error from the second row, the producer can safely write the batch again.
//!
//! Kafka clients may give a retry new timestamps. Except on an exclusive queue, those are not compared, and a recent batch
//! that is no longer readable is recognized by its sequences, as in Kafka.
//!
//! A deposed leader may lack recent writes, so it confirms its leadership with a quorum before reporting that a batch
//! is not stored.

use std::sync::Arc;

use arqon_kafka::is_kafka_producer;
use arqon_proto::{Batch, DecodeError, Header, Offset, RaftIndex, RecordCursor, RecordRef, Term, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::Rejection,
};
use arqon_storage::ReadError;
use prost::Message;
use tokio::sync::Mutex;

use self::Unknown::{Inconclusive, Unavailable};
use crate::{
    Replica,
    error::{overloaded, unknown_outcome},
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

    /// The error for a producer's batch that the leader of `term` rejected for `cause`.
    pub(super) async fn rejection_error(&self, sent: &Batch, term: Term, cause: Rejection) -> Error {
        let response = match cause {
            Rejection::Duplicate(_) | Rejection::Fenced { .. } => self.compare_with_log(sent, cause).await,
            other => self.replica.rejection_error(other),
        };
        if !matches!(response.kind, ErrorKind::OutOfOrder | ErrorKind::ProducerFenced | ErrorKind::UnknownProducer) {
            return response;
        }
        match self.replica.confirm_leader().await {
            Ok(()) if self.replica.leading_term() == Some(term) => response,
            _ => self.replica.not_leader(),
        }
    }

    /// The error for a batch that was rejected as a duplicate or for having an older epoch.
    async fn compare_with_log(&self, sent: &Batch, rejection: Rejection) -> Error {
        let before = self.replica.machine.lock().state.search_bound(&sent.header);
        let stored_batches = match before {
            Some(before) => self.find(&sent.header, before).await,
            None => Ok(Vec::new()),
        };
        let known = match stored_batches {
            Ok(stored_batches) => self.known_records(sent, &stored_batches).await,
            Err(unknown) => Err(unknown),
        };
        let known = known.or_else(|unknown| self.remembered(&sent.header, &unknown).ok_or(unknown));
        match known {
            Ok(known) if !known.is_empty() => self.replica.rejection_error(Rejection::Duplicate(known)),
            Ok(_) if matches!(rejection, Rejection::Fenced { .. }) => self.replica.rejection_error(rejection),
            Ok(_) => error(
                ErrorKind::UnknownProducer,
                format_args!(
                    "{} stores other events under this producer's sequence numbers; start a new epoch",
                    self.replica.name()
                ),
            ),
            // An artifact is simply uploaded again, so it does not wait for the archive.
            Err(Unavailable(reason)) if self.replica.topic.artifacts_of.is_empty() => {
                overloaded(reason).retry_after(RETRY_AFTER_MS)
            }
            Err(Inconclusive(reason) | Unavailable(reason)) => {
                unknown_outcome(reason).about("producer_epoch").retry_after(RETRY_AFTER_MS)
            }
        }
    }

    fn ignores_timestamps(&self, header: &Header) -> bool {
        is_kafka_producer(&header.producer_id) && !self.replica.topic.exclusive
    }

    /// [`same_events`] under the topic's rules.
    async fn known_records(&self, sent: &Batch, stored: &[Batch]) -> Result<Vec<wire::Duplicate>, Unknown> {
        let topic = &self.replica.topic;
        let services = &self.replica.services;
        let policies = services.policies(&topic.tenant, &topic.name).unwrap_or_default().enforcing;
        let has_policy = !policies.is_empty();
        let rules = Rules { has_policy, ignores_timestamps: self.ignores_timestamps(&sent.header) };
        let known = same_events(sent, stored, rules)?;
        if !(has_policy && known.is_empty() && rules.ignores_timestamps) {
            return Ok(known);
        }
        // A new timestamp gives a new id, so the payloads decide, as the policies leave them.
        let evaluate = |policy: Arc<wire::PolicyState>, batch: Batch| services.evaluate(policy, topic.clone(), batch);
        let (verdict, _) = arqon_proto::evaluate_chain(policies, sent.clone(), evaluate).await;
        if verdict.is_deferred {
            return Err(Unavailable("the topic's policy cannot be evaluated now; retry later".to_owned()));
        }
        verdict.batch.map_or(Ok(known), |changed| same_events(&changed, stored, rules))
    }

    /// The records of a batch that the state recognizes by its checksum, or as a last resort by its sequences.
    fn remembered(&self, header: &Header, unknown: &Unknown) -> Option<Vec<wire::Duplicate>> {
        // For an artifact, a duplicate promises that it can still be read.
        if !self.replica.topic.artifacts_of.is_empty() {
            return None;
        }
        let shared = self.replica.machine.lock();
        let trusts_sequences = matches!(unknown, Inconclusive(_)) && self.ignores_timestamps(header);
        let by_sequences = || shared.state.offset_of_sequences(header).filter(|_| trusts_sequences);
        let first = shared.state.offset_of_copy(header).or_else(by_sequences)?;
        drop(shared);
        let record = |index| wire::Duplicate {
            sequence: header.base_sequence + index,
            offset: Some(first + index),
            ..Default::default()
        };
        Some((0..u64::from(header.record_count)).map(record).collect())
    }

    /// The batches before `before` that hold any of the header's sequences under its epoch, in order.
    async fn find(&self, header: &Header, before: Offset) -> Result<Vec<Batch>, Unknown> {
        // One search at a time, to bound disk and memory use when many batches are retried.
        let _guard = self.searching.lock().await;
        let log_start = self.replica.log_start();
        let end = self.replica.group.log().next_offset();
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
                match position_of(header, &batch.header) {
                    Position::Unrelated => {}
                    Position::Predecessor => return Ok(found),
                    Position::Overlapping => found.insert(0, batch),
                }
            }
            if found.first().is_some_and(|first| first.header.base_sequence <= header.base_sequence) {
                return Ok(found);
            }
            count *= 2;
        }
        if log_start == Offset(0) {
            Ok(found)
        } else {
            Err(Inconclusive("the earlier write may be in the part of the log that has been trimmed".to_owned()))
        }
    }

    /// The producer's batches that start in `from..end`. Reads at most `left` bytes.
    async fn read_between(
        &self,
        from: Offset,
        end: Offset,
        producer: &[u8; 16],
        left: &mut usize,
    ) -> Result<Vec<Batch>, Unknown> {
        let log = self.replica.group.log();
        let anywhere = RaftIndex(u64::MAX);
        let mut out: Vec<Batch> = Vec::new();
        let mut next = from;
        while next < end {
            if *left == 0 {
                return Err(Inconclusive("the earlier write is too far back in the log to search for".to_owned()));
            }
            let read = if self.replica.is_remote(next) {
                Ok(self.replica.read_remote(next, STEP_SIZE).await.map_err(|cause| Unavailable(cause.message))?)
            } else if log.is_recent(next) {
                log.read_data(next, anywhere, STEP_SIZE)
            } else {
                let reading = self.replica.services.read_ahead().read(log, next, anywhere, STEP_SIZE);
                reading.await.map_err(|_| Inconclusive("the node is shutting down".to_owned()))?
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

    fn unreadable(&self, cause: ReadError) -> Unknown {
        Inconclusive(self.replica.read_error(cause).message)
    }
}

/// Why the records stored under a batch's sequence numbers cannot be determined.
enum Unknown {
    Inconclusive(String),
    /// A later search may succeed.
    Unavailable(String),
}

/// In what a retry may differ from the stored records.
#[derive(Clone, Copy)]
struct Rules {
    /// A policy may have modified the stored payload, so the id decides instead.
    has_policy: bool,
    /// The id of a Kafka record contains its timestamp, so it is ignored too.
    ignores_timestamps: bool,
}

/// How a stored batch relates to the one being searched for.
enum Position {
    /// Another producer's, or one of later sequences.
    Unrelated,
    /// It has some of the wanted sequences.
    Overlapping,
    /// From the same producer, and older than all wanted sequences.
    Predecessor,
}

fn position_of(wanted: &Header, stored: &Header) -> Position {
    let end = |header: &Header| header.base_sequence + u64::from(header.record_count);
    if stored.producer_id != wanted.producer_id || stored.producer_epoch > wanted.producer_epoch {
        return Position::Unrelated;
    }
    if stored.producer_epoch < wanted.producer_epoch || end(stored) <= wanted.base_sequence {
        return Position::Predecessor;
    }
    if stored.base_sequence >= end(wanted) { Position::Unrelated } else { Position::Overlapping }
}

/// The records of `sent` that `stored_batches` has under the same sequences. Empty if any stored record differs.
/// Offsets are included only if all records are stored, because clients use the first as the batch's offset.
fn same_events(sent: &Batch, stored_batches: &[Batch], rules: Rules) -> Result<Vec<wire::Duplicate>, Unknown> {
    let compared = compare(sent, stored_batches, rules);
    let mut known = compared.map_err(|cause| Inconclusive(format!("the records cannot be compared: {cause}")))?;
    if known.len() < sent.header.record_count as usize {
        known.iter_mut().for_each(|known| known.offset = None);
    }
    Ok(known)
}

fn compare(sent: &Batch, stored_batches: &[Batch], rules: Rules) -> Result<Vec<wire::Duplicate>, DecodeError> {
    let first = sent.header.base_sequence;
    let count = u64::from(sent.header.record_count);
    let mut known = Vec::new();
    for stored in stored_batches {
        let header = &stored.header;
        let begin = header.base_sequence.max(first);
        let end = (header.base_sequence + u64::from(header.record_count)).min(first + count);
        let is_whole = header.base_sequence == first && header.record_count == sent.header.record_count;
        let is_equal = is_whole && header.compression == sent.header.compression && stored.records == sent.records;
        if !is_equal && !have_equal_records(sent, stored, begin..end, rules)? {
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
    rules: Rules,
) -> Result<bool, DecodeError> {
    let at = |batch: &Batch| {
        let mut records = RecordCursor::new(batch)?;
        (batch.header.base_sequence..sequences.start).try_for_each(|_| records.skip())?;
        Ok::<_, DecodeError>(records)
    };
    let mut one = at(one)?;
    let mut other = at(other)?;
    for _ in sequences {
        let one = one.read()?.map(|(record, _)| record);
        let other = other.read()?.map(|(record, _)| record);
        if !one.zip(other).is_some_and(|(one, other)| is_same(one, other, rules)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_same<'a>(mut sent: RecordRef<'a>, stored: RecordRef<'a>, rules: Rules) -> bool {
    if rules.has_policy && sent.id != [0; 16] && sent.id == stored.id {
        sent.payload = stored.payload;
    }
    let without_time = |extension: &[u8]| {
        wire::RecordExtension::decode(extension).ok().map(|it| wire::RecordExtension { create_time_ms: None, ..it })
    };
    if rules.ignores_timestamps && without_time(sent.extension) == without_time(stored.extension) {
        sent.id = stored.id;
        sent.extension = stored.extension;
    }
    sent == stored
}
