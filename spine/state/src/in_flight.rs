//! Entries that the leader has proposed in its term but not yet applied. They let it validate a pipelined batch as if
//! the preceding batches were committed.

use std::collections::HashMap;

use arqon_proto::{
    Batch, BatchKind, Header, Offset, ProducerStamp, Term, decode_stamps, limits,
    wire::{JobStamp, Stamps},
};
use roaring::RoaringTreemap;

use super::{
    PartitionState, Rejection,
    derived::{DerivedInFlight, Origin, Predecessor, SequenceCheck},
    in_flight_ids::{IdRefusal, InFlightIds},
    results::{JobScope, by_source, runs},
};

/// A producer's batches in flight.
#[derive(Clone, Debug)]
pub(crate) struct InFlightProducer {
    pub epoch: u32,
    /// First sequence of this epoch that is in flight.
    pub first_sequence: u64,
    /// The next expected sequence.
    pub next_sequence: u64,
    batch_count: usize,
}

/// Results in flight of one queue.
#[derive(Debug, Default)]
pub(crate) struct InFlightScope {
    floor: u64,
    offsets: RoaringTreemap,
}

impl InFlightScope {
    /// Whether the job at `offset` will count as having a result once the in-flight batches are applied.
    pub(crate) fn contains(&self, offset: u64) -> bool {
        offset < self.floor || self.offsets.contains(offset)
    }
}

pub(crate) type InFlightResults = HashMap<JobScope, InFlightScope>;

/// Everything that is in flight in one term. Entries of older terms are either applied or lost once the leader is
/// ready in a newer one.
#[derive(Debug, Default)]
pub struct InFlight {
    term: Term,
    last_time_ms: u64,
    next_offset: u64,
    producers: HashMap<[u8; 16], InFlightProducer>,
    results: InFlightResults,
    derived: DerivedInFlight,
    ids: InFlightIds,
    /// The latest epoch issued to each producer, which may not have written under it yet.
    opened: HashMap<[u8; 16], u32>,
    /// The epoch and sequence at which unknown producers may continue.
    resumed: HashMap<[u8; 16], (u32, u64)>,
}

/// Bounds the resumed producers. One that is evicted before its batch is admitted has to retry.
const RESUMED_COUNT_MAX: usize = 1_024;
/// Epochs issued in one term all have the same remainder modulo this value; see [`InFlight::open`].
const EPOCH_STEP: u64 = 64;

/// A permit to propose one batch.
#[derive(Debug)]
pub struct Admission {
    /// The time to write into the batch, ms since 1970.
    pub time_ms: u64,
    /// The offset that its first record gets if this node stays leader.
    pub base_offset: Offset,
    // The producer's previous entry, restored if the batch is not proposed.
    before: Option<InFlightProducer>,
    // Likewise, the previous source offset of the batch's edge.
    derived_before: u64,
}

impl InFlight {
    /// Starts `term` with nothing in flight; no effect when it has been started.
    pub fn begin(&mut self, term: Term, next_offset: Offset) {
        if self.term != term {
            *self = Self { term, next_offset: next_offset.0, ..Self::default() };
        }
    }

    /// The timestamp for the next entry: the clock time, but never earlier than a previous entry.
    pub fn time_ms(&mut self, state: &PartitionState, now_ms: u64) -> u64 {
        self.last_time_ms = self.last_time_ms.max(state.last_time_ms()).max(now_ms);
        self.last_time_ms
    }

