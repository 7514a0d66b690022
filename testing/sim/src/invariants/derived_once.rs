//! A circuit derives exactly one event from each matching event, and none from the others.

use std::collections::BTreeMap;

use crate::{
    invariants::Observations,
    workload::{
        append::LOG_TOPIC,
        circuit::{DERIVED, derives},
    },
};

pub fn check(observations: &Observations) -> Vec<String> {
    let of = |topic: &'static str| {
        observations.finals.iter().filter(move |(topic_partition, _)| topic_partition.topic == topic)
    };
    // The run had no circuit, or its output was unreadable, which another rule reports.
    if of(DERIVED).next().is_none() {
        return Vec::new();
    }
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for value in of(DERIVED).flat_map(|(_, records)| records.iter().filter_map(|(_, value)| *value)) {
        *counts.entry(value).or_default() += 1;
    }
    let mut violations = Vec::new();
    for (topic_partition, records) in of(LOG_TOPIC) {
        for (offset, value) in records.iter().filter_map(|(offset, value)| Some((*offset, (*value)?))) {
            let wanted = usize::from(derives(offset));
            let count = counts.remove(&value).unwrap_or(0);
            if count != wanted {
                violations.push(format!(
                    "{}/{}@{offset}: {count} events were derived from value {value}, expected {wanted}",
                    topic_partition.topic, topic_partition.partition
                ));
            }
        }
    }
    // An unreadable partition of the log may hold the source.
    if of(LOG_TOPIC).count() == of(DERIVED).count() {
        violations.extend(counts.keys().map(|value| format!("value {value} was derived, but is not in the log")));
    }
    violations
}
