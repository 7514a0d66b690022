//! A consumer group reads every event of the log, despite membership changes.

use crate::{invariants::Observations, workload::append::LOG_TOPIC};

pub fn check(observations: &Observations) -> Vec<String> {
    let Some(seen) = &observations.seen_by_group else { return Vec::new() };
    let log = observations.finals.iter().filter(|(topic_partition, _)| topic_partition.topic == LOG_TOPIC);
    let values = log.flat_map(|(topic_partition, records)| {
        records.iter().map(move |(offset, value)| (topic_partition, offset, value))
    });
    let left_out = values.filter(|(.., value)| value.is_some_and(|value| !seen.contains(&value)));
    left_out
        .map(|(topic_partition, offset, value)| {
            format!(
                "{}/{}@{offset}: no member of the group has read {value:?}",
                topic_partition.topic, topic_partition.partition
            )
        })
        .collect()
}
