//! Idempotent producers: deduplication by contiguous sequence numbers, and fencing by epoch.

use arqon_proto::planted::{self, Bug};
use arqon_proto::{DecodeError, Header, Offset, limits, wire};
use prost::encoding::message;

use super::{
    PartitionState, Rejection,
    in_flight::InFlightProducer,
    producer_table::{ProducerId, ProducerTable, Scope, StoredBatch, offset_in},
};

impl PartitionState {
    /// Whether a batch repeats sequences or an epoch that its producer has used, and so cannot be written.
    pub fn is_repeated(&self, header: &Header) -> bool {
        header.has_producer()
            && matches!(self.producers.check(header, None), Err(Rejection::Duplicate(_) | Rejection::Fenced { .. }))
    }

    /// The sequence after a producer's last applied batch in `epoch`.
    pub fn next_sequence(&self, id: &ProducerId, epoch: u32) -> u64 {
        self.producers.scopes.get(id).filter(|scope| scope.epoch == epoch).map_or(0, |scope| scope.next_sequence)
    }

    /// For a batch rejected as a duplicate or as fenced: an offset below which its stored copy, if any, must be.
    /// `None` if nothing was ever written under its epoch and sequences.
    pub fn search_bound(&self, header: &Header) -> Option<Offset> {
        self.producers.search_bound(header)
    }

    /// Where this batch was stored, if it is one of its producer's last ones and this replica has applied it.
    pub fn offset_of_copy(&self, header: &Header) -> Option<u64> {
        self.producers.scopes.get(&header.producer_id)?.offset_of_copy(header)
    }

    /// Where a batch with exactly these sequences was stored, if it is one of its producer's last ones.
    pub fn offset_of_sequences(&self, header: &Header) -> Option<u64> {
        let scope =
            self.producers.scopes.get(&header.producer_id).filter(|scope| scope.epoch == header.producer_epoch)?;
        let batch =
            scope.batches().find(|it| it.sequence == header.base_sequence && it.count == header.record_count)?;
        Some(batch.offset)
    }
}

/// The deduplication state of all producers that the partition tracks.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    scopes: ProducerTable,
}

impl Producers {
    /// Whether the leader may propose the batch, seeing what is applied and what is in flight.
    pub(crate) fn check(&self, header: &Header, in_flight: Option<&InFlightProducer>) -> Result<(), Rejection> {
        let first = header.base_sequence;
        let end = first.checked_add(u64::from(header.record_count)).ok_or(Rejection::SequenceOverflow)?;
        let applied = self.scopes.get(&header.producer_id);
        let (epoch, next) = match (in_flight, applied) {
            (Some(flight), _) => (flight.epoch, flight.next_sequence),
            (None, Some(scope)) => (scope.epoch, scope.next_sequence),
            (None, None) if first == 0 || planted::has(Bug::SequencesNotInCheckpoint) => return Ok(()),
            (None, None) => return Err(Rejection::UnknownProducer),
        };
        if header.producer_epoch < epoch {
            // Batches of older epochs may be in flight before the first one of this epoch.
            let are_applied = applied.is_some_and(|scope| scope.epoch >= epoch);
            return Err(if are_applied { Rejection::Fenced { epoch } } else { Rejection::InFlight });
        }
        // A new epoch starts its own sequences.
        let (next, is_known_epoch) = if header.producer_epoch > epoch { (0, false) } else { (next, true) };
        if first > next {
            return Err(Rejection::OutOfOrder { expected: next });
        }
        if first == next || !is_known_epoch {
            return Ok(());
        }
        let known_end = end.min(next);
        if in_flight.is_some_and(|flight| known_end > flight.first_sequence) {
            return Err(Rejection::InFlight);
        }
        let offset_of = |sequence| applied.and_then(|scope| scope.offset_of(sequence));
        let known = (first..known_end).map(|sequence| wire::Duplicate {
            sequence,
            offset: offset_of(sequence),
            ..Default::default()
        });
        Err(Rejection::Duplicate(known.collect()))
    }

    /// The newest epoch of a producer that has written.
    pub(crate) fn epoch(&self, id: &ProducerId) -> Option<u32> {
        self.scopes.get(id).map(|scope| scope.epoch)
    }

