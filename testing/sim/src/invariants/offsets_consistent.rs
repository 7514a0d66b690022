//! Every read of an offset returns the same value, and offsets have no gaps.

use std::collections::BTreeMap;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut values: BTreeMap<(&TopicPartition, u64), u64> = BTreeMap::new();
    let mut next: BTreeMap<(u64, &TopicPartition), u64> = BTreeMap::new();
    for event in &observations.history {
        let offset = match event.fact {
            Fact::Acked(offset) => offset,
            Fact::Read(offset) => {
                let expected = next.insert((event.client, &event.topic_partition), offset + 1);
                if expected.is_some_and(|expected| expected != offset) {
                    violations.push(format!(
                        "{}/{}: reader {} got offset {offset} after {expected:?}",
                        event.topic_partition.topic, event.topic_partition.partition, event.client
                    ));
                }
                offset
            }
            _ => continue,
        };
        let before = values.insert((&event.topic_partition, offset), event.value);
        if before.is_some_and(|before| before != event.value) {
            violations.push(format!(
                "{}/{}@{offset}: the value changed from {before:?} to {}",
                event.topic_partition.topic, event.topic_partition.partition, event.value
            ));
        }
    }
    let all = observations.finals.iter().map(|(topic_partition, records)| (topic_partition, 0, records));
    let all = all.chain(
        observations.replicas.iter().map(|((topic_partition, node), records)| (topic_partition, *node, records)),
    );
    for (topic_partition, node, records) in all {
        for pair in records.windows(2).filter(|pair| pair[1].0 != pair[0].0 + 1) {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!("{topic}/{partition} on node {node}: offset {} follows {}", pair[1].0, pair[0].0));
        }
    }
    violations
}
