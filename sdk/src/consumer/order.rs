//! Preserves per-key order for a consumer when partitions are added to its topic.
//!
//! Adding partitions can move a key to another partition. Each partition reports a mark: the offset from which its
//! records were written with a given partition count (a layout). No client writes with an older count after the mark:
//!
//! ```text
//!   partition 0   [ key in 0, count 1 ] 40 [ count 2 ...             records after a mark are delivered only
//!   partition 1                          0 [ key in 1, count 2 ...   after all records before the other marks
//! ```
//!
//! A partition that has to wait stops fetching, which bounds memory use.

use std::collections::BTreeMap;

use arqon_proto::wire::Layout;

use super::position::Cursor;

/// A consumer's progress in each partition that it reads.
#[derive(Debug)]
pub(crate) struct ReadOrder {
    partitions: BTreeMap<u32, PartitionState>,
    /// Whether partitions that are added will be read too.
    grows: bool,
    /// The topic's initial partition count; no key has moved among those partitions. 0 if it was not stored.
    first_count: u32,
}

#[derive(Debug, Default)]
struct PartitionState {
    /// The next event to deliver.
    next: Cursor,
    /// Whether the partition's reader has finished.
    has_ended: bool,
    /// `None` until the first response; empty if the partition's log has recorded none.
    layouts: Option<Vec<Layout>>,
    /// The highest partition count whose mark delivery has passed.
    passed: u32,
}

/// Why an event cannot be delivered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocker {
    /// This partition has not yet reported its mark for the new count.
    UnknownMark { partition: u32, next: Cursor },
    /// This partition has not been read up to its mark yet.
    Unread { partition: u32 },
}

impl PartitionState {
    /// The partition count with which the record at `offset` was written; `None` if it is not known.
    fn count_at(&self, offset: u64) -> Option<u32> {
        let layouts = self.layouts.iter().flatten();
        layouts.take_while(|layout| layout.offset <= offset).last().map(|layout| layout.partition_count)
    }

    /// The offset of the first record written with `count` or more partitions.
    fn mark(&self, count: u32) -> Option<u64> {
        self.layouts.iter().flatten().find(|layout| layout.partition_count >= count).map(|layout| layout.offset)
    }
}

impl ReadOrder {
    pub(crate) fn new(grows: bool, first_count: u32) -> Self {
        Self { partitions: BTreeMap::new(), grows, first_count }
    }

    /// Starts tracking a partition at `next`.
    pub(crate) fn begin(&mut self, partition: u32, next: Cursor) {
        self.partitions.insert(partition, PartitionState { next, ..Default::default() });
    }

    /// Records the layouts that a server reported for a partition. Returns whether anything changed.
    pub(crate) fn learn(&mut self, partition: u32, layouts: &[Layout]) -> bool {
        let Some(state) = self.partitions.get_mut(&partition) else { return false };
        // Responses may arrive out of order, and layouts are never removed.
        let is_newer = state.layouts.as_ref().is_none_or(|known| known.len() < layouts.len());
        if is_newer {
            state.layouts = Some(layouts.to_vec());
        }
        is_newer
    }

    /// Records delivery up to `next`. Returns whether another reader may be waiting for that.
    pub(crate) fn advance(&mut self, partition: u32, next: u64) -> bool {
        let Some(state) = self.partitions.get_mut(&partition) else { return false };
        let before = std::mem::replace(&mut state.next.offset, next);
        state.layouts.iter().flatten().any(|layout| (before + 1..=next).contains(&layout.offset))
    }

