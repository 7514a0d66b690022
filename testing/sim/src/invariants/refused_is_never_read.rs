//! A value that was definitely rejected is never read, during or after the run, from any replica.

use std::collections::BTreeMap;

use crate::{
    history::{Fact, TopicPartition},
    invariants::Observations,
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut rejected: BTreeMap<(&TopicPartition, u64), &str> = BTreeMap::new();
    for event in &observations.history {
        if let Fact::Rejected(reason) = &event.fact {
            rejected.insert((&event.topic_partition, event.value), reason);
        }
    }
    if rejected.is_empty() {
        return Vec::new();
    }
    let observed = observations.history.iter().filter_map(|event| match event.fact {
        Fact::Read(offset) => Some((&event.topic_partition, event.value, offset, format!("client {}", event.client))),
        _ => None,
    });
    let leaders = observations
        .finals
        .iter()
        .map(|(topic_partition, records)| (topic_partition, "the final read".to_owned(), records));
    let replicas = observations.replicas.iter();
    let replicas = replicas
        .map(|((topic_partition, node), records)| (topic_partition, format!("the final read of node {node}"), records));
    let finals = leaders.chain(replicas).flat_map(|(topic_partition, who, records)| {
        let values = records.iter().filter_map(|(offset, value)| Some((*offset, (*value)?)));
        values.map(move |(offset, value)| (topic_partition, value, offset, who.clone()))
    });
    let mut violations = Vec::new();
    for (topic_partition, value, offset, who) in observed.chain(finals) {
        if let Some(reason) = rejected.get(&(topic_partition, value)) {
            let topic = &topic_partition.topic;
            let partition = topic_partition.partition;
            violations.push(format!(
                "{topic}/{partition}@{offset}: {who} got value {value}, which was rejected with {reason:?}"
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::{event, topic_partition, violations};
    use super::*;

    const NAME: &str = "refused-is-never-read";

    #[test]
    fn detects_a_read_of_a_rejected_value() {
        let rejected = || Fact::Rejected("NotLeader: elsewhere".to_owned());
        let sent = |observations: &mut Observations| {
            observations.history.push(event(4, 9, Fact::Sent));
            observations.history.push(event(4, 9, rejected()));
        };
        assert!(violations(sent).is_empty(), "the value was never read");
        let read = |observations: &mut Observations| {
            sent(observations);
            observations.history.push(event(2, 9, Fact::Read(3)));
            observations.finals.entry(topic_partition()).or_default().push((3, Some(9)));
            observations.replicas.values_mut().for_each(|records| records.push((3, Some(9))));
        };
        assert_eq!(violations(read), [NAME]);
    }

    #[test]
    fn detects_a_rejected_value_on_one_replica() {
        let names = violations(|observations| {
            observations.history.push(event(4, 9, Fact::Sent));
            observations.history.push(event(4, 9, Fact::Rejected("Overloaded: busy".to_owned())));
            observations.replicas.entry((topic_partition(), 2)).or_default().push((3, Some(9)));
        });
        assert!(names.contains(&NAME), "{names:?}");
    }
}
