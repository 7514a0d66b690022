//! Decides which events descend from a set of results, given all events in the order of their timestamps.
//!
//! Timestamps come from different nodes, so an event may be seen up to [`CLOCK_SKEW_MS`] before its cause. Other events
//! are remembered only for that long.

use std::collections::{BTreeSet, HashMap, VecDeque};

use crate::CLOCK_SKEW_MS;

/// An event position whose topic is an index into the searched topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EventRef {
    pub topic: u32,
    pub partition: u32,
    pub offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// Each event that was found, with the matching result that it descends from.
    origins: HashMap<EventRef, EventRef>,
    /// Pairs of a cause that has not been found and its effect.
    recent: BTreeSet<(EventRef, EventRef)>,
    /// The same pairs with the time of the effect, oldest first.
    by_time: VecDeque<(u64, (EventRef, EventRef))>,
}

impl Lineage {
    /// The matching result that `event` is or descends from.
    pub(super) fn origin_of(&self, event: EventRef) -> Option<EventRef> {
        self.origins.get(&event).copied()
    }

    /// Remembers an event whose cause has not been found so far.
    pub(super) fn remember(&mut self, cause: EventRef, effect: EventRef, time_ms: u64) {
        let is_old = |(seen_ms, _): &mut (u64, _)| *seen_ms < time_ms.saturating_sub(CLOCK_SKEW_MS);
        while let Some((_, pair)) = self.by_time.pop_front_if(is_old) {
            self.recent.remove(&pair);
        }
        self.recent.insert((cause, effect));
        self.by_time.push_back((time_ms, (cause, effect)));
    }

    /// Adds an event that descends from `origin`. Returns its descendants that were seen before it, causes first.
    pub(super) fn add(&mut self, event: EventRef, origin: EventRef) -> Vec<EventRef> {
        self.origins.insert(event, origin);
        let mut causes = vec![event];
        let mut earlier = Vec::new();
        while let Some(cause) = causes.pop() {
            let pairs = self.recent.range((cause, EventRef { topic: 0, partition: 0, offset: 0 })..);
            for (_, effect) in pairs.take_while(|(other, _)| *other == cause) {
                if !self.origins.contains_key(effect) {
                    self.origins.insert(*effect, origin);
                    earlier.push(*effect);
                    causes.push(*effect);
                }
            }
        }
        earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(topic: u32, offset: u64) -> EventRef {
        EventRef { topic, partition: 0, offset }
    }

    #[test]
    fn effects_from_nodes_with_slow_clocks_are_found_with_their_cause() {
        let result = at(0, 7);
        let job = at(1, 3);
        let job_result = at(2, 0);
        let mut lineage = Lineage::default();
        lineage.remember(job, job_result, 1_000);
        lineage.remember(result, job, 2_000);
        lineage.remember(at(0, 8), at(1, 4), 1_000 + CLOCK_SKEW_MS);
        assert_eq!(lineage.add(result, result), [job, job_result]);
        assert_eq!((lineage.origin_of(job_result), lineage.origin_of(at(1, 4))), (Some(result), None));
    }

    #[test]
    fn unrelated_events_are_forgotten_after_the_clock_skew() {
        let mut lineage = Lineage::default();
        for second in 0..1_000 {
            lineage.remember(at(0, second), at(1, second), second * 1_000);
        }
        let kept = (CLOCK_SKEW_MS / 1_000 + 1) as usize;
        assert_eq!((lineage.recent.len(), lineage.by_time.len()), (kept, kept));
    }
}
