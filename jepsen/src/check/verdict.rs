//! The verdict on a whole history: its anomalies, its faults, and whether the run counts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Anomaly, FailoverMs, KEY_CHECKS, Key, MemoryMib, Order, circuit, error_in_roll, failover, fault_target, group,
    liveness, memory_growth, metadata, queue, queue_rules, stalls, tokens,
};
use crate::history::{History, Outcome};

/// Number of anomalies of each kind that are reported in detail. The rest are only counted.
const DETAILED_COUNT_MAX: usize = 50;

/// How often a fault was injected, and how often it is proven to have taken effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCount {
    /// The fault name, for example `kill`.
    pub kind: String,
    /// Number of injections.
    pub injected: u64,
    /// Number of injections proven to have taken effect.
    pub proven: u64,
    /// The proven injections by file type or crash point.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parts: BTreeMap<String, u64>,
}

/// The result of checking a history.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The run counts and has no anomaly.
    pub valid: bool,
    /// Reasons why the run is inconclusive; empty if it counts.
    pub not_counted: Vec<String>,
    /// Requested faults that this machine cannot inject.
    pub not_run: Vec<String>,
    /// Operations invoked.
    pub ops: u64,
    /// Acknowledged writes: appends, results and topic changes.
    pub acked: u64,
    /// Writes that definitely failed.
    pub failed: u64,
    /// Writes whose outcome is unknown.
    pub unknown: u64,
    /// Writes acknowledged between the first fault and the heal.
    pub acked_during_faults: u64,
    /// Writes started and acknowledged after the heal.
    pub acked_after_heal: u64,
    /// Partition reassignments between members of a consumer group.
    pub handovers: u64,
    /// Successful reads.
    pub reads: u64,
    /// Values returned by those reads.
    pub values_read: u64,
    /// Counts for each kind of fault.
    pub faults: Vec<FaultCount>,
    /// The total number of anomalies of each kind.
    pub anomaly_counts: BTreeMap<&'static str, u64>,
    /// The anomalies, at most 50 of each kind.
    pub anomalies: Vec<Anomaly>,
    /// How long partitions stalled after a fault hit their leader; absent if none did.
    pub failover_ms: Option<FailoverMs>,
    /// Each write stall of over 3 s with a connected quorum, and the faults around it.
    pub stalls: Vec<String>,
    /// Memory use of the nodes; absent if it was not sampled.
    pub memory_mib: Option<MemoryMib>,
    /// The seed recorded in the history.
    pub seed: Option<u64>,
    /// The workload names.
    pub workloads: Vec<String>,
    /// Number of nodes.
    pub nodes: usize,
    /// Duration of the history.
    pub seconds: f64,
}

impl Verdict {
    /// Number of anomalies of all kinds.
    #[must_use]
    pub fn anomaly_total(&self) -> u64 {
        self.anomaly_counts.values().sum()
    }

    /// Marks the run as inconclusive for this reason.
    pub(crate) fn mark_inconclusive(&mut self, reason: String) {
        self.not_counted.push(reason);
        self.valid = false;
    }

    /// Marks the run as inconclusive unless each of these faults is proven to have taken effect.
    pub(crate) fn must_prove<'a>(&mut self, kinds: impl IntoIterator<Item = &'a str>) {
        for kind in kinds {
            if !self.faults.iter().any(|fault| fault.kind == kind && fault.proven > 0) {
                self.mark_inconclusive(format!("not proven: {kind}"));
            }
        }
    }
}

/// A write of any kind.
struct Write {
    invoked: u64,
    outcome: Outcome,
}

/// Appends, results and topic changes.
fn writes(history: &History) -> impl Iterator<Item = Write> + '_ {
    let appends = history.keys.values().flat_map(|key| &key.appends);
    let appends = appends.map(|append| Write { invoked: append.invoked, outcome: append.outcome });
    let changes = history.topics.values().flat_map(|topic| &topic.changes);
    let jobs = history.queues.values().flat_map(|events| queue_rules::writes(events));
    let jobs = jobs.map(|(_, invoked, outcome)| Write { invoked, outcome });
    appends.chain(changes.map(|change| Write { invoked: change.invoked, outcome: change.outcome })).chain(jobs)
}

