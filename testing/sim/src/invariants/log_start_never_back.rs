//! The log start offset never decreases.

use crate::invariants::Observations;

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    for (topic_partition, trim_history) in &observations.trims {
        for pair in trim_history.starts.windows(2).filter(|pair| pair[1] < pair[0]) {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!("{topic}/{partition}: the log start moved back from {} to {}", pair[0], pair[1]));
        }
    }
    violations
}
