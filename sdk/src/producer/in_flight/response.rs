//! Decides what a produce response means for its batch: resolve it, fail it, retry it or renumber it.

use arqon_proto::wire;
use wire::{ErrorCode, frame::Body};

use super::{EpochSource, InFlight, Payload, Slot, State};
use crate::{
    error::Error,
    transport::{
        connection::Answer,
        retry::{RetryClass, classify, unknown_outcome},
    },
};

impl InFlight {
    pub(super) fn on_response(&mut self, id: u64, attempt: u32, result: Result<Answer, Error>) {
        let is_awaited = |slot: &Slot| slot.id == id && slot.attempt == attempt && slot.state == State::Sent;
        let Some(index) = self.slots.iter().position(is_awaited) else { return };
        self.slots[index].sent = None;
        let result = match result {
            Ok((Body::Produced(produced), _)) => Ok(produced),
            Ok((Body::Error(error), _)) => Err(Error::from(error)),
            Ok(_) => Err(Error::unexpected("the leader")),
            Err(error) => Err(error),
        };
        let error = match result {
            Ok(produced) => {
                self.backoff.reset();
                self.router.batch_limit.set(produced.batch_limit);
                self.remainder_written(index);
                return self.resolve(index, produced);
            }
            Err(error) => error,
        };
        if self.handle_slow_policy(index, &error) || self.handle_policy_rejection(index, &error) {
            return;
        }
        let is_front = self.slots.iter().take(index).all(|slot| slot.state == State::Resolved);
        let is_renumbering = self.renumber;
        let slot = &mut self.slots[index];
        let is_sequenced = self.sequencing.is_some();
        match error.code() {
            // The epoch is exclusive to this producer, so the duplicate can only be this batch.
            Some(ErrorCode::Duplicate) if slot.maybe_written || is_sequenced => match whole_duplicate(&error, slot) {
                Some(base_offset) => {
                    let durability = slot.produce.durability;
                    self.resolve(index, wire::Produced { base_offset, time_ms: 0, durability, ..Default::default() });
                }
                None => self.fail(index, &error),
            },
            Some(ErrorCode::PartitionsAdded) if is_sequenced => {
                (slot.state, slot.maybe_written) = (State::NeedsRepartition, false);
                self.is_superseded = true;
            }
            // The current epoch has ended, and the batch is not in it.
            Some(ErrorCode::OutOfOrder | ErrorCode::UnknownProducer)
                if is_renumbering && (self.has_gap || !slot.maybe_written) =>
            {
                (slot.state, slot.maybe_written) = (State::Waiting, false);
            }
            Some(ErrorCode::OutOfOrder | ErrorCode::UnknownProducer) if !is_front => {
                // The batch arrived too early: an earlier one is not written yet.
                slot.state = State::Waiting;
                // The limit does not apply to this batch, so it gets an attempt of its own if the earlier one times out.
                if let Some(refused_until) = self.refused_until.filter(|_| is_sequenced) {
                    slot.deadline = slot.deadline.max(refused_until + self.router.options.attempt_timeout);
                }
                self.retry(&error);
            }
            // The batch is not written and its sequence number is refused, so continue in a new epoch.
            Some(ErrorCode::OutOfOrder | ErrorCode::UnknownProducer)
                if is_sequenced && !slot.maybe_written && !slot.renumbered =>
            {
                slot.state = State::Waiting;
                slot.renumbered = true;
                (self.renumber, self.has_gap) = (true, true);
                self.retry(&error);
            }
            // A retry would not determine the outcome.
            Some(ErrorCode::OutOfOrder | ErrorCode::UnknownProducer) if slot.maybe_written => {
                self.fail(index, &unknown_outcome(&error));
            }
            Some(ErrorCode::ProducerFenced) if is_sequenced => self.on_fenced(index, &error),
            // The leader's history does not reach back that far. That does not matter for a batch sent only once.
            Some(ErrorCode::UnknownOutcome) if is_inconclusive(&error) => {
                if is_sequenced && !slot.maybe_written {
                    self.on_fenced(index, &error);
                } else {
                    self.fail(index, &error);
                }
            }
            _ => self.fail_or_retry(index, &error),
        }
    }

    /// Handles a batch that was rejected because a newer epoch fenced the current one.
    pub(super) fn on_fenced(&mut self, index: usize, error: &Error) {
        let Some(sequencing) = &mut self.sequencing else { return };
        let slot = &mut self.slots[index];
        // Only an epoch that the broker has assigned lets it rule out that an earlier attempt was written.
        let is_certain = !slot.maybe_written || self.has_assigned_epoch;
        slot.maybe_written &= !is_certain;
        if sequencing.epoch_source == (EpochSource::Broker { stops_when_fenced: true }) {
            self.terminal_error = Some(error.clone());
            return self.fail_all(error);
        }
        // Another writer uses the id, even if it was random: for example this producer's next layout.
        sequencing.epoch_source = EpochSource::Broker { stops_when_fenced: false };
        self.renumber = true;
        slot.state = State::Waiting;
        if !is_certain {
            self.fail(index, &unknown_outcome(error));
        }
        self.retry(error);
    }

    pub(super) fn fail_or_retry(&mut self, index: usize, error: &Error) {
        let is_idempotent = match &self.slots[index].payload {
            Payload::Encoded { is_idempotent, .. } => *is_idempotent,
            Payload::Batch(_) => self.sequencing.is_some(),
        };
        let slot = &mut self.slots[index];
        match classify(error) {
            // An earlier attempt may have been written, regardless of this response.
            RetryClass::Fatal if slot.maybe_written => {
                slot.is_unresolvable = true;
                slot.state = State::Waiting;
                self.report_unknown(index, error);
                if self.slots[index].state == State::Waiting {
                    self.retry(error);
                }
            }
            RetryClass::Fatal => self.fail(index, error),
            RetryClass::Unknown => {
                (slot.maybe_written, slot.is_unresolvable) = (true, false);
                if is_idempotent {
                    slot.state = State::Waiting;
                } else {
                    self.fail(index, &unknown_outcome(error));
                }
                self.retry(error);
            }
            RetryClass::NotApplied => {
                (slot.state, slot.is_unresolvable) = (State::Waiting, false);
                if matches!(error.code(), Some(ErrorCode::TopicFull | ErrorCode::StorageFull)) {
                    self.refused_until = self.refused_until.max(Some(slot.deadline));
                }
                self.retry(error);
                if error.is_quota_exceeded() {
                    self.on_quota_exceeded(index, error);
                }
            }
        }
    }
}

/// The offset of a batch that is a duplicate in its entirety.
fn whole_duplicate(error: &Error, slot: &Slot) -> Option<u64> {
    let Error::Server { details, .. } = error else { return None };
    let is_whole = details.duplicates.len() >= slot.record_count();
    details.duplicates.iter().min_by_key(|known| known.sequence)?.offset.filter(|_| is_whole)
}

/// Whether the server searched for the batch without a conclusive result, so that a retry will not help.
fn is_inconclusive(error: &Error) -> bool {
    matches!(error, Error::Server { code: ErrorCode::UnknownOutcome, field, .. } if field == "producer_epoch")
}
