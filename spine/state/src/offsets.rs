//! A set of offsets above a floor.

use std::ops::RangeInclusive;

use arqon_proto::{DecodeError, wire::OffsetSet};
use bytes::Bytes;
use roaring::RoaringTreemap;

/// A set of offsets that includes everything below `floor`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Offsets {
    floor: u64,
    above: RoaringTreemap,
}

impl Offsets {
    pub(crate) fn starting_at(floor: u64) -> Self {
        Self { floor, above: RoaringTreemap::new() }
    }

    /// Everything below is in the set.
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// The members from the floor on.
    pub(crate) fn above(&self) -> &RoaringTreemap {
        &self.above
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        offset < self.floor || self.above.contains(offset)
    }

    /// Adds `offset`; false when it was there.
    pub(crate) fn insert(&mut self, offset: u64) -> bool {
        offset >= self.floor && self.above.insert(offset)
    }

    /// Like [`Self::insert`] for each offset, except that nothing is added if the run starts below the floor.
    pub(crate) fn insert_run(&mut self, run: RangeInclusive<u64>) -> bool {
        *run.start() >= self.floor && self.above.insert_range(run.clone()) == run.end() - run.start() + 1
    }

    /// Adds `first..end`.
    pub(crate) fn insert_range(&mut self, first: u64, end: u64) {
        self.above.insert_range(first.max(self.floor)..end);
    }

    /// Adds `first..end`. Returns false if any offset was already present; the range may then be partly added.
    pub(crate) fn insert_new(&mut self, first: u64, end: u64) -> bool {
        if first == self.floor && self.above.is_empty() {
            self.floor = end.max(first);
            return true;
        }
        first >= self.floor && self.above.insert_range(first..end) == end.saturating_sub(first)
    }

    /// Moves the floor up over the offsets that follow it without a gap.
    pub(crate) fn advance_floor(&mut self) {
        let mut end = self.floor;
        for offset in &self.above {
            if offset != end {
                break;
            }
            end += 1;
        }
        self.raise(end);
    }

    /// Raises the floor; it never goes back.
    pub(crate) fn raise(&mut self, floor: u64) {
        if floor > self.floor {
            self.above.remove_range(self.floor..floor);
            self.floor = floor;
        }
    }

    /// Adds all of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.above |= &other.above;
        self.floor = self.floor.max(other.floor);
        self.above.remove_range(..self.floor);
        self.advance_floor();
    }

    /// The offsets that are in both sets.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let floor = self.floor.min(other.floor);
        let members = |set: &Self| {
            let mut members = set.above.clone();
            members.insert_range(floor..set.floor);
            members
        };
        Self { floor, above: members(self) & members(other) }
    }

    /// Removes the members of this set from `offsets`.
    pub fn remove_from(&self, offsets: &mut RoaringTreemap) {
        offsets.remove_range(..self.floor);
        *offsets -= &self.above;
    }

    /// The set in few bytes. Equal sets may give different ones, so this is not for checkpoints.
    pub fn to_message(&self) -> OffsetSet {
        let mut above = self.above.clone();
        above.optimize();
        let mut bytes = Vec::with_capacity(above.serialized_size());
        above.serialize_into(&mut bytes).expect("writing into memory does not fail");
        OffsetSet { floor: self.floor, above: bytes.into() }
    }

    /// # Errors
    /// The bitmap is malformed, or has members below the floor.
    pub fn from_message(set: &OffsetSet) -> Result<Self, DecodeError> {
        Self::decode(set.floor, &set.above, "set of offsets")
    }

    /// What lies above the floor.
    pub(crate) fn encode_above(&self) -> Bytes {
        serialize(&self.above)
    }

    pub(crate) fn decode(floor: u64, above: &[u8], field: &'static str) -> Result<Self, DecodeError> {
        let above = to_offsets(above, field)?;
        if let Some(low) = above.min().filter(|low| *low < floor) {
            return Err(DecodeError::Value { field, value: low });
        }
        Ok(Self { floor, above })
    }
}

/// Serializes to the portable roaring format, without run containers or empty bitmaps, so that equal sets give equal
/// bytes however they were built.
fn serialize(offsets: &RoaringTreemap) -> Bytes {
    let parts = offsets.bitmaps().filter(|(_, part)| !part.is_empty()).map(|(high, part)| {
        let mut part = part.clone();
        part.remove_run_compression();
        (high, part)
    });
    let canonical = RoaringTreemap::from_bitmaps(parts);
    let mut out = Vec::with_capacity(canonical.serialized_size());
    canonical.serialize_into(&mut out).expect("writing into memory does not fail");
    out.into()
}

/// Like [`serialize`], but an empty set gives no bytes.
pub fn to_bytes(offsets: &RoaringTreemap) -> Bytes {
    if offsets.is_empty() { Bytes::new() } else { serialize(offsets) }
}

pub fn to_offsets(bytes: &[u8], field: &'static str) -> Result<RoaringTreemap, DecodeError> {
    if bytes.is_empty() {
        return Ok(RoaringTreemap::new());
    }
    RoaringTreemap::deserialize_from(bytes).map_err(|_| DecodeError::Text { field })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn equal_sets_serialize_to_equal_bytes() {
        let mut random = StdRng::seed_from_u64(1);
        let mut offsets = RoaringTreemap::new();
        for _ in 0..1_000 {
            let first = (1 << 32) - 20_000 + random.random_range(0..40_000);
            let range = first..first + (1 << random.random_range(0..16));
            match random.random_range(0..5) {
                0 => _ = offsets.insert_range(range),
                1 => offsets.extend(range.step_by(3)),
                2 => range.for_each(|offset| _ = offsets.remove(offset)),
                _ => _ = offsets.remove_range(range),
            }
            let mut expected = Vec::new();
            RoaringTreemap::from_sorted_iter(&offsets).unwrap().serialize_into(&mut expected).unwrap();
            assert!(serialize(&offsets) == expected);
        }
    }
}
