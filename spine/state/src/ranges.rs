//! A map from offsets to values, optimized for neighbouring offsets with equal values. Jobs that are leased together
//! take little memory, even when prioritized or scheduled jobs lie between them.
//!
//! ```text
//!   block 0    a: 1101 1101 0000 ...    b: 0010 0010 0000 ...      one bit per offset, 64 per block
//!   block 64   b: 0010 0010 0010 ...
//! ```

use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter,
};

const BLOCK_SIZE: u64 = u64::BITS as u64;

/// Some offsets of one block.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// Where the block begins.
    pub block: u64,
    bits: u64,
}

impl Part {
    /// The offsets of `first..end` in this block. The range must overlap the block.
    fn new(block: u64, first: u64, end: u64) -> Self {
        let beyond = BLOCK_SIZE.saturating_sub(end - block);
        Self { block, bits: (u64::MAX << first.saturating_sub(block)) & (u64::MAX >> beyond) }
    }

    /// In order.
    pub fn offsets(self) -> impl Iterator<Item = u64> {
        self.runs().flat_map(|(first, end)| first..end)
    }

    fn runs(mut self) -> impl Iterator<Item = (u64, u64)> {
        iter::from_fn(move || (self.bits != 0).then(|| self.take_run(u64::MAX)))
    }

    /// Removes and returns the first contiguous run of offsets that are also set in `among`. One must exist.
    fn take_run(&mut self, among: u64) -> (u64, u64) {
        let bits = self.bits & among;
        let first = self.block + u64::from(bits.trailing_zeros());
        let end = first + u64::from((bits >> bits.trailing_zeros()).trailing_ones());
        self.bits &= !Self::new(self.block, first, end).bits;
        (first, end)
    }
}

fn block_of(offset: u64) -> u64 {
    offset - offset % BLOCK_SIZE
}

/// `first..end` block by block.
fn parts(mut first: u64, end: u64) -> impl Iterator<Item = Part> {
    iter::from_fn(move || {
        let part = (first < end).then(|| Part::new(block_of(first), first, end))?;
        first = part.block.saturating_add(BLOCK_SIZE);
        Some(part)
    })
}

/// Values are unique within a block, and each has at least one offset.
#[derive(Clone, Debug)]
struct Block<V> {
    /// The union of the bits of all values; never 0.
    bits: u64,
    values: Vec<(u64, V)>,
}

impl<V> Block<V> {
    /// Those of `part` that have a value, in order.
    fn runs(&self, mut part: Part) -> impl Iterator<Item = (u64, u64, &V)> {
        part.bits &= self.bits;
        iter::from_fn(move || {
            let lowest = 1u64.checked_shl(part.bits.trailing_zeros())?;
            let (bits, value) = self.values.iter().find(|(bits, _)| bits & lowest != 0)?;
            let (first, end) = part.take_run(*bits);
            Some((first, end, value))
        })
    }
}

/// A sparse map from offsets to values. Iteration yields ranges of equal values, which may be split at any point.
#[derive(Clone, Debug)]
pub struct Ranges<V> {
    blocks: BTreeMap<u64, Block<V>>,
    len: usize,
}

impl<V> Default for Ranges<V> {
    fn default() -> Self {
        Self { blocks: BTreeMap::new(), len: 0 }
    }
}

impl<V: PartialEq> PartialEq for Ranges<V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<V> Ranges<V> {
    /// How many offsets have a value.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, offset: u64) -> Option<&V> {
        let mut values = self.blocks.get(&block_of(offset))?.values.iter();
        values.find(|(bits, _)| bits >> (offset % BLOCK_SIZE) & 1 == 1).map(|(_, value)| value)
    }

    /// Each offset with its value, in order.
    pub fn each(&self) -> impl Iterator<Item = (u64, &V)> {
        self.each_within(0, u64::MAX)
    }

    /// Like [`Self::each`], limited to `first..end`.
    pub fn each_within(&self, first: u64, end: u64) -> impl Iterator<Item = (u64, &V)> {
        self.within(first, end).flat_map(|(first, end, value)| (first..end).map(move |offset| (offset, value)))
    }

    /// Each range: first offset, offset after the last, value.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64, &V)> {
        self.within(0, u64::MAX)
    }

    /// The parts of `first..end` that have a value, in order.
    pub fn within(&self, first: u64, end: u64) -> impl Iterator<Item = (u64, u64, &V)> {
        let blocks = self.blocks.range(if first < end { block_of(first)..end } else { 0..0 });
        blocks.flat_map(move |(at, block)| block.runs(Part::new(*at, first, end)))
    }

    /// The first offset of `first..end` that has a value.
    pub fn first_within(&self, first: u64, end: u64) -> Option<u64> {
        let part = parts(first, end).next()?;
        if end - part.block > BLOCK_SIZE {
            return self.within(first, end).next().map(|(first, ..)| first);
        }
        let bits = self.blocks.get(&part.block)?.bits & part.bits;
        (bits != 0).then(|| part.block + u64::from(bits.trailing_zeros()))
    }

    /// Whether every offset in `first..end` has a value that satisfies `predicate`.
    pub fn has_all(&self, first: u64, end: u64, predicate: impl Fn(&V) -> bool) -> bool {
        parts(first, end).all(|part| {
            self.blocks.get(&part.block).is_some_and(|block| {
                let mut own = block.values.iter().filter(|(bits, _)| bits & part.bits != 0);
                part.bits & !block.bits == 0 && own.all(|(_, value)| predicate(value))
            })
        })
    }

    /// Removes the values in `first..end` and returns whether there were any.
    pub fn remove(&mut self, first: u64, end: u64) -> bool {
        let before = self.len;
        self.remove_and(first, end, |_, _, _| {});
        self.len < before
    }

    /// Like [`Self::remove`]. Calls `taken`, in no particular order, with the removed offsets, their value, and whether
    /// that value is now gone from the block.
    pub fn remove_and(&mut self, first: u64, end: u64, mut taken: impl FnMut(Part, &V, bool)) {
        for part in parts(first, end) {
            let Entry::Occupied(mut entry) = self.blocks.entry(part.block) else { continue };
            let block = entry.get_mut();
            let mut left = block.bits & part.bits;
            self.len -= left.count_ones() as usize;
            block.bits &= !left;
            while left != 0
                && let Some(at) = block.values.iter().position(|(bits, _)| bits & left != 0)
            {
                let (bits, value) = &mut block.values[at];
                let own = *bits & left;
                (*bits, left) = (*bits & !own, left & !own);
                taken(Part { bits: own, ..part }, value, *bits == 0);
                if *bits == 0 {
                    block.values.swap_remove(at);
                }
            }
            if block.bits == 0 {
                entry.remove();
            }
        }
    }
}

