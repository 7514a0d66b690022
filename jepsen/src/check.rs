//! The checkers. Each anomaly has a module, and each module has a test with a bad history that it must detect.
//!
//! Definitions follow the kafka workload of jepsen-io/jepsen (`tests/kafka.clj`). A checker is a pure function of one
//! key's history. Checks that span keys are in [`queue`], [`circuit`], [`queue_rules`], [`metadata`], [`error_in_roll`],
//! [`failover`], [`memory_growth`], [`liveness`] and [`verdict`]. The anomaly names are in [`anomalies`].

mod aborted_read;
mod acked_after_failure;
mod anomalies;
mod circuit;
mod duplicate;
mod error_in_roll;
mod expired_early;
mod failover;
mod fault_target;
mod group;
mod inconsistent_offsets;
mod linear;
mod liveness;
mod log_start;
mod lost_on_node;
mod lost_write;
mod memory_growth;
mod metadata;
mod order;
mod phantom_read;
mod poll_order;
mod queue;
mod queue_rules;
mod quorum;
mod read_error;
mod send_order;
mod stalls;
mod tokens;
mod unseen;
mod verdict;
mod wing_gong;

use std::{collections::HashSet, ops::RangeInclusive};

use serde::Serialize;

use crate::history::{Append, FailedRead, Fault, History, KeyHistory, Read};
use order::Order;

pub use anomalies::ANOMALIES;
pub(crate) use circuit::derives;
pub use failover::FailoverMs;
pub(crate) use fault_target::{CRASH_POINT_FAULT, FILE_FAULTS};
pub(crate) use group::KAFKA_TOPIC;
pub use liveness::{CONVERGE_SECONDS_MAX, RESUME_SECONDS_MAX};
pub use memory_growth::MemoryMib;
pub(crate) use read_error::damaged_offsets;
pub(crate) use verdict::is_fault;
pub use verdict::{FaultCount, Verdict, check_history};

/// One violated guarantee, with the affected value, key and offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Anomaly {
    /// The anomaly name, for example `lost-write`.
    pub kind: &'static str,
    /// The partition, as `topic/partition`.
    pub key: String,
    /// The affected value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<u64>,
    /// Its offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The node whose replica shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// A one-line description.
    pub detail: String,
}

impl Anomaly {
    fn new(kind: &'static str, key: &str, detail: String) -> Self {
        assert!(ANOMALIES.iter().any(|(name, _)| *name == kind), "{kind} is not listed in anomalies.rs");
        Self { kind, key: key.to_owned(), value: None, offset: None, node: None, detail }
    }

    fn at(self, value: u64, offset: u64) -> Self {
        Self { value: Some(value), offset: Some(offset), ..self }
    }

    fn on(self, node: u64) -> Self {
        Self { node: Some(node), ..self }
    }
}

/// The input of a checker: one key and the order of its values.
struct Key<'a> {
    name: &'a str,
    appends: &'a [Append],
    reads: &'a [Read],
    failed_reads: &'a [FailedRead],
    /// The nodes that must hold it at the end.
    nodes: &'a [u64],
    faults: &'a [Fault],
    order: &'a Order,
    /// The key's full history.
    whole: &'a KeyHistory,
    /// For a results topic, the history of its jobs.
    jobs: Option<&'a KeyHistory>,
    /// The values of the final read, or of all reads if there is no final read.
    seen: HashSet<u64>,
    /// Offsets that were deliberately corrupted on all replicas and reported to readers.
    exempt: Vec<RangeInclusive<u64>>,
}

impl<'a> Key<'a> {
    fn new(name: &'a str, key: &'a KeyHistory, history: &'a History, order: &'a Order) -> Self {
        let closed = key.reads.iter().any(|read| read.last);
        let final_reads = key.reads.iter().filter(|read| read.last || !closed);
        let jobs = queue::jobs_of(name).and_then(|jobs| history.keys.get(&jobs));
        Self {
            name,
            appends: &key.appends,
            reads: &key.reads,
            failed_reads: &key.failed_reads,
            nodes: key.replicas.as_deref().unwrap_or(&history.nodes),
            faults: &history.faults,
            order,
            whole: key,
            jobs,
            seen: final_reads.flat_map(|read| read.values.iter()).filter_map(|(_, value)| value).collect(),
            exempt: read_error::exempt(name, key, &history.faults),
        }
    }

