//! Metadata: every acknowledged topic change is in effect on every node at the end.
//!
//! | anomaly | meaning |
//! |---|---|
//! | `topic-lost` | its creation was acknowledged and it was never deleted, but it is not in the final listing |
//! | `topic-resurrected` | its deletion was acknowledged, but it is in the final listing, or reappears on a node |
//! | `topic-from-nowhere` | it is listed, but was never created, or its creation definitely failed |
//! | `topic-altered-back` | its final retention contradicts the acknowledged changes |
//! | `topic-moved-back` | its final replicas contradict the last acknowledged move |
//! | `created-twice` | two creations were acknowledged with no deletion between them |
//! | `metadata-differs` | the final listings of two nodes differ, or a node does not respond |
//!
//! During faults a node may return a stale listing, so only final listings are compared with the acknowledgements.
//! However, once a node has applied a deletion it must never list that topic again.

use std::collections::{BTreeMap, BTreeSet};

use super::Anomaly;
use crate::history::{Change, ChangeKind, Fault, History, Listing, Outcome, TopicHistory};

/// The fault that can drain a node. Its detail starts with the kind of change.
const MEMBERSHIP: &str = "membership";

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    if history.topics.is_empty() && history.listings.is_empty() {
        return Vec::new();
    }
    let final_reads: Vec<&Listing> = history.listings.iter().filter(|listing| listing.last).collect();
    let mut found = differences(history, &final_reads);
    for (name, topic) in &history.topics {
        found.extend(created_twice(name, topic));
        let expected = Expected::of(topic);
        // One listing is enough: differences between listings are reported above.
        if let Some(listing) = final_reads.first() {
            found.extend(expected.compare(name, listing));
            found.extend(moved_back(history, name, topic, listing));
        }
    }
    found.extend(never_created(history));
    found.extend(resurrected(history));
    found
}

/// The allowed final states of a topic.
struct Expected {
    may_exist: bool,
    may_be_absent: bool,
    /// Allowed retention values; empty if unknown.
    retention_ms: BTreeSet<u64>,
}

impl Expected {
    /// Relies on one process making all changes to a topic sequentially.
    fn of(topic: &TopicHistory) -> Self {
        let mut expected = Self { may_exist: false, may_be_absent: true, retention_ms: BTreeSet::new() };
        for change in &topic.changes {
            match (change.kind, change.outcome) {
                // A move affects neither existence nor retention.
                (_, Outcome::Fail) | (ChangeKind::Move { .. }, _) => {}
                (ChangeKind::Create, Outcome::Ok { .. }) => {
                    (expected.may_exist, expected.may_be_absent) = (true, false)
                }
                (ChangeKind::Create, Outcome::Unknown) => expected.may_exist = true,
                (ChangeKind::Delete, Outcome::Ok { .. }) => {
                    (expected.may_exist, expected.may_be_absent) = (false, true)
                }
                (ChangeKind::Delete, Outcome::Unknown) => expected.may_be_absent = true,
                (ChangeKind::Alter(to), Outcome::Ok { .. }) => {
                    // An earlier change with an unknown outcome may still have been in flight.
                    let late: Vec<u64> = topic
                        .changes
                        .iter()
                        .filter(|other| other.outcome == Outcome::Unknown && other.invoked < change.invoked)
                        .filter_map(|other| match other.kind {
                            ChangeKind::Alter(to) => Some(to),
                            _ => None,
                        })
                        .collect();
                    expected.retention_ms = late.into_iter().chain([to]).collect();
                }
                (ChangeKind::Alter(to), Outcome::Unknown) => {
                    // The retention is unknown until the first acknowledged change.
                    if !expected.retention_ms.is_empty() {
                        expected.retention_ms.insert(to);
                    }
                }
            }
        }
        expected
    }

    fn compare(&self, name: &str, listing: &Listing) -> Option<Anomaly> {
        let node = listing.node.map_or(String::new(), |node| format!(" by node {node}"));
        let (kind, detail) = match listing.topics.get(name) {
            None if !self.may_be_absent => (
                "topic-lost",
                format!("topic {name} was created and never deleted, but is not listed{node} at the end"),
            ),
            Some(_) if !self.may_exist => {
                ("topic-resurrected", format!("topic {name} was deleted, but is listed{node} at the end"))
            }
            Some(retention_ms) if !self.retention_ms.is_empty() && !self.retention_ms.contains(retention_ms) => (
                "topic-altered-back",
                format!(
                    "topic {name} ends with a retention of {retention_ms} ms, expected one of {:?}",
                    self.retention_ms
                ),
            ),
            _ => return None,
        };
        Some(Anomaly { node: listing.node, ..Anomaly::new(kind, name, detail) })
    }
}