/// Runs every checker on `history`.
#[must_use]
pub fn check_history(history: &History) -> Verdict {
    let mut all = Vec::new();
    for (name, key) in &history.keys {
        let order = Order::of(key);
        let key = Key::new(name, key, history, &order);
        for check in KEY_CHECKS {
            all.extend(check(&key));
        }
    }
    all.extend(queue::check(history));
    all.extend(circuit::check(history));
    all.extend(queue_rules::check(history));
    all.extend(metadata::check(history));
    all.extend(tokens::check(history));
    all.extend(liveness::check(history));
    all.extend(error_in_roll::check(history));
    all.extend(failover::check(history));
    all.extend(memory_growth::check(history));

    let mut anomaly_counts = BTreeMap::new();
    let mut anomalies = Vec::new();
    for anomaly in all {
        let count: &mut u64 = anomaly_counts.entry(anomaly.kind).or_default();
        *count += 1;
        if *count <= DETAILED_COUNT_MAX as u64 {
            anomalies.push(anomaly);
        }
    }
    let count = |wanted: fn(&Outcome) -> bool| writes(history).filter(|write| wanted(&write.outcome)).count() as u64;
    let (acked_during_faults, acked_after_heal) = acked_around_faults(history);
    let mut verdict = Verdict {
        valid: false,
        not_counted: Vec::new(),
        not_run: history.not_run.clone(),
        ops: history.ops,
        acked: count(|outcome| matches!(outcome, Outcome::Ok { .. })),
        failed: count(|outcome| *outcome == Outcome::Fail),
        unknown: count(|outcome| *outcome == Outcome::Unknown),
        acked_during_faults,
        acked_after_heal,
        handovers: history.keys.values().map(group::handovers).sum(),
        reads: history.keys.values().map(|key| key.reads.len() as u64).sum::<u64>() + history.listings.len() as u64,
        values_read: history.keys.values().flat_map(|key| &key.reads).map(|read| read.values.len() as u64).sum(),
        faults: fault_counts(history),
        anomaly_counts,
        anomalies,
        failover_ms: failover::measured(history),
        stalls: stalls::listed(history),
        memory_mib: memory_growth::measured(history),
        seed: history.seed,
        workloads: history.workloads.clone(),
        nodes: history.nodes.len(),
        seconds: history.end as f64 / 1e9,
    };
    verdict.not_counted = inconclusive_reasons(history, &verdict);
    verdict.valid = verdict.anomaly_counts.is_empty() && verdict.not_counted.is_empty();
    verdict
}

fn inconclusive_reasons(history: &History, verdict: &Verdict) -> Vec<String> {
    let mut reason = Vec::new();
    if verdict.acked == 0 {
        reason.push("no write was acknowledged".to_owned());
    }
    for (name, key) in &history.keys {
        if !key.reads.iter().any(|read| read.last) {
            reason.push(format!("{name} has no final read"));
        }
    }
    reason.extend(tokens::inconclusive_reasons(history));
    reason.extend(group::inconclusive_reasons(history));
    if !history.topics.is_empty() && !history.listings.iter().any(|listing| listing.last) {
        reason.push("the topics were not listed at the end".to_owned());
    }
    for fault in &verdict.faults {
        if fault.proven == 0 {
            reason.push(format!("{} was not proven in any of {} injections", fault.kind, fault.injected));
        }
    }
    if !verdict.faults.is_empty() {
        reason.extend(queue_rules::inconclusive_reasons(history));
        if verdict.acked_during_faults == 0 {
            reason.push("no write was acknowledged during the faults".to_owned());
        }
        if verdict.acked_after_heal == 0 {
            reason.push("no write was acknowledged after the faults were healed".to_owned());
        }
    }
    reason
}

/// Whether the nemesis operation `f` is a fault, as opposed to a recovery step or an observation.
pub(crate) fn is_fault(f: &str) -> bool {
    !matches!(f, "restart" | "heal" | "not-ready" | "said-wrong")
}

/// Whether the history has faults, all of them among `kinds`.
pub(super) fn has_only(history: &History, kinds: &[&str]) -> bool {
    let mut harmful = history.faults.iter().filter(|fault| is_fault(&fault.f)).peekable();
    harmful.peek().is_some() && harmful.all(|fault| kinds.contains(&fault.f.as_str()))
}

fn fault_counts(history: &History) -> Vec<FaultCount> {
    let mut counts: BTreeMap<&str, FaultCount> = BTreeMap::new();
    for fault in history.faults.iter().filter(|fault| is_fault(&fault.f)) {
        let count = counts.entry(&fault.f).or_default();
        count.injected += 1;
        if fault.proven {
            count.proven += 1;
            if let Some(part) = fault_target::of(fault) {
                *count.parts.entry(part).or_default() += 1;
            }
        }
    }
    counts.into_iter().map(|(kind, count)| FaultCount { kind: kind.to_owned(), ..count }).collect()
}

