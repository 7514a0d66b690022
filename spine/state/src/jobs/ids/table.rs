//! A queue of job ids, oldest first, with a hash index.
//!
//! A partition may hold tens of millions, so an id takes one slot and up to 4 bytes of index. Each slot links to the
//! previous one of its bucket. A link that leads before the oldest slot ends the chain, so removal touches no other slot.
//!
//! ```text
//!   heads: hash(id) ──► newest slot of the bucket
//!   slots: [ id | offset | value | link ] ◄── [ ... | link ] ◄── [ ... | link ]
//! ```

use std::{
    collections::{VecDeque, hash_map::RandomState},
    fmt,
    hash::BuildHasher,
};

use arqon_proto::DecodeError;
use bytes::{Buf, BufMut, Bytes};

/// The digest of a job id.
pub(crate) type Id = [u8; 16];

/// Slots are allocated and freed this many at a time, so that a large table is never copied.
const CHUNK_COUNT: usize = 4_096;
/// The size of an id and an offset in a checkpoint.
const KEY_SIZE: usize = 24;

/// What a table stores with each id.
pub(super) trait Value: Copy + PartialEq + fmt::Debug {
    /// Its size in a checkpoint.
    const SIZE: usize;

    fn write(self, out: &mut Vec<u8>);

    /// `bytes` has [`Self::SIZE`] bytes.
    fn read(bytes: &[u8]) -> Self;
}

/// An id, and the job that has it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Entry<V> {
    pub id: Id,
    pub offset: u64,
    pub value: V,
}

#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct Slot<V: Copy> {
    id: Id,
    offset: u64,
    value: V,
    /// The distance to the previous slot of its bucket; 0 if there is none.
    link: u32,
}

impl<V: Copy> Slot<V> {
    fn entry(self) -> Entry<V> {
        Entry { id: self.id, offset: self.offset, value: self.value }
    }
}

pub(super) struct Table<V: Copy> {
    /// All but the last are full.
    chunks: VecDeque<Vec<Slot<V>>>,
    /// The slots at the start of the first chunk that were removed.
    removed_count: usize,
    len: usize,
    /// The number of the oldest slot. Numbers wrap; a head that then names a slot of another bucket only costs time.
    first: u32,
    /// Slot numbers. Its length is a power of two, unless the table is empty.
    heads: Vec<u32>,
    /// Clients choose the ids, so they must not know the hash.
    hasher: RandomState,
}

impl<V: Copy> Default for Table<V> {
    fn default() -> Self {
        #[expect(clippy::disallowed_methods, reason = "the key of a hash table, on which no result depends")]
        let hasher = RandomState::new();
        Self { chunks: VecDeque::new(), removed_count: 0, len: 0, first: 0, heads: Vec::new(), hasher }
    }
}