    /// Issues an epoch to a restarting producer, above all its known epochs. Returns `None` if epochs are exhausted.
    ///
    /// Two sessions never get the same epoch while one of them may still write. Within a term, `opened` ensures that.
    /// Leaders of different terms issue different remainders unless the terms are a multiple of 64 apart, and after
    /// that many elections the clock, which is a lower bound for epochs, has advanced. Even if an epoch is issued
    /// twice, or is evicted here among very many, no response is wrong: the second event with the same sequence is
    /// rejected, and its producer starts a new epoch.
    pub fn open(&mut self, state: &PartitionState, id: [u8; 16], now_ms: u64) -> Option<u32> {
        let in_flight = self.producers.get(&id).map(|flight| flight.epoch);
        let known = [state.producers.epoch(&id), in_flight, self.opened.get(&id).copied()];
        let above = known.into_iter().flatten().max().map_or(0, |epoch| u64::from(epoch) + 1);
        let least = above.max(now_ms / 1_000);
        let remainder = self.term.0 % EPOCH_STEP;
        let epoch = u32::try_from(least + (remainder + EPOCH_STEP - least % EPOCH_STEP) % EPOCH_STEP).ok()?;
        if self.opened.len() >= limits::PRODUCER_COUNT_MAX {
            self.opened.clear();
        }
        self.opened.insert(id, epoch);
        Some(epoch)
    }

    /// Admits this batch even if its producer is unknown. Replicas of every format start a scope at any sequence.
    pub fn resume(&mut self, producer: ProducerStamp) {
        if self.resumed.len() >= RESUMED_COUNT_MAX {
            self.resumed.clear();
        }
        self.resumed.insert(producer.id, (producer.epoch, producer.base_sequence));
    }

    /// Whether the batch may be proposed after all that is in flight. Changes nothing.
    ///
    /// # Errors
    /// [`Rejection`].
    pub fn check(&self, state: &PartitionState, header: &Header, stamps: Option<&Stamps>) -> Result<(), Rejection> {
        if header.has_producer() {
            let position = (header.producer_epoch, header.base_sequence);
            match state.producers.check(header, self.producers.get(&header.producer_id)) {
                Err(Rejection::UnknownProducer) if self.resumed.get(&header.producer_id) == Some(&position) => {}
                checked => checked?,
            }
        }
        stamps.map_or(Ok(()), |stamps| state.results.check(stamps, &self.results))
    }

    /// As `check`, and counts the batch as in flight.
    ///
    /// # Errors
    /// [`Rejection`].
    pub fn admit(
        &mut self,
        state: &PartitionState,
        header: &Header,
        stamps: Option<&Stamps>,
        now_ms: u64,
    ) -> Result<Admission, Rejection> {
        self.check(state, header, stamps)?;
        Ok(self.take(state, header, stamps, now_ms))
    }

    /// The jobs that must be refused for their ids, by index, if the partition may have `count_max` ids of callers.
    pub fn check_ids(
        &self,
        state: &PartitionState,
        jobs: &[(u64, JobStamp)],
        count_max: usize,
    ) -> Vec<(u64, IdRefusal)> {
        self.ids.check(&state.jobs, jobs, count_max)
    }

    /// Counts the job ids of an admitted batch as in flight.
    pub fn admit_ids(&mut self, admission: &Admission, jobs: &[(u64, JobStamp)]) {
        self.ids.add(admission.base_offset.0, jobs);
    }

    /// Checks that an edge's outputs directly follow the applied and in-flight ones. Changes nothing.
    ///
    /// # Errors
    /// [`Rejection::InFlight`] and [`Rejection::OutOfSequence`].
    pub fn check_derived(&self, state: &PartitionState, stamps: &Stamps, before: Predecessor) -> Result<(), Rejection> {
        match state.derived.check(stamps, before, &self.derived) {
            SequenceCheck::Next => Ok(()),
            SequenceCheck::Rejected(reason) => Err(Rejection::OutOfSequence(reason)),
            SequenceCheck::Undecided => Err(Rejection::InFlight),
        }
    }

    /// As `check_derived`, and counts the batch as in flight.
    ///
    /// # Errors
    /// As there.
    pub fn admit_derived(
        &mut self,
        state: &PartitionState,
        header: &Header,
        stamps: &Stamps,
        before: Predecessor,
        now_ms: u64,
    ) -> Result<Admission, Rejection> {
        self.check_derived(state, stamps, before)?;
        Ok(self.take(state, header, Some(stamps), now_ms))
    }