fn acked_around_faults(history: &History) -> (u64, u64) {
    let Some(first) = history.faults.iter().find(|fault| is_fault(&fault.f)).map(|fault| fault.time) else {
        return (0, 0);
    };
    let healed = liveness::heal_time(history).unwrap_or(u64::MAX);
    let mut during = 0;
    let mut after = 0;
    for write in writes(history) {
        let Outcome::Ok { time, .. } = write.outcome else { continue };
        during += u64::from(write.invoked >= first && time < healed);
        after += u64::from(write.invoked >= healed);
    }
    (during, after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Line;

    /// One key on one node. The leader is killed at time 100 and healed about 2 ms later.
    const RUN: &str = r#"
{"process":"nemesis","type":"info","f":"start","nodes":[1],"keys":["t/0"],"seed":7,"time":0}
{"process":"nemesis","type":"invoke","f":"kill","node":1,"leads":["t/0"],"time":100}
{"process":"nemesis","type":"info","f":"kill","node":1,"proven":true,"time":110}
{"process":1,"type":"invoke","f":"append","key":"t/0","value":1,"time":150}
{"process":1,"type":"ok","f":"append","key":"t/0","value":1,"offset":0,"time":2000100}
{"process":"nemesis","type":"info","f":"restart","node":1,"time":2000200}
{"process":"nemesis","type":"info","f":"heal","time":2000300}
{"process":1,"type":"invoke","f":"append","key":"t/0","value":2,"time":2000400}
{"process":1,"type":"ok","f":"append","key":"t/0","value":2,"offset":1,"time":2000500}
{"process":9,"type":"invoke","f":"read","key":"t/0","node":1,"final":true,"time":2000600}
{"process":9,"type":"ok","f":"read","key":"t/0","node":1,"final":true,"tail":true,"value":[[0,1],[1,2]],"time":2000700}
"#;

    /// The first append of `RUN`, and the same append with an unknown outcome.
    const FIRST: &str = r#"{"process":1,"type":"invoke","f":"append","key":"t/0","value":1,"time":150}
{"process":1,"type":"ok","f":"append","key":"t/0","value":1,"offset":0,"time":2000100}"#;
    const UNANSWERED: &str = r#"{"process":2,"type":"invoke","f":"append","key":"t/0","value":1,"time":150}
{"process":2,"type":"info","f":"append","key":"t/0","value":1,"time":2000100}"#;

    fn checked(text: &str) -> Verdict {
        check_history(&History::read(text.as_bytes()).unwrap())
    }

    #[test]
    fn a_good_run_is_valid_and_measured() {
        let verdict = checked(RUN);
        assert!(verdict.valid, "{verdict:?}");
        assert_eq!((verdict.ops, verdict.acked, verdict.acked_during_faults, verdict.acked_after_heal), (3, 2, 1, 1));
        assert_eq!(
            verdict.faults,
            [FaultCount { kind: "kill".into(), injected: 1, proven: 1, ..FaultCount::default() }]
        );
        let failover = verdict.failover_ms.unwrap();
        assert_eq!(
            (failover.p50, failover.max, failover.count),
            (1.99995, 1.99995, 1),
            "measured from the first write that waited"
        );
        assert_eq!(verdict.seed, Some(7));
    }

    /// An append that is acknowledged before the kill.
    const EARLIER: &str = r#"{"process":8,"type":"invoke","f":"append","key":"t/0","value":9,"time":10}
{"process":8,"type":"ok","f":"append","key":"t/0","value":9,"offset":2,"time":20}
"#;

    #[test]
    fn roll_failover_and_memory_checks_reach_the_verdict() {
        // Replace the kill with a rolling restart, during which an append gets no response.
        let roll = RUN.replace("\"kill\"", "\"roll\"").replace(FIRST, UNANSWERED);
        assert_eq!(checked(&roll).anomaly_counts.get("error-in-roll"), Some(&1));
        assert_eq!(checked(&RUN.replace(FIRST, UNANSWERED)).anomaly_counts.get("error-in-roll"), None);
        // The first response arrives 20 s after the kill.
        let late = RUN.replace("\"time\":2000", "\"time\":20000000");
        let (start, rest) = late.split_once("\"time\":0}\n").unwrap();
        let slow = checked(&format!("{start}\"time\":0}}\n{EARLIER}{rest}"));
        assert_eq!(slow.anomaly_counts.get("slow-failover"), Some(&1), "{slow:?}");
        let samples = (0..20_u64).map(|at| {
            let bytes = (10 + 100 * at) << 20;
            format!("{{\"process\":\"nemesis\",\"type\":\"info\",\"f\":\"memory\",\"node\":1,\"value\":{bytes},\"time\":3000000}}\n")
        });
        let grown = checked(&(RUN.to_owned() + &samples.collect::<String>()));
        assert_eq!(grown.anomaly_counts.get("memory-growth"), Some(&1));
        assert_eq!((grown.valid, grown.memory_mib.map(|memory| memory.max)), (false, Some(1_910.0)));
    }

    #[test]
    fn unproven_required_faults_are_named() {
        let mut verdict = checked(RUN);
        verdict.must_prove(["kill"]);
        assert!(verdict.valid, "{verdict:?}");
        verdict.must_prove(["bit-flip", "kill", "membership"]);
        assert_eq!(verdict.not_counted, ["not proven: bit-flip", "not proven: membership"]);
        assert!(!verdict.valid);
    }

    #[test]
    fn only_proven_faults_are_counted_by_target() {
        let flip = |detail: &str, is_proven: bool| {
            let fault = r#"{"process":"nemesis","f":"bit-flip","node":1,"time":3000000,"type""#;
            format!("{fault}:\"invoke\"}}\n{fault}:\"info\",\"proven\":{is_proven},\"detail\":\"{detail}\"}}\n")
        };
        let segment = "logs/1-4/0-0.seg: bit 1 of byte 2 flipped";
        let vote = "logs/1-4/vote: bit 1 of byte 2 flipped";
        let verdict = checked(&(RUN.to_owned() + &flip(segment, true) + &flip(vote, false) + &flip(segment, true)));
        let counted =
            FaultCount { kind: "bit-flip".into(), injected: 3, proven: 2, parts: [("segment".into(), 2)].into() };
        assert_eq!(verdict.faults[0], counted);
    }

    #[test]
    fn inconclusive_run_is_invalid_and_gives_a_reason() {
        let quiet = RUN.replace(
            "\"invoke\",\"f\":\"append\",\"key\":\"t/0\",\"value\":2",
            "\"invoke\",\"f\":\"append\",\"key\":\"t/0\",\"value\":3",
        );
        assert!(History::read(quiet.as_bytes()).is_err(), "a response for a different value is malformed");
        for (from, to, reason) in [
            ("\"proven\":true,", "", "kill was not proven in any of 1 injections"),
            ("\"final\":true,", "", "t/0 has no final read"),
            ("\"time\":2000300", "\"time\":2000300,\"f2\":0", ""),
            (FIRST, UNANSWERED, "no write was acknowledged during the faults"),
            (
                "\"ok\",\"f\":\"append\",\"key\":\"t/0\",\"value\":2,\"offset\":1",
                "\"info\",\"f\":\"append\",\"key\":\"t/0\",\"value\":2",
                "no write was acknowledged after the faults were healed",
            ),
        ] {
            assert_ne!(RUN.replace(from, to), RUN, "{reason}");
            let verdict = checked(&RUN.replace(from, to));
            assert_eq!(verdict.not_counted.first().map(String::as_str).unwrap_or(""), reason);
            assert_eq!(verdict.valid, reason.is_empty());
        }
    }

    #[test]
    fn a_kafka_group_must_commit_every_acknowledged_record() {
        let run = RUN.replace("t/0", "jepsen.kafka/0");
        let with_commit = |offset| {
            let line = Line { time: 3_000_000, ..Line::group("group-commits", "jepsen.kafka/0", 7, 1, offset) };
            checked(&format!("{run}{}", serde_json::to_string(&line).unwrap()))
        };
        assert!(!checked(&run).valid);
        assert_eq!(with_commit(1).not_counted, ["the group of jepsen.kafka/0 stopped committing at offset 1 of 2"]);
        assert!(with_commit(2).valid);
    }

    #[test]
    fn a_lost_value_makes_the_run_invalid_and_is_named() {
        let verdict = checked(&RUN.replace("[[0,1],[1,2]]", "[[1,2]]"));
        assert!(!verdict.valid);
        let lost = verdict.anomalies.iter().find(|anomaly| anomaly.kind == "lost-write").unwrap();
        assert_eq!((lost.key.as_str(), lost.value, lost.offset), ("t/0", Some(1), Some(0)));
    }
}
