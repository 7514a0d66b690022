//! LRU table of the per-producer deduplication state (scopes) of a partition.
//!
//! A partition may track 100,000 producers, most of them seen only once, so a scope takes 72 bytes and the hash table
//! stores only its index:
//!
//! ```text
//!   table: hash(id) ──► index      scopes: [ id | next | newest batch | older ─► 4 batches | links ]
//!                                            oldest ⇄ ... ⇄ newest, by use
//! ```

use std::{collections::hash_map::RandomState, hash::BuildHasher, num::NonZeroU32};

use arqon_proto::{Header, limits, wire};
use hashbrown::HashTable;

pub(crate) type ProducerId = [u8; 16];

/// Batches remembered besides the newest.
const OLDER_COUNT: usize = limits::PRODUCER_BATCH_COUNT - 1;
/// No neighbour.
const NONE: u32 = u32::MAX;

/// One of a producer's last batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredBatch {
    pub sequence: u64,
    pub offset: u64,
    pub count: u32,
    /// Identifies a retry after the records have left the log. It is not checkpointed.
    records_crc: Option<NonZeroU32>,
}

impl From<&Header> for StoredBatch {
    fn from(header: &Header) -> Self {
        let records_crc = NonZeroU32::new(header.records_crc);
        Self { sequence: header.base_sequence, offset: header.base_offset.0, count: header.record_count, records_crc }
    }
}

impl From<wire::ProducerBatch> for StoredBatch {
    fn from(wire::ProducerBatch { sequence, offset, count }: wire::ProducerBatch) -> Self {
        Self { sequence, offset, count, records_crc: None }
    }
}

impl From<StoredBatch> for wire::ProducerBatch {
    fn from(StoredBatch { sequence, offset, count, .. }: StoredBatch) -> Self {
        Self { sequence, offset, count }
    }
}

/// The deduplication state of one producer. It has at least one batch.
#[derive(Debug)]
pub(crate) struct Scope {
    id: ProducerId,
    pub epoch: u32,
    /// Records of the newest batch, which ends at `next_sequence`.
    newest_count: u32,
    pub next_sequence: u64,
    pub last_time_ms: u64,
    newest_offset: u64,
    newest_crc: Option<NonZeroU32>,
    // Most producers need none.
    older: Option<Box<Older>>,
    previous: u32,
    next: u32,
}

/// The part of a producer's state that precedes its newest batch.
#[derive(Debug, Default)]
struct Older {
    /// Oldest first; unused slots have a count of 0.
    batches: [StoredBatch; OLDER_COUNT],
    previous_epoch: Option<Box<PreviousEpoch>>,
}

/// The previous epoch, kept to distinguish its last batches from batches that never arrived. It is not
/// checkpointed: a restored replica searches the log instead.
#[derive(Debug)]
pub(crate) struct PreviousEpoch {
    pub epoch: u32,
    pub next_sequence: u64,
    /// Oldest first, at least one.
    pub batches: Vec<StoredBatch>,
}

const _: () = assert!(size_of::<Scope>() == 72);

impl Scope {
    /// A producer whose first known batch is `batch`.
    pub fn new(epoch: u32, last_time_ms: u64, batch: StoredBatch) -> Self {
        Self {
            id: ProducerId::default(),
            epoch,
            newest_count: batch.count,
            next_sequence: batch.sequence + u64::from(batch.count),
            last_time_ms,
            newest_offset: batch.offset,
            newest_crc: batch.records_crc,
            older: None,
            previous: NONE,
            next: NONE,
        }
    }

    pub fn id(&self) -> ProducerId {
        self.id
    }

    /// Remembers the next batch; the oldest is forgotten where there are too many.
    pub fn push(&mut self, batch: StoredBatch) {
        let newest = self.newest();
        let older = &mut self.older.get_or_insert_default().batches;
        older.rotate_left(1);
        older[OLDER_COUNT - 1] = newest;
        self.set_newest(batch);
    }

    fn set_newest(&mut self, batch: StoredBatch) {
        self.newest_count = batch.count;
        self.newest_offset = batch.offset;
        self.newest_crc = batch.records_crc;
        self.next_sequence = batch.sequence + u64::from(batch.count);
    }

