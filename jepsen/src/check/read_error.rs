//! read-error: a read failed with an error that the injected faults do not explain. A timeout is not an anomaly, but a
//! gap, bad data or a vanished range is.
//!
//! | error | while files are corrupted | in the final read | record corrupted on all replicas |
//! |---|---|---|---|
//! | `DAMAGED` | allowed until the repair | anomaly | expected |
//! | `OFFSET_GAP`, `BAD_DATA`, `OFFSET_OUT_OF_RANGE` | anomaly | anomaly | anomaly |
//!
//! no-read-error: a record was corrupted on all replicas, but no reader got an error.

use std::ops::RangeInclusive;

use super::{Anomaly, Key};
use crate::history::{Fault, KeyHistory};

/// Error codes that a reader must never get.
const FORBIDDEN: [&str; 3] = ["OFFSET_GAP", "BAD_DATA", "OFFSET_OUT_OF_RANGE"];
/// The fault that corrupts the same record on every replica of its `keys`.
pub(super) const BAD_RECORD_ALL: &str = "bad-record-all";
/// Faults that corrupt stored data.
const DAMAGING: [&str; 6] = ["bad-sector", "bit-flip", "file-damage", "eio-read", "corrupt-read", BAD_RECORD_ALL];

/// Parses the offset range from the message of a `DAMAGED` error.
pub(crate) fn damaged_offsets(error: &str) -> Option<(u64, u64)> {
    let (_, named) = error.strip_prefix("DAMAGED")?.split_once("offsets ")?;
    let mut words = named.split_whitespace();
    let first = words.next()?.parse().ok()?;
    let last = match words.next() {
        Some("to") => words.next()?.parse().ok()?,
        _ => first,
    };
    (first <= last).then_some((first, last))
}

/// The offsets of `name` that may be missing everywhere, because they were corrupted on all replicas and reported.
pub(super) fn exempt(name: &str, key: &KeyHistory, faults: &[Fault]) -> Vec<RangeInclusive<u64>> {
    if !is_bad_everywhere(name, faults) {
        return Vec::new();
    }
    let reported = key.failed_reads.iter().filter_map(|read| damaged_offsets(&read.error));
    reported.map(|(first, last)| first..=last).collect()
}

fn is_bad_everywhere(name: &str, faults: &[Fault]) -> bool {
    faults.iter().any(|fault| fault.f == BAD_RECORD_ALL && fault.proven && fault.keys.iter().any(|key| key == name))
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let everywhere = is_bad_everywhere(key.name, key.faults);
    let damaging = key.faults.iter().any(|fault| DAMAGING.contains(&fault.f.as_str()));
    let mut found = Vec::new();
    for read in key.failed_reads {
        let code = read.error.split(':').next().unwrap_or_default();
        let forbidden = match code {
            "DAMAGED" => !everywhere && (read.last || !damaging),
            code => FORBIDDEN.contains(&code),
        };
        if forbidden {
            let on = read.node.map_or(String::new(), |node| format!(" on node {node}"));
            let detail = format!("process {} reading {}{on}: {}", read.process, key.name, read.error);
            found.push(Anomaly { node: read.node, ..Anomaly::new("read-error", key.name, detail) });
        }
    }
    if everywhere && key.exempt.is_empty() {
        let detail = format!("a record of {} is corrupted on all replicas, but no reader got an error", key.name);
        found.push(Anomaly::new("no-read-error", key.name, detail));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::{
        check::{KEY_CHECKS, order::Order},
        history::{FailedRead, History},
    };

    fn failed(error: &str, last: bool) -> FailedRead {
        FailedRead { process: 7, node: Some(2), last, offset: None, error: error.to_owned() }
    }

    fn fault(f: &str) -> Fault {
        Fault { f: f.into(), keys: vec!["t/0".into()], proven: true, ..Fault::default() }
    }

    const DAMAGED: &str = "DAMAGED: offsets 0 to 0 of t/0 do not match their checksum on this node";

    fn kinds(key: &KeyHistory, faults: Vec<Fault>) -> Vec<&'static str> {
        let order = Order::of(key);
        let history = History { nodes: vec![1, 2], faults, ..History::default() };
        let key = Key::new("t/0", key, &history, &order);
        KEY_CHECKS.iter().flat_map(|check| check(&key)).map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn gap_is_an_anomaly_but_timeout_is_not() {
        let mut history = fixtures::good();
        let failed = |error: &str| failed(error, false);
        history.failed_reads = vec![failed("TIMED_OUT: fetch"), failed("OFFSET_GAP: expected 4, found 6")];
        let found = fixtures::run(check, &history);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].node), ("read-error", Some(2)));
        assert!(found[0].detail.contains("expected 4, found 6"));
    }

    #[test]
    fn damaged_error_is_allowed_only_before_the_final_read() {
        let mut history = fixtures::good();
        history.failed_reads = vec![failed(DAMAGED, false)];
        assert_eq!(kinds(&history, vec![]), ["read-error"]);
        assert_eq!(kinds(&history, vec![fault("bit-flip")]), [""; 0]);
        history.failed_reads = vec![failed(DAMAGED, true)];
        assert_eq!(kinds(&history, vec![fault("bit-flip")]), ["read-error"]);
    }

    #[test]
    fn corruption_on_all_replicas_must_be_reported_and_is_not_a_lost_write() {
        let mut history = fixtures::good();
        for read in history.reads.iter_mut().filter(|read| read.last) {
            read.values = [(1, Some(17))].into_iter().collect();
        }
        let silent = kinds(&history, vec![fault(BAD_RECORD_ALL)]);
        assert!(silent.contains(&"lost-write") && silent.contains(&"no-read-error"), "{silent:?}");
        history.failed_reads = vec![failed(DAMAGED, true)];
        assert_eq!(kinds(&history, vec![fault(BAD_RECORD_ALL)]), [""; 0]);
        // The exemption does not cover the next record.
        history.reads.retain(|read| !read.last);
        history.reads.extend([fixtures::drain(1, &[]), fixtures::drain(2, &[])]);
        assert!(kinds(&history, vec![fault(BAD_RECORD_ALL)]).contains(&"lost-write"));
    }

    #[test]
    fn offsets_are_parsed_from_a_damaged_error() {
        assert_eq!(damaged_offsets("DAMAGED: offsets 4 to 9 of t/0 do not match"), Some((4, 9)));
        for other in ["DAMAGED: t/0", "OFFSET_GAP: offsets 4 to 9", "DAMAGED: offsets 9 to 4", "DAMAGED: offsets x"] {
            assert_eq!(damaged_offsets(other), None, "{other}");
        }
    }
}
