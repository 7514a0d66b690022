//! Measures how long a partition is unavailable for writes after a fault hits its leader.
//!
//! slow-failover: the stall was too long in a run whose only faults were kills of one node at a time. Such a stall is
//! an election plus the time that clients need to find the new leader, about 1.5 s. The limits allow for a busy
//! machine.
//!
//! | measure | limit |
//! |---|---|
//! | the median of five or more | 3 s |
//! | each failover | 10 s |
//!
//! A partition with no write in the second before the kill is measured but not checked, because the clients may have
//! caused the pause. A stall starts at the first write that had to wait, because job producers pause while their
//! backlog is full. A partition that never recovers is reported as `no-progress`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Anomaly, liveness::NANOS, queue, quorum, verdict};
use crate::history::{Append, Fault, History};

/// Assumed duration of a fault with no recorded end, in nanoseconds.
const FAULT_NANOS_MAX: u64 = 10 * NANOS;
/// The limits apply only to runs whose sole fault is this one.
const CHECKED_FAULTS: [&str; 1] = ["kill"];
/// Limits for the median and for each failover, in nanoseconds.
const MEDIAN_NANOS_MAX: u64 = 3 * NANOS;
const NANOS_MAX: u64 = 10 * NANOS;
/// Minimum sample size for the median.
const MEDIAN_COUNT_MIN: usize = 5;
/// A partition is in use if it acknowledged a write within this many nanoseconds.
const USED_NANOS: u64 = NANOS;

/// How long partitions acknowledged no write after a fault hit their leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailoverMs {
    /// The median.
    pub p50: f64,
    /// The longest.
    pub max: f64,
    /// Number of failovers measured.
    pub count: usize,
    /// The longest uninterrupted time with a connected quorum during the longest failover.
    #[serde(default)]
    pub max_with_majority: f64,
    /// The maximum of that time over all failovers.
    #[serde(default)]
    pub with_majority_max: f64,
    /// The partition and time of that maximum.
    #[serde(default)]
    pub with_majority_at: String,
}

/// One write stall of one partition.
struct Failover<'a> {
    key: &'a str,
    fault: &'a Fault,
    /// Start time.
    begun: u64,
    nanos: u64,
    /// Whether the partition was in use when the fault began.
    is_used: bool,
}

/// All failovers, shortest first.
fn failovers(history: &History) -> Vec<Failover<'_>> {
    let mut writes: BTreeMap<&str, Vec<Write>> = BTreeMap::new();
    let mut found = Vec::new();
    for fault in history.faults.iter().filter(|fault| verdict::is_fault(&fault.f)) {
        // Results are written irregularly, whenever a worker finishes.
        let led = fault.leads.iter().filter(|name| queue::jobs_of(name).is_none());
        for (name, key) in led.filter_map(|name| history.keys.get_key_value(name)) {
            let writes = writes.entry(name).or_insert_with(|| acked_writes(&key.appends));
            let before = writes[..writes.partition_point(|write| write.acked < fault.time)].last();
            let is_used = before.is_some_and(|write| fault.time - write.acked <= USED_NANOS);
            let stall = stall(writes, fault);
            found.extend(stall.map(|(begun, nanos)| Failover { key: name, fault, begun, nanos, is_used }));
        }
    }
    found.sort_by_key(|failover| failover.nanos);
    found
}

/// One acknowledgement.
pub(super) struct Write {
    pub(super) acked: u64,
    /// When a client started waiting for it, including earlier failed attempts.
    pub(super) awaited: u64,
}

/// The acknowledgements in time order.
pub(super) fn acked_writes(appends: &[Append]) -> Vec<Write> {
    let mut writes: Vec<Write> =
        appends.iter().filter_map(|append| Some(Write { acked: append.acked()?.1, awaited: append.invoked })).collect();
    writes.sort_unstable_by_key(|write| write.acked);
    for index in (1..writes.len()).rev() {
        writes[index - 1].awaited = writes[index - 1].awaited.min(writes[index].awaited);
    }
    // The end time of a failed append is unknown. It may have been sent just before the last acknowledgement ahead of a
    // stall.
    for append in appends.iter().filter(|append| append.acked().is_none()) {
        let next = writes.partition_point(|write| write.acked < append.invoked);
        let last = writes.partition_point(|write| write.acked < append.invoked + USED_NANOS);
        for write in writes.iter_mut().take(last + 1).skip(next) {
            write.awaited = write.awaited.min(append.invoked);
        }
    }
    writes
}

