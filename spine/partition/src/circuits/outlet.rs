//! Sends an edge's outputs to one target partition in pipelined batches.
//!
//! Each batch names its predecessor, so the target rejects one that arrives out of order. A successful response also
//! acknowledges all earlier batches. After any other response the remaining outputs are resent, and the target
//! deduplicates them.
//!
//! After the target has refused some outputs, nothing is sent until the references to their events are stored. Otherwise
//! the next leader could skip those events, because the target has later outputs.

use std::{collections::VecDeque, time::Duration};

use arqon_proto::{
    Batch, BatchBuilder, Compression, Record, RecordLimit, limits,
    wire::{self, Stamp, StampSource, Stamps},
};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    state::{OutOfSequence, Predecessor},
};
use bytes::BytesMut;
use prost::Message;
use tokio::time::Instant;

use super::blocked::{Blocked, references};
use crate::Derived;

/// Limits for one batch.
const BATCH_COUNT_MAX: usize = 2_048;
const BATCH_SIZE_MAX: usize = 1 << 20;
/// Limits on in-flight batches. Partial batches cost as much as full ones, so fewer are allowed.
const SENT_COUNT_MAX: usize = 16;
const PARTIAL_SENT_COUNT_MAX: usize = 4;
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The longest retry delay while the target has no leader.
const ELECTION_RETRY_MAX: Duration = Duration::from_millis(100);

/// The output that an edge produced from the event at `offset`.
#[derive(Debug)]
pub(super) struct Output {
    pub offset: u64,
    /// The circuit revision that produced it.
    pub revision: u64,
    pub hops: u32,
    pub record: Record,
}

/// What an edge does after a response.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Continue,
    /// Outputs were lost in transit, so the edge restarts from its cursor.
    Restart,
    /// The edge stops until an administrator intervenes.
    Stop(String),
    /// The edge ends permanently.
    End,
}

/// An in-flight batch.
struct Sent {
    number: u64,
    count: usize,
    size: usize,
    /// Source offset after its last output.
    next: u64,
}

/// An edge's send buffer and retry state for one target partition.
pub(super) struct Outlet {
    pub target: wire::EdgeTarget,
    pub partition: u32,
    before: Predecessor,
    waiting: VecDeque<Output>,
    waiting_size: usize,
    /// In-flight batches, in order. They cover the first outputs in `waiting`.
    sent: VecDeque<Sent>,
    /// The refused outputs whose references are not stored yet, in order.
    blocked: Vec<Blocked>,
    /// The number of the in-flight batch with those references.
    sent_references: Option<u64>,
    next_number: u64,
    retry_at: Option<Instant>,
    retry_delay: Duration,
    problem: Option<String>,
    /// Events written.
    pub written_count: u64,
    /// Events that a policy has kept from being written.
    pub blocked_count: u64,
}

impl Outlet {
    /// For an edge whose cursor is `cursor`.
    pub(super) fn new(target: wire::EdgeTarget, partition: u32, cursor: u64) -> Self {
        Self {
            target,
            partition,
            before: Predecessor { previous: cursor, is_first: true },
            waiting: VecDeque::new(),
            waiting_size: 0,
            sent: VecDeque::new(),
            blocked: Vec::new(),
            sent_references: None,
            next_number: 0,
            retry_at: None,
            retry_delay: RETRY_MIN,
            problem: None,
            written_count: 0,
            blocked_count: 0,
        }
    }

    /// Buffers an output, unless the target is known to have it.
    pub(super) fn push(&mut self, output: Output) {
        if !self.before.is_first && output.offset < self.before.previous {
            return;
        }
        self.waiting_size += output.record.encoded_size();
        self.waiting.push_back(output);
    }

