//! Liveness: after the faults are healed, writes resume and the replicas converge in time.

use std::collections::BTreeSet;

use arqon_queue_checks::Fact;

use super::{Anomaly, circuit, queue, queue_rules};
use crate::history::{History, KeyHistory, Outcome};

/// Maximum seconds from the heal to the next acknowledged write on each key.
pub const RESUME_SECONDS_MAX: u64 = 10;
/// Maximum seconds from the last write to a full read of every replica.
pub const CONVERGE_SECONDS_MAX: u64 = 60;

pub(super) const NANOS: u64 = 1_000_000_000;

/// When the nemesis finished healing all faults, in nanoseconds.
pub(super) fn heal_time(history: &History) -> Option<u64> {
    history.faults.iter().filter(|fault| fault.f == "heal").map(|fault| fault.time).next_back()
}

/// Time of the first acknowledgement of an append that began at `from` or later.
pub(super) fn first_ack_after(key: &KeyHistory, from: u64) -> Option<u64> {
    let later = key.appends.iter().filter(|append| append.invoked >= from);
    later.filter_map(|append| append.acked().map(|(_, time)| time)).min()
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for fault in history.faults.iter().filter(|fault| fault.f == "not-ready") {
        let node = fault.node.unwrap_or_default();
        let detail = format!("node {node} did not become ready after its restart");
        found.push(Anomaly::new("node-not-ready", "", detail).on(node));
    }
    for fault in history.faults.iter().filter(|fault| fault.f == "said-wrong") {
        let detail = fault.detail.clone().unwrap_or_default();
        found.push(Anomaly::new("said-wrong", "", detail).on(fault.node.unwrap_or_default()));
    }
    for (name, key) in &history.keys {
        // Stalled results and circuit outputs are reported as `no-result` and `not-derived`.
        if let Some(healed) = heal_time(history)
            && queue::jobs_of(name).is_none()
            && circuit::source_of(name).is_none()
        {
            found.extend(resumed(name, first_ack_after(key, healed), healed));
        }
        found.extend(converged(name, key, history));
    }
    for ((topic, events), healed) in history.queues.iter().filter_map(|queue| Some((queue, heal_time(history)?))) {
        // The settings workload does not write to its queue, and pipelines write only as their steps run. Both must
        // finish their work instead.
        if events.iter().any(|event| matches!(event.fact, Fact::Changed { .. } | Fact::StepStarts { .. })) {
            continue;
        }
        let partitions: BTreeSet<u32> = events.iter().map(|event| event.partition).collect();
        for partition in partitions {
            let later = queue_rules::writes(events).filter(|(at, invoked, _)| *at == partition && *invoked >= healed);
            let acked = later.filter_map(|(_, _, outcome)| match outcome {
                Outcome::Ok { time, .. } => Some(time),
                Outcome::Fail | Outcome::Unknown => None,
            });
            found.extend(resumed(&format!("{topic}/{partition}"), acked.min(), healed));
        }
    }
    if let Some(healed) = heal_time(history)
        && !history.topics.is_empty()
    {
        found.extend(resumed("metadata", first_change_after(history, healed), healed));
    }
    found
}

/// Time of the first acknowledgement of a topic change that began at `from` or later.
fn first_change_after(history: &History, from: u64) -> Option<u64> {
    let changes = history.topics.values().flat_map(|topic| &topic.changes);
    let done = changes.filter(|change| change.invoked >= from && matches!(change.outcome, Outcome::Ok { .. }));
    done.filter_map(|change| change.answered).min()
}

fn resumed(name: &str, first: Option<u64>, healed: u64) -> Option<Anomaly> {
    let description = match first {
        Some(time) if time - healed <= RESUME_SECONDS_MAX * NANOS => return None,
        Some(time) => format!("the first took {} ms", (time - healed) / 1_000_000),
        None => "none was acknowledged later either".to_owned(),
    };
    let detail = format!(
        "{name}: no write was acknowledged within {RESUME_SECONDS_MAX} s after all faults were healed; {description}"
    );
    Some(Anomaly::new("no-progress", name, detail))
}

fn converged(name: &str, key: &KeyHistory, history: &History) -> Vec<Anomaly> {
    let acked = key.appends.iter().filter_map(|append| append.acked().map(|(_, time)| time));
    // A queue's workers finish before the final read begins.
    let asked = key.reads.iter().filter(|read| read.last).map(|read| read.invoked).min();
    let stopped = acked.chain(heal_time(history)).chain(asked).max().unwrap_or(0);
    let mut found = Vec::new();
    for node in key.replicas.as_ref().unwrap_or(&history.nodes) {
        let of_node = key.reads.iter().filter(|read| read.last && read.tail && read.node == Some(*node));
        let description = match of_node.map(|read| read.time).min() {
            Some(time) if time.saturating_sub(stopped) <= CONVERGE_SECONDS_MAX * NANOS => continue,
            Some(time) => format!("it took {} ms", time.saturating_sub(stopped) / 1_000_000),
            None => "it never reached the end of the log".to_owned(),
        };
        let detail = format!("{name}: node {node} did not converge within {CONVERGE_SECONDS_MAX} s; {description}");
        found.push(Anomaly::new("no-convergence", name, detail).on(*node));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::history::{Fault, Read};

    fn heal() -> Fault {
        Fault { f: "heal".into(), proven: true, time: NANOS, ..Fault::default() }
    }

    /// A heal at 1 s, then an acknowledgement and the end of node 1's final read at the given times.
    fn kinds(acked_second: u64, drained_second: u64) -> Vec<&'static str> {
        let mut history = History { nodes: vec![1], ..History::default() };
        history.faults.push(heal());
        let key = history.keys.entry("t/0".into()).or_default();
        key.appends = vec![fixtures::acked(11, 0, 2 * NANOS, acked_second * NANOS)];
        key.reads = vec![Read { time: drained_second * NANOS, invoked: 5 * NANOS, ..fixtures::drain(1, &[(0, 11)]) }];
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn slow_recovery_and_slow_convergence_are_reported() {
        assert_eq!(kinds(5, 30), [""; 0]);
        assert_eq!(kinds(12, 30), ["no-progress"]);
        assert_eq!(kinds(5, 66), ["no-convergence"]);
    }

    #[test]
    fn acknowledgements_of_appends_from_before_the_heal_do_not_count_as_progress() {
        let mut history = History::default();
        history.faults.push(heal());
        history.keys.entry("t/0".into()).or_default().appends = vec![fixtures::acked(11, 0, 0, 2 * NANOS)];
        assert_eq!(check(&history)[0].kind, "no-progress");
    }
}