/// Returns the start and length of the longest wait for an acknowledgement that began during a fault. The first wait is
/// not enough, because a few writes may succeed before the fault takes effect.
fn stall(writes: &[Write], fault: &Fault) -> Option<(u64, u64)> {
    let until = fault.ended.unwrap_or(fault.time + FAULT_NANOS_MAX);
    let writes = &writes[writes.partition_point(|write| write.acked < fault.time)..];
    let begins = [fault.time].into_iter().chain(writes.iter().map(|write| write.acked));
    let gaps = begins.zip(writes).take_while(|(begin, _)| *begin <= until);
    let waits = gaps.map(|(begin, write)| (begin.max(write.awaited), write.acked));
    waits.map(|(begin, end)| (begin, end.saturating_sub(begin))).max_by_key(|(_, nanos)| *nanos)
}

/// The statistics for the verdict; `None` if no fault hit a leader.
pub(super) fn measured(history: &History) -> Option<FailoverMs> {
    let all = failovers(history);
    let ms = |nanos: u64| nanos as f64 / 1e6;
    let with_majority: Vec<((u64, u64), &str)> = all
        .iter()
        .map(|failover| (quorum::longest(history, failover.begun, failover.begun + failover.nanos, &[]), failover.key))
        .collect();
    let ((longest, since), key) = with_majority.iter().max()?;
    Some(FailoverMs {
        p50: ms(all.get(all.len() / 2)?.nanos),
        max: ms(all.last()?.nanos),
        count: all.len(),
        max_with_majority: ms(with_majority.last()?.0.0),
        with_majority_max: ms(*longest),
        with_majority_at: format!("{key} at {:.1} s", ms(*since) / 1e3),
    })
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    if !verdict::has_only(history, &CHECKED_FAULTS) {
        return Vec::new();
    }
    let checked: Vec<Failover<'_>> = failovers(history).into_iter().filter(|failover| failover.is_used).collect();
    let mut found: Vec<Anomaly> = checked.iter().filter(|failover| failover.nanos > NANOS_MAX).map(too_long).collect();
    let median = checked.get(checked.len() / 2).filter(|_| checked.len() >= MEDIAN_COUNT_MIN);
    if let Some(median) = median.filter(|median| median.nanos > MEDIAN_NANOS_MAX) {
        let ms = median.nanos / 1_000_000;
        let count = checked.len();
        let bound = MEDIAN_NANOS_MAX / 1_000_000;
        let detail = format!("the median of {count} failovers is {ms} ms, the limit is {bound} ms");
        found.push(Anomaly::new("slow-failover", "", detail));
    }
    found
}

