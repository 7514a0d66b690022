//! Per-key ordering: jobs with the same key run one at a time, in order.
//!
//! ```text
//!   key 7:   3 leased <- 9 held <- 12 held        9 can run when 3 is done
//!   key 8:   5 free   <- 11 held                  its predecessor is done, so 5 runs next
//! ```

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    mem,
};

use arqon_proto::wire::OrderedJob;
use roaring::RoaringTreemap;

use super::ranges::Ranges;

/// Ordered jobs that were delivered or skipped, by key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Order {
    keys: Ranges<u64>,
    queues: HashMap<u64, KeyQueue>,
    /// Jobs that were skipped and never delivered.
    held: Ranges<()>,
    /// The held jobs that are ready to run.
    free: RoaringTreemap,
}

/// The jobs of one key, in their order. Most keys have a single one.
#[derive(Clone, Debug, PartialEq)]
struct KeyQueue {
    first: u64,
    others: VecDeque<u64>,
    /// How many of them were delivered and are not done.
    outstanding_count: u32,
}

impl KeyQueue {
    /// The job that is ready to run, if any.
    fn free(&self) -> Option<u64> {
        (self.outstanding_count == 0).then_some(self.first)
    }

    fn insert(&mut self, offset: u64) {
        if offset < self.first {
            self.others.push_front(mem::replace(&mut self.first, offset));
        } else if self.others.back().is_none_or(|last| *last < offset) {
            self.others.push_back(offset);
        } else {
            self.others.insert(self.others.partition_point(|other| *other < offset), offset);
        }
    }

    /// Removes a job. It must not be the key's only job.
    fn remove(&mut self, offset: u64) {
        if offset == self.first {
            self.first = self.others.pop_front().expect("a key's only job is removed with its whole queue");
        } else if let Ok(at) = self.others.binary_search(&offset) {
            self.others.remove(at);
        }
    }
}

/// Updates `free` when a key's ready job changes from `before` to `now`.
fn update_free(free: &mut RoaringTreemap, before: Option<u64>, now: Option<u64>) {
    if before == now {
        return;
    }
    if let Some(offset) = before {
        free.remove(offset);
    }
    if let Some(offset) = now {
        free.insert(offset);
    }
}

impl Order {
    /// Whether a job of this key has to wait.
    pub fn is_busy(&self, key: u64) -> bool {
        self.queues.contains_key(&key)
    }

    /// Whether later jobs of the same key wait for this one.
    pub fn is_ordered(&self, offset: u64) -> bool {
        self.keys.get(offset).is_some()
    }

    pub fn is_held(&self, offset: u64) -> bool {
        self.held.get(offset).is_some()
    }

    /// Whether the job is held and ready to run.
    pub fn is_free(&self, offset: u64) -> bool {
        self.free.contains(offset)
    }

    pub fn held(&self) -> &Ranges<()> {
        &self.held
    }

    /// Held jobs that are ready to run.
    pub fn free(&self) -> impl Iterator<Item = u64> {
        self.free.iter()
    }

    /// As [`Self::free`], without `excluded`. A set operation is much faster than a lookup for each job.
    pub fn free_except(&self, excluded: &RoaringTreemap) -> RoaringTreemap {
        &self.free - excluded
    }

    /// Held jobs that become ready once the delivered jobs in `first..end` are done.
    pub fn unblocked_by(&self, first: u64, end: u64) -> impl Iterator<Item = u64> {
        self.keys.each_within(first, end).filter_map(|(offset, key)| {
            let queue = self.queues.get(key).filter(|queue| queue.outstanding_count == 1)?;
            if queue.first == offset { queue.others.front().copied() } else { Some(queue.first) }
        })
    }

    /// Holds a job that the queue has skipped.
    pub(crate) fn hold(&mut self, OrderedJob { offset, order }: OrderedJob) {
        if self.keys.get(offset).is_some() {
            return;
        }
        self.keys.insert(offset, offset + 1, &order);
        self.held.insert(offset, offset + 1, &());
        let mut before = None;
        let queue = self.queues.entry(order).and_modify(|queue| {
            before = queue.free();
            queue.insert(offset);
        });
        let queue = queue.or_insert_with(|| KeyQueue { first: offset, others: VecDeque::new(), outstanding_count: 0 });
        update_free(&mut self.free, before, queue.free());
    }

    /// Marks a held job as delivered. Returns `false` if it was not held.
    pub(crate) fn release(&mut self, offset: u64) -> bool {
        if !self.held.remove(offset, offset + 1) {
            return false;
        }
        if let Some(queue) = self.keys.get(offset).and_then(|key| self.queues.get_mut(key)) {
            update_free(&mut self.free, queue.free(), None);
            queue.outstanding_count += 1;
        }
        true
    }

    /// Removes jobs that are done or withdrawn.
    pub(crate) fn end(&mut self, first: u64, end: u64) {
        self.keys.remove_and(first, end, |jobs, key, _| {
            for offset in jobs.offsets() {
                let was_held = self.held.remove(offset, offset + 1);
                let Entry::Occupied(mut entry) = self.queues.entry(*key) else { continue };
                if entry.get().others.is_empty() {
                    update_free(&mut self.free, entry.remove().free(), None);
                    continue;
                }
                let queue = entry.get_mut();
                let before = queue.free();
                queue.remove(offset);
                queue.outstanding_count -= u32::from(!was_held);
                update_free(&mut self.free, before, queue.free());
            }
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn encode(&self) -> Vec<OrderedJob> {
        self.keys.each().map(|(offset, order)| OrderedJob { offset, order: *order }).collect()
    }

    /// Restores the state. Jobs for which `is_outstanding` is true count as delivered; the others are held.
    pub(crate) fn decode(jobs: Vec<OrderedJob>, is_outstanding: impl Fn(u64) -> bool) -> Self {
        let mut order = Self::default();
        // No job has the largest offset.
        for job in jobs.into_iter().filter(|job| job.offset < u64::MAX) {
            order.hold(job);
            if is_outstanding(job.offset) {
                order.release(job.offset);
            }
        }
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
    fn the_next_job_of_a_key_is_free_when_its_predecessor_is_done() {
        let mut order = Order::decode(vec![job(3, 7), job(5, 8)], |_| true);
        assert!(order.is_busy(7) && !order.is_busy(9));
        [job(9, 7), job(12, 7), job(11, 8)].into_iter().for_each(|job| order.hold(job));
        assert_eq!(order.free().count(), 0);
        assert_eq!(order.unblocked_by(0, 6).collect::<Vec<_>>(), [9, 11]);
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
