//! Lists the long write stalls that the loss of a quorum does not explain. They are reported, but are not anomalies.
//!
//! The quorum is that of the cluster. With more nodes than replicas, a listed partition may have lost its own.

use std::collections::BTreeMap;

use super::{failover::acked_writes, is_fault, liveness::NANOS, queue, queue_rules, quorum};
use crate::history::{Append, Fault, History};

/// A stall is listed if a quorum was connected for longer than this during it, in nanoseconds.
const STALL_NANOS: u64 = 3 * NANOS;
/// Faults that ended within this many nanoseconds before a stall are listed with it.
const EARLIER_NANOS: u64 = 10 * NANOS;
/// Faults that usually leave a quorum, although the history does not show it.
const IGNORED_FAULTS: &[&str] = &["fail-point", "membership", "join"];

/// One line per stall and partition, in time order.
pub(super) fn listed(history: &History) -> Vec<String> {
    let mut jobs: BTreeMap<String, Vec<Append>> = BTreeMap::new();
    for (topic, events) in &history.queues {
        for (partition, invoked, outcome) in queue_rules::writes(events) {
            let append = Append { process: 0, producer: 0, sequence: 0, value: 0, invoked, outcome };
            jobs.entry(format!("{topic}/{partition}")).or_default().push(append);
        }
    }
    // Results are written irregularly, whenever a worker finishes.
    let keys = history.keys.iter().filter(|(name, _)| queue::jobs_of(name).is_none());
    let mut found = Vec::new();
    for (name, appends) in keys.map(|(name, key)| (name, &key.appends)).chain(&jobs) {
        let mut previous = 0;
        for write in acked_writes(appends) {
            let begin = write.awaited.max(previous);
            let end = write.acked;
            previous = end;
            if end > begin + STALL_NANOS {
                found.push((begin, end, name));
            }
        }
    }
    found.sort_unstable();
    found.into_iter().filter_map(|(begin, end, name)| describe(history, name, begin, end)).collect()
}

/// `None` if the loss of a quorum explains the stall.
fn describe(history: &History, name: &str, begin: u64, end: u64) -> Option<String> {
    let (with_quorum, _) = quorum::longest(history, begin, end, IGNORED_FAULTS);
    if with_quorum <= STALL_NANOS {
        return None;
    }
    let seconds = |nanos: u64| nanos as f64 / 1e9;
    let until = |fault: &Fault| fault.ended.unwrap_or(history.end);
    let is_near = |fault: &&Fault| is_fault(&fault.f) && fault.time < end && until(fault) + EARLIER_NANOS > begin;
    let text = |fault: &Fault| {
        format!("{} on {:?} from {:.1} to {:.1} s", fault.f, fault.nodes, seconds(fault.time), seconds(until(fault)))
    };
    let faults: Vec<String> = history.faults.iter().filter(is_near).map(text).collect();
    let faults = if faults.is_empty() { "no fault".to_owned() } else { faults.join("; ") };
    let [begin, end, with_quorum] = [begin, end, with_quorum].map(seconds);
    Some(format!("{name} from {begin:.1} to {end:.1} s, {with_quorum:.1} s with a quorum: {faults}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::acked;

    #[test]
    fn stall_is_listed_with_its_faults_unless_the_quorum_was_lost() {
        let mut history = History { nodes: vec![1, 2, 3], ..History::default() };
        history.keys.entry("t/0".into()).or_default().appends =
            vec![acked(1, 0, 0, NANOS), acked(2, 1, 20 * NANOS, 25 * NANOS), acked(3, 2, 40 * NANOS, 41 * NANOS)];
        assert_eq!(listed(&history), ["t/0 from 20.0 to 25.0 s, 5.0 s with a quorum: no fault"]);
        let time = 19 * NANOS;
        let ended = Some(23 * NANOS);
        let kill =
            |node| Fault { f: "kill".into(), node: Some(node), nodes: vec![node], time, ended, ..Fault::default() };
        history.faults.push(kill(1));
        assert!(listed(&history)[0].ends_with(": kill on [1] from 19.0 to 23.0 s"));
        history.faults.push(kill(2));
        assert!(listed(&history).is_empty());
    }
}
