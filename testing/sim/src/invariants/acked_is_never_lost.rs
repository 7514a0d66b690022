//! An acknowledged or read value is still at its offset after the run. If the partition is unreadable, the value is on
//! a quorum of disks.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{Event, Fact},
    invariants::{Observations, REPLICA_COUNT, Records},
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let on_disks = OnDisks::new(observations);
    for event in &observations.history {
        let (what, offset) = match event.fact {
            Fact::Acked(offset) => ("acknowledged", offset),
            Fact::Read(offset) => ("read", offset),
            _ => continue,
        };
        // A trim removes whole batches. Records below the trim offset that survive must still be correct.
        let is_cut_off = |records: &Records| records.first().is_none_or(|(first, _)| offset < *first);
        let may_be_gone = observations.finals.get(&event.topic_partition).is_none_or(is_cut_off);
        if may_be_gone
            && observations
                .trims
                .get(&event.topic_partition)
                .is_some_and(|trim_history| offset < trim_history.requested_before)
        {
            continue;
        }
        let lost = match observations.finals.get(&event.topic_partition) {
            Some(records) => {
                let at = records.binary_search_by_key(&offset, |(offset, _)| *offset);
                let found = at.ok().map(|at| records[at].1);
                (found != Some(Some(event.value))).then(|| format!("the final read found {found:?}"))
            }
            None => on_disks.loss_reason(event, offset),
        };
        if let Some(lost) = lost {
            let topic_partition = &event.topic_partition;
            violations.push(format!(
                "{}/{}: value {} was {what} at offset {offset} by client {} at {} ms; {lost}",
                topic_partition.topic,
                topic_partition.partition,
                event.value,
                event.client,
                event.at_ns / 1_000_000
            ));
        }
    }
    violations
}

/// The values on disk, across all groups. The mapping of partitions to groups is not visible here, but a value occurs
/// in only one topic, except that results repeat their jobs.
struct OnDisks {
    /// The nodes that store each (offset, value).
    nodes: BTreeMap<(u64, u64), BTreeSet<u64>>,
    /// Copies required of an acknowledged value: a quorum, minus the disks corrupted on purpose.
    needed: usize,
}

impl OnDisks {
    fn new(observations: &Observations) -> Self {
        let mut nodes: BTreeMap<_, BTreeSet<u64>> = BTreeMap::new();
        for log in observations.logs.values().flatten() {
            for record in &log.values {
                nodes.entry(*record).or_default().insert(log.node);
            }
        }
        let majority = observations.node_count.min(REPLICA_COUNT) / 2 + 1;
        Self { nodes, needed: majority.saturating_sub(observations.corrupted.len()).max(1) }
    }

    fn loss_reason(&self, event: &Event, offset: u64) -> Option<String> {
        let count = self.nodes.get(&(offset, event.value)).map_or(0, BTreeSet::len);
        let text = || format!("the partition is unreadable and only {count} disks have it, expected {}", self.needed);
        (count < self.needed).then(text)
    }
}