impl<V: Value> PartialEq for Table<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V: Value> fmt::Debug for Table<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<V: Value> Table<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The allocated bytes.
    pub(super) fn size(&self) -> usize {
        let slot_count = self.chunks.back().map_or(0, |last| (self.chunks.len() - 1) * CHUNK_COUNT + last.capacity());
        slot_count * size_of::<Slot<V>>() + self.heads.len() * size_of::<u32>()
    }

    /// Oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Entry<V>> {
        (0..self.len).map(|index| self.slot(index).entry())
    }

    pub(super) fn get(&self, id: &Id) -> Option<Entry<V>> {
        if self.is_empty() {
            return None;
        }
        let mut index = self.heads[self.bucket(id)].wrapping_sub(self.first) as usize;
        while index < self.len {
            let slot = self.slot(index);
            if slot.id == *id {
                return Some(slot.entry());
            }
            index = index.checked_sub(slot.link as usize).filter(|previous| *previous < index)?;
        }
        None
    }

    /// Appends an entry whose id is not in the table.
    pub(super) fn push(&mut self, Entry { id, offset, value }: Entry<V>) {
        let slot = Slot { id, offset, value, link: 0 };
        match self.chunks.back_mut().filter(|last| last.len() < CHUNK_COUNT) {
            Some(last) => last.push(slot),
            None => {
                let mut chunk = Vec::with_capacity(if self.len == 0 { 4 } else { CHUNK_COUNT });
                chunk.push(slot);
                self.chunks.push_back(chunk);
            }
        }
        self.len += 1;
        if self.len > 2 * self.heads.len() { self.rebuild_index() } else { self.link(self.len - 1) }
    }

    /// Removes the oldest entry if it meets `condition`.
    pub(super) fn pop_if(&mut self, condition: impl FnOnce(&Entry<V>) -> bool) -> Option<Entry<V>> {
        let oldest = self.iter().next().filter(condition)?;
        self.len -= 1;
        self.first = self.first.wrapping_add(1);
        self.removed_count += 1;
        if self.len == 0 {
            *self = Self::default();
        } else if self.removed_count == CHUNK_COUNT {
            self.chunks.pop_front();
            self.removed_count = 0;
            if self.len < self.heads.len() / 2 {
                self.rebuild_index();
            }
        }
        Some(oldest)
    }

    /// Removes the oldest entries beyond `count_max`.
    pub(super) fn keep_newest(&mut self, count_max: usize) {
        while self.len > count_max {
            self.pop_if(|_| true);
        }
    }

    /// Changes the values of the newest entries, back to the job at `offset`.
    pub(super) fn update_from(&mut self, offset: u64, update: impl Fn(V) -> V) {
        for index in (0..self.len).rev() {
            let slot = self.slot_mut(index);
            let entry = slot.entry();
            if entry.offset < offset {
                break;
            }
            slot.value = update(entry.value);
        }
    }

    fn slot(&self, index: usize) -> Slot<V> {
        let at = self.removed_count + index;
        self.chunks[at / CHUNK_COUNT][at % CHUNK_COUNT]
    }

    fn slot_mut(&mut self, index: usize) -> &mut Slot<V> {
        let at = self.removed_count + index;
        &mut self.chunks[at / CHUNK_COUNT][at % CHUNK_COUNT]
    }

    fn bucket(&self, id: &Id) -> usize {
        self.hasher.hash_one(u128::from_le_bytes(*id)) as usize & (self.heads.len() - 1)
    }

    /// Makes the slot at `index` the newest of its bucket.
    fn link(&mut self, index: usize) {
        let bucket = self.bucket(&self.slot(index).id);
        let previous = self.heads[bucket].wrapping_sub(self.first) as usize;
        self.heads[bucket] = self.first.wrapping_add(index as u32);
        self.slot_mut(index).link = index.saturating_sub(previous) as u32;
    }

    /// Leaves one to two ids in a bucket, on average.
    fn rebuild_index(&mut self) {
        self.heads = vec![self.first.wrapping_sub(1); self.len.div_ceil(2).next_power_of_two()];
        (0..self.len).for_each(|index| self.link(index));
    }

    /// For each entry, oldest first: its id, offset and value, little-endian.
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.len * (KEY_SIZE + V::SIZE));
        for entry in self.iter() {
            out.extend_from_slice(&entry.id);
            out.put_u64_le(entry.offset);
            entry.value.write(&mut out);
        }
        out.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let need = KEY_SIZE + V::SIZE;
        let mut table = Self::default();
        for mut entry in bytes.chunks(need) {
            if entry.len() < need {
                return Err(DecodeError::Truncated { what: "job ids", need, have: entry.len() });
            }
            let id = entry.get_u128_le().to_le_bytes();
            let offset = entry.get_u64_le();
            table.push(Entry { id, offset, value: V::read(entry) });
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64) -> Entry<u64> {
        Entry { id: u128::from(number).to_le_bytes(), offset: number, value: number + 1 }
    }

    #[test]
    fn the_table_finds_exactly_its_ids_while_it_grows_slides_and_shrinks() {
        let mut table = Table { first: u32::MAX - 5_000, ..Table::default() };
        let mut kept = 0..0;
        for (added, removed) in [(3, 1), (20_000, 9_000), (9_000, 9_000), (0, 10_900), (50, 152), (7, 0)] {
            (kept.end..kept.end + added).for_each(|number| table.push(entry(number)));
            kept = kept.start + removed..kept.end + added;
            table.keep_newest((kept.end - kept.start) as usize);
            for number in 0..kept.end + 10 {
                assert_eq!(table.get(&entry(number).id), kept.contains(&number).then(|| entry(number)));
            }
            assert!(table.size() <= 44 * table.len() + 2 * CHUNK_COUNT * size_of::<Slot<u64>>());
            assert_eq!(Table::decode(&table.encode()).unwrap(), table);
        }
    }
}
