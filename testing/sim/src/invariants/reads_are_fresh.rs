//! A linearizable read of the log's end covers every record that was observed before the read started.

use std::collections::BTreeMap;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
};

pub fn check(observations: &Observations) -> Vec<String> {
    // Observed end offsets, with the time of first observation. Both increase.
    let mut known: BTreeMap<&TopicPartition, Vec<(u64, u64)>> = BTreeMap::new();
    for event in &observations.history {
        let end = match event.fact {
            Fact::Acked(offset) | Fact::Read(offset) => offset + 1,
            Fact::Tail(_, end) => end,
            _ => continue,
        };
        let ends = known.entry(&event.topic_partition).or_default();
        if ends.last().is_none_or(|(_, last)| *last < end) {
            ends.push((event.at_ns, end));
        }
    }
    let mut violations = Vec::new();
    for event in &observations.history {
        let Fact::Tail(begun_ns, end) = event.fact else { continue };
        let Some(ends) = known.get(&event.topic_partition) else { continue };
        let before = ends.partition_point(|(at_ns, _)| *at_ns < begun_ns);
        if let Some((at_ns, expected)) = before.checked_sub(1).map(|at| ends[at]).filter(|(_, known)| *known > end) {
            violations.push(format!(
                "{}/{}: a linearizable read started at {} ms returned end offset {end}, but at {} ms the \
                 log had already reached {expected}",
                event.topic_partition.topic,
                event.topic_partition.partition,
                begun_ns / 1_000_000,
                at_ns / 1_000_000
            ));
        }
    }
    violations
}
