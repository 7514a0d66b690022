//! All nodes list the same topics after the run, and the listing reflects every acknowledged change: created topics
//! exist with their latest settings, deleted topics are gone, and there are no others.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::wire::TopicDescription;

use crate::{
    invariants::Observations,
    workload::metadata::{Change, ChangeKind, PREFIX, Settings},
};

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut expected: BTreeMap<&str, Expected> = BTreeMap::new();
    for change in &observations.changes {
        expected.entry(&change.topic).or_default().change(change);
    }
    for node in &observations.nodes {
        if !observations.listings.contains_key(node) {
            violations.push(format!("node {node} returned no topic listing"));
        }
    }
    // Compare each listing with the first one only.
    let mut listings = observations.listings.iter();
    let Some((first_node, first)) = listings.next() else { return violations };
    for (node, listing) in listings.filter(|(_, listing)| *listing != first) {
        let names: BTreeSet<&String> = first.keys().chain(listing.keys()).collect();
        let differing = names.into_iter().find(|name| first.get(*name) != listing.get(*name));
        if let Some(name) = differing {
            violations.push(format!(
                "topic {name}: node {first_node} lists {:?}, node {node} {:?}",
                first.get(name),
                listing.get(name)
            ));
        }
    }
    for (name, expected) in &expected {
        if let Some(reason) = expected.mismatch(first.get(*name)) {
            violations.push(format!("topic {name}: {reason}"));
        }
    }
    let unasked = first.keys().filter(|name| name.starts_with(PREFIX) && !expected.contains_key(name.as_str()));
    violations.extend(unasked.map(|name| format!("topic {name} exists but was never created")));
    violations
}

/// The possible states of one topic.
#[derive(Default)]
struct Expected {
    may_exist: bool,
    must_exist: bool,
    /// Its possible settings, if it exists.
    settings: BTreeSet<Settings>,
    /// Unacknowledged alterations. Each may take effect at any later time.
    unanswered: Vec<(u64, Option<u32>)>,
    /// An unacknowledged deletion may take effect at any later time.
    may_be_deleted: bool,
}

impl Expected {
    fn change(&mut self, change: &Change) {
        match &change.what {
            ChangeKind::Create(settings) => {
                (self.may_exist, self.must_exist) = (true, change.is_done && !self.may_be_deleted);
                self.settings.insert(settings.clone());
            }
            ChangeKind::Alter(retention_ms, partitions) => {
                let altered = alter(&self.settings, *retention_ms, *partitions);
                if change.is_done {
                    // A successful alteration proves that the topic existed.
                    (self.settings, self.must_exist) = (altered, !self.may_be_deleted);
                } else {
                    self.unanswered.push((*retention_ms, *partitions));
                }
                self.add_unanswered();
            }
            ChangeKind::Delete => {
                self.must_exist = false;
                if change.is_done {
                    self.may_exist = false;
                    self.settings.clear();
                } else {
                    self.may_be_deleted = true;
                }
            }
        }
    }

    /// Adds the settings that the unacknowledged alterations can produce, in any order.
    fn add_unanswered(&mut self) {
        let mut count = 0;
        while std::mem::replace(&mut count, self.settings.len()) != self.settings.len() {
            for (retention_ms, partitions) in &self.unanswered {
                let altered = alter(&self.settings, *retention_ms, *partitions);
                self.settings.extend(altered);
            }
        }
    }

    fn mismatch(&self, listed: Option<&TopicDescription>) -> Option<String> {
        let Some(listed) = listed else {
            return self.must_exist.then(|| "it is missing, but was created and not deleted".to_owned());
        };
        if !self.may_exist {
            return Some("it exists, but its deletion was acknowledged".to_owned());
        }
        let settings = Settings { retention_ms: listed.retention_ms, partition_count: listed.partitions.len() as u32 };
        let allowed = &self.settings;
        (!allowed.contains(&settings)).then(|| format!("it has {settings:?}, expected one of {allowed:?}"))
    }
}

