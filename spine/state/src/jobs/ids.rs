//! The job ids that a partition remembers.

use std::collections::{HashMap, VecDeque};

use arqon_proto::limits;

/// Index of jobs by producer-assigned id.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Ids {
    pub first: HashMap<[u8; 16], u64>,
    /// Time of the batch, and id.
    pub in_order: VecDeque<(u64, [u8; 16])>,
    /// 0 for the default.
    pub count_max: u32,
    /// Ids from before this time may have been forgotten under a lower limit.
    pub complete_from_ms: u64,
}

impl Ids {
    /// Returns the job that already has this id, or else registers the id for `offset`.
    pub(super) fn register(&mut self, id: [u8; 16], offset: u64, time_ms: u64) -> Option<u64> {
        if let Some(first) = self.first.get(&id) {
            return Some(*first);
        }
        self.first.insert(id, offset);
        self.in_order.push_back((time_ms, id));
        None
    }

    /// Counts the ids of the jobs from `offset` on as registered at `time_ms`.
    pub(super) fn renew(&mut self, offset: u64, time_ms: u64) {
        let recent = self.in_order.iter_mut().rev().take_while(|(_, id)| self.first.get(id) >= Some(&offset));
        recent.for_each(|(created_ms, _)| *created_ms = time_ms.max(*created_ms));
    }

    pub(super) fn set_limit(&mut self, count_max: u32) {
        self.complete_from_ms = self.known_from_ms();
        self.count_max = count_max;
    }

    fn known_from_ms(&self) -> u64 {
        let oldest = self.in_order.front().filter(|_| self.in_order.len() >= self.limit());
        oldest.map_or(0, |(created_ms, _)| *created_ms).max(self.complete_from_ms)
    }

    fn limit(&self) -> usize {
        (self.count_max as usize).max(limits::JOB_ID_COUNT_MAX)
    }

    /// Returns whether it has forgotten an id before its time.
    pub(super) fn expire(&mut self, time_ms: u64) -> bool {
        let mut is_early = false;
        while let Some(&(created_ms, id)) = self.in_order.front() {
            if time_ms < created_ms + limits::JOB_ID_EXPIRY_MS {
                if self.in_order.len() <= self.limit() {
                    break;
                }
                is_early = true;
            }
            self.in_order.pop_front();
            self.first.remove(&id);
        }
        is_early
    }

    /// How far back all ids are known.
    pub(super) fn window_ms(&self, time_ms: u64) -> u64 {
        let from_ms = Some(self.known_from_ms()).filter(|from_ms| *from_ms > 0);
        from_ms.map_or(u64::MAX, |from_ms| time_ms.saturating_sub(from_ms)).min(limits::JOB_ID_EXPIRY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_beyond_the_limit_are_forgotten_early_and_shorten_the_window() {
        let limit = limits::JOB_ID_COUNT_MAX as u64;
        let mut ids = Ids { count_max: limit as u32 + 1, ..Ids::default() };
        let mut add = |number: u64| {
            let known = ids.register(u128::from(number).to_le_bytes(), number, number + 1);
            (known, ids.expire(number + 1), ids.window_ms(number + 1))
        };
        assert!((0..limit).all(|number| add(number) == (None, false, limits::JOB_ID_EXPIRY_MS)));
        assert_eq!(add(limit), (None, false, limit));
        assert_eq!(add(0).0, Some(0));
        assert_eq!(add(limit + 1), (None, true, limit));
        assert_eq!(add(0).0, None);
        ids.set_limit(2 * limit as u32);
        assert!(ids.window_ms(limit + 2) <= limit, "a higher limit brings no id back");
    }
}