    /// Starts a new epoch with `batch` as its first batch.
    pub fn restart(&mut self, epoch: u32, batch: StoredBatch) {
        let batches = self.batches().collect();
        let previous_epoch = PreviousEpoch { epoch: self.epoch, next_sequence: self.next_sequence, batches };
        self.epoch = epoch;
        self.older = Some(Box::new(Older { previous_epoch: Some(Box::new(previous_epoch)), ..Older::default() }));
        self.set_newest(batch);
    }

    /// The previous epoch, if this replica saw it end.
    pub fn previous_epoch(&self) -> Option<&PreviousEpoch> {
        self.older.as_ref()?.previous_epoch.as_deref()
    }

    fn newest(&self) -> StoredBatch {
        StoredBatch {
            sequence: self.next_sequence - u64::from(self.newest_count),
            count: self.newest_count,
            offset: self.newest_offset,
            records_crc: self.newest_crc,
        }
    }

    /// The remembered batches, oldest first.
    pub fn batches(&self) -> impl Iterator<Item = StoredBatch> {
        let older = self.older.iter().flat_map(|older| older.batches.iter()).filter(|batch| batch.count > 0);
        older.copied().chain([self.newest()])
    }

    /// The offset of the remembered batch that has the epoch, sequences and checksum of `header`.
    pub fn offset_of_copy(&self, header: &Header) -> Option<u64> {
        let sent = StoredBatch::from(header);
        let is_copy = |it: &StoredBatch| it.records_crc.is_some() && *it == StoredBatch { offset: it.offset, ..sent };
        let copy = match self.previous_epoch() {
            _ if header.producer_epoch == self.epoch => self.batches().find(is_copy),
            Some(previous) if header.producer_epoch == previous.epoch => previous.batches.iter().copied().find(is_copy),
            _ => None,
        };
        copy.map(|copy| copy.offset)
    }

    /// Offset of `sequence` where one of the remembered batches holds it.
    pub fn offset_of(&self, sequence: u64) -> Option<u64> {
        offset_in(self.batches(), sequence)
    }
}

/// Offset of `sequence` where one of `batches` holds it.
pub(crate) fn offset_in(mut batches: impl Iterator<Item = StoredBatch>, sequence: u64) -> Option<u64> {
    let held = batches.find(|batch| (batch.sequence..batch.sequence + u64::from(batch.count)).contains(&sequence));
    held.map(|batch| batch.offset + (sequence - batch.sequence))
}

/// Scopes by producer id, in least recently used order.
#[derive(Debug)]
pub(crate) struct ProducerTable {
    table: HashTable<u32>,
    hasher: RandomState,
    scopes: Vec<Scope>,
    // Ends of the list by use.
    oldest: u32,
    newest: u32,
}

impl Default for ProducerTable {
    fn default() -> Self {
        #[expect(clippy::disallowed_methods, reason = "clients choose the ids, so the hash must be unpredictable")]
        let hasher = RandomState::new();
        Self { table: HashTable::new(), hasher, scopes: Vec::new(), oldest: NONE, newest: NONE }
    }
}

impl ProducerTable {
    pub fn len(&self) -> usize {
        self.scopes.len()
    }

    fn index_of(&self, id: &ProducerId) -> Option<u32> {
        self.table.find(self.hasher.hash_one(id), |at| self.scopes[*at as usize].id == *id).copied()
    }

    pub fn get(&self, id: &ProducerId) -> Option<&Scope> {
        self.index_of(id).map(|at| &self.scopes[at as usize])
    }

    /// Returns the scope of `id` and marks it as most recently used.
    pub fn touch(&mut self, id: &ProducerId) -> Option<&mut Scope> {
        let at = self.index_of(id)?;
        self.unlink(at);
        self.link(at);
        Some(&mut self.scopes[at as usize])
    }

    /// Inserts a scope as the most recently used. `id` must not be present yet.
    ///
    /// # Panics
    /// Beyond 2^32 scopes.
    pub fn insert(&mut self, id: ProducerId, scope: Scope) {
        let at = u32::try_from(self.scopes.len()).expect("the producer limit is far below 2^32");
        self.scopes.push(Scope { id, ..scope });
        let hasher = &self.hasher;
        let scopes = &self.scopes;
        let hash_of = |at: &u32| hasher.hash_one(scopes[*at as usize].id);
        self.table.insert_unique(hash_of(&at), at, hash_of);
        self.link(at);
    }

