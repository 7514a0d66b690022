//! Every record that is stored or read was sent by a producer, byte for byte.

use std::collections::BTreeSet;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
    workload::{
        append::LOG_TOPIC,
        circuit::DERIVED,
        queue::{JOBS, RESULTS},
    },
};

/// Upper bound on the partitions of any topic.
const PARTITION_COUNT_MAX: u32 = 8;

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut sent: BTreeSet<(&TopicPartition, u64)> = BTreeSet::new();
    for event in &observations.history {
        let topic = &event.topic_partition.topic;
        let partition = event.topic_partition.partition;
        match &event.fact {
            Fact::Sent => drop(sent.insert((&event.topic_partition, event.value))),
            Fact::ReadGarbage(offset) => {
                violations.push(format!("{topic}/{partition}@{offset}: no producer sent these bytes"))
            }
            Fact::ReaderFailed(reason) => violations.push(format!("{topic}/{partition}: a reader failed: {reason}")),
            _ => {}
        }
    }
    for (topic_partition, records) in &observations.finals {
        // A result repeats its job's value. A derived event repeats a value from any partition of the log.
        let topic = match &*topic_partition.topic {
            RESULTS => JOBS,
            DERIVED => LOG_TOPIC,
            other => other,
        };
        let source = |partition| TopicPartition { topic: topic.to_owned(), partition };
        let partitions = if topic_partition.topic == DERIVED {
            0..PARTITION_COUNT_MAX
        } else {
            topic_partition.partition..topic_partition.partition + 1
        };
        let sources: Vec<TopicPartition> = partitions.map(source).collect();
        for (offset, value) in records {
            if value.is_none_or(|value| !sources.iter().any(|source| sent.contains(&(source, value)))) {
                let topic = &topic_partition.topic;
                let partition = topic_partition.partition;
                violations.push(format!("{topic}/{partition}@{offset}: {value:?} was never sent there"));
            }
        }
    }
    violations
}
