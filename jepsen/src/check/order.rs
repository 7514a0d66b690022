//! The order of a key's values, built from all reads and acknowledged appends, with offset gaps removed.
//!
//! Uses sorted lists at 24 bytes per entry, because histories have millions of entries.

use crate::history::KeyHistory;

/// Maps offsets to values.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// Sorted, distinct pairs of offset and value. An offset has several values only if replicas or responses disagree.
    pub(super) entries: Vec<(u64, u64)>,
    /// The occupied offsets, sorted. An offset's index in this list is its rank.
    offsets: Vec<u64>,
}

impl Order {
    pub(super) fn of(history: &KeyHistory) -> Self {
        let acked = |append: &crate::history::Append| append.acked().map(|(offset, _)| (offset, append.value));
        let mut entries: Vec<(u64, u64)> = history.appends.iter().filter_map(acked).collect();
        entries.sort_unstable();
        entries.dedup();
        // Nearly every value read was also acknowledged. Collect the others and merge them in.
        let mut more = Vec::new();
        for read in &history.reads {
            let mut hint = 0;
            for (offset, value) in read.values.iter() {
                let Some(value) = value else { continue };
                match find(&entries, hint, &(offset, value)) {
                    Some(index) => hint = index + 1,
                    None => more.push((offset, value)),
                }
                // Merge periodically, so that values read many times are stored once.
                if more.len() > entries.len().max(1 << 16) {
                    merge(&mut entries, &mut more);
                    hint = 0;
                }
            }
        }
        merge(&mut entries, &mut more);
        let mut offsets: Vec<u64> = entries.iter().map(|(offset, _)| *offset).collect();
        offsets.dedup();
        Self { entries, offsets }
    }

    /// The zero-based position of an offset with gaps removed. `hint` is the likely result.
    pub(super) fn rank(&self, offset: u64, hint: usize) -> Option<usize> {
        find(&self.offsets, hint, &offset)
    }

    /// The rank of the first offset at or after `offset`.
    pub(super) fn rank_from(&self, offset: u64) -> usize {
        self.offsets.partition_point(|known| *known < offset)
    }

    /// The offset of a rank.
    pub(super) fn offset(&self, rank: usize) -> Option<u64> {
        self.offsets.get(rank).copied()
    }

    /// Values with their offsets, sorted.
    pub(super) fn value_offsets(&self) -> Vec<(u64, u64)> {
        let mut value_offsets: Vec<_> = self.entries.iter().map(|(offset, value)| (*value, *offset)).collect();
        value_offsets.sort_unstable();
        value_offsets
    }
}

/// The index of `wanted` in a sorted list. Tries `hint` first.
fn find<T: Ord>(list: &[T], hint: usize, wanted: &T) -> Option<usize> {
    if list.get(hint) == Some(wanted) {
        return Some(hint);
    }
    list.binary_search(wanted).ok()
}

fn merge(entries: &mut Vec<(u64, u64)>, more: &mut Vec<(u64, u64)>) {
    if more.is_empty() {
        return;
    }
    more.sort_unstable();
    more.dedup();
    entries.append(more);
    // Two sorted runs: the stable sort merges them.
    entries.sort();
    entries.dedup();
    more.shrink_to(1 << 16);
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn reads_and_acknowledgements_merge_into_one_order() {
        let history = KeyHistory {
            appends: vec![fixtures::acked(11, 0, 0, 1), fixtures::acked(13, 7, 0, 1)],
            reads: vec![fixtures::poll(1, &[(0, 11), (3, 12)]), fixtures::poll(1, &[(3, 12), (7, 13), (7, 14)])],
            ..KeyHistory::default()
        };
        let order = Order::of(&history);
        assert_eq!(order.entries, [(0, 11), (3, 12), (7, 13), (7, 14)]);
        assert_eq!((order.rank(7, 0), order.rank(7, 2), order.rank(5, 0)), (Some(2), Some(2), None));
        assert_eq!((order.rank_from(1), order.rank_from(8), order.offset(1)), (1, 3, Some(3)));
    }
}
