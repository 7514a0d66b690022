//! Caches job priority lookups for the duration of one command. A command looks up many short, nearby ranges, and
//! searching the priority bitmaps for each would cost more than the rest of the command.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;

use super::jobs::iter_from;

/// Offsets that are looked up at a time.
const PAGE_SIZE: u64 = 256;

/// Looks up job priorities by offset, caching one page of offsets.
pub(crate) struct PriorityLookup<'a> {
    by_priority: &'a BTreeMap<i32, RoaringTreemap>,
    /// The first offset of the page that was looked up last, and the priority of each job in it.
    first: Option<u64>,
    page: [i32; PAGE_SIZE as usize],
}

impl<'a> PriorityLookup<'a> {
    pub(crate) fn new(by_priority: &'a BTreeMap<i32, RoaringTreemap>) -> Self {
        Self { by_priority, first: None, page: [0; _] }
    }

    /// The first job in `from..to` with a non-zero priority, and that priority.
    pub(crate) fn first_within(&mut self, from: u64, to: u64) -> Option<(u64, i32)> {
        if self.by_priority.is_empty() || from >= to {
            return None;
        }
        let first = self.load_page(from);
        let end = to.min(first + PAGE_SIZE);
        let mut jobs = (from..end).map(|offset| (offset, self.page[(offset - first) as usize]));
        jobs.find(|(_, priority)| *priority != 0).or_else(|| {
            let by_priority = self.by_priority.iter().filter(|_| end < to);
            let next = by_priority.filter_map(|(priority, offsets)| Some((iter_from(offsets, end).next()?, *priority)));
            next.min().filter(|(offset, _)| *offset < to)
        })
    }

    /// Calls `with` for each job of `from..to` that has this priority.
    pub(crate) fn for_each_with(&self, priority: i32, from: u64, to: u64, with: impl FnMut(u64)) {
        if let Some(first) = self.first.filter(|first| *first <= from && to <= first + PAGE_SIZE) {
            (from..to).filter(|offset| self.page[(offset - first) as usize] == priority).for_each(with);
        } else if let Some(offsets) = self.by_priority.get(&priority) {
            iter_from(offsets, from).take_while(|offset| *offset < to).for_each(with);
        }
    }

    /// Loads the page that contains `offset` and returns its first offset.
    fn load_page(&mut self, offset: u64) -> u64 {
        let first = offset - offset % PAGE_SIZE;
        if self.first.replace(first) != Some(first) {
            self.page.fill(0);
            for (priority, offsets) in self.by_priority {
                for offset in iter_from(offsets, first).take_while(|offset| *offset < first + PAGE_SIZE) {
                    self.page[(offset - first) as usize] = *priority;
                }
            }
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn cached_lookups_match_the_priority_bitmaps() {
        let mut random = StdRng::seed_from_u64(1);
        let jobs: BTreeMap<u64, i32> = (0..60).map(|at| (random.random_range(0..4_000), [-1, 5][at % 2])).collect();
        let mut by_priority = BTreeMap::<i32, RoaringTreemap>::new();
        jobs.iter().for_each(|(offset, priority)| _ = by_priority.entry(*priority).or_default().insert(*offset));
        let mut lookup = PriorityLookup::new(&by_priority);
        for _ in 0..10_000 {
            let from = random.random_range(0..4_000);
            let to = from + random.random_range(0..400);
            let within = || jobs.range(from..to).map(|(offset, priority)| (*offset, *priority));
            assert_eq!(lookup.first_within(from, to), within().next());
            let mut found = Vec::new();
            lookup.for_each_with(5, from, to, |offset| found.push((offset, 5)));
            assert_eq!(found, within().filter(|(_, priority)| *priority == 5).collect::<Vec<_>>());
        }
    }
}