fn too_long(failover: &Failover<'_>) -> Anomaly {
    let Failover { key, fault, nanos, .. } = failover;
    let node = fault.node.unwrap_or_default();
    let detail = format!(
        "{key} acknowledged nothing for {} ms after the {} of its leader, node {node}, at {} ns; the limit is {} ms",
        nanos / 1_000_000,
        fault.f,
        fault.time,
        NANOS_MAX / 1_000_000
    );
    Anomaly::new("slow-failover", key, detail).on(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{check::fixtures, history::KeyHistory};

    #[test]
    fn stall_is_measured_from_when_the_fault_takes_effect() {
        let fault = |ended| Fault { time: 100, ended, ..Fault::default() };
        let acks = [90, 110, 120, 900, 910, 5_000].map(|acked| Write { acked, awaited: 0 });
        assert_eq!(stall(&acks, &fault(Some(500))), Some((120, 780)));
        assert_eq!(stall(&acks, &fault(None)), Some((910, 4_090)), "the fault has no recorded end");
        assert_eq!(stall(&acks[..1], &fault(None)), None, "no later write: the liveness check reports that");
    }

    #[test]
    fn idle_time_is_not_a_stall() {
        let fault = Fault { time: 100, ..Fault::default() };
        let mut appends = vec![fixtures::acked(1, 0, 80, 90), fixtures::acked(2, 1, 5_000, 5_010)];
        assert_eq!(stall(&acked_writes(&appends), &fault), Some((5_000, 10)));
        appends.push(Append { outcome: crate::history::Outcome::Unknown, ..fixtures::acked(3, 2, 200, 0) });
        assert_eq!(stall(&acked_writes(&appends), &fault), Some((200, 4_810)));
    }

    /// A leader is killed every 100 s. The partition acknowledges a write 0.5 s before each kill and another after the
    /// next of `pauses`, in milliseconds.
    fn history(fault: &str, pauses: &[u64]) -> History {
        let mut history = History { nodes: vec![3], ..History::default() };
        let mut key = KeyHistory::default();
        for (index, pause) in (1..).zip(pauses) {
            let time = index * 100 * NANOS;
            let value = 2 * index;
            let leads = vec!["t/0".to_owned()];
            let ended = Some(time + NANOS / 10);
            history.faults.push(Fault { f: fault.into(), node: Some(3), leads, time, ended, ..Fault::default() });
            let before = time - NANOS / 2;
            key.appends.push(fixtures::acked(value, value, before, before));
            key.appends.push(fixtures::acked(value + 1, value + 1, time, time + pause * 1_000_000));
        }
        history.keys.insert("t/0".into(), key);
        history
    }

    fn kinds(history: &History) -> Vec<(&'static str, String)> {
        check(history).into_iter().map(|anomaly| (anomaly.kind, anomaly.key)).collect()
    }

    #[test]
    fn failovers_within_the_limits_pass() {
        let history = history("kill", &[1_000, 1_400, 2_999, 3_000, 9_999]);
        let measured = measured(&history).unwrap();
        assert_eq!((measured.p50, measured.max, measured.count), (2_999.0, 9_999.0, 5));
        // A one-node cluster has no quorum while its node is down.
        assert_eq!((measured.max_with_majority, measured.with_majority_max), (9_899.0, 9_899.0));
        assert_eq!(kinds(&history), []);
    }

    #[test]
    fn slow_failover_is_reported_with_its_partition() {
        let history = history("kill", &[1_000, 10_001]);
        assert_eq!(kinds(&history), [("slow-failover", "t/0".to_owned())]);
        let reported = &check(&history)[0];
        assert!(
            reported.detail.contains("10001 ms after the kill of its leader, node 3, at 200000000000 ns"),
            "{}",
            reported.detail
        );
    }

    #[test]
    fn slow_median_is_reported_with_enough_samples() {
        assert_eq!(kinds(&history("kill", &[1_000, 3_001, 3_001, 3_002, 3_003])), [("slow-failover", String::new())]);
        assert_eq!(kinds(&history("kill", &[3_001, 3_001, 3_002, 3_003])), [], "four samples are too few");
    }

    #[test]
    fn other_faults_idle_partitions_and_results_are_not_checked() {
        let slow = [20_000; 5];
        assert_eq!(kinds(&history("pause", &slow)), []);
        let mut mixed = history("kill", &slow);
        mixed.faults[1].f = "loss".into();
        assert_eq!(kinds(&mixed), []);
        let mut unused = history("kill", &slow);
        let key = unused.keys.get_mut("t/0").unwrap();
        key.appends.retain(|append| append.value % 2 == 1);
        assert_eq!(kinds(&unused), []);
        assert!(measured(&unused).is_some(), "it is still measured");
        let mut results = history("kill", &slow);
        let key = results.keys.remove("t/0").unwrap();
        results.keys.insert("q.results/0".into(), key);
        results.faults.iter_mut().for_each(|fault| fault.leads = vec!["q.results/0".into()]);
        assert_eq!((kinds(&results), measured(&results)), (vec![], None));
    }
}
