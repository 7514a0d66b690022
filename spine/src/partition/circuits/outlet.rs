//! One target partition, and the outputs of an edge that go there: in batches, several of them on their way.
//!
//! Each batch tells the target what comes before it, so that one which overtakes another finds no place. An answer that a batch is
//! written counts for all before it; after any other answer the rest is sent again, and the target knows what it has.

use std::{collections::VecDeque, time::Duration};

use arqon_proto::{
    Batch, BatchBuilder, Compression, Record, limits,
    wire::{self, Stamp, StampSource, Stamps},
};
use bytes::BytesMut;
use prost::Message;
use tokio::time::Instant;

use crate::{
    error::{Error, Why},
    partition::Derived,
    state::{Before, Misplaced},
};

/// Of one batch.
const BATCH_COUNT_MAX: usize = 2_048;
const BATCH_SIZE_MAX: usize = 1 << 20;
/// On their way at once. Those that are not full cost as much as full ones, and need not be many.
const SENT_COUNT_MAX: usize = 16;
const SENT_PARTLY_MAX: usize = 4;
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// What an edge has made of the event at `offset`.
#[derive(Debug)]
pub(super) struct Output {
    pub offset: u64,
    /// Of the circuit, whose definition has made it.
    pub revision: u64,
    pub hops: u32,
    pub record: Record,
}

/// What an edge does after an answer.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    GoOn,
    /// Outputs got lost on their way: it begins at its cursor again.
    GoBack,
    /// Somebody must look at it.
    Stop(String),
    /// It writes nothing any more.
    End,
}

/// A batch on its way.
struct Sent {
    number: u64,
    count: usize,
    size: usize,
    /// Source offset after its last output.
    next: u64,
}

