//! A group's replicas have identical committed entries and return identical records, and each partition has its full
//! number of replicas.

use std::collections::BTreeMap;

use crate::invariants::{Entry, Observations, REPLICA_COUNT, Records};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    for (group, logs) in &observations.logs {
        let mut entries: BTreeMap<u64, (Entry, u64)> = BTreeMap::new();
        for log in logs {
            if let Some(reason) = log.failed.as_ref().filter(|_| !observations.corrupted.contains(&log.node)) {
                violations.push(format!("group {group} on node {}: its log cannot be read: {reason}", log.node));
            }
            for entry in log.entries.iter().filter(|entry| entry.1 <= log.committed) {
                let (other, node) = entries.entry(entry.1).or_insert((*entry, log.node));
                if other != entry {
                    violations.push(format!(
                        "group {group}, entry {}: {other:?} on node {node}, {entry:?} on node {}",
                        entry.1, log.node
                    ));
                }
            }
        }
    }
    for topic_partition in observations.finals.keys() {
        let count = observations.replicas.keys().filter(|(other, _)| other == topic_partition).count();
        let needed = observations.node_count.min(REPLICA_COUNT);
        if count < needed {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!("{topic}/{partition}: {count} replicas could be read, expected {needed}"));
        }
    }
    for ((topic_partition, node), records) in &observations.replicas {
        let Some(leader) = observations.finals.get(topic_partition) else { continue };
        // Replicas trim their logs at different times.
        let first = |records: &Records| records.first().map_or(0, |(offset, _)| *offset);
        let from = first(records).max(first(leader));
        let tail =
            |records: &Records| records.iter().filter(|(offset, _)| *offset >= from).copied().collect::<Records>();
        let expected = tail(leader);
        if tail(records) != expected {
            violations.push(format!(
                "{}/{}: node {node} returned {} records, which differ from the leader's {} from offset {from} on",
                topic_partition.topic,
                topic_partition.partition,
                records.len(),
                expected.len()
            ));
        }
    }
    violations
}
