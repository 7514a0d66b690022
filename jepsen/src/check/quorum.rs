//! Works out from the recorded faults when a quorum of nodes was connected.
//!
//! | fault | what is unavailable |
//! |---|---|
//! | a node is killed, paused or without power, or has a slow disk | that node |
//! | a node has a failing or full disk, or corrupted files | that node, until some seconds later |
//! | halves, one-way, bridge | the links that drop packets |
//! | ring, all nodes at once, membership changes, crash points | everything, because the effect is unknown |
//! | all others | nothing |
//!
//! The extra seconds are needed because a node restarts itself some time after a disk failure, and a node that lost
//! data may have to fetch it from another.

use super::liveness::NANOS;
use crate::history::{Fault, History};

/// Assumed duration of a fault with no recorded end, in nanoseconds.
const FAULT_NANOS_MAX: u64 = 10 * NANOS;
/// How long a node may still be down or missing data after one of [`DISK_FAULTS`], in nanoseconds.
const RECOVERY_NANOS: u64 = 10 * NANOS;
const DISK_FAULTS: [&str; 7] =
    ["eio-read", "corrupt-read", "bit-flip", "file-damage", "eio-write", "eio-fsync", "disk-full"];

/// Returns the length and start, in nanoseconds, of the longest interval within `begin..end` with a connected quorum.
/// The `ignored` faults are assumed to have no effect on it.
pub(super) fn longest(history: &History, begin: u64, end: u64, ignored: &[&str]) -> (u64, u64) {
    let until = |fault: &Fault| {
        let recovery = if DISK_FAULTS.contains(&fault.f.as_str()) { RECOVERY_NANOS } else { 0 };
        fault.ended.unwrap_or(fault.time + FAULT_NANOS_MAX) + recovery
    };
    let mut faults: Vec<&Fault> =
        history.faults.iter().filter(|fault| fault.time < end && until(fault) > begin).collect();
    faults.retain(|fault| !ignored.contains(&fault.f.as_str()));
    let mut changes: Vec<u64> = faults.iter().flat_map(|fault| [fault.time, until(fault)]).collect();
    changes.retain(|time| (begin..end).contains(time));
    changes.extend([begin, end]);
    changes.sort_unstable();
    let mut longest = (0, begin);
    let mut since = None;
    for part in changes.windows(2) {
        let now = faults.iter().filter(|fault| (fault.time..until(fault)).contains(&part[0]));
        if has_quorum(members(history, part[0]), now.copied()) {
            let since = *since.get_or_insert(part[0]);
            longest = longest.max((part[1] - since, since));
        } else {
            since = None;
        }
    }
    longest
}

/// The cluster members at `time`, taken from the latest fault that lists all nodes. Membership can change during a run.
fn members(history: &History, time: u64) -> &[u64] {
    let affects_all = |f: &str| f.starts_with("partition-") || ["roll", "power-cut-all"].contains(&f);
    let reported = history.faults.iter().filter(|fault| fault.time <= time && affects_all(&fault.f));
    reported.max_by_key(|fault| fault.time).map_or(&history.nodes, |fault| &fault.nodes)
}

/// Whether more than half of `nodes` can reach each other during these faults.
fn has_quorum<'a>(nodes: &[u64], faults: impl Iterator<Item = &'a Fault>) -> bool {
    let mut unavailable = Vec::new();
    let mut cut = Vec::new();
    for fault in faults {
        let half = fault.nodes.len() / 2;
        match fault.f.as_str() {
            "kill" | "power-cut-one" | "pause" | "pause-leader" | "eio-write" | "eio-fsync" | "disk-full"
            | "slow-disk" | "foreign-ca" | "refill" | "kill-shield" | "eio-read" | "corrupt-read" | "bit-flip"
            | "file-damage"
                if fault.node != Some(0) =>
            {
                unavailable.extend(fault.node);
            }
            // These splits must match the nemesis.
            "partition-halves" => cut.push((&fault.nodes[..half], &fault.nodes[half..])),
            "partition-one-way" => cut.push(fault.nodes.split_at(1.min(fault.nodes.len()))),
            "partition-bridge" => cut.push((&fault.nodes[..half], fault.nodes.get(half + 1..).unwrap_or_default())),
            "loss" | "delay" | "reorder" | "bad-record-all" | "roll" | "upgrade" | "clock-jump" | "clock-strobe"
            | "clock-majority" | "clock-all" | "bad-sector" | "wrong-node" | "restart" | "heal" | "not-ready"
            | "said-wrong" => {}
            _ => return false,
        }
    }
    let available: Vec<u64> = nodes.iter().copied().filter(|node| !unavailable.contains(node)).collect();
    // There are at most five nodes, so try every subset.
    (0_u32..1 << available.len()).any(|chosen| {
        let is_chosen =
            |node: &u64| available.iter().position(|other| other == node).is_some_and(|at| chosen >> at & 1 == 1);
        let is_connected =
            |(one, other): &(&[u64], &[u64])| !(one.iter().any(is_chosen) && other.iter().any(is_chosen));
        chosen.count_ones() as usize > nodes.len() / 2 && cut.iter().all(is_connected)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(f: &str, node: u64, nodes: &[u64], seconds: (u64, u64)) -> Fault {
        let time = seconds.0 * NANOS;
        let ended = Some(seconds.1 * NANOS);
        Fault { f: f.into(), node: Some(node), nodes: nodes.to_vec(), time, ended, ..Fault::default() }
    }

    /// The longest time with a quorum between 0 and 100 s, in seconds.
    fn seconds(faults: Vec<Fault>) -> u64 {
        longest(&History { nodes: vec![1, 2, 3], faults, ..History::default() }, 0, 100 * NANOS, &[]).0 / NANOS
    }

    #[test]
    fn two_of_three_nodes_are_a_quorum_and_one_is_not() {
        assert_eq!(seconds(vec![]), 100);
        assert_eq!(seconds(vec![fault("kill", 1, &[1], (10, 30)), fault("pause", 1, &[1], (50, 60))]), 100);
        assert_eq!(seconds(vec![fault("kill", 1, &[1], (10, 30)), fault("pause", 2, &[2], (20, 60))]), 70);
        let mends = |end| vec![fault("file-damage", 1, &[1], (10, 30)), fault("pause", 2, &[2], (35, end))];
        assert_eq!((seconds(mends(36)), seconds(mends(60))), (64, 60));
    }

    #[test]
    fn partition_loses_quorum_only_if_the_majority_side_loses_a_node() {
        let halves = || fault("partition-halves", 0, &[2, 1, 3], (20, 90));
        assert_eq!(seconds(vec![halves()]), 100);
        assert_eq!(seconds(vec![halves(), fault("kill", 2, &[2], (0, 100))]), 100);
        assert_eq!(seconds(vec![halves(), fault("kill", 3, &[3], (0, 100))]), 20);
        assert_eq!(seconds(vec![fault("partition-bridge", 0, &[1, 2, 3], (20, 90))]), 100);
        assert_eq!(seconds(vec![fault("partition-ring", 0, &[1, 2, 3], (20, 90))]), 20);
        let halves_of_four = fault("partition-halves", 0, &[1, 2, 4, 3], (20, 90));
        assert_eq!(seconds(vec![halves_of_four]), 20, "two of four are not a quorum");
        let all = fault("roll", 0, &[1, 2, 4], (5, 6));
        let unavailable = fault("pause", 4, &[4], (10, 90));
        assert_eq!(seconds(vec![all, unavailable, fault("kill", 2, &[2], (20, 90))]), 20, "node 3 has left");
    }
}
