//! Handles a batch in which a policy blocks some events: the remaining events are resent without them.
//!
//! | earlier attempt | the rest is sent | blocked events fail |
//! |---|---|---|
//! | definitely not written | under a new epoch | immediately |
//! | possibly written before the policy was attached | with the same first sequence | once the rest is written |
//!
//! The broker accepts one batch per sequence number. In the second case it therefore accepts the rest only if it does
//! not have the full batch, and it can never accept the full batch afterwards.

use std::time::Duration;

use arqon_proto::{
    Batch, BatchBuilder, DecodeError, RecordLimit, records,
    wire::{BlockedRecord, ErrorCode},
};

use super::{InFlight, Payload, Phase, Slot, State};
use crate::{error::Error, transport::retry::unknown_outcome};

/// A batch without its blocked events.
pub(super) struct Remainder {
    pub(super) batch: Batch,
    blocked: Vec<BlockedRecord>,
}

impl Remainder {
    /// `None` if `error` does not identify the blocked events of the batch.
    fn of(payload: &Payload, error: &Error) -> Option<Self> {
        let (Error::Server { details, .. }, Payload::Batch(whole)) = (error, payload) else { return None };
        let mut blocked = details.blocked.iter().peekable();
        blocked.peek()?;
        let mut builder = BatchBuilder::new();
        let read = records(whole, |index, record| match blocked.next_if(|blocked| blocked.record == index) {
            Some(_) => Ok::<_, DecodeError>(()),
            None => builder.push_within(&record.to_record(), RecordLimit::LARGEST),
        });
        let batch = builder.build(whole.header.compression, None);
        (read.is_ok() && blocked.next().is_none()).then(|| Self { batch, blocked: details.blocked.clone() })
    }
}

impl InFlight {
    /// Handles a rejection that involves a policy. Returns `false` for any other error.
    pub(super) fn handle_policy_rejection(&mut self, index: usize, error: &Error) -> bool {
        use ErrorCode::{Duplicate, PolicyBlocked, ProducerFenced, UnknownProducer};
        let is_remainder = self.slots[index].remainder.is_some();
        let applies = match error.code() {
            Some(PolicyBlocked) => self.sequencing.is_some(),
            // These errors describe the remainder, not the full batch.
            Some(Duplicate | ProducerFenced | UnknownProducer) => is_remainder,
            _ => false,
        };
        if !applies {
            return false;
        }
        let is_gap = |slot: &Slot| slot.state == State::Waiting && slot.sequence.is_some() && !slot.maybe_written;
        let is_behind_gap = self.renumber && self.slots.range(..index).any(is_gap);
        let is_front = self.slots.range(..index).all(|slot| slot.state == State::Resolved);
        let slot = &mut self.slots[index];
        slot.maybe_written &= !is_behind_gap;
        match (is_remainder, slot.maybe_written) {
            (false, false) => self.drop_blocked(index, error),
            (false, true) if is_front => self.send_remainder(index, error),
            (true, true) if is_front => self.fail(index, &unknown_outcome(error)),
            // Retry: the outcome of the earlier batches may settle this one.
            _ => {
                slot.state = State::Waiting;
                self.retry(error);
            }
        }
        true
    }

    /// Fails the blocked events and resends the others. The batch is definitely not written.
    fn drop_blocked(&mut self, index: usize, error: &Error) {
        let Some(Remainder { batch, blocked }) = self.remainder_of(index, error) else {
            return self.fail(index, error);
        };
        let slot = &mut self.slots[index];
        if let Some(waiter) = &mut slot.waiter {
            waiter.partly_blocked(&blocked);
        }
        if batch.header.record_count == 0 {
            return self.fail(index, error);
        }
        (slot.payload, slot.state) = (Payload::Batch(batch), State::Waiting);
        (self.renumber, self.has_gap) = (true, true);
        self.drain();
    }

    /// Sends the remainder under the same sequence, because an earlier attempt may have been written.
    fn send_remainder(&mut self, index: usize, error: &Error) {
        let Some(remainder) = self.remainder_of(index, error) else { return self.fail_or_retry(index, error) };
        if remainder.batch.header.record_count == 0 {
            // A retry would only delay the later batches.
            return self.fail(index, &unknown_outcome(error));
        }
        let slot = &mut self.slots[index];
        (slot.remainder, slot.state) = (Some(Box::new(remainder)), State::Waiting);
        self.drain();
    }

    /// Called after a successful write. A remainder is shorter than its batch, so it leaves a gap in the sequence, and
    /// the later batches must be renumbered.
    pub(super) fn remainder_written(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        let Some(remainder) = slot.remainder.take() else { return };
        if let Some(waiter) = &mut slot.waiter {
            waiter.partly_blocked(&remainder.blocked);
        }
        self.slots.range_mut(index..).for_each(|slot| slot.maybe_written = false);
        (self.renumber, self.has_gap) = (true, true);
        self.drain();
    }

    fn remainder_of(&self, index: usize, error: &Error) -> Option<Remainder> {
        self.sequencing.as_ref().filter(|sequencing| !sequencing.stops_on_failure)?;
        Remainder::of(&self.slots[index].payload, error)
    }

    /// Waits for the in-flight batches, which will be rejected too, and then continues without a backoff.
    pub(super) fn drain(&mut self) {
        if let Phase::Open(_) = self.phase {
            self.phase = Phase::Draining(Duration::ZERO);
        }
    }
}
