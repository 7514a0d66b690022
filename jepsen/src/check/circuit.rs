//! Circuits: the derived topic must match a model of the circuit applied to the source topic.
//!
//! | anomaly | meaning |
//! |---|---|
//! | `not-derived` | a source event that matches the circuit has no output |
//! | `derived-twice` | it has two outputs |
//! | `derived-wrongly` | an output belongs to an event that does not match, or does not exist |
//! | `derived-order` | the outputs of one partition are in a different order than their source events |
//!
//! Other checkers report outputs that are lost after being read, and replicas that differ.

use std::collections::{BTreeMap, HashMap};

use super::{Anomaly, Key, order::Order};
use crate::history::{History, KeyHistory};

/// Name suffix of topics that hold a circuit's output.
const DERIVED: &str = ".derived";

/// Whether the workload's circuit matches the event at this offset.
pub(crate) fn derives(offset: u64) -> bool {
    !offset.is_multiple_of(3)
}

/// The source topic of a derived key.
pub(super) fn source_of(key: &str) -> Option<&str> {
    key.rsplit_once('/')?.0.strip_suffix(DERIVED)
}

/// The position of a source event, and the key and offset of each of its outputs.
#[derive(Default)]
struct Derived<'a> {
    partition: &'a str,
    offset: u64,
    outputs: Vec<(&'a str, u64)>,
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let mut by_source = BTreeMap::<&str, Vec<(&str, &KeyHistory)>>::new();
    for (name, key) in &history.keys {
        if let Some(source) = source_of(name) {
            by_source.entry(source).or_default().push((name, key));
        }
    }
    by_source.into_iter().flat_map(|(source, derived)| compare(history, source, &derived)).collect()
}

fn compare(history: &History, source: &str, derived: &[(&str, &KeyHistory)]) -> Vec<Anomaly> {
    let is_source = |name: &str| name.rsplit_once('/').is_some_and(|(topic, _)| topic == source);
    let mut events = HashMap::<u64, Derived<'_>>::new();
    let mut exempt = Vec::new();
    for (name, key) in history.keys.iter().filter(|(name, _)| is_source(name)) {
        let order = Order::of(key);
        for (offset, value) in &order.entries {
            events.insert(*value, Derived { partition: name, offset: *offset, outputs: Vec::new() });
        }
        let key = Key::new(name, key, history, &order);
        exempt.extend(order.entries.iter().filter(|(offset, _)| key.is_exempt(*offset)).map(|(_, value)| *value));
    }
    let mut found = Vec::new();
    for (name, key) in derived {
        // The newest event of each source partition that has an output so far.
        let mut last = HashMap::<&str, u64>::new();
        for (offset, value) in &Order::of(key).entries {
            let Some(event) = events.get_mut(value).filter(|event| derives(event.offset)) else {
                let detail = format!("value {value} at offset {offset} of {name} has no matching source event");
                found.push(Anomaly::new("derived-wrongly", name, detail).at(*value, *offset));
                continue;
            };
            event.outputs.push((name, *offset));
            if let Some(before) = last.insert(event.partition, event.offset).filter(|before| *before > event.offset) {
                let partition = event.partition;
                let made_of = event.offset;
                let detail = format!(
                    "offset {offset} of {name} is derived from offset {made_of} of {partition}, but an earlier \
                     output is derived from offset {before}"
                );
                found.push(Anomaly::new("derived-order", name, detail).at(*value, *offset));
            }
        }
    }
    for (value, event) in events.iter().filter(|(value, event)| derives(event.offset) && !exempt.contains(value)) {
        let Derived { partition, offset, outputs } = event;
        let (kind, detail) = match outputs.as_slice() {
            [_] => continue,
            [] => ("not-derived", format!("offset {offset} of {partition} has no output in {source}{DERIVED}")),
            [one, other, ..] => {
                let detail = format!(
                    "offset {offset} of {partition} has outputs at offset {} of {} and offset {} of {}",
                    one.1, one.0, other.1, other.0
                );
                ("derived-twice", detail)
            }
        };
        found.push(Anomaly::new(kind, partition, detail).at(*value, *offset));
    }
    found.sort_by(|one, other| (&one.key, one.offset).cmp(&(&other.key, other.offset)));
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    fn key(values: &[(u64, u64)]) -> KeyHistory {
        KeyHistory { reads: vec![fixtures::drain(1, values)], ..KeyHistory::default() }
    }

    /// Values 10 to 14 at offsets 0 to 4; those at 1, 2 and 4 have outputs.
    fn kinds(derived: &[(u64, u64)]) -> Vec<&'static str> {
        let mut history = History { nodes: vec![1], ..History::default() };
        history.keys.insert("t/0".into(), key(&[(0, 10), (1, 11), (2, 12), (3, 13), (4, 14)]));
        history.keys.insert("t.derived/0".into(), key(derived));
        history.keys.insert("t.derived/1".into(), key(&[(0, 14)]));
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn deviations_from_the_model_are_detected() {
        assert_eq!(kinds(&[(0, 11), (1, 12)]), [""; 0]);
        assert_eq!(kinds(&[(0, 12)]), ["not-derived"]);
        assert_eq!(kinds(&[(0, 11), (1, 12), (2, 14)]), ["derived-twice"]);
        assert_eq!(kinds(&[(0, 11), (1, 12), (2, 13)]), ["derived-wrongly"]);
        assert_eq!(kinds(&[(0, 11), (1, 12), (2, 99)]), ["derived-wrongly"]);
        assert_eq!(kinds(&[(0, 12), (1, 11)]), ["derived-order"]);
    }
}