    /// See [`PartitionState::search_bound`].
    fn search_bound(&self, header: &Header) -> Option<Offset> {
        let anywhere = Some(Offset(u64::MAX));
        let Some(scope) = self.scopes.get(&header.producer_id) else { return anywhere };
        let current: Vec<_> = scope.batches().collect();
        let (next_sequence, batches) = match scope.previous_epoch() {
            _ if header.producer_epoch == scope.epoch => (scope.next_sequence, &current),
            Some(previous_epoch) if header.producer_epoch == previous_epoch.epoch => {
                (previous_epoch.next_sequence, &previous_epoch.batches)
            }
            // Epochs only increase, so nothing was written under an epoch between the two.
            Some(previous_epoch) if header.producer_epoch > previous_epoch.epoch => return None,
            Some(previous_epoch) => return previous_epoch.batches.first().map(|oldest| Offset(oldest.offset)),
            None => return current.first().map(|oldest| Offset(oldest.offset)),
        };
        let end = header.base_sequence.saturating_add(u64::from(header.record_count)).min(next_sequence);
        if end <= header.base_sequence {
            return None;
        }
        match offset_in(batches.iter().copied(), end - 1) {
            Some(last) => Some(Offset(last + 1)),
            None => batches.first().map(|oldest| Offset(oldest.offset)),
        }
    }

    /// Remembers a committed batch.
    ///
    /// # Panics
    /// On a sequence or an epoch that the leader had to refuse.
    pub(crate) fn record(&mut self, header: &Header) {
        let batch = StoredBatch::from(header);
        let first = header.base_sequence;
        let epoch = header.producer_epoch;
        // A scope may have been forgotten between the leader's check and now, or the leader has resumed a forgotten
        // producer. These are the only ways to a gap, and it starts a new scope here.
        let Some(scope) = self.scopes.touch(&header.producer_id) else {
            self.scopes.insert(header.producer_id, Scope::new(epoch, header.time_ms, batch));
            return;
        };
        assert!(epoch >= scope.epoch, "a fenced producer's batch at offset {} was committed", header.base_offset);
        if epoch > scope.epoch {
            scope.restart(epoch, batch);
        } else {
            assert!(
                first >= scope.next_sequence,
                "sequence {first} at offset {} is a duplicate, the next one is {}",
                header.base_offset,
                scope.next_sequence
            );
            scope.push(batch);
        }
        scope.last_time_ms = header.time_ms;
    }

    /// Evicts producers that have been idle too long at `time_ms`, and the least recently used ones above the limit.
    /// The most recently used producer is always kept.
    pub(crate) fn expire(&mut self, time_ms: u64) {
        while let Some(oldest) = self.scopes.oldest()
            && self.scopes.len() > 1
        {
            let is_idle = oldest.last_time_ms.saturating_add(limits::PRODUCER_EXPIRY_MS) <= time_ms;
            if !is_idle && self.scopes.len() <= limits::PRODUCER_COUNT_MAX {
                return;
            }
            self.scopes.remove_oldest();
        }
    }

    /// Encodes the scopes as repeated field `tag`, one at a time: there may be too many to hold a second copy of them
    /// as messages.
    pub(crate) fn encode(&self, tag: u32, out: &mut Vec<u8>) {
        for scope in self.scopes.iter() {
            let state = wire::ProducerState {
                producer_id: scope.id().to_vec().into(),
                epoch: scope.epoch,
                next_sequence: scope.next_sequence,
                last_time_ms: scope.last_time_ms,
                batches: scope.batches().map(Into::into).collect(),
            };
            message::encode(tag, &state, out);
        }
    }

    pub(crate) fn decode(states: Vec<wire::ProducerState>) -> Result<Self, DecodeError> {
        let mut scopes = ProducerTable::default();
        for state in states {
            let id = ProducerId::try_from(&state.producer_id[..])
                .map_err(|_| DecodeError::Value { field: "producer id size", value: state.producer_id.len() as u64 })?;
            if scopes.get(&id).is_some() {
                return Err(DecodeError::Value { field: "producer given twice", value: state.next_sequence });
            }
            let malformed = || DecodeError::Value { field: "batches of a producer", value: state.batches.len() as u64 };
            let end_of = |batch: &wire::ProducerBatch| batch.sequence.checked_add(u64::from(batch.count));
            if state.batches.iter().any(|batch| end_of(batch).is_none()) {
                return Err(malformed());
            }
            let mut batches = state.batches.iter().copied().map(StoredBatch::from);
            let mut scope = Scope::new(state.epoch, state.last_time_ms, batches.next().ok_or_else(malformed)?);
            batches.for_each(|batch| scope.push(batch));
            if scope.next_sequence != state.next_sequence {
                return Err(malformed());
            }
            scopes.insert(id, scope);
        }
        Ok(Self { scopes })
    }
}
