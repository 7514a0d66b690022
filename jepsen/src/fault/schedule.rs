//! Chooses the next fault.
//!
//! | `--faults` | choice |
//! |---|---|
//! | `ci` | each kind once in random order, then as for a list |
//! | a list | a weighted random kind; half of the time one that is not yet proven |
//! | `mix` | the same, from a subset of all kinds that changes every 20 s |
//!
//! A fault that must run alone would rarely find the cluster idle in a mix. So once chosen, it waits for the active
//! faults to end if they will within seconds, and no other fault starts meanwhile.

use std::time::Duration;

use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use tokio::time::Instant;

use super::{Fault, FaultSet, nemesis::Nemesis};
use crate::report;

/// Probability of preferring a fault that is not yet proven.
const UNPROVEN_CHANCE: f64 = 0.5;
/// How long a mix uses one subset of the faults.
const SUBSET_TIME: Duration = Duration::from_secs(20);
/// Maximum size of a subset.
const SUBSET_SIZE_MAX: usize = 6;
/// An exclusive fault waits only for faults that end within this time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Faults that must be injected once before any is repeated, in reverse order.
#[derive(Debug)]
pub(super) struct Pending(Vec<Fault>);

impl Pending {
    /// The faults of `choice` in random order; empty unless `requires_each` is set.
    pub(super) fn of(choice: &FaultSet, random: &mut StdRng) -> Self {
        let mut kinds = if choice.requires_each { choice.faults.clone() } else { Vec::new() };
        kinds.shuffle(random);
        Self(kinds)
    }

    /// Number of faults left.
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Removes and returns the next fault.
    pub(super) fn pop(&mut self) -> Option<Fault> {
        self.0.pop()
    }

    /// Records an attempt. Unless it `was_injected`, the fault moves to the back of the queue.
    pub(super) fn tried(&mut self, fault: Fault, was_injected: bool) {
        let Some(at) = self.0.iter().position(|first| *first == fault) else { return };
        let fault = self.0.remove(at);
        if !was_injected {
            self.0.insert(0, fault);
        }
    }
}

impl Nemesis<'_> {
    /// The next fault, or `None` if none can start alongside the active ones.
    pub(super) fn draw(&mut self) -> Option<Fault> {
        let fault = self.waiting.take().or_else(|| self.choose())?;
        if !fault.is_exclusive() || self.active.is_empty() {
            return Some(fault);
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        self.waiting = self.active.iter().all(|active| active.until <= deadline).then_some(fault);
        None
    }

    fn choose(&mut self) -> Option<Fault> {
        if self.first.count() > 0 {
            return self.first.0.iter().rfind(|fault| self.fits(**fault)).copied();
        }
        if self.plan.choice.width > 1 && Instant::now() >= self.part.1 {
            self.rotate_subset();
        }
        let pool = if self.plan.choice.width > 1 { &self.part.0 } else { &self.plan.choice.faults };
        let fitting: Vec<Fault> = pool.iter().copied().filter(|fault| self.fits(*fault)).collect();
        self.one_of(&fitting)
    }

    /// Whether the fault is compatible with the active ones, or can wait for them.
    fn fits(&self, fault: Fault) -> bool {
        let has = |predicate: fn(Fault) -> bool| self.active.iter().any(|active| predicate(active.fault));
        let exists = self.active.iter().any(|active| active.fault == fault);
        let is_second = fault.is_network() && has(Fault::is_network) || fault.is_clock() && has(Fault::is_clock);
        let busy_count: usize = self.active.iter().map(|active| active.nodes.len()).sum();
        let finds_node = fault.is_network() || fault.is_exclusive() || busy_count < self.cluster.nodes().len();
        // Its second restart waits for the nodes to be ready, and no other fault is healed meanwhile.
        let is_booting = has(|active| active == Fault::ClockBoot);
        !exists && !is_second && finds_node && !is_booting
    }

    /// Switches to a new subset of the faults.
    fn rotate_subset(&mut self) {
        let mut left = self.plan.choice.faults.clone();
        let count = self.random.random_range(2..=left.len().clamp(2, SUBSET_SIZE_MAX));
        let mut part = Vec::new();
        while part.len() < count
            && let Some(fault) = self.one_of(&left)
        {
            left.retain(|other| *other != fault);
            part.push(fault);
        }
        let names = part.iter().map(|fault| fault.name()).collect::<Vec<_>>().join(", ");
        report::progress(self.plan.quiet, &format!("  active fault set: {names}"));
        self.part = (part, Instant::now() + SUBSET_TIME);
    }

    /// Picks one of `kinds`, half of the time preferring one that is not yet proven.
    fn one_of(&mut self, kinds: &[Fault]) -> Option<Fault> {
        let is_unproven = |fault: &Fault| self.proven.get(fault).is_none_or(|count| *count == 0);
        let unproven: Vec<Fault> = kinds.iter().copied().filter(is_unproven).collect();
        let prefers_unproven = self.random.random_bool(UNPROVEN_CHANCE) && !unproven.is_empty();
        by_weight(if prefers_unproven { &unproven } else { kinds }, &mut self.random)
    }
}

/// Picks one of `kinds` by weight; `None` if it is empty.
fn by_weight(kinds: &[Fault], random: &mut StdRng) -> Option<Fault> {
    // All weights are positive, so this fails only for an empty list.
    kinds.choose_weighted(random, |fault| fault.weight()).ok().copied()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn ci_injects_each_fault_once_and_retries_failed_attempts() {
        let choice = FaultSet::parse("ci").unwrap();
        let mut orders = Vec::new();
        for seed in 0..5 {
            let mut first = Pending::of(&choice, &mut StdRng::seed_from_u64(seed));
            let mut made = Vec::new();
            let mut has_failed = false;
            while let Some(fault) = first.0.last().copied() {
                // Simulate a first `pause-leader` attempt that finds no leader.
                let is_failure = fault == Fault::PauseLeader && !has_failed;
                has_failed |= is_failure;
                first.tried(fault, !is_failure);
                made.extend((!is_failure).then_some(fault));
            }
            assert_eq!(made.last(), Some(&Fault::PauseLeader));
            orders.push(made.clone());
            made.sort_unstable();
            assert_eq!(made, choice.faults);
        }
        orders.dedup();
        assert!(orders.len() > 1, "the order depends on the seed");
        assert_eq!(Pending::of(&FaultSet::parse("mix").unwrap(), &mut StdRng::seed_from_u64(1)).count(), 0);
    }

    #[test]
    fn every_fault_is_chosen_and_slow_ones_less_often() {
        let mix = FaultSet::parse("mix").unwrap().faults;
        let mut random = StdRng::seed_from_u64(3);
        let drawn: Vec<Fault> = (0..4_000).filter_map(|_| by_weight(&mix, &mut random)).collect();
        let count = |fault: Fault| drawn.iter().filter(|drawn| **drawn == fault).count();
        assert!(mix.iter().all(|fault| count(*fault) > 20), "{mix:?}");
        assert!(count(Fault::Kill) > count(Fault::Membership));
        assert_eq!(by_weight(&[], &mut random), None);
    }
}
