//! No job is leased between an acknowledged pause and the next request to resume.

use std::collections::HashMap;

use super::Violation;
use crate::{Fact, history::History};

/// Returns the intervals, in ns, during which the partition's queue was certainly paused.
fn pauses(history: &History<'_>, partition: u32) -> Vec<(u64, u64)> {
    let mut out = Vec::new();
    let mut since = None;
    let mut open = HashMap::new();
    // An unacknowledged resume request may take effect at any later time.
    let mut is_uncertain = false;
    for event in history.events.iter().filter(|event| event.partition == partition) {
        match event.fact {
            Fact::Pauses { paused } => {
                is_uncertain |= open.insert(event.client, paused) == Some(false);
                if !paused && let Some(since) = since.take() {
                    out.push((since, event.at_ns));
                }
            }
            Fact::Paused { paused } => {
                open.remove(&event.client);
                since = (paused && !is_uncertain).then_some(event.at_ns);
            }
            _ => {}
        }
    }
    out.extend(since.map(|since| (since, u64::MAX)));
    out
}

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut known = HashMap::new();
    for delivery in history.deliveries.iter().filter(|delivery| delivery.replay.is_empty()) {
        let pauses = known.entry(delivery.job_ref.0).or_insert_with(|| pauses(history, delivery.job_ref.0));
        if let Some((since, until)) =
            pauses.iter().find(|(since, until)| delivery.asked_ns > *since && delivery.at_ns < *until)
        {
            let what = format!(
                "client {} asked for jobs at {} ns and got this one at {} ns; the queue was paused from \
                 {since} to {until} ns",
                delivery.client, delivery.asked_ns, delivery.at_ns
            );
            violations.push(Violation::new("leased-while-paused", delivery.job_ref, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Fact, JobOptions, Outcome};

    #[test]
    fn a_paused_queue_grants_no_leases() {
        let with = |second, is_answered: bool| {
            let mut events = published(1, 0, JobOptions::default());
            events.push(at(2, 9, Fact::Pauses { paused: false }));
            events.extend(is_answered.then(|| at(3, 9, Fact::Paused { paused: false })));
            events.extend([at(4, 9, Fact::Pauses { paused: true }), at(5, 9, Fact::Paused { paused: true })]);
            events.push(at(8, 9, Fact::Pauses { paused: false }));
            violations(events.into_iter().chain(taken(second, 5, 0)).chain([result(0, Outcome::Done)]))
        };
        assert!(with(4, true).is_empty() && with(8, true).is_empty());
        assert_eq!(with(6, true), ["leased-while-paused"]);
        assert!(with(6, false).is_empty(), "the queue may have resumed");
    }
}
