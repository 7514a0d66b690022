//! Deadline maps, by key and by offset range.

use std::collections::{BTreeMap, BTreeSet};

use arqon_spine_core::state::Ranges;
use tokio::time::Instant;

/// One deadline per key. Setting a key again replaces its deadline.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    at: BTreeMap<K, Instant>,
    in_order: BTreeSet<(Instant, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self { at: BTreeMap::new(), in_order: BTreeSet::new() }
    }
}

impl<K: Ord + Copy> Deadlines<K> {
    pub(crate) fn set(&mut self, key: K, at: Instant) {
        self.remove(key);
        self.at.insert(key, at);
        self.in_order.insert((at, key));
    }

    pub(crate) fn remove(&mut self, key: K) {
        if let Some(at) = self.at.remove(&key) {
            self.in_order.remove(&(at, key));
        }
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.at.contains_key(&key)
    }

    pub(crate) fn get(&self, key: K) -> Option<Instant> {
        self.at.get(&key).copied()
    }

    /// When the first key falls due.
    pub(crate) fn first(&self) -> Option<Instant> {
        self.in_order.first().map(|(at, _)| *at)
    }

    /// Keys that are due at `now`, earliest first.
    pub(crate) fn due(&self, now: Instant) -> impl Iterator<Item = K> + '_ {
        self.in_order.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// Takes the first key that is due at `now`.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<K> {
        let key = self.due(now).next()?;
        self.remove(key);
        Some(key)
    }
}

/// One deadline per offset. Adjacent offsets with the same deadline are stored compactly.
#[derive(Debug, Default)]
pub(crate) struct RangeDeadlines {
    at: Ranges<Instant>,
    /// Each time with the blocks that have it.
    in_order: BTreeSet<(Instant, u64)>,
}

impl RangeDeadlines {
    /// Sets the deadline of `first..end`, replacing any earlier setting.
    pub(crate) fn set(&mut self, first: u64, end: u64, at: Instant) {
        self.remove(first, end);
        self.at.insert_and(first, end, &at, |block| _ = self.in_order.insert((at, block)));
    }

    pub(crate) fn remove(&mut self, first: u64, end: u64) {
        self.at.remove_and(first, end, |part, at, is_last| {
            if is_last {
                self.in_order.remove(&(*at, part.block));
            }
        });
    }

    /// When the first offset falls due.
    pub(crate) fn first(&self) -> Option<Instant> {
        self.in_order.first().map(|(at, _)| *at)
    }

    /// Ranges that are due at `now`, earliest first: first offset, offset after the last.
    pub(crate) fn due(&self, now: Instant) -> impl Iterator<Item = (u64, u64)> + '_ {
        let due = self.in_order.iter().take_while(move |(at, _)| *at <= now);
        due.flat_map(|(at, block)| self.at.with_value(*block, at))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn keys_fall_due_in_order_and_a_moved_one_at_its_new_time() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut deadlines = Deadlines::default();
        for (key, ms) in [(1u64, 30), (2, 10), (3, 20)] {
            deadlines.set(key, at(ms));
        }
        deadlines.set(2, at(40));
        deadlines.remove(3);
        assert_eq!(deadlines.first(), Some(at(30)));
        assert_eq!(deadlines.due(at(29)).count(), 0);
        assert_eq!(deadlines.due(at(40)).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(deadlines.pop_due(at(40)), Some(1));
        assert_eq!(deadlines.pop_due(at(39)), None);
        assert_eq!(deadlines.pop_due(at(40)), Some(2));
        assert_eq!(deadlines.first(), None);
    }

    #[test]
    fn parts_of_a_range_may_be_moved_and_taken_out() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut deadlines = RangeDeadlines::default();
        deadlines.set(10, 20, at(30));
        deadlines.set(20, 22, at(10));
        deadlines.set(12, 14, at(40));
        deadlines.remove(18, 21);
        deadlines.set(5, 5, at(1));
        assert_eq!(deadlines.first(), Some(at(10)));
        assert_eq!(deadlines.due(at(39)).collect::<Vec<_>>(), [(21, 22), (10, 12), (14, 18)]);
        deadlines.remove(0, 16);
        assert_eq!(deadlines.due(at(40)).collect::<Vec<_>>(), [(21, 22), (16, 18)]);
        deadlines.remove(0, 30);
        assert_eq!((deadlines.first(), deadlines.in_order.len()), (None, 0));
    }
}