impl<V: Clone + PartialEq> Ranges<V> {
    /// Sets the value of `first..end`.
    ///
    /// # Panics
    /// If one of the offsets already has a value.
    pub fn insert(&mut self, first: u64, end: u64, value: &V) {
        self.insert_and(first, end, value, |_| {});
    }

    /// Like [`Self::insert`]. Calls `new_in` for each block that did not contain the value before.
    pub fn insert_and(&mut self, first: u64, end: u64, value: &V, mut new_in: impl FnMut(u64)) {
        for part in parts(first, end) {
            let block = self.blocks.entry(part.block).or_insert_with(|| Block { bits: 0, values: Vec::new() });
            assert!(block.bits & part.bits == 0, "offsets {first} to {end} are not free");
            block.bits |= part.bits;
            match block.values.iter_mut().rfind(|(_, known)| known == value) {
                Some((bits, _)) => *bits |= part.bits,
                None => {
                    block.values.push((part.bits, value.clone()));
                    new_in(part.block);
                }
            }
        }
        self.len += end.saturating_sub(first) as usize;
    }

    /// The ranges of a block that have the value, in order.
    pub fn with_value(&self, block: u64, value: &V) -> impl Iterator<Item = (u64, u64)> {
        let found = self.blocks.get(&block).and_then(|block| block.values.iter().find(|(_, known)| known == value));
        Part { block, bits: found.map_or(0, |(bits, _)| *bits) }.runs()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn ranges_match_a_map_of_single_offsets() {
        let mut random = StdRng::seed_from_u64(1);
        for base in [0, u64::MAX - 400] {
            let mut ranges = Ranges::default();
            let mut map = BTreeMap::new();
            let mut reported = BTreeSet::new();
            for _ in 0..20_000 {
                let first = base + random.random_range(0..=400);
                let value = random.random_range(0..3);
                let count_max = if random.random_ratio(1, 20) { 200 } else { 6 };
                let end = first.saturating_add(random.random_range(0..count_max));
                let inside: Vec<(u64, i32)> = map.range(first..end).map(|(at, value)| (*at, *value)).collect();
                assert_eq!(ranges.each_within(first, end).map(|(at, value)| (at, *value)).collect::<Vec<_>>(), inside);
                assert_eq!(ranges.first_within(first, end), inside.first().map(|(at, _)| *at));
                let has_all = (first..end).all(|at| map.get(&at).is_some_and(|known| *known != value));
                assert_eq!(ranges.has_all(first, end, |known| *known != value), has_all);
                if inside.is_empty() {
                    ranges.insert_and(first, end, &value, |block| assert!(reported.insert((block, value))));
                    map.extend((first..end).map(|at| (at, value)));
                } else {
                    ranges.remove_and(first, end, |part, value, is_last| {
                        part.offsets().for_each(|at| assert_eq!(map.remove(&at), Some(*value)));
                        assert!(!is_last || reported.remove(&(part.block, *value)));
                    });
                    assert_eq!(map.range(first..end).count(), 0);
                }
                assert_eq!((ranges.len(), ranges.get(first)), (map.len(), map.get(&first)));
                assert_eq!(reported, map.iter().map(|(at, value)| (block_of(*at), *value)).collect());
            }
            ranges.remove(base, base.saturating_add(1_000));
            assert!(ranges.blocks.is_empty());
        }
    }

    #[test]
    fn equality_does_not_depend_on_insertion_order() {
        let mut one = Ranges::default();
        let mut two = Ranges::default();
        one.insert(3, 6, &'a');
        one.insert(6, 70, &'b');
        two.insert(6, 70, &'b');
        two.insert(3, 5, &'a');
        assert_ne!(one, two);
        two.insert(5, 6, &'a');
        assert_eq!(one, two);
    }

    #[test]
    #[should_panic(expected = "not free")]
    fn an_offset_has_one_value() {
        let mut ranges = Ranges::default();
        ranges.insert(3, 6, &'a');
        ranges.insert(5, 7, &'a');
    }
}
