//! Finds the records that a later one with the same key replaces, in bounded memory.
//!
//! Each round handles the keys in one range of hashes: first those of the new records, then those of the base. A round
//! whose keys do not fit starts again with half its range. Keys are compared whole, so a collision loses nothing.

use std::ops::Range;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An entry is the number of its record (8 bytes), the size of its key (2) and the key.
const PREFIX_SIZE: usize = 10;
/// The table's bytes per key while it doubles.
const SLOT_SIZE_MAX: usize = 18;
/// Rounds divide the hash bits that the table does not use.
const SHARE_SHIFT: u32 = 32;
const SHARE_COUNT: u64 = 1 << 24;

/// A set of record numbers, at one bit each.
#[derive(Clone, Default)]
pub(super) struct Marks(Vec<u64>);

impl Marks {
    fn insert(&mut self, number: u64) {
        let word = (number / 64) as usize;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (number % 64);
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.0.get((number / 64) as usize).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

/// The replaced records. Those of the base and the new ones are each numbered from 0.
#[derive(Clone, Default)]
pub(super) struct Replaced {
    pub old: Marks,
    pub new: Marks,
}

pub(super) struct KeyMap {
    /// Positions in `entries`.
    table: HashTable<u32>,
    entries: Vec<u8>,
    size_max: usize,
    seed: u64,
    shares: Range<u64>,
    pub is_full: bool,
    pub replaced: Replaced,
}

fn key_at(entries: &[u8], position: u32) -> &[u8] {
    let entry = &entries[position as usize..];
    &entry[PREFIX_SIZE..][..usize::from(u16::from_le_bytes([entry[8], entry[9]]))]
}

impl KeyMap {
    /// A random `seed` keeps clients from choosing keys that collide.
    pub(super) fn new(size_max: usize, seed: u64) -> Self {
        // Growing would copy the entries. Pages take no memory until they are written.
        let table = HashTable::new();
        let entries = Vec::with_capacity(size_max);
        Self { table, entries, size_max, seed, shares: 0..SHARE_COUNT, is_full: false, replaced: Replaced::default() }
    }

    /// `None` if the key belongs to another round.
    fn hash(&self, key: &[u8]) -> Option<u64> {
        let hash = xxh3_64_with_seed(key, self.seed);
        self.shares.contains(&((hash >> SHARE_SHIFT) % SHARE_COUNT)).then_some(hash)
    }

    /// Takes the new records in order.
    pub(super) fn add_new(&mut self, number: u64, key: &[u8]) {
        let Some(hash) = self.hash(key) else { return };
        let Self { table, entries, seed, .. } = self;
        if let Some(position) = table.find(hash, |position| key_at(entries, *position) == key) {
            let known = entries[*position as usize..].first_chunk_mut().expect("an entry starts with its number");
            self.replaced.new.insert(u64::from_le_bytes(std::mem::replace(known, number.to_le_bytes())));
            return;
        }
        let size = entries.len() + PREFIX_SIZE + key.len() + table.len() * SLOT_SIZE_MAX;
        self.is_full |= size > self.size_max && self.shares.end - self.shares.start > 1;
        if !self.is_full {
            let position = entries.len() as u32;
            entries.extend_from_slice(&number.to_le_bytes());
            entries.extend_from_slice(&(key.len() as u16).to_le_bytes());
            entries.extend_from_slice(key);
            table.insert_unique(hash, position, |position| xxh3_64_with_seed(key_at(entries, *position), *seed));
        }
    }

    /// Takes the records of the base, after the new ones.
    pub(super) fn add_old(&mut self, number: u64, key: &[u8]) {
        if self.hash(key).and_then(|hash| self.table.find(hash, |at| key_at(&self.entries, *at) == key)).is_some() {
            self.replaced.old.insert(number);
        }
    }

    /// Prepares the next round, and returns whether there is one.
    pub(super) fn next_round(&mut self) -> bool {
        let Range { start, end } = self.shares;
        self.shares = if std::mem::take(&mut self.is_full) { start..start.midpoint(end) } else { end..2 * end - start };
        self.table.clear();
        self.entries.clear();
        self.shares.start < SHARE_COUNT
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn the_marks_do_not_depend_on_the_memory() {
        let mut random = StdRng::seed_from_u64(1);
        let key = |number: u32| number.to_string().repeat(number as usize % 3 + 1).into_bytes();
        let old: Vec<_> = (0..400).map(key).chain([Vec::new()]).collect();
        let new: Vec<_> = (0..600).map(|_| key(200 + random.next_u32() % 400)).chain([Vec::new()]).collect();
        for (size_max, round_counts) in [(1 << 20, 1..2), (4_000, 4..12), (500, 30..200)] {
            let mut keys = KeyMap::new(size_max, 7);
            let mut round_count = 0;
            while round_count == 0 || keys.next_round() {
                (0..).zip(&new).for_each(|(number, key)| keys.add_new(number, key));
                (0..).zip(&old).for_each(|(number, key)| keys.add_old(number, key));
                assert!(keys.entries.len() <= size_max);
                round_count += 1;
            }
            assert!(round_counts.contains(&round_count), "{round_count} rounds");
            for (number, key) in old.iter().enumerate() {
                assert_eq!(keys.replaced.old.contains(number as u64), new.contains(key));
            }
            for (number, key) in new.iter().enumerate() {
                assert_eq!(keys.replaced.new.contains(number as u64), new[number + 1..].contains(key));
            }
        }
    }
}
