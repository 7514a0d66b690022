//! A producer's acknowledged values are stored in send order.

use std::collections::BTreeMap;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut acked: BTreeMap<(u64, &TopicPartition), BTreeMap<u64, u64>> = BTreeMap::new();
    for event in &observations.history {
        if let Fact::Acked(offset) = event.fact {
            acked.entry((event.client, &event.topic_partition)).or_default().insert(event.value, offset);
        }
    }
    let mut violations = Vec::new();
    for ((client, topic_partition), offsets) in acked {
        let pairs = offsets.iter().zip(offsets.iter().skip(1));
        for ((first, at), (second, then)) in pairs.filter(|((_, at), (_, then))| then <= at) {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!(
                "{topic}/{partition}: client {client} sent {first} before {second}, but they are stored \
                 at {at} and {then}"
            ));
        }
    }
    violations
}