    fn take(&mut self, state: &PartitionState, header: &Header, stamps: Option<&Stamps>, now_ms: u64) -> Admission {
        let mut before = None;
        let mut derived_before = 0;
        if header.has_producer() {
            before = self.producers.get(&header.producer_id).cloned();
            let next_sequence = header.base_sequence + u64::from(header.record_count);
            let flight = self.producers.entry(header.producer_id).or_insert_with(|| InFlightProducer {
                epoch: header.producer_epoch,
                first_sequence: header.base_sequence,
                next_sequence,
                batch_count: 0,
            });
            if flight.epoch != header.producer_epoch {
                flight.epoch = header.producer_epoch;
                flight.first_sequence = header.base_sequence;
            }
            flight.next_sequence = next_sequence;
            flight.batch_count += 1;
        }
        if let Some((stamps, origin)) = stamps.and_then(|stamps| Some((stamps, Origin::of(stamps)?))) {
            derived_before = self.derived.admit(origin, stamps);
        } else if let Some(stamps) = stamps {
            for (source, offsets) in by_source(stamps) {
                let scope = self.results.entry(JobScope::from(source)).or_default();
                scope.floor = scope.floor.max(source.acked_floor);
                runs(&offsets).for_each(|run| _ = scope.offsets.insert_range(run));
            }
        }
        let base_offset = Offset(self.next_offset);
        self.next_offset += u64::from(header.record_count);
        Admission { time_ms: self.time_ms(state, now_ms), base_offset, before, derived_before }
    }

    /// Rolls back the last admitted batch. The caller must be certain that it was not proposed.
    pub fn withdraw(&mut self, header: &Header, stamps: Option<&Stamps>, admission: Admission) {
        self.next_offset -= u64::from(header.record_count);
        self.ids.remove_from(self.next_offset);
        if let Some(before) = admission.before
            && let Some(flight) = self.producers.get_mut(&header.producer_id)
        {
            // Earlier batches may have been applied meanwhile, so keep the current count.
            *flight = InFlightProducer { batch_count: flight.batch_count, ..before };
        }
        if let Some(origin) = stamps.and_then(Origin::of) {
            self.derived.withdraw(origin, admission.derived_before);
        }
        self.settle(header, stamps);
    }

    /// An entry was applied: what it held is no longer in flight.
    pub fn applied(&mut self, batch: &Batch) {
        let header = &batch.header;
        if header.term > self.term {
            // Another leader writes; whatever was still in flight here is gone.
            self.producers.clear();
            self.results.clear();
            self.derived.clear();
            self.ids.remove_from(0);
        }
        if header.term != self.term || header.kind != BatchKind::Data {
            return;
        }
        self.ids.remove_before(header.next_offset().0);
        if let Some(flight) = self.producers.get_mut(&header.producer_id)
            && flight.epoch == header.producer_epoch
        {
            flight.first_sequence = header.base_sequence + u64::from(header.record_count);
        }
        // `PartitionState::apply` has already decoded the stamps, so they are valid. A producer's batch has no source,
        // and no other part of a stamp is tracked in flight.
        let stamps = (!header.has_producer()).then(|| decode_stamps(&batch.stamps, header.record_count).ok()?);
        self.settle(header, stamps.flatten().as_ref());
    }

    fn settle(&mut self, header: &Header, stamps: Option<&Stamps>) {
        if let Some(flight) = self.producers.get_mut(&header.producer_id) {
            flight.batch_count -= 1;
            if flight.batch_count == 0 {
                self.producers.remove(&header.producer_id);
            }
        }
        if let Some(origin) = stamps.and_then(Origin::of) {
            self.derived.settle(origin);
            return;
        }
        for (source, offsets) in stamps.map(by_source).unwrap_or_default() {
            let scope = JobScope::from(source);
            if let Some(flight) = self.results.get_mut(&scope) {
                runs(&offsets).for_each(|run| _ = flight.offsets.remove_range(run));
                if flight.offsets.is_empty() {
                    self.results.remove(&scope);
                }
            }
        }
    }
}