pub(super) struct Outlet {
    pub target: wire::EdgeTarget,
    pub partition: u32,
    before: Before,
    waiting: VecDeque<Output>,
    waiting_size: usize,
    /// The first ones of those that wait, in order.
    sent: VecDeque<Sent>,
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
            before: Before { previous: cursor, is_first: true },
            waiting: VecDeque::new(),
            waiting_size: 0,
            sent: VecDeque::new(),
            next_number: 0,
            retry_at: None,
            retry_delay: RETRY_MIN,
            problem: None,
            written_count: 0,
            blocked_count: 0,
        }
    }

    /// Takes an output, unless the target is known to have it.
    pub(super) fn push(&mut self, output: Output) {
        if !self.before.is_first && output.offset < self.before.previous {
            return;
        }
        self.waiting_size += output.record.encoded_size();
        self.waiting.push_back(output);
    }

    /// Number and bytes of what waits or is on its way.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.waiting.len(), self.waiting_size)
    }

    /// Everything before it is written, as far as this partition goes.
    pub(super) fn first_offset(&self) -> Option<u64> {
        self.waiting.front().map(|output| output.offset)
    }

    /// Why nothing goes out.
    pub(super) fn problem(&self) -> Option<String> {
        let name = || format!("{}/{}", self.target.topic, self.partition);
        self.problem.as_ref().map(|problem| format!("{} takes nothing: {problem}", name()))
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.sent_count() < self.waiting.len())
    }

    fn sent_count(&self) -> usize {
        self.sent.iter().map(|sent| sent.count).sum()
    }

    fn unsent_size(&self) -> usize {
        self.waiting_size - self.sent.iter().map(|sent| sent.size).sum::<usize>()
    }

    /// Whether what waits is to go out now.
    fn is_due(&self, sent_count: usize) -> bool {
        let rest = self.waiting.len() - sent_count;
        if rest == 0 || self.retry_at.is_some() {
            return false;
        }
        let is_full = rest >= BATCH_COUNT_MAX || self.unsent_size() >= BATCH_SIZE_MAX;
        let sent_max = match (self.before.is_first, is_full) {
            // What the target has already is not known yet.
            (true, _) => 1,
            (false, true) => SENT_COUNT_MAX,
            (false, false) => SENT_PARTLY_MAX,
        };
        self.sent.len() < sent_max
    }

    /// The next batch and its number, unless there is none, enough are on their way or a pause is not over.
    pub(super) fn next_batch(&mut self, source: &StampSource, now: Instant) -> Option<(u64, Before, Batch)> {
        // Once the pause is over an answer may be all that is waited for.
        self.retry_at = self.retry_at.filter(|at| *at > now);
        let sent_count = self.sent_count();
        if !self.is_due(sent_count) {
            return None;
        }
        let rest = self.waiting.range(sent_count..).take(BATCH_COUNT_MAX);
        // With all its memory at once: to grow would copy every byte again.
        let first_size = self.waiting[sent_count].record.encoded_size();
        let room = BytesMut::with_capacity(self.unsent_size().min(BATCH_SIZE_MAX + first_size));
        let mut builder = BatchBuilder::in_buffer(room);
        let mut stamps = Stamps { sources: Vec::new(), stamps: Vec::with_capacity(rest.len()) };
        let (mut size, mut next) = (0, 0);
        for output in rest {
            let Output { offset, revision, hops, record } = output;
            if size > 0 && (builder.size() >= BATCH_SIZE_MAX || !builder.fits(record)) {
                break;
            }
            builder.push(record).expect("the rule has checked the record");
            size += record.encoded_size();
            next = offset + 1;
            // Most are as the one before.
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
        let (count, stamps) = (stamps.stamps.len(), stamps.encode_to_vec());
        let mut batch = builder.build(Compression::None, None);
        debug_assert!(batch.header.batch_size() + stamps.len() <= limits::BATCH_SIZE_MAX);
        batch.set_stamps(stamps.into());
        let before = self.sent.back().map_or(self.before, |last| Before { previous: last.next, is_first: false });
        let number = self.next_number;
        self.next_number += 1;
        self.sent.push_back(Sent { number, count, size, next });
        Some((number, before, batch))
    }

    /// A batch was answered.
    pub(super) fn answered(&mut self, number: u64, answer: Result<Derived, Error>, now: Instant) -> Next {
        // Of one that is sent again by now nothing new is heard.
        let Some(index) = self.sent.iter().position(|sent| sent.number == number) else { return Next::GoOn };
        if matches!(answer, Ok(Derived::Written(_))) {
            let written: Vec<Sent> = self.sent.drain(..=index).collect();
            self.written_count += written.iter().map(|sent| sent.count as u64).sum::<u64>();
            return self.is_known(written[index].next);
        }
        // What was sent behind it finds no place either.
        self.sent.truncate(index);
        let refused = match answer {
            // Nor did this one, as one before it is late or failed: that one tells why.
            Ok(Derived::Not(Misplaced::Lost(_))) | Err(_) if index > 0 => {
                self.retry_at = Some(now + RETRY_MIN);
                return Next::GoOn;
            }
            Ok(Derived::Not(Misplaced::Known(next))) => {
                self.sent.clear();
                return self.is_known(next);
            }
            Ok(Derived::Not(Misplaced::Lost(_))) => return Next::GoBack,
            Ok(Derived::Not(Misplaced::Closed)) => return Next::End,
            Ok(Derived::Not(Misplaced::Differs(next))) => {
                let (topic, partition) = (&self.target.topic, self.partition);
                return Next::Stop(format!(
                    "{topic}/{partition} has an event made of offset {}, of which none is made now",
                    next.saturating_sub(1)
                ));
            }
            Ok(Derived::Written(_)) => return Next::GoOn,
            // The verdicts tell of them; everything else goes on.
            Err(refused) if !refused.blocked().is_empty() => {
                self.leave_out(refused.blocked());
                return Next::GoOn;
            }
            Err(refused) => refused,
        };
        self.retry_at = Some(now + self.retry_delay);
        // A change of leader is no news.
        if self.retry_delay > RETRY_MIN * 8 || refused.why == Why::TopicFull {
            self.problem = Some(refused.message);
        }
        self.retry_delay = (self.retry_delay * 2).min(RETRY_MAX);
        Next::GoOn
    }

    /// A policy blocks these outputs of the first batch.
    fn leave_out(&mut self, blocked: &[wire::BlockedRecord]) {
        for blocked in blocked.iter().rev() {
            if let Some(output) = self.waiting.remove(blocked.record as usize) {
                self.waiting_size -= output.record.encoded_size();
                self.blocked_count += 1;
            }
        }
    }

    fn is_known(&mut self, next: u64) -> Next {
        while self.waiting.front().is_some_and(|output| output.offset < next)
            && let Some(output) = self.waiting.pop_front()
        {
            self.waiting_size -= output.record.encoded_size();
        }
        self.before = Before { previous: next.max(self.before.previous), is_first: false };
        (self.retry_at, self.retry_delay, self.problem) = (None, RETRY_MIN, None);
        Next::GoOn
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::Offset;

    use super::*;
    use crate::error::error;

    fn outlet(offsets: &[u64]) -> Outlet {
        let mut outlet = Outlet::new(wire::EdgeTarget::default(), 0, 3);
        for offset in offsets {
            outlet.push(Output { offset: *offset, revision: 1, hops: 1, record: Record::default() });
        }
        outlet
    }

    fn send(outlet: &mut Outlet) -> Option<(u64, Before, u32)> {
        let batch = outlet.next_batch(&StampSource { edge_id: 1, ..Default::default() }, Instant::now());
        batch.map(|(number, before, batch)| (number, before, batch.header.record_count))
    }

    fn push(outlet: &mut Outlet, offset: u64) {
        outlet.push(Output { offset, revision: 1, hops: 1, record: Record::default() });
    }

    fn after(previous: u64) -> Before {
        Before { previous, is_first: false }
    }

    const WRITTEN: Result<Derived, Error> = Ok(Derived::Written(Offset(0)));

    #[test]
    fn batches_follow_each_other_and_tell_what_came_before() {
        let mut outlet = outlet(&[5, 7]);
        assert_eq!(send(&mut outlet), Some((0, Before { previous: 3, is_first: true }, 2)));
        push(&mut outlet, 9);
        assert_eq!(send(&mut outlet), None, "it is not known yet what the target has");
        assert_eq!(outlet.answered(0, WRITTEN, Instant::now()), Next::GoOn);
        assert_eq!((outlet.first_offset(), send(&mut outlet)), (Some(9), Some((1, after(8), 1))));
        push(&mut outlet, 10);
        assert_eq!(send(&mut outlet), Some((2, after(10), 1)));
        for offset in 12..12 + SENT_PARTLY_MAX as u64 {
            push(&mut outlet, offset);
            send(&mut outlet);
        }
        assert_eq!(outlet.sent.len(), SENT_PARTLY_MAX, "so many that are not full are enough");
        outlet.answered(2, WRITTEN, Instant::now());
        assert_eq!(outlet.first_offset(), Some(12), "what came before is written, too");
        assert_eq!((outlet.answered(1, WRITTEN, Instant::now()), outlet.written_count), (Next::GoOn, 4));
    }

    #[test]
    fn what_the_target_has_already_is_not_sent_again() {
        let mut outlet = outlet(&[5, 7, 9]);
        send(&mut outlet);
        outlet.answered(0, Ok(Derived::Not(Misplaced::Known(8))), Instant::now());
        assert_eq!(send(&mut outlet), Some((1, after(8), 1)));
        assert_eq!(outlet.answered(1, Ok(Derived::Not(Misplaced::Lost(2))), Instant::now()), Next::GoBack);
    }

    /// The story: a pause was over while an answer was waited for, and whoever looked when to go on was told: at once.
    #[test]
    fn nobody_is_woken_for_a_pause_that_is_over() {
        let mut outlet = outlet(&[5]);
        send(&mut outlet);
        push(&mut outlet, 6);
        outlet.retry_at = Some(Instant::now());
        assert_eq!((send(&mut outlet), outlet.retry_at()), (None, None));
    }

    /// The story: an edge began at its cursor again, tens of thousands of events before what the target had; it heard so of the
    /// first of them, and sent the others.
    #[test]
    fn what_the_target_has_already_is_not_even_taken() {
        let mut outlet = outlet(&[5, 7]);
        send(&mut outlet);
        outlet.answered(0, Ok(Derived::Not(Misplaced::Known(90))), Instant::now());
        push(&mut outlet, 9);
        push(&mut outlet, 89);
        assert_eq!(send(&mut outlet), None);
        push(&mut outlet, 90);
        assert_eq!(send(&mut outlet), Some((1, after(90), 1)));
    }

    #[test]
    fn what_a_policy_blocks_is_left_out_and_the_rest_goes_on() {
        let mut outlet = outlet(&[5, 7, 9]);
        send(&mut outlet);
        push(&mut outlet, 11);
        let blocked = [0, 2].map(|record| wire::BlockedRecord { record, ..Default::default() }).to_vec();
        let refused = Err(error(Why::Blocked(blocked), ""));
        assert_eq!((outlet.answered(0, refused, Instant::now()), outlet.blocked_count), (Next::GoOn, 2));
        assert_eq!((outlet.first_offset(), outlet.load().0), (Some(7), 2));
        assert_eq!(send(&mut outlet), Some((1, Before { previous: 3, is_first: true }, 2)));
    }

    #[test]
    fn what_is_behind_a_refused_batch_goes_out_again_with_it() {
        let refused = || Err(error(Why::Overloaded, "full"));
        let mut outlet = outlet(&[5]);
        send(&mut outlet);
        outlet.answered(0, WRITTEN, Instant::now());
        push(&mut outlet, 6);
        send(&mut outlet);
        push(&mut outlet, 7);
        send(&mut outlet);
        assert_eq!(outlet.answered(2, Ok(Derived::Not(Misplaced::Lost(6))), Instant::now()), Next::GoOn);
        outlet.answered(1, refused(), Instant::now());
        assert_eq!(send(&mut outlet), None);
        outlet.retry_at = None;
        assert_eq!(send(&mut outlet), Some((3, after(6), 2)));
    }
}
