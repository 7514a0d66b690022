//! Consumer groups: some member reads every event, and committed offsets are never lost.
//!
//! | anomaly | meaning |
//! |---|---|
//! | `two-owners` | two members owned a partition in the same epoch |
//! | `commit-undone` | a member starts before an offset whose commit was already confirmed |
//! | `left-out` | a member starts past everything that earlier members read |
//!
//! Epochs are ordered, so no timestamps are needed: a commit is valid only in its own epoch, and the next epoch starts
//! from it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Key};
use crate::history::{GroupAction, GroupEvent, History, KeyHistory};

/// The topic of the `kafka` workload.
pub(crate) const KAFKA_TOPIC: &str = "jepsen.kafka";

/// One epoch of a partition.
#[derive(Default)]
struct Epoch {
    members: Vec<u64>,
    begins: Option<u64>,
    reads: u64,
    commits: u64,
}

/// How often the partition was reassigned to another member.
pub(super) fn handovers(key: &KeyHistory) -> u64 {
    let epochs: BTreeSet<u64> = key.group_events.iter().map(|group_event| group_event.epoch).collect();
    epochs.len().saturating_sub(1) as u64
}

/// A Kafka group that is stuck has no anomaly, so it must have committed every acknowledged record.
pub(super) fn inconclusive_reasons(history: &History) -> impl Iterator<Item = String> {
    history.keys.iter().filter(|(name, _)| name.starts_with(KAFKA_TOPIC)).filter_map(|(name, key)| {
        let end = key.appends.iter().filter_map(|append| Some(append.acked()?.0 + 1)).max()?;
        let commits = key.group_events.iter().filter(|event| event.action == GroupAction::Commits);
        let committed = commits.map(|event| event.offset).max().unwrap_or(0);
        (committed < end).then(|| format!("the group of {name} stopped committing at offset {committed} of {end}"))
    })
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let mut epochs: BTreeMap<u64, Epoch> = BTreeMap::new();
    let mut found = Vec::new();
    let mut report = |kind, offset: Option<u64>, detail| {
        found.push(Anomaly { offset, ..Anomaly::new(kind, key.name, detail) });
    };
    for GroupEvent { epoch, member, action, offset } in &key.whole.group_events {
        let known = epochs.entry(*epoch).or_default();
        if !known.members.contains(member) {
            known.members.push(*member);
        }
        match action {
            GroupAction::Begins => known.begins = Some(known.begins.map_or(*offset, |begins| begins.min(*offset))),
            // The offset must also respect the commits of earlier epochs, which is checked below.
            GroupAction::Restarts if (known.commits..=known.reads).contains(offset) => {
                known.begins = known.begins.min(Some(*offset));
            }
            GroupAction::Restarts => {
                let name = key.name;
                let Epoch { commits, reads, .. } = &*known;
                let detail = format!(
                    "in epoch {epoch} of {name} a member restarts at offset {offset}, after reading up to {reads} and \
                     committing {commits}"
                );
                report(if offset < commits { "commit-undone" } else { "left-out" }, Some(*offset), detail);
            }
            GroupAction::Reads => known.reads = known.reads.max(*offset),
            GroupAction::Commits => known.commits = known.commits.max(*offset),
        }
    }
    let mut read = 0;
    let mut committed = 0;
    for (number, epoch) in &epochs {
        if let [one, other, ..] = epoch.members.as_slice() {
            let detail = format!("epoch {number} of {} belonged to members {one} and {other}", key.name);
            report("two-owners", None, detail);
        }
        if let Some(begins) = epoch.begins {
            if begins < committed {
                let detail = format!(
                    "in epoch {number} of {} a member starts at offset {begins}, but offset {committed} was \
                     already committed",
                    key.name
                );
                report("commit-undone", Some(begins), detail);
            }
            if begins > read {
                let detail = format!(
                    "in epoch {number} of {} a member starts at offset {begins}, but no member has read from \
                     offset {read} on",
                    key.name
                );
                report("left-out", Some(read), detail);
            }
        }
        (read, committed) = (read.max(epoch.reads), committed.max(epoch.commits));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    fn kinds(more: &[(u64, u64, GroupAction, u64)]) -> Vec<&'static str> {
        let good = [
            (1, 7, GroupAction::Begins, 0),
            (1, 7, GroupAction::Reads, 20),
            (1, 7, GroupAction::Commits, 10),
            (2, 8, GroupAction::Begins, 10),
            (2, 8, GroupAction::Reads, 15),
        ];
        let group_event = |(epoch, member, action, offset)| GroupEvent { epoch, member, action, offset };
        let group_events = good.into_iter().chain(more.iter().copied()).map(group_event).collect();
        let found = fixtures::run(check, &KeyHistory { group_events, ..fixtures::good() });
        found.iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn lost_commits_skipped_events_and_double_owners_are_detected() {
        assert_eq!(kinds(&[]), [""; 0]);
        assert_eq!(kinds(&[(3, 9, GroupAction::Begins, 10)]), [""; 0], "uncommitted events are redelivered");
        assert_eq!(kinds(&[(3, 9, GroupAction::Begins, 9)]), ["commit-undone"]);
        assert_eq!(kinds(&[(3, 9, GroupAction::Begins, 21)]), ["left-out"]);
        assert_eq!(kinds(&[(2, 9, GroupAction::Commits, 12)]), ["two-owners"]);
    }

    #[test]
    fn a_member_that_rejoins_in_its_epoch_restarts_between_its_commit_and_its_position() {
        assert_eq!(kinds(&[(1, 7, GroupAction::Restarts, 10)]), [""; 0]);
        assert_eq!(kinds(&[(1, 7, GroupAction::Restarts, 9)]), ["commit-undone"]);
        assert_eq!(kinds(&[(2, 8, GroupAction::Restarts, 9)]), ["commit-undone"], "committed in epoch 1");
        assert_eq!(kinds(&[(1, 7, GroupAction::Restarts, 21)]), ["left-out"]);
    }
}
