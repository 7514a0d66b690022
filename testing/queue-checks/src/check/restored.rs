//! What remains of a history when the cluster is restored from a backup. All rules then apply across the restore.
//!
//! Requests between the backup and the loss of the cluster have an unknown outcome, and their offsets may be used again.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
};

use crate::{Event, Fact, history::restore_window_ns};

pub(super) fn surviving(events: &[Event]) -> Cow<'_, [Event]> {
    let Some(window_ns) = restore_window_ns(events) else { return events.into() };
    let mut before = HashMap::new();
    let mut after = HashMap::new();
    let mut lost_leases = HashSet::new();
    let mut logs = HashSet::new();
    for event in events {
        if let Fact::Takes { offset, attempt, .. } = event.fact
            && window_ns.contains(&event.at_ns)
        {
            lost_leases.insert((event.partition, offset, attempt));
        }
        match event.fact {
            Fact::Published { job, offset, .. } | Fact::Takes { job: Some(job), offset, .. }
                if event.at_ns < window_ns.end =>
            {
                before.insert((event.partition, offset), job);
            }
            Fact::Stands { job: Some(job), offset, .. } => _ = after.insert((event.partition, offset), job),
            _ => {}
        }
    }
    let survives = |event: &Event| {
        let if_same_job = |offset, fact| {
            let job_ref = (event.partition, offset);
            (before.get(&job_ref) == after.get(&job_ref)).then_some(Event { fact, ..*event })
        };
        match event.fact {
            // The log of a lost lease may survive, and the next lease has the same number.
            Fact::LogFound { offset, attempt, .. } => {
                let lease = (event.partition, offset, attempt);
                (logs.insert(lease) || !lost_leases.remove(&lease)).then(|| event.clone())
            }
            _ if !window_ns.contains(&event.at_ns) => Some(event.clone()),
            Fact::Settles { offset, .. } | Fact::Cancels { offset } => if_same_job(offset, event.fact.clone()),
            // Without the leases, it is unknown whether the job has run out of attempts since.
            Fact::Completes { offset } => if_same_job(offset, Fact::Settles { offset, attempt: 0, alone: false }),
            Fact::Published { .. }
            | Fact::Takes { .. }
            | Fact::Logged { .. }
            | Fact::StepStored { .. }
            | Fact::Cancelled { .. }
            | Fact::Handled { .. }
            | Fact::Replays { .. }
            | Fact::ReplayEnds { .. }
            | Fact::Read { .. }
            | Fact::Nacks { .. } => None,
            _ => Some(event.clone()),
        }
    };
    events.iter().filter_map(survives).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};
    use crate::{JobOptions, Outcome};

    fn restored(events: Vec<Event>) -> Vec<&'static str> {
        violations(events.into_iter().chain([at(20, 0, Fact::Restored { complete_ns: 10 * SECOND })]))
    }

    #[test]
    fn only_jobs_between_the_backup_and_the_restore_may_be_lost() {
        let lost = |second| restored(published(second, 0, JobOptions::default())[..2].to_vec());
        assert_eq!([9, 15, 21].map(lost), [vec!["lost-write"], vec![], vec!["lost-write"]]);
    }

    #[test]
    fn a_restored_job_keeps_its_options_and_needs_a_result() {
        let job = || published(15, 0, JobOptions { needs: vec!["gpu".into()], ..JobOptions::default() });
        assert_eq!(restored(job()), ["no-result"]);
        assert_eq!(restored([job(), taken(21, 5, 0), vec![result(0, Outcome::Done)]].concat()), ["wrong-worker"]);
    }

    #[test]
    fn a_restore_frees_the_key_of_a_job_with_a_result_but_no_ack() {
        let next_taken_at = |second| {
            let job = |offset| published(1, offset, JobOptions { key: Some("a".into()), ..JobOptions::default() });
            let work = vec![at(3, 5, Fact::Completes { offset: 0 }), settled(22, 6, 1)];
            let results = vec![result(0, Outcome::Done), result(1, Outcome::Done)];
            restored([job(0), job(1), taken(2, 5, 0), taken(second, 6, 1), work, results].concat())
        };
        assert_eq!([21, 4].map(next_taken_at), [vec![], vec!["key-order"]]);
    }

    #[test]
    fn cancelling_a_lost_job_does_not_excuse_the_next_at_its_offset() {
        let lost = [Fact::Published { job: 7, offset: 0, known: None }, Fact::Cancels { offset: 0 }];
        let mut events = published(21, 0, JobOptions::default());
        events.extend(lost.map(|fact| at(15, 7, fact)).into_iter().chain([result(0, Outcome::Cancelled)]));
        assert_eq!(restored(events), ["cancelled-by-nobody"]);
    }
}