/// Checks a topic's replicas against the last acknowledged move. A move with an unknown outcome may have happened at
/// any time, and draining a node also moves its replicas.
fn moved_back(history: &History, name: &str, topic: &TopicHistory, listing: &Listing) -> Option<Anomaly> {
    let replicas = listing.replicas.get(name)?;
    let is_acked = |change: &&Change| matches!(change.outcome, Outcome::Ok { .. });
    let moves = topic.changes.iter().filter(|change| matches!(change.kind, ChangeKind::Move { .. }));
    let last = moves.clone().rfind(is_acked)?;
    let ChangeKind::Move { from, to } = last.kind else { return None };
    let is_later = |fault: &Fault| fault.ended.is_none_or(|ended| ended >= last.invoked);
    if history.faults.iter().any(|fault| drains_node(fault) && is_later(fault)) {
        return None;
    }
    let unknown = moves.filter(|change| change.outcome == Outcome::Unknown);
    let mut may_lack = false;
    let mut may_have = false;
    for change in unknown {
        if let ChangeKind::Move { from: also_from, to: also_to } = change.kind {
            may_lack |= also_from == to;
            may_have |= also_to == from;
        }
    }
    let description = match (replicas.contains(&to), replicas.contains(&from)) {
        (false, _) if !may_lack => format!("none is on node {to}"),
        (_, true) if !may_have => format!("one is on node {from}"),
        _ => return None,
    };
    let node = listing.node.map_or(String::new(), |node| format!(", as listed by node {node}"));
    let detail = format!(
        "a move of {name} from node {from} to node {to} was acknowledged, but of its final replicas {description}: \
         {replicas:?}{node}"
    );
    Some(Anomaly { node: listing.node, ..Anomaly::new("topic-moved-back", name, detail) })
}

/// Whether a membership change drained a node, or may have.
fn drains_node(fault: &Fault) -> bool {
    fault.f == "join"
        || (fault.f == MEMBERSHIP && fault.detail.as_deref().is_none_or(|detail| detail.starts_with("leave")))
}

fn created_twice(name: &str, topic: &TopicHistory) -> Option<Anomaly> {
    let mut exists = false;
    for change in &topic.changes {
        match (change.kind, change.outcome) {
            (ChangeKind::Create, Outcome::Ok { .. }) if exists => {
                let detail = format!("two creations of topic {name} were acknowledged, with no deletion between them");
                return Some(Anomaly::new("created-twice", name, detail));
            }
            (ChangeKind::Create, Outcome::Ok { .. }) => exists = true,
            (ChangeKind::Delete, Outcome::Ok { .. } | Outcome::Unknown) => exists = false,
            _ => {}
        }
    }
    None
}

fn differences(history: &History, final_reads: &[&Listing]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for node in history.nodes.iter().filter(|node| !history.left.contains(node)) {
        let of_node = final_reads.iter().find(|listing| listing.node == Some(*node));
        let detail = match (of_node, final_reads.first()) {
            (None, _) => format!("node {node} did not list its topics at the end"),
            (Some(listing), Some(first))
                if (&listing.topics, &listing.replicas) != (&first.topics, &first.replicas) =>
            {
                let differs = |name: &&String| {
                    listing.topics.get(*name) != first.topics.get(*name)
                        || listing.replicas.get(*name) != first.replicas.get(*name)
                };
                let names = first.topics.keys().chain(listing.topics.keys());
                let name = names.chain(listing.replicas.keys()).find(differs).map_or("", String::as_str);
                let other = first.node.unwrap_or_default();
                format!("nodes {other} and {node} list different topics at the end, for example {name}")
            }
            _ => continue,
        };
        found.push(Anomaly::new("metadata-differs", "", detail).on(*node));
    }
    found
}

fn never_created(history: &History) -> Vec<Anomaly> {
    let may_exist = |name: &str| {
        let created = |change: &Change| change.kind == ChangeKind::Create && change.outcome != Outcome::Fail;
        history.topics.get(name).is_some_and(|topic| topic.changes.iter().any(created))
    };
    let mut listed: BTreeMap<&str, &Listing> = BTreeMap::new();
    for listing in &history.listings {
        for name in listing.topics.keys() {
            listed.entry(name).or_insert(listing);
        }
    }
    let unknown = listed.into_iter().filter(|(name, _)| !may_exist(name));
    let to_anomaly = |(name, listing): (&str, &Listing)| {
        let detail = format!("topic {name} is listed at {} ns but was never created", listing.time);
        Anomaly { node: listing.node, ..Anomaly::new("topic-from-nowhere", name, detail) }
    };
    unknown.map(to_anomaly).collect()
}

