//! Jobs of a queue that come one after the other by their key.
//!
//! ```text
//!   key 7:   3 handed out <- 9 held <- 12 held        9 may go when 3 is done
//!   key 8:   5 free  <- 11 held                       the one before it is done: 5 is next
//! ```

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque, hash_map::Entry};

use arqon_proto::wire::OrderedJob;

/// The jobs that are handed out or were passed over, by key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Order {
    keys: BTreeMap<u64, u64>,
    lines: HashMap<u64, Line>,
    /// Passed over, and never handed out.
    held: BTreeSet<u64>,
    /// Of these: those whose turn it is.
    free: BTreeSet<u64>,
}

/// The jobs of one key; there is at least one.
#[derive(Clone, Debug, Default, PartialEq)]
struct Line {
    /// In their order.
    offsets: VecDeque<u64>,
    /// How many of them are handed out.
    out_count: u32,
    /// The one whose turn it is.
    free: Option<u64>,
}

impl Line {
    /// Its first is among the `free` ones while none of it is handed out.
    fn open(&mut self, free: &mut BTreeSet<u64>) {
        let first = self.offsets.front().copied().filter(|_| self.out_count == 0);
        if self.free != first {
            self.free.iter().for_each(|before| _ = free.remove(before));
            free.extend(first);
            self.free = first;
        }
    }

    fn insert(&mut self, offset: u64) {
        if self.offsets.back().is_none_or(|last| *last < offset) {
            return self.offsets.push_back(offset);
        }
        let at = self.offsets.partition_point(|other| *other < offset);
        self.offsets.insert(at, offset);
    }

    fn remove(&mut self, offset: u64) {
        if self.offsets.front() == Some(&offset) {
            self.offsets.pop_front();
        } else if let Ok(at) = self.offsets.binary_search(&offset) {
            self.offsets.remove(at);
        }
    }
}

impl Order {
    /// Whether a job of this key has to wait.
    pub(crate) fn is_busy(&self, key: u64) -> bool {
        self.lines.contains_key(&key)
    }

    pub(crate) fn is_held(&self, offset: u64) -> bool {
        self.held.contains(&offset)
    }

    pub(crate) fn held(&self) -> &BTreeSet<u64> {
        &self.held
    }

    /// Held jobs whose turn it is.
    pub(crate) fn free(&self) -> impl Iterator<Item = u64> {
        self.free.iter().copied()
    }

    /// Held jobs whose turn it is once those of `first..end` are done, which are handed out.
    pub(crate) fn behind(&self, first: u64, end: u64) -> impl Iterator<Item = u64> {
        self.keys.range(first..end).filter_map(|(offset, key)| {
            let line = self.lines.get(key).filter(|line| line.out_count == 1)?;
            line.offsets.iter().copied().find(|other| other != offset)
        })
    }

    /// The job is passed over.
    pub(super) fn hold(&mut self, job: OrderedJob) {
        if self.keys.insert(job.offset, job.order).is_none() {
            self.held.insert(job.offset);
            let line = self.lines.entry(job.order).or_default();
            line.insert(job.offset);
            line.open(&mut self.free);
        }
    }

    /// The job is handed out for the first time.
    pub(super) fn begin(&mut self, job: OrderedJob) {
        if self.keys.insert(job.offset, job.order).is_some() {
            self.release(job.offset);
            return;
        }
        let line = self.lines.entry(job.order).or_default();
        line.insert(job.offset);
        line.out_count += 1;
        line.open(&mut self.free);
    }

    /// A held job is handed out; `false` when it is none.
    pub(super) fn release(&mut self, offset: u64) -> bool {
        if !self.held.remove(&offset) {
            return false;
        }
        if let Some(key) = self.keys.get(&offset).copied() {
            let line = self.lines.entry(key).or_default();
            line.out_count += 1;
            line.open(&mut self.free);
        }
        true
    }

    /// The jobs are done, or nobody gets them any more.
    pub(super) fn end(&mut self, first: u64, end: u64) {
        for (offset, key) in self.keys.extract_if(first..end, |_, _| true) {
            let was_held = self.held.remove(&offset);
            let Entry::Occupied(mut entry) = self.lines.entry(key) else { continue };
            let line = entry.get_mut();
            line.remove(offset);
            line.out_count -= u32::from(!was_held);
            line.open(&mut self.free);
            if line.offsets.is_empty() {
                entry.remove();
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn encode(&self) -> Vec<OrderedJob> {
        self.keys.iter().map(|(offset, order)| OrderedJob { offset: *offset, order: *order }).collect()
    }

    /// Those of `jobs` that `is_out` are handed out; the others are held.
    pub(super) fn decode(jobs: Vec<OrderedJob>, is_out: impl Fn(u64) -> bool) -> Self {
        let mut order = Self::default();
        let (out, held): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| is_out(job.offset));
        out.into_iter().for_each(|job| order.begin(job));
        held.into_iter().for_each(|job| order.hold(job));
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(offset: u64, order: u64) -> OrderedJob {
        OrderedJob { offset, order }
    }

    #[test]
    fn the_next_of_a_key_is_free_when_the_one_before_is_done() {
        let mut order = Order::default();
        order.begin(job(3, 7));
        order.begin(job(5, 8));
        assert!(order.is_busy(7) && !order.is_busy(9));
        [job(9, 7), job(12, 7), job(11, 8)].into_iter().for_each(|job| order.hold(job));
        assert_eq!(order.free().count(), 0);
        assert_eq!(order.behind(0, 6).collect::<Vec<_>>(), [9, 11]);
        order.end(3, 4);
        assert_eq!(order.free().collect::<Vec<_>>(), [9]);
        let restored = Order::decode(order.encode(), |offset| offset == 5);
        assert_eq!(restored, order);
        assert!(order.release(9) && !order.release(9));
        assert_eq!(order.free().count(), 0);
        // The last one of a key is withdrawn while another is worked on.
        order.end(12, 13);
        order.end(0, 100);
        assert_eq!(order, Order::default());
    }
}
