//! A recorded step that has finished stays stored and does not run again, and only the owner of a lease stores steps.

use std::collections::{BTreeMap, HashSet};

use super::Violation;
use crate::{
    Event, Fact,
    history::{History, restore_window_ns},
};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    // Orders the leases of a job. A restore can repeat their numbers.
    let restored_ns = restore_window_ns(history.events).map_or(u64::MAX, |window| window.end);
    let lease_of = |event: &Event, attempt| (event.at_ns >= restored_ns, attempt);
    let mut stored = BTreeMap::new();
    let mut found = HashSet::new();
    for event in history.events {
        match event.fact {
            Fact::StepStored { offset, attempt, number } => {
                let own = (lease_of(event, attempt), event.at_ns);
                let first = stored.entry(((event.partition, offset), number)).or_insert(own);
                *first = own.min(*first);
            }
            Fact::StepFound { first, number } => _ = found.insert((event.partition, first, number)),
            _ => {}
        }
    }
    let mut violations = Vec::new();
    for event in history.events {
        match event.fact {
            Fact::StepRuns { offset, attempt, number } => {
                let job_ref = (event.partition, offset);
                if let Some(((_, earlier), _)) =
                    stored.get(&(job_ref, number)).filter(|it| it.0 < lease_of(event, attempt))
                {
                    let what = format!("attempt {attempt} ran step {number}, which attempt {earlier} has stored");
                    violations.push(Violation::new("step-repeated", job_ref, what));
                }
            }
            Fact::StepStoredLate { offset, attempt } => {
                let what = format!("attempt {attempt} could store a step after its lease had ended");
                violations.push(Violation::new("step-after-lease", (event.partition, offset), what));
            }
            _ => {}
        }
    }
    // A job that has a result but no ack may run again while or after the steps are read.
    let read = history.events.iter().find(|event| matches!(event.fact, Fact::Stands { .. }));
    for ((job_ref, number), ((_, attempt), at_ns)) in stored {
        let first = history.at(job_ref).and_then(|job| job.offsets.first()).map_or(job_ref.1, |first| *first);
        if read.is_some_and(|read| at_ns < read.at_ns) && !found.contains(&(job_ref.0, first, number)) {
            let what = format!("step {number} of attempt {attempt} was acknowledged but is missing");
            violations.push(Violation::new("step-lost", job_ref, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Event, Fact, JobOptions, Outcome};

    /// The second attempt stores a step at second 5.
    fn with(more: impl IntoIterator<Item = Event>) -> Vec<&'static str> {
        let stored = [at(5, 7, Fact::StepStored { offset: 0, attempt: 2, number: 0 }), result(0, Outcome::Done)];
        violations(published(1, 0, JobOptions::default()).into_iter().chain(stored).chain(more))
    }

    fn found() -> Event {
        at(902, 1, Fact::StepFound { first: 0, number: 0 })
    }

    fn runs(second: u64, attempt: u32) -> Event {
        at(second, 8, Fact::StepRuns { offset: 0, attempt, number: 0 })
    }

    #[test]
    fn no_later_attempt_runs_a_stored_step() {
        assert!(with([runs(4, 2), runs(6, 1), found()]).is_empty());
        assert_eq!(with([runs(6, 3), found()]), ["step-repeated"]);
        assert_eq!(with([runs(4, 3), found()]), ["step-repeated"], "the store was not fenced");
    }

    #[test]
    fn a_restore_keeps_the_steps_from_before_its_backup() {
        let restored = |second| at(20, 0, Fact::Restored { complete_ns: second * SECOND });
        assert_eq!(with([restored(6), runs(21, 1), found()]), ["step-repeated"]);
        assert!(with([restored(4), runs(21, 3)]).is_empty());
    }

    #[test]
    fn a_step_stays_stored_and_needs_a_lease() {
        assert_eq!(with([]), ["step-lost"]);
        assert_eq!(with([at(6, 7, Fact::StepStoredLate { offset: 0, attempt: 1 }), found()]), ["step-after-lease"]);
    }
}
