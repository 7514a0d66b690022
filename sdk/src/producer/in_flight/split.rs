//! Splits batches that a policy cannot evaluate within its time limit.
//!
//! The parts keep the sequence numbers of their events. So they leave no gap, and the broker still detects a duplicate if
//! an earlier attempt was written.

use std::time::Duration;

use arqon_proto::{Batch, BatchBuilder, DecodeError, POLICY_TIME_FIELD, RecordLimit, records, wire::ErrorCode};
use tokio::time::Instant;

use super::{InFlight, Payload, Slot, State};
use crate::error::Error;

/// Each refusal takes the whole time limit, so a batch is split into many parts at once.
const PART_COUNT: u32 = 16;
/// Later batches are split in advance, until this long after the last refusal.
const LIMIT_TIME: Duration = Duration::from_secs(600);
/// Extends the deadline of each part for every part ahead of it.
const PART_TIME: Duration = Duration::from_secs(5);

/// The most events in a batch.
#[derive(Clone, Copy)]
pub(super) struct PartLimit {
    count: u32,
    until: Instant,
}

/// The records of `batch`, in batches of at most `count_max`.
pub(crate) fn parts_of(batch: &Batch, count_max: u32) -> Vec<Batch> {
    let mut parts = Vec::new();
    let mut builder = BatchBuilder::new();
    let read = records(batch, |index, record| {
        builder.push_within(&record.to_record(), RecordLimit::LARGEST)?;
        if builder.record_count() == count_max || index + 1 == batch.header.record_count {
            parts.push(std::mem::take(&mut builder).build(batch.header.compression, None));
        }
        Ok::<_, DecodeError>(())
    });
    read.expect("this client has validated and encoded the records");
    parts
}

impl Slot {
    fn may_split(&self) -> bool {
        self.record_count() > 1 && self.remainder.is_none() && !self.is_reported
    }
}

impl InFlight {
    /// Handles the refusal of a batch whose evaluation took too long. Returns `false` for any other error.
    pub(super) fn handle_slow_policy(&mut self, index: usize, error: &Error) -> bool {
        let slot = &mut self.slots[index];
        let is_too_slow =
            matches!(error, Error::Server { code: ErrorCode::PolicyBlocked, field, .. } if field == POLICY_TIME_FIELD);
        if !is_too_slow || !slot.may_split() {
            return false;
        }
        slot.state = State::Waiting;
        let count = (slot.record_count() as u32).div_ceil(PART_COUNT);
        let count = self.part_limit.map_or(count, |known| known.count.min(count));
        self.part_limit = Some(PartLimit { count, until: Instant::now() + LIMIT_TIME });
        self.drain();
        true
    }

    /// Splits the waiting batches that exceed the limit.
    pub(super) fn split_large_batches(&mut self) {
        self.part_limit.take_if(|limit| limit.until <= Instant::now());
        let Some(PartLimit { count, .. }) = self.part_limit else { return };
        let mut index = 0;
        while let Some(slot) = self.slots.get(index) {
            if slot.state == State::Waiting && slot.record_count() > count as usize && slot.may_split() {
                self.split(index, count);
            }
            index += 1;
        }
    }

    fn split(&mut self, index: usize, count_max: u32) {
        let whole = &mut self.slots[index];
        let (Payload::Batch(batch), Some(waiter)) = (&whole.payload, &mut whole.waiter) else { return };
        let parts = parts_of(batch, count_max);
        let Some(waiters) = waiter.split(&parts) else { return };
        let Some(whole) = self.slots.remove(index) else { return };
        let mut deadline = whole.deadline.max(Instant::now() + self.router.options.request_timeout);
        let part_count = parts.len();
        for (number, (part, waiter)) in parts.into_iter().zip(waiters).enumerate() {
            self.next_id += 1;
            let slot = Slot {
                id: self.next_id,
                produce: whole.produce.clone(),
                payload: Payload::Batch(part),
                deadline,
                waiter: Some(waiter),
                buffer_pool: None,
                sent: None,
                sequence: whole.sequence.map(|first| first + number as u64 * u64::from(count_max)),
                remainder: None,
                ..whole
            };
            self.slots.insert(index + number, slot);
            deadline += PART_TIME;
        }
        self.slots.range_mut(index + part_count..).for_each(|later| later.deadline = later.deadline.max(deadline));
    }
}