    /// The scope that was used least recently.
    pub fn oldest(&self) -> Option<&Scope> {
        self.scopes.get(self.oldest as usize)
    }

    pub fn remove_oldest(&mut self) {
        let at = self.oldest;
        if at == NONE {
            return;
        }
        self.unlink(at);
        self.unindex(at);
        self.scopes.swap_remove(at as usize);
        // The last scope has moved into the gap.
        let from = self.scopes.len() as u32;
        if from == at {
            return;
        }
        let Scope { id, previous, next, .. } = self.scopes[at as usize];
        let entry = self.table.find_mut(self.hasher.hash_one(id), |at| *at == from);
        *entry.expect("every scope has an entry in the table") = at;
        *self.next_of(previous) = at;
        *self.previous_of(next) = at;
    }

    /// All of them, the least recently used first.
    pub fn iter(&self) -> impl Iterator<Item = &Scope> {
        std::iter::successors(self.oldest(), |scope| self.scopes.get(scope.next as usize))
    }

    fn unindex(&mut self, at: u32) {
        let hash = self.hasher.hash_one(self.scopes[at as usize].id);
        if let Ok(entry) = self.table.find_entry(hash, |other| *other == at) {
            entry.remove();
        }
    }

    fn next_of(&mut self, at: u32) -> &mut u32 {
        self.scopes.get_mut(at as usize).map_or(&mut self.oldest, |scope| &mut scope.next)
    }

    fn previous_of(&mut self, at: u32) -> &mut u32 {
        self.scopes.get_mut(at as usize).map_or(&mut self.newest, |scope| &mut scope.previous)
    }

    fn unlink(&mut self, at: u32) {
        let Scope { previous, next, .. } = self.scopes[at as usize];
        *self.next_of(previous) = next;
        *self.previous_of(next) = previous;
    }

    fn link(&mut self, at: u32) {
        let previous = std::mem::replace(&mut self.newest, at);
        *self.next_of(previous) = at;
        let scope = &mut self.scopes[at as usize];
        (scope.previous, scope.next) = (previous, NONE);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    fn id(number: u8) -> ProducerId {
        [number; 16]
    }

    fn scope() -> Scope {
        Scope::new(0, 0, StoredBatch { sequence: 0, count: 1, offset: 0, records_crc: None })
    }

    proptest! {
        #[test]
        fn scopes_come_in_the_order_of_use(steps in prop::collection::vec((0u8..12, prop::bool::weighted(0.3)), 0..200)) {
            let mut scopes = ProducerTable::default();
            let mut model = VecDeque::new();
            for (number, removes) in steps {
                if removes {
                    scopes.remove_oldest();
                    model.pop_front();
                } else {
                    if scopes.touch(&id(number)).is_none() {
                        scopes.insert(id(number), scope());
                    }
                    model.retain(|other| *other != number);
                    model.push_back(number);
                }
                prop_assert!(scopes.iter().map(Scope::id).eq(model.iter().map(|number| id(*number))));
                prop_assert_eq!(scopes.len(), model.len());
                prop_assert!((0..12).all(|number| scopes.get(&id(number)).is_some() == model.contains(&number)));
            }
        }
    }

    #[test]
    fn a_scope_remembers_its_last_batches() {
        let batch =
            |number: u64| StoredBatch { sequence: number * 3, count: 3, offset: 100 + number * 10, records_crc: None };
        let mut scope = Scope::new(1, 0, batch(0));
        for number in 1..8 {
            scope.push(batch(number));
            let first = (number + 1).saturating_sub(limits::PRODUCER_BATCH_COUNT as u64);
            assert!(scope.batches().eq((first..=number).map(batch)));
        }
        assert_eq!(scope.next_sequence, 24);
        assert_eq!(scope.offset_of(8), None);
        assert_eq!(scope.offset_of(10), Some(131));
        assert_eq!(scope.offset_of(23), Some(172));
        assert_eq!(scope.offset_of(24), None);
    }
}
