//! No value is stored at two offsets, because producers are idempotent. Values that were observed before being trimmed
//! count too.

use std::collections::BTreeMap;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut seen: BTreeMap<(&TopicPartition, u64), u64> = BTreeMap::new();
    let observed = observations.history.iter().filter_map(|event| match event.fact {
        Fact::Acked(offset) | Fact::Read(offset) => Some((&event.topic_partition, event.value, offset)),
        _ => None,
    });
    let finals = observations.finals.iter().flat_map(|(topic_partition, records)| {
        records.iter().filter_map(move |(offset, value)| value.map(|value| (topic_partition, value, *offset)))
    });
    for (topic_partition, value, offset) in observed.chain(finals) {
        let before = *seen.entry((topic_partition, value)).or_insert(offset);
        if before != offset {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!("{topic}/{partition}: value {value} is stored at offsets {before} and {offset}"));
        }
    }
    violations
}
