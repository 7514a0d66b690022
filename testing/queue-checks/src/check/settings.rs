//! An acknowledged change of the settings is in effect on every node that the acknowledgement does not name.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::{Event, Fact, Setting};

pub(super) fn check(events: &[Event]) -> Vec<Violation> {
    let mut changes = BTreeMap::new();
    let mut violations = Vec::new();
    for Event { client, fact, .. } in events {
        match fact {
            Fact::Changed { setting, unconfirmed } => _ = changes.insert((client, setting), unconfirmed),
            Fact::Probed { setting, node, is_in_effect: false } => {
                let Some(unconfirmed) = changes.get(&(client, setting)) else { continue };
                if node.map_or(unconfirmed.is_empty(), |node| !unconfirmed.contains(&node)) {
                    let server = node.map_or("the leader".to_owned(), |node| format!("node {node}"));
                    let what = format!("{server} ignored the acknowledged {setting:?} change of round {client}");
                    violations.push(Violation { rule: "setting-ignored", partition: 0, offset: None, what });
                }
            }
            _ => {}
        }
    }
    violations
}

/// The settings that a history of the settings workload never shows in effect. Empty for other workloads.
#[must_use]
pub fn unproven_settings(events: &[Event]) -> BTreeSet<Setting> {
    let mut unproven = BTreeSet::new();
    if has_changes(events) {
        unproven.extend([Setting::Retention, Setting::Token, Setting::Policy, Setting::Approval]);
    }
    for event in events {
        if let Fact::Probed { setting, is_in_effect: true, .. } = &event.fact {
            unproven.remove(setting);
        }
    }
    unproven
}

pub(super) fn has_changes(events: &[Event]) -> bool {
    events.iter().any(|event| matches!(event.fact, Fact::Changed { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_node_may_ignore_a_change() {
        let cases =
            [(vec![], Some(2), 1), (vec![3], Some(2), 1), (vec![2], Some(2), 0), (vec![], None, 1), (vec![2], None, 0)];
        for (unconfirmed, node, count) in cases {
            let setting = Setting::Token;
            let facts = [Fact::Changed { setting, unconfirmed }, Fact::Probed { setting, node, is_in_effect: false }];
            let events = facts.map(|fact| Event { at_ns: 0, client: 1, partition: 0, fact });
            assert_eq!(check(&events).len(), count, "{events:?}");
            assert_eq!(unproven_settings(&events).len(), 4);
        }
    }
}
