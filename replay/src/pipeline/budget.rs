//! Shares the capped calls of steps among the open cases.
//!
//! A case is of use only if its old version can run too, so a case reserves calls for all of its runs. Only a case that
//! holds nothing waits for calls that others may return, so cases never wait for each other in a circle.

use std::collections::BTreeMap;

use antidote::Mutex;
use tokio::sync::watch;

use super::Plan;
use crate::steps::StepUses;

/// The calls that are left.
pub(super) struct Budget(watch::Sender<State>);

#[derive(Default)]
struct State {
    left: BTreeMap<String, u32>,
    /// The cases whose purse is in use.
    holder_count: usize,
}

impl Budget {
    pub(super) fn new(plan: &Plan) -> Self {
        let left = plan.call_caps().map(|(name, cap)| (name.to_owned(), cap)).collect();
        let budget = Self(watch::Sender::new(State { left, holder_count: 0 }));
        budget.spend(plan.earlier_calls.iter().map(|(name, count)| (name.as_str(), *count)));
        budget
    }

    /// Subtracts the calls of the cases that an earlier driver has finished.
    pub(super) fn resume(&self, finished: &StepUses) {
        self.spend(finished.call_counts());
    }

    fn spend<'a>(&self, counts: impl Iterator<Item = (&'a str, u64)>) {
        self.0.send_modify(|state| {
            for (name, count) in counts {
                if let Some(left) = state.left.get_mut(name) {
                    *left = left.saturating_sub(count.try_into().unwrap_or(u32::MAX));
                }
            }
        });
    }

    pub(super) fn purse(&self) -> Purse<'_> {
        Purse { budget: self, held: Mutex::default() }
    }
}

/// The calls that one case has reserved. Dropping it returns the rest.
pub(super) struct Purse<'a> {
    budget: &'a Budget,
    held: Mutex<BTreeMap<String, u32>>,
}

impl Purse<'_> {
    /// Takes up to `count` calls for a run, and reserves as many for each of `later_run_count` more.
    pub(super) async fn take(&self, name: &str, count: u32, later_run_count: u32) -> u32 {
        let mut changes = self.budget.0.subscribe();
        let mut taken = 0;
        let mut try_take = |State { left, holder_count }: &mut State| {
            let mut held = self.held.lock();
            let reserved = if later_run_count == 0 { held.get(name).copied().unwrap_or(0) } else { 0 };
            let wanted = count.saturating_mul(1 + later_run_count).saturating_sub(reserved);
            let left = left.entry(name.to_owned()).or_default();
            if held.is_empty() && *left < wanted && *holder_count > 0 {
                return false;
            }
            *holder_count += usize::from(held.is_empty());
            let moved = wanted.min(*left);
            *left -= moved;
            let own = held.entry(name.to_owned()).or_default();
            taken = count.min(*own + moved);
            *own = *own + moved - taken;
            true
        };
        while !self.budget.0.send_if_modified(&mut try_take) {
            // The sender outlives its purses.
            _ = changes.changed().await;
        }
        taken
    }

    /// Returns calls that a run has taken and not made.
    pub(super) fn put_back(&self, name: &str, count: u32) {
        if let Some(own) = self.held.lock().get_mut(name) {
            *own += count;
        }
    }
}

impl Drop for Purse<'_> {
    fn drop(&mut self) {
        let held = std::mem::take(self.held.get_mut());
        if !held.is_empty() {
            self.budget.0.send_modify(|state| {
                state.holder_count -= 1;
                held.into_iter().for_each(|(name, count)| *state.left.entry(name).or_default() += count);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_case_waits_for_reserved_calls_and_gets_those_that_were_not_made() {
        let budget = Budget(watch::Sender::new(State { left: [("ask".to_owned(), 5)].into(), holder_count: 0 }));
        let first = budget.purse();
        let second = budget.purse();
        assert_eq!(first.take("ask", 2, 1).now_or_never(), Some(2));
        let mut waiting = Box::pin(second.take("ask", 3, 1));
        assert_eq!((&mut waiting).now_or_never(), None);
        assert_eq!(first.take("ask", 2, 0).now_or_never(), Some(2));
        first.put_back("ask", 1);
        drop(first);
        assert_eq!(waiting.now_or_never(), Some(2));
        assert_eq!(second.take("ask", 1, 0).now_or_never(), Some(0));
    }
}