    /// Count and size in bytes of the buffered and in-flight outputs.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.waiting.len(), self.waiting_size)
    }

    /// Source offset of the first output not yet written to this partition, or reported as refused.
    pub(super) fn first_offset(&self) -> Option<u64> {
        let waiting = self.waiting.front().map(|output| output.offset);
        waiting.into_iter().chain(self.blocked.first().map(|blocked| blocked.offset)).min()
    }

    /// Why the outlet is stalled, if it is.
    pub(super) fn problem(&self) -> Option<String> {
        let name = || format!("{}/{}", self.target.topic, self.partition);
        let action = if self.blocked.is_empty() { "write to" } else { "report the outputs refused by" };
        self.problem.as_ref().map(|problem| format!("cannot {action} {}: {problem}", name()))
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.sent_count() < self.waiting.len() || !self.blocked.is_empty())
    }

    fn sent_count(&self) -> usize {
        self.sent.iter().map(|sent| sent.count).sum()
    }

    fn unsent_size(&self) -> usize {
        self.waiting_size - self.sent.iter().map(|sent| sent.size).sum::<usize>()
    }

    /// Whether the buffered outputs should be sent now.
    fn is_due(&self, sent_count: usize) -> bool {
        let rest = self.waiting.len() - sent_count;
        if rest == 0 || self.retry_at.is_some() || !self.blocked.is_empty() {
            return false;
        }
        let is_full = rest >= BATCH_COUNT_MAX || self.unsent_size() >= BATCH_SIZE_MAX;
        let sent_max = match (self.before.is_first, is_full) {
            // It is not known yet which outputs the target already has.
            (true, _) => 1,
            (false, true) => SENT_COUNT_MAX,
            (false, false) => PARTIAL_SENT_COUNT_MAX,
        };
        self.sent.len() < sent_max
    }

    /// The next batch and its number. `None` if there is nothing to send, too many are in flight, or during backoff.
    pub(super) fn next_batch(&mut self, source: &StampSource, now: Instant) -> Option<(u64, Predecessor, Batch)> {
        // Clear an expired backoff: the outlet may now be waiting only for a response.
        self.retry_at = self.retry_at.filter(|at| *at > now);
        let sent_count = self.sent_count();
        if !self.is_due(sent_count) {
            return None;
        }
        let rest = self.waiting.range(sent_count..).take(BATCH_COUNT_MAX);
        // Allocate up front, because growing the buffer would copy it.
        let first_size = self.waiting[sent_count].record.encoded_size();
        let buffer_size = BytesMut::with_capacity(self.unsent_size().min(BATCH_SIZE_MAX + first_size));
        let mut builder = BatchBuilder::in_buffer(buffer_size);
        let mut stamps = Stamps { sources: Vec::new(), stamps: Vec::with_capacity(rest.len()) };
        let mut size = 0;
        let mut next = 0;
        for output in rest {
            let Output { offset, revision, hops, record } = output;
            if size > 0 && (builder.size() >= BATCH_SIZE_MAX || !builder.fits(record)) {
                break;
            }
            builder.push_within(record, RecordLimit::LARGEST).expect("the rule has checked the record");
            size += record.encoded_size();
            next = offset + 1;
            // Most outputs have the same source stamp as the previous one.
            let is_same = |last: &StampSource| (last.hops, last.circuit_revision) == (*hops, *revision);
            if !stamps.sources.last().is_some_and(is_same) {
                stamps.sources.push(StampSource { hops: *hops, circuit_revision: *revision, ..source.clone() });
            }
            stamps.stamps.push(Stamp {
                source: stamps.sources.len() as u32 - 1,
                offset: *offset,
                ..Default::default()
            });
        }
        let count = stamps.stamps.len();
        let stamps = stamps.encode_to_vec();
        let mut batch = builder.build(Compression::None, None);
        debug_assert!(batch.header.batch_size() + stamps.len() <= limits::BATCH_SIZE_MAX);
        batch.set_stamps(stamps.into());
        let before = self.sent.back().map_or(self.before, |last| Predecessor { previous: last.next, is_first: false });
        let number = self.next_number;
        self.next_number += 1;
        self.sent.push_back(Sent { number, count, size, next });
        Some((number, before, batch))
    }

    /// The batch for the topic of failed events, and its number, if one is due.
    pub(super) fn next_references(&mut self, source: &StampSource, now: Instant) -> Option<(u64, Batch)> {
        self.retry_at = self.retry_at.filter(|at| *at > now);
        if self.blocked.is_empty() || self.sent_references.is_some() || self.retry_at.is_some() {
            return None;
        }
        let number = self.next_number;
        self.next_number += 1;
        self.sent_references = Some(number);
        Some((number, references(source, &self.target.topic, &self.blocked)))
    }

    /// Handles the response to a batch.
    pub(super) fn on_response(&mut self, number: u64, response: Result<Derived, Error>, now: Instant) -> Next {
        if self.sent_references.take_if(|sent| *sent == number).is_some() {
            if let Err(cause) = response {
                return self.back_off(cause, now);
            }
            self.blocked.clear();
            (self.retry_delay, self.problem) = (RETRY_MIN, None);
            return Next::Continue;
        }
        // Ignore responses to batches that have since been resent.
        let Some(index) = self.sent.iter().position(|sent| sent.number == number) else { return Next::Continue };
        if matches!(response, Ok(Derived::Written(_))) {
            let written: Vec<Sent> = self.sent.drain(..=index).collect();
            self.written_count += written.iter().map(|sent| sent.count as u64).sum::<u64>();
            return self.acknowledge_to(written[index].next);
        }
        // The batches sent after it will be rejected too.
        self.sent.truncate(index);
        match response {
            // This one was rejected because an earlier batch is late or failed. That batch's response has the cause.
            Ok(Derived::Rejected(OutOfSequence::Lost(_))) | Err(_) if index > 0 => {
                self.retry_at = Some(now + RETRY_MIN);
                Next::Continue
            }
            Ok(Derived::Rejected(OutOfSequence::Known(next))) => {
                self.sent.clear();
                self.acknowledge_to(next)
            }
            Ok(Derived::Rejected(OutOfSequence::Lost(_))) => Next::Restart,
            Ok(Derived::Rejected(OutOfSequence::Closed)) => Next::End,
            Ok(Derived::Rejected(OutOfSequence::Differs(next))) => {
                let topic = &self.target.topic;
                let partition = self.partition;
                Next::Stop(format!(
                    "{topic}/{partition} has an event made of offset {}, of which none is made now",
                    next.saturating_sub(1)
                ))
            }
            Ok(Derived::Written(_)) => Next::Continue,
            Err(cause) if !cause.blocked().is_empty() => {
                self.drop_blocked(cause.blocked());
                Next::Continue
            }
            Err(cause) => self.back_off(cause, now),
        }
    }

    fn back_off(&mut self, cause: Error, now: Instant) -> Next {
        let is_election = matches!(cause.kind, ErrorKind::NotLeader(_) | ErrorKind::UnknownOutcome);
        self.retry_at = Some(now + self.retry_delay.min(if is_election { ELECTION_RETRY_MAX } else { RETRY_MAX }));
        // Do not report short outages such as a leader change.
        if self.retry_delay > RETRY_MIN * 8 || cause.kind == ErrorKind::TopicFull {
            self.problem = Some(cause.message);
        }
        self.retry_delay = (self.retry_delay * 2).min(RETRY_MAX);
        Next::Continue
    }

    /// Replaces the outputs in the first batch that the target refused by references.
    fn drop_blocked(&mut self, blocked: &[wire::BlockedRecord]) {
        for blocked in blocked.iter().rev() {
            if let Some(output) = self.waiting.remove(blocked.record as usize) {
                self.waiting_size -= output.record.encoded_size();
                self.blocked_count += 1;
                self.blocked.push(Blocked::new(output.offset, &output.record, blocked));
            }
        }
        self.blocked.reverse();
    }

    fn acknowledge_to(&mut self, next: u64) -> Next {
        while self.waiting.front().is_some_and(|output| output.offset < next)
            && let Some(output) = self.waiting.pop_front()
        {
            self.waiting_size -= output.record.encoded_size();
        }
        self.before = Predecessor { previous: next.max(self.before.previous), is_first: false };
        (self.retry_at, self.retry_delay, self.problem) = (None, RETRY_MIN, None);
        Next::Continue
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::Offset;
    use arqon_spine_core::error::error;

    use super::*;

    fn outlet(offsets: &[u64]) -> Outlet {
        let mut outlet = Outlet::new(wire::EdgeTarget::default(), 0, 3);
        for offset in offsets {
            outlet.push(Output { offset: *offset, revision: 1, hops: 1, record: Record::default() });
        }
        outlet
    }

    fn send(outlet: &mut Outlet) -> Option<(u64, Predecessor, u32)> {
        let batch = outlet.next_batch(&StampSource { edge_id: 1, ..Default::default() }, Instant::now());
        batch.map(|(number, before, batch)| (number, before, batch.header.record_count))
    }

    fn push(outlet: &mut Outlet, offset: u64) {
        outlet.push(Output { offset, revision: 1, hops: 1, record: Record::default() });
    }

    fn after(previous: u64) -> Predecessor {
        Predecessor { previous, is_first: false }
    }

    const WRITTEN: Result<Derived, Error> = Ok(Derived::Written(Offset(0)));

    #[test]
    fn pipelined_batches_name_their_predecessor() {
        let mut outlet = outlet(&[5, 7]);
        assert_eq!(send(&mut outlet), Some((0, Predecessor { previous: 3, is_first: true }, 2)));
        push(&mut outlet, 9);
        assert_eq!(send(&mut outlet), None, "it is not known yet what the target has");
        assert_eq!(outlet.on_response(0, WRITTEN, Instant::now()), Next::Continue);
        assert_eq!((outlet.first_offset(), send(&mut outlet)), (Some(9), Some((1, after(8), 1))));
        push(&mut outlet, 10);
        assert_eq!(send(&mut outlet), Some((2, after(10), 1)));
        for offset in 12..12 + PARTIAL_SENT_COUNT_MAX as u64 {
            push(&mut outlet, offset);
            send(&mut outlet);
        }
        assert_eq!(outlet.sent.len(), PARTIAL_SENT_COUNT_MAX, "partial batches in flight are limited");
        outlet.on_response(2, WRITTEN, Instant::now());
        assert_eq!(outlet.first_offset(), Some(12), "a success also acknowledges earlier batches");
        assert_eq!((outlet.on_response(1, WRITTEN, Instant::now()), outlet.written_count), (Next::Continue, 4));
    }

    #[test]
    fn outputs_that_the_target_has_are_not_resent() {
        let mut outlet = outlet(&[5, 7, 9]);
        send(&mut outlet);
        outlet.on_response(0, Ok(Derived::Rejected(OutOfSequence::Known(8))), Instant::now());
        assert_eq!(send(&mut outlet), Some((1, after(8), 1)));
        assert_eq!(outlet.on_response(1, Ok(Derived::Rejected(OutOfSequence::Lost(2))), Instant::now()), Next::Restart);
    }

    /// The backoff expires while a response is pending.
    #[test]
    fn an_expired_backoff_schedules_no_wakeup() {
        let mut outlet = outlet(&[5]);
        send(&mut outlet);
        push(&mut outlet, 6);
        outlet.retry_at = Some(Instant::now());
        assert_eq!((send(&mut outlet), outlet.retry_at()), (None, None));
    }

    /// An edge restarts from a cursor far behind the target, and learns that from the first response.
    #[test]
    fn outputs_that_the_target_has_are_not_buffered() {
        let mut outlet = outlet(&[5, 7]);
        send(&mut outlet);
        outlet.on_response(0, Ok(Derived::Rejected(OutOfSequence::Known(90))), Instant::now());
        push(&mut outlet, 9);
        push(&mut outlet, 89);
        assert_eq!(send(&mut outlet), None);
        push(&mut outlet, 90);
        assert_eq!(send(&mut outlet), Some((1, after(90), 1)));
    }

    #[test]
    fn the_rest_is_resent_once_the_references_to_blocked_outputs_are_stored() {
        let mut outlet = outlet(&[5, 7, 9]);
        send(&mut outlet);
        push(&mut outlet, 11);
        let blocked = [0, 2].map(|record| wire::BlockedRecord { record, ..Default::default() }).to_vec();
        let cause = Err(error(ErrorKind::Blocked(blocked), ""));
        assert_eq!((outlet.on_response(0, cause, Instant::now()), outlet.blocked_count), (Next::Continue, 2));
        let references = |outlet: &mut Outlet| {
            let batch = outlet.next_references(&StampSource::default(), Instant::now() + RETRY_MAX);
            batch.map(|(number, batch)| (number, batch.header.record_count))
        };
        assert_eq!((references(&mut outlet), references(&mut outlet)), (Some((1, 2)), None));
        outlet.on_response(1, Err(error(ErrorKind::Overloaded, "")), Instant::now());
        assert!(outlet.retry_at().is_some());
        assert_eq!(references(&mut outlet), Some((2, 2)));
        assert_eq!((outlet.first_offset(), send(&mut outlet)), (Some(5), None));
        outlet.on_response(2, WRITTEN, Instant::now());
        assert_eq!((outlet.first_offset(), outlet.load().0), (Some(7), 2));
        assert_eq!(send(&mut outlet), Some((3, Predecessor { previous: 3, is_first: true }, 2)));
    }

    #[test]
    fn batches_after_a_rejected_one_are_resent_with_it() {
        let cause = || Err(error(ErrorKind::Overloaded, "full"));
        let mut outlet = outlet(&[5]);
        send(&mut outlet);
        outlet.on_response(0, WRITTEN, Instant::now());
        push(&mut outlet, 6);
        send(&mut outlet);
        push(&mut outlet, 7);
        send(&mut outlet);
        assert_eq!(
            outlet.on_response(2, Ok(Derived::Rejected(OutOfSequence::Lost(6))), Instant::now()),
            Next::Continue
        );
        outlet.on_response(1, cause(), Instant::now());
        assert_eq!(send(&mut outlet), None);
        outlet.retry_at = None;
        assert_eq!(send(&mut outlet), Some((3, after(6), 2)));
    }
}
