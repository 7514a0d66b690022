//! An acknowledged job is stored once and has exactly one result, unless a worker acknowledged it without one.

use std::collections::HashMap;

use super::Violation;
use crate::{Fact, history::History};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for event in history.events {
        let Fact::Published { job, offset, .. } = event.fact else { continue };
        let job_ref = (event.partition, offset);
        if history.jobs.get(&job_ref).is_none_or(|known| known.value != Some(job)) {
            violations.push(Violation::new(
                "lost-write",
                job_ref,
                format!("job {job} was acknowledged at this offset but is missing"),
            ));
        }
    }
    for delivery in &history.deliveries {
        let stored = history.at(delivery.job_ref).and_then(|job| job.value);
        if delivery.job.is_none() || delivery.job != stored {
            let what = format!("client {} got job {:?}, but the log has {stored:?}", delivery.client, delivery.job);
            violations.push(Violation::new("phantom-read", delivery.job_ref, what));
        }
    }
    let mut job_refs = HashMap::new();
    for (job_ref, job) in history.jobs.iter().filter(|(_, job)| job.letter.is_none()) {
        if let Some(other) = job.value.and_then(|value| job_refs.insert(value, job_ref)) {
            violations.push(Violation::new(
                "duplicate",
                *job_ref,
                format!("the same job was published at offset {}", other.1),
            ));
        }
    }
    for (job_ref, job) in history.jobs.iter().filter(|(_, job)| !job.is_duplicate()) {
        let outcomes: Vec<_> = job.live().map(|result| result.end).collect();
        match outcomes.as_slice() {
            [_] => {}
            [] if job.is_acked_without_result => {}
            [] => violations.push(Violation::new("no-result", *job_ref, format!("{:?} has no result", job.options))),
            _ => violations.push(Violation::new(
                "two-results",
                *job_ref,
                format!("the job has the results {outcomes:?}"),
            )),
        }
        for result in job.results.iter().filter(|result| result.job != job.value) {
            let what = format!("the result of job {:?} names job {:?}", job.value, result.job);
            violations.push(Violation::new("result-without-job", *job_ref, what));
        }
    }
    let orphans = history.orphans.iter();
    violations
        .extend(orphans.map(|(job_ref, result)| Violation::new("result-without-job", *job_ref, format!("{result:?}"))));
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Fact, JobOptions, Outcome};

    #[test]
    fn a_job_has_one_result() {
        let with = |more: Vec<_>| violations(published(1, 0, JobOptions::default()).into_iter().chain(more));
        assert!(with(vec![result(0, Outcome::Done)]).is_empty());
        assert_eq!(with(vec![]), ["no-result"]);
        assert_eq!(with(vec![result(0, Outcome::Done), result(0, Outcome::Dead)]), ["two-results"]);
        assert_eq!(with(vec![result(0, Outcome::Done), result(7, Outcome::Done)]), ["result-without-job"]);
        assert!(with(vec![at(2, 5, Fact::Settles { offset: 0, attempt: 1, alone: true })]).is_empty());
        assert_eq!(with(vec![settled(2, 5, 0)]), ["no-result"]);
    }

    #[test]
    fn a_worker_receives_the_stored_job() {
        let taken = |job| {
            let mut work = taken(2, 5, 0);
            work[1].fact = Fact::Takes { job, offset: 0, attempt: 1, replay: String::new() };
            violations(published(1, 0, JobOptions::default()).into_iter().chain(work).chain([result(0, Outcome::Done)]))
        };
        assert!(taken(Some(100)).is_empty());
        assert_eq!([taken(Some(101)), taken(None)], [["phantom-read"], ["phantom-read"]]);
    }

    #[test]
    fn an_acknowledged_job_is_stored_once() {
        let mut gone = published(1, 0, JobOptions::default());
        gone.pop();
        assert_eq!(violations(gone), ["lost-write"]);
        let again = Fact::Stands { offset: 3, job: Some(100), first: 3, letter: None };
        let results = [
            result(0, Outcome::Done),
            at(
                901,
                1,
                Fact::Result {
                    first: 3,
                    job: Some(100),
                    end: Outcome::Done,
                    replay: String::new(),
                    topic_is_live: true,
                },
            ),
        ];
        let twice = published(1, 0, JobOptions::default()).into_iter().chain([at(900, 1, again)]).chain(results);
        assert_eq!(violations(twice), ["duplicate"]);
    }
}