    /// The final reads from all nodes.
    fn last_reads(&self) -> impl Iterator<Item = &Read> {
        self.reads.iter().filter(|read| read.last)
    }

    /// The highest offset that any read returned.
    fn highest_read(&self) -> Option<u64> {
        self.reads.iter().filter_map(|read| read.values.iter().map(|(offset, _)| offset).max()).max()
    }

    fn is_exempt(&self, offset: u64) -> bool {
        self.exempt.iter().any(|range| range.contains(&offset))
    }
}

/// A checker for one key.
type Check = fn(&Key<'_>) -> Vec<Anomaly>;

/// The checkers that run on every key.
const KEY_CHECKS: [Check; 16] = [
    lost_write::check,
    unseen::check,
    lost_on_node::check,
    duplicate::check,
    inconsistent_offsets::check,
    aborted_read::check,
    phantom_read::check,
    poll_order::check,
    read_error::check,
    send_order::check,
    linear::check,
    wing_gong::check,
    log_start::check,
    expired_early::check,
    acked_after_failure::check,
    group::check,
];

/// Small histories for the checkers' tests.
#[cfg(test)]
mod fixtures {
    use super::{Anomaly, Check, Key, order::Order};
    use crate::history::{Append, History, KeyHistory, Outcome, Read};

    pub(super) fn acked(value: u64, offset: u64, invoked: u64, time: u64) -> Append {
        append(value, invoked, Outcome::Ok { offset, time })
    }

    /// An append by a process that does nothing else.
    pub(super) fn append(value: u64, invoked: u64, outcome: Outcome) -> Append {
        Append { process: value, producer: 1_000 + value, sequence: 0, value, invoked, outcome }
    }

    pub(super) fn poll(process: u64, values: &[(u64, u64)]) -> Read {
        let values = values.iter().map(|(offset, value)| (*offset, Some(*value))).collect();
        Read { process, invoked: 1_000, time: 1_000, values, ..Read::default() }
    }

    /// A final read up to the end of a node's replica.
    pub(super) fn drain(node: u64, values: &[(u64, u64)]) -> Read {
        Read { node: Some(node), last: true, tail: true, ..poll(900 + node, values) }
    }

    pub(super) fn run(check: Check, history: &KeyHistory) -> Vec<Anomaly> {
        let order = Order::of(history);
        let whole = History { nodes: vec![1, 2], ..History::default() };
        check(&Key::new("t/0", history, &whole, &order))
    }

    /// Two acknowledged values, polled once and read from both nodes at the end.
    pub(super) fn good() -> KeyHistory {
        KeyHistory {
            appends: vec![acked(11, 0, 0, 10), acked(17, 1, 20, 30), append(19, 40, Outcome::Unknown)],
            reads: vec![
                poll(50, &[(0, 11)]),
                poll(50, &[(1, 17)]),
                drain(1, &[(0, 11), (1, 17)]),
                drain(2, &[(0, 11), (1, 17)]),
            ],
            ..KeyHistory::default()
        }
    }

    #[test]
    fn a_good_history_has_no_anomaly() {
        for check in super::KEY_CHECKS {
            assert_eq!(run(check, &good()), []);
        }
    }

    #[test]
    fn offset_gaps_are_allowed_if_no_value_is_skipped() {
        let history = KeyHistory {
            appends: vec![acked(11, 0, 0, 10), acked(17, 5, 20, 30)],
            reads: vec![poll(50, &[(0, 11), (5, 17)]), drain(1, &[(0, 11), (5, 17)]), drain(2, &[(0, 11), (5, 17)])],
            ..KeyHistory::default()
        };
        for check in super::KEY_CHECKS {
            assert_eq!(run(check, &history), []);
        }
    }

    #[test]
    fn append_with_unknown_outcome_may_be_present() {
        let mut history = good();
        for read in history.reads.iter_mut().filter(|read| read.last) {
            read.values = read.values.iter().chain([(2, Some(19))]).collect();
        }
        for check in super::KEY_CHECKS {
            assert_eq!(run(check, &history), []);
        }
    }
}
