//! Every acknowledged or completed job has a result after the run, no job has two, and every result has a job.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
    workload::queue::{JOBS, RESULTS},
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    let results = observations.finals.iter().filter(|(topic_partition, _)| topic_partition.topic == RESULTS);
    for value in results.flat_map(|(_, records)| records.iter().filter_map(|(_, value)| *value)) {
        *counts.entry(value).or_default() += 1;
    }
    for (value, count) in counts.iter().filter(|(_, count)| **count > 1) {
        violations.push(format!("job {value} has {count} results"));
    }
    for (topic_partition, results) in observations.finals.iter().filter(|(it, _)| it.topic == RESULTS) {
        let jobs = TopicPartition { topic: JOBS.to_owned(), partition: topic_partition.partition };
        let Some(jobs) = observations.finals.get(&jobs) else { continue };
        let jobs: BTreeSet<u64> = jobs.iter().filter_map(|(_, value)| *value).collect();
        let orphans = results.iter().filter_map(|(_, value)| *value).filter(|value| !jobs.contains(value));
        violations.extend(orphans.map(|value| format!("job {value} has a result, but is not in its topic")));
    }
    let is_checked = |topic_partition: &TopicPartition| {
        // Unreadable results do not count as missing. Another rule reports them.
        observations
            .finals
            .contains_key(&TopicPartition { topic: RESULTS.to_owned(), partition: topic_partition.partition })
    };
    for event in observations
        .history
        .iter()
        .filter(|event| event.topic_partition.topic == JOBS && is_checked(&event.topic_partition))
    {
        let what = match event.fact {
            Fact::Acked(_) => "acknowledged",
            Fact::Completed(_) => "completed",
            _ => continue,
        };
        if !counts.contains_key(&event.value) {
            violations.push(format!("job {} was {what} and has no result", event.value));
        }
    }
    violations
}
