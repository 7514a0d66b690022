//! The ids that handlers derive from the job that they run, their *parent*. The parent's next attempt derives them again.
//!
//! ```text
//!   young ──a day old, or beyond the count──► parent open? ──no──► forgotten
//!                                                  '──yes──► held ──parent has ended──► forgotten
//! ```
//!
//! The parent may be in any partition, so the leader asks, and logs the answer in a [`wire::JobIdRelease`].

use arqon_proto::{DecodeError, limits, wire};
use bytes::{Buf, BufMut};
use roaring::RoaringTreemap;

use super::{
    expiry_ms, seconds,
    table::{Entry, Id, Table, Value},
};

/// A parent is one number: the index of its partition, and then this many bits of offset.
const OFFSET_BITS: u32 = 48;
const PARTITION_COUNT_MAX: usize = 4_096;
/// Bounds the time for which one release locks the state.
const RELEASE_COUNT_MAX: usize = 250_000;

#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(C, packed(4))]
struct Derived {
    parent: u64,
    time_s: u32,
}

impl Value for Derived {
    const SIZE: usize = 12;

    fn write(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.parent);
        out.put_u32_le(self.time_s);
    }

    fn read(mut bytes: &[u8]) -> Self {
        Self { parent: bytes.get_u64_le(), time_s: bytes.get_u32_le() }
    }
}

/// The jobs of one partition that have derived ids which are due to be forgotten.
#[derive(Debug, PartialEq)]
pub struct Parents {
    /// Their queue.
    pub topic: String,
    /// Their partition.
    pub partition: u32,
    /// Their offsets.
    pub offsets: RoaringTreemap,
    index: u64,
}

impl Parents {
    /// The job at `offset`, as [`wire::JobIdRelease::open_parents`] names it.
    pub fn number_of(&self, offset: u64) -> u64 {
        (self.index << OFFSET_BITS) | offset
    }
}

/// What the leader must find out before derived ids can be forgotten.
#[derive(Debug, Default, PartialEq)]
pub struct DueIds {
    /// The ids before this offset are due; 0 if none is newly due.
    pub end: u64,
    /// The parents of those ids, and of the held ones.
    pub parents: Vec<Parents>,
    /// The parents of the held ids, by [`Parents::number_of`].
    pub holding: RoaringTreemap,
    /// Whether more ids are due than one release covers.
    pub has_more: bool,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct DerivedIds {
    young: Table<Derived>,
    held: Table<Derived>,
    /// The parents in `held`, and perhaps those of evicted ids. It is not checkpointed.
    holding: RoaringTreemap,
    /// The partitions of all parents, without offsets.
    partitions: Vec<wire::JobParent>,
}

impl DerivedIds {
    pub(super) fn is_empty(&self) -> bool {
        self.young.is_empty() && self.held.is_empty()
    }

    pub(super) fn size(&self) -> usize {
        self.young.size() + self.held.size()
    }

    pub(super) fn offset_of(&self, id: &Id) -> Option<u64> {
        self.young.get(id).or_else(|| self.held.get(id)).map(|entry| entry.offset)
    }

    pub(super) fn last_expiry_ms(&self) -> Option<u64> {
        self.young.iter().next_back().map(|entry| expiry_ms(entry.value.time_s))
    }

    /// Returns `false` if the parent cannot be tracked.
    pub(super) fn insert(&mut self, id: Id, offset: u64, time_ms: u64, parent: &wire::JobParent) -> bool {
        let is_same = |known: &wire::JobParent| known.partition == parent.partition && known.topic == parent.topic;
        let index = self.partitions.iter().position(is_same).unwrap_or(self.partitions.len());
        if index == PARTITION_COUNT_MAX || parent.offset >> OFFSET_BITS != 0 {
            return false;
        }
        if index == self.partitions.len() {
            self.partitions.push(wire::JobParent { offset: 0, ..parent.clone() });
        }
        let value = Derived { parent: ((index as u64) << OFFSET_BITS) | parent.offset, time_s: seconds(time_ms) };
        self.young.push(Entry { id, offset, value });
        self.young.keep_newest(limits::HELD_JOB_ID_COUNT_MAX);
        true
    }

    pub(super) fn renew(&mut self, offset: u64, time_ms: u64) {
        self.young.update_from(offset, |old| Derived { time_s: seconds(time_ms).max(old.time_s), ..old });
    }

    /// The ids that are a day old at `time_ms`, or beyond the newest `count_max`.
    pub(super) fn due(&self, time_ms: u64, count_max: usize) -> DueIds {
        let surplus = self.young.len().saturating_sub(count_max);
        let mut end = 0;
        let mut has_more = false;
        let mut numbers = self.holding.clone();
        for (index, entry) in self.young.iter().take(RELEASE_COUNT_MAX).enumerate() {
            if index >= surplus && time_ms < expiry_ms(entry.value.time_s) {
                break;
            }
            end = entry.offset.saturating_add(1);
            has_more = index + 1 == RELEASE_COUNT_MAX;
            numbers.insert(entry.value.parent);
        }
        let mut parents: Vec<Parents> = Vec::new();
        for number in &numbers {
            let index = number >> OFFSET_BITS;
            let offset = number - (index << OFFSET_BITS);
            if let Some(last) = parents.last_mut().filter(|last| last.index == index) {
                last.offsets.insert(offset);
            } else if let Some(at) = self.partitions.get(index as usize) {
                let offsets = RoaringTreemap::from_iter([offset]);
                parents.push(Parents { topic: at.topic.clone(), partition: at.partition, offsets, index });
            }
        }
        DueIds { end, parents, holding: self.holding.clone(), has_more }
    }

    /// Forgets the ids before `end` and the held ones, except those of the `open` parents.
    pub(super) fn release(&mut self, end: u64, open: &RoaringTreemap) {
        if !self.holding.is_subset(open) {
            let mut held = std::mem::take(&mut self.held);
            self.holding.clear();
            while let Some(entry) = held.pop_if(|_| true) {
                self.hold_if_open(entry, open);
            }
        }
        while let Some(entry) = self.young.pop_if(|entry| entry.offset < end) {
            self.hold_if_open(entry, open);
        }
        self.held.keep_newest(limits::HELD_JOB_ID_COUNT_MAX);
        if self.is_empty() {
            *self = Self::default();
        }
    }

    fn hold_if_open(&mut self, entry: Entry<Derived>, open: &RoaringTreemap) {
        if open.contains(entry.value.parent) {
            self.holding.insert(entry.value.parent);
            self.held.push(entry);
        }
    }

    pub(super) fn encode(&self) -> Option<wire::DerivedJobIds> {
        (!self.is_empty()).then(|| wire::DerivedJobIds {
            young: self.young.encode(),
            held: self.held.encode(),
            partitions: self.partitions.clone(),
        })
    }

    pub(super) fn decode(state: &wire::DerivedJobIds) -> Result<Self, DecodeError> {
        let held = Table::<Derived>::decode(&state.held)?;
        let holding = held.iter().map(|entry| entry.value.parent).collect();
        Ok(Self { young: Table::decode(&state.young)?, held, holding, partitions: state.partitions.clone() })
    }
}
