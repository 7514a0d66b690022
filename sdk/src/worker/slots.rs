//! A worker's job slots: a concurrency limit that can be changed while it runs.

use std::sync::Arc;

use antidote::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

/// A handle to a worker's job slots. Clones share the slots.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Slots(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    free: Arc<Semaphore>,
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    /// Existing slots: free, reserved by a request, or held by a job.
    present: usize,
    /// The target count. `present` exceeds it while the surplus slots are in use.
    wanted: usize,
    /// The count that the worker was created with.
    parallelism: usize,
    may_prefetch: bool,
    is_closed: bool,
}

impl Slots {
    pub(crate) fn new(count: usize) -> Self {
        let counts = Mutex::new(Counts {
            present: count,
            wanted: count,
            parallelism: count,
            may_prefetch: true,
            is_closed: false,
        });
        Self(Arc::new(Shared { free: Arc::new(Semaphore::new(count)), counts }))
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.counts.lock()
    }

    /// The free slots. Each job holds one permit.
    pub(crate) fn free(&self) -> &Arc<Semaphore> {
        &self.0.free
    }

    /// Sets the concurrency limit. A worker above the new limit takes no jobs until it is back under it. On a
    /// queue with limits or fairness, the limit never exceeds the worker's parallelism.
    pub fn set(&self, count: usize) {
        let mut counts = self.counts();
        if counts.is_closed {
            return;
        }
        counts.wanted = count.clamp(1, if counts.may_prefetch { limits::PARALLELISM_MAX } else { counts.parallelism });
        let added = counts.wanted.saturating_sub(counts.present);
        counts.present += added;
        self.0.free.add_permits(added);
    }

    /// Sets whether there may be more slots than the worker's parallelism.
    pub(crate) fn allow_prefetch(&self, may_prefetch: bool) {
        let mut counts = self.counts();
        counts.may_prefetch = may_prefetch;
        if !may_prefetch {
            counts.wanted = counts.wanted.min(counts.parallelism);
        }
    }

    /// The current number of slots. Exceeds the last [set](Self::set) value while surplus slots are in use.
    #[must_use]
    pub fn count(&self) -> usize {
        self.counts().present
    }

    pub(crate) fn wanted(&self) -> usize {
        self.counts().wanted
    }

    /// Removes surplus slots that are free or in `taken`.
    pub(crate) fn shed(&self, taken: &mut OwnedSemaphorePermit) {
        let mut counts = self.counts();
        if counts.is_closed {
            return;
        }
        counts.present -= self.0.free.forget_permits(counts.present - counts.wanted);
        let excess = (counts.present - counts.wanted).min(taken.num_permits());
        if let Some(excess) = taken.split(excess) {
            counts.present -= excess.num_permits();
            excess.forget();
        }
    }

    /// Freezes the number of slots and returns it.
    pub(crate) fn close(&self) -> usize {
        let mut counts = self.counts();
        counts.is_closed = true;
        counts.present
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_stay_within_the_parallelism_without_prefetch() {
        let slots = Slots::new(2);
        slots.set(8);
        slots.allow_prefetch(false);
        assert_eq!(slots.wanted(), 2);
        slots.set(8);
        assert_eq!(slots.wanted(), 2);
    }

    #[test]
    fn surplus_slots_are_removed_once_free() {
        let slots = Slots::new(2);
        slots.set(8);
        let free = slots.free().clone();
        let [held, mut taken] = [3, 4].map(|count| free.clone().try_acquire_many_owned(count).unwrap());
        slots.set(2);
        slots.shed(&mut taken);
        assert_eq!((slots.count(), taken.num_permits(), free.available_permits()), (3, 0, 0));
        drop(held);
        let mut taken = free.clone().try_acquire_many_owned(3).unwrap();
        slots.shed(&mut taken);
        assert_eq!((slots.count(), taken.num_permits()), (2, 2));
    }
}