/// Finds deleted topics that disappeared from a node's listing and later reappeared.
fn resurrected(history: &History) -> Vec<Anomaly> {
    // When each topic's deletion was acknowledged.
    let mut deleted: Vec<(u64, &str)> = Vec::new();
    for (name, topic) in &history.topics {
        let last = topic.changes.iter().rfind(|change| change.outcome != Outcome::Fail);
        if let Some(change) = last.filter(|change| change.kind == ChangeKind::Delete)
            && let Outcome::Ok { time, .. } = change.outcome
        {
            deleted.push((time, name));
        }
    }
    let deleted: BTreeMap<&str, u64> = deleted.into_iter().map(|(time, name)| (name, time)).collect();
    let mut found = Vec::new();
    for node in &history.nodes {
        let mut gone: BTreeSet<&str> = BTreeSet::new();
        for listing in history.listings.iter().filter(|listing| listing.node == Some(*node) && !listing.last) {
            for name in listing.topics.keys().filter(|name| gone.contains(name.as_str())) {
                let detail = format!("node {node} lists deleted topic {name} again after it had dropped it");
                found.push(Anomaly::new("topic-resurrected", name, detail).on(*node));
            }
            let dropped =
                deleted.iter().filter(|(name, time)| **time < listing.invoked && !listing.topics.contains_key(**name));
            gone.extend(dropped.map(|(name, _)| *name));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: Outcome = Outcome::Ok { offset: 0, time: 0 };

    fn changes(list: &[(ChangeKind, Outcome)]) -> TopicHistory {
        let change = |(at, (kind, outcome)): (u64, &(ChangeKind, Outcome))| Change {
            process: 1,
            kind: *kind,
            invoked: at * 10,
            answered: Some(at * 10 + 5),
            outcome: match outcome {
                Outcome::Ok { .. } => Outcome::Ok { offset: 0, time: at * 10 + 5 },
                other => *other,
            },
        };
        TopicHistory { changes: (0..).zip(list).map(change).collect() }
    }

    fn listing(node: u64, last: bool, invoked: u64, topics: &[(&str, u64)]) -> Listing {
        let topics = topics.iter().map(|(name, retention)| ((*name).to_owned(), *retention)).collect();
        let replicas = BTreeMap::new();
        Listing { process: node, node: Some(node), last, invoked, time: invoked + 1, topics, replicas }
    }

    /// Checks topic `t` with these changes. Node 1 first lists `earlier`, and both nodes finally list `topics`.
    fn kinds(list: &[(ChangeKind, Outcome)], topics: &[(&str, u64)], earlier: &[&[(&str, u64)]]) -> Vec<&'static str> {
        let mut history = History { nodes: vec![1, 2], ..History::default() };
        history.topics.insert("t".into(), changes(list));
        for (at, topics) in (0..).zip(earlier) {
            history.listings.push(listing(1, false, 100 + at, topics));
        }
        history.listings.extend([listing(1, true, 1_000, topics), listing(2, true, 1_000, topics)]);
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    use ChangeKind::{Alter, Create, Delete, Move};

    #[test]
    fn acknowledged_creates_and_deletes_must_persist() {
        assert_eq!(kinds(&[(Create, OK)], &[("t", 7)], &[]), [""; 0]);
        assert_eq!(kinds(&[(Create, OK)], &[], &[]), ["topic-lost"]);
        assert_eq!(kinds(&[(Create, OK), (Delete, OK)], &[], &[]), [""; 0]);
        assert_eq!(kinds(&[(Create, OK), (Delete, OK)], &[("t", 7)], &[]), ["topic-resurrected"]);
        assert_eq!(kinds(&[(Create, Outcome::Fail)], &[("t", 7)], &[]), ["topic-resurrected", "topic-from-nowhere"]);
    }

    #[test]
    fn unknown_outcome_allows_either_state() {
        for listed in [&[][..], &[("t", 7)]] {
            assert_eq!(kinds(&[(Create, Outcome::Unknown)], listed, &[]), [""; 0]);
            assert_eq!(kinds(&[(Create, OK), (Delete, Outcome::Unknown)], listed, &[]), [""; 0]);
        }
    }

    #[test]
    fn acknowledged_alter_must_persist() {
        let altered = [(Create, OK), (Alter(8), OK), (Alter(9), OK)];
        assert_eq!(kinds(&altered, &[("t", 9)], &[]), [""; 0]);
        assert_eq!(kinds(&altered, &[("t", 8)], &[]), ["topic-altered-back"]);
        let unknown = [(Create, OK), (Alter(8), OK), (Alter(9), Outcome::Unknown)];
        assert_eq!(kinds(&unknown, &[("t", 8)], &[]), [""; 0]);
        assert_eq!(kinds(&unknown, &[("t", 9)], &[]), [""; 0]);
        assert_eq!(kinds(&unknown, &[("t", 7)], &[]), ["topic-altered-back"]);
    }

    const TO_4: ChangeKind = Move { from: 1, to: 4 };

    /// Checks topic `t` with these moves, its final replicas on `nodes`, and an optional membership change at 35 ns.
    fn moved(list: &[(ChangeKind, Outcome)], nodes: &[u64], members: Option<&str>) -> Vec<&'static str> {
        let mut history = History { nodes: vec![1, 2], ..History::default() };
        let created = [&[(Create, OK)][..], list].concat();
        history.topics.insert("t".into(), changes(&created));
        for node in [1, 2] {
            let mut listing = listing(node, true, 1_000, &[("t", 7)]);
            listing.replicas.insert("t".into(), nodes.iter().copied().collect());
            history.listings.push(listing);
        }
        history.faults.extend(members.map(|detail| Fault {
            f: "membership".into(),
            detail: Some(detail.into()),
            time: 35,
            ended: Some(60),
            ..Fault::default()
        }));
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn acknowledged_move_must_persist() {
        assert_eq!(moved(&[(TO_4, OK)], &[2, 3, 4], None), [""; 0]);
        assert_eq!(moved(&[(TO_4, OK)], &[1, 2, 3], None), ["topic-moved-back"]);
        assert_eq!(moved(&[(TO_4, OK)], &[1, 2, 4], None), ["topic-moved-back"], "the wrong replica moved");
        let back = (Move { from: 4, to: 1 }, OK);
        assert_eq!(moved(&[(TO_4, OK), back], &[1, 2, 3], None), [""; 0]);
        assert_eq!(moved(&[(TO_4, OK), back], &[2, 3, 4], None), ["topic-moved-back"]);
        assert_eq!(moved(&[(TO_4, Outcome::Unknown)], &[1, 2, 3], None), [""; 0]);
        assert_eq!(moved(&[(TO_4, Outcome::Fail)], &[1, 2, 3], None), [""; 0]);
    }

    #[test]
    fn later_unknown_moves_and_drains_excuse_a_different_placement() {
        let on = (Move { from: 4, to: 5 }, Outcome::Unknown);
        assert_eq!(moved(&[(TO_4, OK), on], &[2, 3, 5], None), [""; 0]);
        assert_eq!(moved(&[(TO_4, OK), on], &[1, 2, 3], None), ["topic-moved-back"], "no move targeted node 1");
        // The move happens at 10 ns, before the membership change.
        assert_eq!(moved(&[(TO_4, OK)], &[1, 2, 3], Some("leave-kill: draining node 4")), [""; 0]);
        assert_eq!(moved(&[(TO_4, OK)], &[1, 2, 3], Some("move-kill: t/0")), ["topic-moved-back"]);
    }

    #[test]
    fn nodes_must_agree_on_replicas() {
        let mut history = History { nodes: vec![1, 2], ..History::default() };
        history.topics.insert("t".into(), changes(&[(Create, OK)]));
        for (node, replicas) in [(1, [1, 2, 3]), (2, [2, 3, 4])] {
            let mut listing = listing(node, true, 1_000, &[("t", 7)]);
            listing.replicas.insert("t".into(), replicas.into());
            history.listings.push(listing);
        }
        let found = check(&history);
        assert_eq!((found[0].kind, found.len()), ("metadata-differs", 1));
        assert!(found[0].detail.contains("for example t"), "{}", found[0].detail);
    }

    #[test]
    fn topic_cannot_be_created_twice() {
        assert_eq!(kinds(&[(Create, OK), (Create, OK)], &[("t", 7)], &[]), ["created-twice"]);
        assert_eq!(kinds(&[(Create, OK), (Delete, OK), (Create, OK)], &[("t", 7)], &[]), [""; 0]);
    }

    #[test]
    fn deleted_topic_must_not_reappear_on_a_node() {
        let gone = [(Create, OK), (Delete, OK)];
        assert_eq!(kinds(&gone, &[], &[&[("t", 7)], &[]]), [""; 0], "a stale listing");
        assert_eq!(kinds(&gone, &[], &[&[], &[("t", 7)]]), ["topic-resurrected"]);
    }

    #[test]
    fn every_member_must_return_the_same_final_listing() {
        let mut history = History { nodes: vec![1, 2], ..History::default() };
        history.topics.insert("t".into(), changes(&[(Create, Outcome::Unknown)]));
        history.listings.extend([listing(1, true, 1_000, &[("t", 7)]), listing(2, true, 1_000, &[])]);
        assert_eq!(check(&history)[0].kind, "metadata-differs");
        history.listings.pop();
        let found = check(&history);
        assert_eq!((found[0].kind, found[0].node), ("metadata-differs", Some(2)));
        history.left.push(2);
        assert!(check(&history).is_empty(), "it has left the cluster");
    }
}
