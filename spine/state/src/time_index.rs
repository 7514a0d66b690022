//! Upper bounds on the Kafka timestamps in ranges of offsets (ADR 53).
//!
//! Timestamps come in any order, so a look-up reads each range whose bound is high enough. Deleting records never
//! invalidates a bound.

use std::ops::Range;

use arqon_proto::wire::{BasePartRef, TimeSpan};

/// The last span grows until it has this many bytes. Part of the checkpoint format.
const SPAN_SIZE_MIN: u64 = 1 << 20;
/// Beyond this, the smallest pair of neighbours is merged. Part of the checkpoint format.
const SPAN_COUNT_MAX: usize = 2_048;
/// Of records that are not indexed. Its size keeps it from being merged.
const UNKNOWN: TimeSpan = TimeSpan { end: u64::MAX, highest_ms: i64::MAX, size: u64::MAX };

/// Consecutive spans, by offset. Nothing is known about the records after the last.
#[derive(Debug, Default)]
pub struct TimeIndex(pub(crate) Vec<TimeSpan>);

impl TimeIndex {
    /// Records that no timestamp at `offsets`, which take `size` bytes, is above `highest_ms`.
    pub fn insert(&mut self, offsets: Range<u64>, highest_ms: i64, size: u64) {
        if offsets.is_empty() {
            return;
        }
        let span = TimeSpan { end: offsets.end, highest_ms, size };
        if let Some(last) = self.0.last_mut().filter(|last| last.end == offsets.start && last.size < SPAN_SIZE_MIN) {
            *last = merged(*last, span);
            return;
        }
        let replaced = self.split(offsets.start)..self.split(offsets.end);
        self.0.splice(replaced, [span]);
        while self.0.len() > SPAN_COUNT_MAX {
            let smallest = (1..self.0.len()).min_by_key(|at| self.0[at - 1].size.saturating_add(self.0[*at].size));
            let at = smallest.expect("there are several spans");
            let second = self.0.remove(at);
            self.0[at - 1] = merged(self.0[at - 1], second);
        }
    }

    /// Divides `offsets` into ranges, each with its bound. That is `i64::MAX` for records that are not indexed.
    pub fn bounds(&self, mut offsets: Range<u64>) -> impl Iterator<Item = (Range<u64>, i64)> {
        self.0[self.position(offsets.start)..].iter().copied().chain([UNKNOWN]).map_while(move |span| {
            let range = offsets.start..span.end.min(offsets.end);
            offsets.start = range.end;
            (!range.is_empty()).then_some((range, span.highest_ms))
        })
    }

    /// Drops the spans of the deleted records before `offset`.
    pub fn trim(&mut self, offset: u64) {
        let count = self.0.iter().take_while(|span| span.end <= offset).count();
        self.0.drain(..count);
    }

    /// Gives compacted spans the size of their surviving records, so that they are merged before newer ones.
    pub(crate) fn resize(&mut self, mut parts: &[BasePartRef]) {
        let cut = parts.last().map_or(0, |part| part.next_offset);
        for span in self.0.iter_mut().take_while(|span| span.end <= cut) {
            let (own, later) = parts.split_at(parts.partition_point(|part| part.next_offset <= span.end));
            parts = later;
            if span.size != UNKNOWN.size {
                span.size = own.iter().map(|part| part.size).sum();
            }
        }
    }

    /// Of the span that has `offset`.
    fn position(&self, offset: u64) -> usize {
        self.0.partition_point(|span| span.end <= offset)
    }

    /// Makes `offset` a boundary, and returns the number of spans before it.
    fn split(&mut self, offset: u64) -> usize {
        let at = self.position(offset);
        let start = self.0[..at].last().map_or(0, |span| span.end);
        if start == offset {
            return at;
        }
        let mut first = TimeSpan { end: offset, ..UNKNOWN };
        if let Some(span) = self.0.get_mut(at).filter(|span| span.size != UNKNOWN.size) {
            first.highest_ms = span.highest_ms;
            first.size = (u128::from(span.size) * u128::from(offset - start) / u128::from(span.end - start)) as u64;
            span.size -= first.size;
        }
        self.0.insert(at, first);
        at + 1
    }
}

fn merged(first: TimeSpan, second: TimeSpan) -> TimeSpan {
    let size = first.size.saturating_add(second.size);
    TimeSpan { end: second.end, highest_ms: first.highest_ms.max(second.highest_ms), size }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bounds_cover_every_offset_and_are_never_too_low(
            times in prop::collection::vec(0_i64..1_000, 60),
            inserts in prop::collection::vec((0_usize..50, 1_usize..10, 0..2 * SPAN_SIZE_MIN), 0..20),
            start in 0_u64..30,
        ) {
            let mut index = TimeIndex::default();
            for (first, count, size) in inserts {
                let highest_ms = *times[first..first + count].iter().max().unwrap();
                index.insert(first as u64..(first + count) as u64, highest_ms, size);
                index.trim(start);
            }
            prop_assert!(index.bounds(start..60).flat_map(|(range, _)| range).eq(start..60));
            for (mut range, bound) in index.bounds(start..60) {
                prop_assert!(range.all(|offset| times[offset as usize] <= bound));
            }
        }
    }

    #[test]
    fn a_full_index_merges_evenly_and_compacted_spans_first() {
        let mut index = TimeIndex::default();
        let append = |index: &mut TimeIndex, offsets: Range<u64>| {
            offsets.for_each(|offset| index.insert(offset..offset + 1, offset as i64, SPAN_SIZE_MIN));
        };
        append(&mut index, 10..3_000);
        assert_eq!(index.0.len(), SPAN_COUNT_MAX);
        assert_eq!(index.bounds(0..3_000).next(), Some((0..10, i64::MAX)));
        assert!(index.bounds(10..3_000).all(|(range, bound)| bound as u64 == range.end - 1 && range.count() <= 2));
        index.resize(&[BasePartRef { next_offset: 3_000, size: SPAN_SIZE_MIN, ..Default::default() }]);
        append(&mut index, 3_000..4_500);
        assert_eq!(index.bounds(3_000..4_500).count(), 1_500);
    }
}