/// Applies an alteration to each of the possible settings.
fn alter(settings: &BTreeSet<Settings>, retention_ms: u64, partitions: Option<u32>) -> BTreeSet<Settings> {
    let altered = settings
        .iter()
        .map(|before| Settings { retention_ms, partition_count: partitions.unwrap_or(before.partition_count) });
    altered.collect()
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::PartitionDescription;

    use super::super::tests::violations;
    use super::*;

    const NAME: &str = "metadata-agrees";

    fn change(what: ChangeKind, is_done: bool) -> Change {
        Change { topic: "side.1".to_owned(), what, is_done }
    }

    fn created(is_done: bool) -> Change {
        change(ChangeKind::Create(Settings { retention_ms: 10, partition_count: 2 }), is_done)
    }

    fn altered(retention_ms: u64, partitions: Option<u32>, is_done: bool) -> Change {
        change(ChangeKind::Alter(retention_ms, partitions), is_done)
    }

    fn deleted(is_done: bool) -> Change {
        change(ChangeKind::Delete, is_done)
    }

    fn topic(retention_ms: u64, partition_count: usize) -> TopicDescription {
        let partitions = vec![PartitionDescription::default(); partition_count];
        TopicDescription { topic: "side.1".to_owned(), retention_ms, partitions, ..Default::default() }
    }

    /// Returns the violated rules when all nodes list `listed` after `changes`.
    fn with(changes: &[Change], listed: Option<TopicDescription>) -> Vec<&'static str> {
        violations(|observations| {
            observations.changes = changes.to_vec();
            for node in 1..=3 {
                let listing = listed.iter().map(|topic| (topic.topic.clone(), topic.clone()));
                observations.listings.insert(node, listing.collect());
            }
        })
    }

    #[test]
    fn detects_differing_and_missing_listings() {
        let all = [created(true)];
        assert!(with(&all, Some(topic(10, 2))).is_empty());
        let names = violations(|observations| {
            observations.changes = vec![created(false)];
            observations.listings.insert(2, [("side.1".to_owned(), topic(10, 2))].into());
        });
        assert_eq!(names, [NAME]);
        assert_eq!(violations(|observations| drop(observations.listings.remove(&3))), [NAME]);
    }

    #[test]
    fn detects_lost_and_resurrected_topics() {
        assert_eq!(with(&[created(true)], None), [NAME]);
        assert!(with(&[created(true), deleted(true)], None).is_empty());
        assert_eq!(with(&[created(true), deleted(true)], Some(topic(10, 2))), [NAME]);
        assert_eq!(with(&[], Some(topic(10, 2))), [NAME], "it was never created");
        assert_eq!(
            with(&[created(false), altered(20, None, true)], None),
            [NAME],
            "the alteration proves that it existed"
        );
    }

    #[test]
    fn unacknowledged_changes_may_or_may_not_apply() {
        for listed in [None, Some(topic(10, 2))] {
            assert!(with(&[created(false)], listed.clone()).is_empty());
            assert!(with(&[created(true), deleted(false)], listed).is_empty());
        }
        // The deletion was in flight when the topic was altered.
        assert!(with(&[created(true), deleted(false), altered(20, None, true)], None).is_empty());
        let late = [created(true), altered(20, Some(3), false), altered(30, None, true)];
        for (retention_ms, count) in [(30, 2), (30, 3), (20, 3)] {
            assert!(with(&late, Some(topic(retention_ms, count))).is_empty(), "{retention_ms} {count}");
        }
        assert_eq!(with(&late, Some(topic(10, 2))), [NAME]);
    }

    /// A deleted topic is re-created under the same name.
    #[test]
    fn a_recreated_topic_does_not_inherit_old_settings() {
        let new = change(ChangeKind::Create(Settings { retention_ms: 30, partition_count: 1 }), true);
        let all = [created(true), deleted(true), new];
        assert!(with(&all, Some(topic(30, 1))).is_empty());
        assert_eq!(with(&all, None), [NAME]);
        assert_eq!(with(&all, Some(topic(10, 2))), [NAME]);
    }

    #[test]
    fn detects_reverted_settings() {
        let all = [created(true), altered(20, Some(3), true)];
        assert!(with(&all, Some(topic(20, 3))).is_empty());
        assert_eq!(with(&all, Some(topic(10, 3))), [NAME]);
        assert_eq!(with(&all, Some(topic(20, 2))), [NAME]);
    }
}
