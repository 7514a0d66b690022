//! phantom-read: a read returned a value that was never written, or a payload that the workload cannot decode.

use std::collections::HashSet;

use super::{Anomaly, Key, circuit};

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    // Clients do not write circuit outputs; the circuit checker covers those.
    let is_derived = circuit::source_of(key.name).is_some();
    let written: HashSet<u64> = key.appends.iter().map(|append| append.value).collect();
    let mut reported = HashSet::new();
    let mut found = Vec::new();
    for read in key.reads {
        for (offset, value) in read.values.iter() {
            if value.is_some_and(|value| is_derived || written.contains(&value)) || !reported.insert((offset, value)) {
                continue;
            }
            let by = match read.node {
                Some(node) => format!("process {} on node {node}", read.process),
                None => format!("process {}", read.process),
            };
            let detail = match value {
                Some(value) => {
                    format!("{by} read value {value} of {} at offset {offset}, which was never written", key.name)
                }
                None => format!("{by} read a corrupt payload from {} at offset {offset}", key.name),
            };
            let anomaly = Anomaly::new("phantom-read", key.name, detail);
            found.push(Anomaly { value, offset: Some(offset), ..anomaly });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn unwritten_values_and_corrupt_payloads_are_detected() {
        let mut history = fixtures::good();
        history.reads[0].values = [(0, Some(99))].into_iter().collect();
        history.reads[1].values = [(1, None)].into_iter().collect();
        let found = fixtures::run(check, &history);
        assert_eq!(found.iter().map(|anomaly| anomaly.value).collect::<Vec<_>>(), [Some(99), None]);
        assert!(found.iter().all(|anomaly| anomaly.kind == "phantom-read"));
    }
}
