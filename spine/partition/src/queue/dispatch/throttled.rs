//! The jobs that were skipped because their key was at its limit, indexed by what each key waits for.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringTreemap;
use tokio::time::Instant;

use super::classes::{Class, ClassQueue};
use crate::queue::delivery::candidates::Candidate;

/// What the next job of a key waits for.
pub(super) enum Wait {
    Worker,
    Rate(Instant),
    /// The end of one of the key's leases.
    Slot,
}

#[derive(Debug, Default)]
struct Key {
    /// No set is empty. Most keys have one class.
    jobs: Vec<(Class, BTreeSet<u64>)>,
    /// Its entry in [`Throttled::timers`].
    due: Option<Instant>,
    /// Its entries in [`Throttled::ready`].
    ready: Vec<(Class, u64)>,
}

/// Keys are hashes. They enter `timers` and `ready` only at the start of a round.
#[derive(Debug, Default)]
pub(super) struct Throttled {
    by_key: BTreeMap<u64, Key>,
    offsets: RoaringTreemap,
    /// The keys that wait for their rate.
    timers: BTreeSet<(Instant, u64)>,
    /// For the keys that wait only for a worker: the first offset of each class, and the key.
    ready: ClassQueue<(u64, u64)>,
    /// The keys that the next round indexes again.
    changed: BTreeSet<u64>,
    /// The next key to check for ended jobs.
    sweep_from: u64,
    #[cfg(test)]
    pub visit_count: usize,
}

impl Throttled {
    pub(super) fn offsets(&self) -> &RoaringTreemap {
        &self.offsets
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.by_key.contains_key(&key)
    }

    pub(super) fn insert(&mut self, key: u64, class: Class, offset: u64) {
        let jobs = &mut self.by_key.entry(key).or_default().jobs;
        match jobs.iter_mut().find(|(known, _)| *known == class) {
            Some((_, offsets)) => _ = offsets.insert(offset),
            None => {
                jobs.reserve_exact(1);
                jobs.push((class, BTreeSet::from([offset])));
            }
        }
        self.offsets.insert(offset);
        self.changed.insert(key);
    }

    pub(super) fn remove(&mut self, key: u64, offset: u64) {
        self.offsets.remove(offset);
        self.unindex(key);
        let Some(entry) = self.by_key.get_mut(&key) else { return };
        entry.jobs.retain_mut(|(_, offsets)| !(offsets.remove(&offset) && offsets.is_empty()));
        if entry.jobs.is_empty() {
            self.by_key.remove(&key);
        }
        self.mark_changed(key);
    }

    /// Must be called when anything but time changes what a key waits for.
    pub(super) fn mark_changed(&mut self, key: u64) {
        if self.has_key(key) {
            self.changed.insert(key);
        }
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.changed.extend(self.by_key.keys().copied());
    }

    fn unindex(&mut self, key: u64) {
        #[cfg(test)]
        {
            self.visit_count += 1;
        }
        let Some(entry) = self.by_key.get_mut(&key) else { return };
        if let Some(due) = entry.due.take() {
            self.timers.remove(&(due, key));
        }
        for (class, offset) in std::mem::take(&mut entry.ready) {
            self.ready.remove(&class, &(offset, key));
        }
    }

    /// Starts a round: indexes the keys that have changed or are due.
    pub(super) fn refresh(&mut self, now: Instant, wait_of: impl Fn(u64) -> Wait) {
        self.changed.extend(self.timers.range(..=(now, u64::MAX)).map(|(_, key)| *key));
        while let Some(key) = self.changed.pop_first() {
            self.unindex(key);
            let Some(entry) = self.by_key.get_mut(&key) else { continue };
            match wait_of(key) {
                Wait::Worker => {
                    for (class, offsets) in &entry.jobs {
                        let Some(&first) = offsets.first() else { continue };
                        entry.ready.push((class.clone(), first));
                        self.ready.insert(class.clone(), (first, key));
                    }
                }
                Wait::Rate(due) => {
                    entry.due = Some(due);
                    self.timers.insert((due, key));
                }
                Wait::Slot => {}
            }
        }
    }

    /// No worker may ever ask for a key, so each round checks the next ones, up to one whose first jobs still wait.
    pub(super) fn sweep(&mut self, has_ended: impl Fn(u64) -> bool) {
        while let Some((&key, entry)) = self.by_key.range(self.sweep_from..).next().or(self.by_key.first_key_value()) {
            self.sweep_from = key.wrapping_add(1);
            let mut ended = Vec::new();
            for (_, offsets) in &entry.jobs {
                ended.extend(offsets.iter().copied().take_while(|offset| has_ended(*offset)));
            }
            if ended.is_empty() {
                return;
            }
            ended.into_iter().for_each(|offset| self.remove(key, offset));
        }
    }

    /// When the rate next allows a key that has to wait for it.
    pub(super) fn first_due(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// The offset and key of the oldest job in the selected classes whose key is ready, and not yet offered.
    pub(super) fn first_ready(&self, accepts: impl Fn(&Class) -> bool) -> Option<(u64, u64)> {
        self.ready.first(None, accepts)
    }

    /// The oldest jobs of a ready key in the selected classes, once per round. They stay throttled until they are
    /// removed. Jobs for which `candidate` returns `None` have ended, and are dropped.
    pub(super) fn offer(
        &mut self,
        key: u64,
        count_max: usize,
        accepts: impl Fn(&Class) -> bool,
        candidate: impl Fn(u64) -> Option<Candidate>,
    ) -> Vec<(Candidate, Class)> {
        let Some(entry) = self.by_key.get(&key).filter(|entry| !entry.ready.is_empty()) else { return Vec::new() };
        let mut offered = Vec::<(Candidate, Class)>::new();
        let mut ended = Vec::new();
        for (class, offsets) in &entry.jobs {
            let mut waiting = offsets.iter().filter_map(|&offset| {
                let job = candidate(offset);
                ended.extend(job.is_none().then_some(offset));
                job
            });
            if accepts(class) {
                offered.extend(waiting.take(count_max).map(|job| (job, class.clone())));
            } else {
                // Ended jobs must not make the key's new jobs wait.
                waiting.next();
            }
        }
        self.unindex(key);
        self.changed.insert(key);
        ended.into_iter().for_each(|offset| self.remove(key, offset));
        offered.sort_by_key(|(job, _)| job.offset);
        offered.truncate(count_max);
        offered
    }
}
