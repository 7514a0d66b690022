//! duplicate: one value at two offsets.

use super::{Anomaly, Key};

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    // A job with two results is reported as `two-results`.
    if key.jobs.is_some() {
        return Vec::new();
    }
    let value_offsets = key.order.value_offsets();
    let twice = value_offsets.chunk_by(|one, other| one.0 == other.0).filter(|value_offsets| value_offsets.len() > 1);
    twice
        .map(|value_offsets| {
            let value = value_offsets[0].0;
            let offsets: Vec<u64> = value_offsets.iter().map(|(_, offset)| *offset).collect();
            let detail = format!("value {value} of {} appears at offsets {offsets:?}", key.name);
            Anomaly::new("duplicate", key.name, detail).at(value, offsets[1])
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn value_read_at_two_offsets_is_a_duplicate() {
        let mut history = fixtures::good();
        history.reads.push(fixtures::drain(1, &[(2, 11)]));
        let found = fixtures::run(check, &history);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].value, found[0].offset), ("duplicate", Some(11), Some(2)));
    }

    #[test]
    fn value_acknowledged_and_read_at_different_offsets_is_a_duplicate() {
        let mut history = fixtures::good();
        history.appends.push(fixtures::acked(23, 2, 50, 60));
        history.reads.push(fixtures::drain(1, &[(3, 23)]));
        assert_eq!(fixtures::run(check, &history)[0].value, Some(23));
    }
}
