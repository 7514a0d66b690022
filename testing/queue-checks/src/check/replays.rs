//! A replay delivers each job in its range only to workers of its version, stores one result per job, and finishes.
//! That the live queue is unaffected is checked by `one_result`, which counts only live results.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::{Fact, history::History};

/// The operator version that replays target. Live workers run version 1.
pub(crate) const REPLAYED_VERSION: u32 = 2;

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut ranges = BTreeMap::new();
    let mut ended = BTreeSet::new();
    for event in history.events {
        match &event.fact {
            Fact::Replays { replay, first, end } => {
                ranges.insert((replay.as_str(), event.partition), *first..*end);
            }
            Fact::ReplayEnds { replay } => drop(ended.insert(replay.as_str())),
            _ => {}
        }
    }
    let is_in = |replay: &str, (partition, first): (u32, u64)| {
        ranges.get(&(replay, partition)).is_some_and(|range| range.contains(&first))
    };
    let mut violations = Vec::new();
    for delivery in &history.deliveries {
        let is_live = delivery.replay.is_empty();
        let is_right = if is_live {
            !delivery.is_candidate
        } else {
            delivery.version == REPLAYED_VERSION && is_in(delivery.replay, delivery.job_ref)
        };
        if !is_right {
            let of = if is_live { "the live queue" } else { delivery.replay };
            let what = format!("client {} of version {} leased the job from {of}", delivery.client, delivery.version);
            violations.push(Violation::new("replay-strayed", delivery.job_ref, what));
        }
    }
    for (job_ref, job) in &history.jobs {
        for result in &job.results {
            let is_live = result.replay.is_empty();
            if is_live != result.topic_is_live || !(is_live || is_in(&result.replay, *job_ref)) {
                violations.push(Violation::new(
                    "replay-strayed",
                    *job_ref,
                    format!("{result:?} is in the wrong topic or outside the replay's range"),
                ));
            }
        }
    }
    for ((replay, partition), range) in &ranges {
        if !ended.contains(replay) {
            violations.push(Violation::new(
                "replay-endless",
                (*partition, range.start),
                format!("{replay} did not finish"),
            ));
            continue;
        }
        let jobs = history.jobs.range((*partition, range.start)..(*partition, range.end));
        for (job_ref, job) in jobs.filter(|(_, job)| !job.is_duplicate()) {
            match job.results.iter().filter(|result| result.replay == *replay).count() {
                1 => {}
                0 => violations.push(Violation::new(
                    "replay-left-out",
                    *job_ref,
                    format!("{replay} has no result for the job"),
                )),
                count => violations.push(Violation::new(
                    "replay-twice",
                    *job_ref,
                    format!("{replay} has {count} results for the job"),
                )),
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Event, Fact, JobOptions, Outcome};

    fn replayed(first: u64, topic_is_live: bool) -> Event {
        let job = Some(100 + first);
        let replay = "again@7".to_owned();
        at(902, 1, Fact::Result { first, job, end: Outcome::Done, replay, topic_is_live })
    }

    fn with(more: Vec<Event>) -> Vec<&'static str> {
        let live = [result(0, Outcome::Done), result(1, Outcome::Done), result(2, Outcome::Done)];
        let jobs = (0..3).flat_map(|offset| published(1, offset, JobOptions::default())).chain(live);
        let replay = "again@7".to_owned();
        violations(jobs.chain([at(5, 9, Fact::Replays { replay, first: 0, end: 2 })]).chain(more))
    }

    #[test]
    fn a_replay_covers_its_range_and_finishes() {
        let outcomes = at(20, 9, Fact::ReplayEnds { replay: "again@7".into() });
        let and = |more: Vec<Event>| with([outcomes.clone()].into_iter().chain(more).collect());
        assert!(and(vec![replayed(0, false), replayed(1, false)]).is_empty());
        assert_eq!(with(vec![replayed(0, false), replayed(1, false)]), ["replay-endless"]);
        assert_eq!(and(vec![replayed(0, false)]), ["replay-left-out"]);
        assert_eq!(and(vec![replayed(0, false), replayed(1, false), replayed(1, false)]), ["replay-twice"]);
        assert_eq!(and(vec![replayed(0, false), replayed(1, false), replayed(2, false)]), ["replay-strayed"]);
        assert_eq!(and(vec![replayed(0, false), replayed(1, true)]), ["replay-strayed"]);
        let taken = |version, candidate, replay: &str| {
            let deliveries = Fact::Takes { job: Some(100), offset: 0, attempt: 1, replay: replay.to_owned() };
            let mut work = vec![at(6, 5, Fact::Asks { version, candidate }), at(6, 5, deliveries)];
            work.extend([replayed(0, false), replayed(1, false)]);
            and(work)
        };
        assert!(taken(2, true, "again@7").is_empty() && taken(1, false, "").is_empty());
        assert_eq!(taken(1, false, "again@7"), ["replay-strayed"]);
        assert_eq!(taken(2, true, ""), ["replay-strayed"]);
    }
}
