//! A least-recently-used cache with a size limit.

use std::collections::VecDeque;

use antidote::Mutex;

/// Bounds the linear search.
const ENTRY_COUNT_MAX: usize = 256;

pub(crate) struct Cache<T> {
    size_max: u64,
    /// Key, size and value, with the most recently used first.
    entries: Mutex<VecDeque<(String, u64, T)>>,
}

impl<T: Clone> Cache<T> {
    pub(crate) fn new(size_max: u64) -> Self {
        Self { size_max, entries: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<T> {
        let mut entries = self.entries.lock();
        let index = entries.iter().position(|entry| entry.0 == key)?;
        let entry = entries.remove(index)?;
        let value = entry.2.clone();
        entries.push_front(entry);
        Some(value)
    }

    pub(crate) fn insert(&self, key: String, size: u64, value: T) {
        if size > self.size_max {
            return;
        }
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.0 != key);
        entries.push_front((key, size, value));
        while entries.len() > ENTRY_COUNT_MAX || entries.iter().map(|entry| entry.1).sum::<u64>() > self.size_max {
            entries.pop_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entry_is_evicted_and_an_oversized_one_is_not_kept() {
        let cache = Cache::new(10);
        cache.insert("a".into(), 4, 1);
        cache.insert("b".into(), 4, 2);
        assert_eq!(cache.get("a"), Some(1));
        cache.insert("c".into(), 4, 3);
        cache.insert("d".into(), 11, 4);
        assert_eq!(["a", "b", "c", "d"].map(|key| cache.get(key)), [Some(1), None, Some(3), None]);
    }
}
