//! inconsistent-offsets: two replicas, two polls, or a poll and an acknowledgement have different values at one offset.

use super::{Anomaly, Key};

/// Number of anomalies whose detail names the source of each value.
const DETAILED_COUNT_MAX: usize = 20;

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let disputed = key.order.entries.chunk_by(|one, other| one.0 == other.0).filter(|entries| entries.len() > 1);
    let to_anomaly = |(index, entries): (usize, &[(u64, u64)])| {
        let offset = entries[0].0;
        // Finding the sources scans all reads, so do it only for the first few.
        let named = |value: &u64| match index {
            0..DETAILED_COUNT_MAX => format!("{value} ({})", source_of_value(key, offset, *value)),
            _ => value.to_string(),
        };
        let sources = entries.iter().map(|(_, value)| named(value)).collect::<Vec<_>>().join(", ");
        let detail = format!("offset {offset} of {} holds {sources}", key.name);
        Anomaly::new("inconsistent-offsets", key.name, detail).at(entries[1].1, offset)
    };
    disputed.enumerate().map(to_anomaly).collect()
}

/// Describes the source that has `value` at `offset`.
fn source_of_value(key: &Key<'_>, offset: u64, value: u64) -> String {
    let read = key.reads.iter().find(|read| read.values.iter().any(|known| known == (offset, Some(value))));
    match read {
        Some(read) => match read.node {
            Some(node) => format!("read on node {node}"),
            None => format!("read by process {}", read.process),
        },
        None => "acknowledged".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn disagreeing_replicas_are_named() {
        let mut history = fixtures::good();
        history.reads.pop();
        history.reads.push(fixtures::drain(2, &[(0, 11), (1, 19)]));
        let found = fixtures::run(check, &history);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].offset), ("inconsistent-offsets", Some(1)));
        assert!(found[0].detail.contains("19 (read on node 2)"), "{}", found[0].detail);
    }

    #[test]
    fn two_acknowledgements_of_one_offset_are_inconsistent() {
        let mut history = fixtures::good();
        history.appends.push(fixtures::acked(23, 1, 50, 60));
        assert_eq!(fixtures::run(check, &history).len(), 1);
    }
}