    /// Records that a partition's reader has finished.
    pub(crate) fn end(&mut self, partition: u32) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.has_ended = true;
        }
    }

    /// Records that the events of `partition` from `offset` on are unblocked and about to be delivered.
    pub(crate) fn pass(&mut self, partition: u32, offset: u64) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.passed = state.passed.max(state.count_at(offset).unwrap_or_default());
        }
    }

    /// The highest partition count that any partition has reported.
    pub(crate) fn partition_count(&self) -> u32 {
        self.counts().max().unwrap_or_default()
    }

    /// The first offset after `offset` at which events may have to wait.
    pub(crate) fn mark_after(&self, partition: u32, offset: u64) -> Option<u64> {
        let layouts = self.partitions.get(&partition)?.layouts.iter().flatten();
        layouts.map(|layout| layout.offset).find(|mark| *mark > offset)
    }

    fn counts(&self) -> impl Iterator<Item = u32> {
        self.partitions.values().flat_map(|state| state.layouts.iter().flatten()).map(|layout| layout.partition_count)
    }

    /// What blocks delivery of `partition` from `offset` on, if anything.
    pub(crate) fn blocker(&self, partition: u32, offset: u64) -> Option<Blocker> {
        let state = self.partitions.get(&partition)?;
        let count = state.count_at(offset).filter(|count| *count > state.passed.max(self.first_count))?;
        // The lowest partition is the oldest, so its layouts show whether the topic ever had fewer partitions.
        let (first, lowest) = self.partitions.first_key_value()?;
        if lowest.layouts.is_none() && !lowest.has_ended {
            return Some(Blocker::UnknownMark { partition: *first, next: lowest.next });
        }
        // A key may have moved here from any partition of the previous layout. No key moved within the first layout.
        let previous = self.counts().filter(|known| *known < count).max()?;
        (0..previous).filter(|other| *other != partition).find_map(|partition| {
            let Some(other) = self.partitions.get(&partition) else {
                return self.grows.then_some(Blocker::Unread { partition });
            };
            match other.mark(count) {
                _ if other.has_ended => None,
                None => Some(Blocker::UnknownMark { partition, next: other.next }),
                Some(mark) => (other.next.offset < mark).then_some(Blocker::Unread { partition }),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> Cursor {
        Cursor { offset, recoveries: 0 }
    }

    fn layouts(reported: &[(u32, u64)]) -> Vec<Layout> {
        reported.iter().map(|&(partition_count, offset)| Layout { partition_count, offset }).collect()
    }

    fn order(reported: &[&[(u32, u64)]]) -> ReadOrder {
        let mut order = ReadOrder::new(true, 0);
        for (partition, reported) in (0..).zip(reported) {
            order.begin(partition, at(0));
            order.learn(partition, &layouts(reported));
        }
        order
    }

    #[test]
    fn unavailable_partition_does_not_block_a_topic_that_never_grew() {
        let mut order = ReadOrder::new(true, 3);
        (0..3).for_each(|partition| order.begin(partition, at(0)));
        order.learn(2, &layouts(&[(3, 0)]));
        assert_eq!(order.blocker(2, 0), None);
    }

    #[test]
    fn events_after_a_mark_wait_until_all_partitions_reach_theirs() {
        let mut order = order(&[&[(2, 0), (3, 40)], &[(2, 0)], &[(3, 0)]]);
        assert_eq!(order.blocker(0, 39), None);
        assert_eq!(order.blocker(1, 500), None);
        assert_eq!(order.blocker(2, 0), Some(Blocker::Unread { partition: 0 }));
        assert!(!order.advance(0, 39));
        assert!(order.advance(0, 40), "other partitions are unblocked");
        assert_eq!(order.blocker(2, 0), Some(Blocker::UnknownMark { partition: 1, next: at(0) }));
        assert_eq!(order.blocker(0, 40), Some(Blocker::UnknownMark { partition: 1, next: at(0) }));
        assert!(order.learn(1, &layouts(&[(2, 0), (3, 7)])));
        assert!(!order.learn(1, &layouts(&[(2, 0)])), "a stale response is ignored");
        assert_eq!(order.blocker(2, 0), Some(Blocker::Unread { partition: 1 }));
        order.advance(1, 7);
        assert_eq!((order.blocker(2, 0), order.blocker(0, 40), order.blocker(1, 7)), (None, None, None));
        assert_eq!(order.partition_count(), 3);
    }

    #[test]
    fn finished_partition_does_not_block_others() {
        let mut order = order(&[&[(1, 0), (2, 40)], &[(2, 0)]]);
        assert!(order.blocker(1, 0).is_some());
        order.end(0);
        assert_eq!(order.blocker(1, 0), None);
    }

    /// A topic grows from 1 partition to 2 and then to 5, and the consumer knows only the first.
    #[test]
    fn undiscovered_partitions_block_only_if_they_will_be_read() {
        let mut order = order(&[&[(1, 0), (2, 10), (5, 20)]]);
        assert_eq!(order.blocker(0, 10), None);
        assert_eq!(order.blocker(0, 20), Some(Blocker::Unread { partition: 1 }));
        order.grows = false;
        assert_eq!(order.blocker(0, 20), None);
    }

    #[test]
    fn nothing_blocks_without_a_reported_layout_change() {
        let grown_before_reporting = order(&[&[(2, 50)], &[(2, 70)]]);
        let silent = order(&[&[], &[]]);
        for offset in [0, 50, 60, 70, 80] {
            for partition in [0, 1] {
                assert_eq!(grown_before_reporting.blocker(partition, offset), None);
                assert_eq!(silent.blocker(partition, offset), None);
            }
        }
        let mut unknown = order(&[&[(2, 0)], &[(2, 0)]]);
        unknown.begin(0, at(9));
        assert_eq!(unknown.blocker(1, 3), Some(Blocker::UnknownMark { partition: 0, next: at(9) }));
    }

    /// Two partitions never wait for each other, whichever layouts they report.
    #[test]
    fn partitions_never_deadlock() {
        // Partitions 0 and 1 each missed a count. Partitions 2 to 5 were added with the counts 4 and 6.
        let reported: [&[(u32, u64)]; 6] =
            [&[(2, 0), (6, 20)], &[(4, 10), (6, 30)], &[(4, 0), (6, 5)], &[(4, 0), (6, 5)], &[(6, 0)], &[(6, 0)]];
        let mut order = order(&reported);
        let mut next = [0; 6];
        while next.iter().any(|next| *next < 40) {
            let free: Vec<usize> =
                (0..6).filter(|at| next[*at] < 40 && order.blocker(*at as u32, next[*at]).is_none()).collect();
            assert!(!free.is_empty(), "stuck at {next:?}");
            for partition in free {
                order.pass(partition as u32, next[partition]);
                next[partition] += 1;
                order.advance(partition as u32, next[partition]);
            }
        }
    }
}
