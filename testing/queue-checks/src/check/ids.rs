//! Of several jobs with the same id, only the first is leased, and every producer learns the offset of its latest run.

use std::collections::HashMap;

use super::Violation;
use crate::{Fact, history::History};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut firsts = HashMap::new();
    for ((partition, first), job) in history.jobs.iter().filter(|(_, job)| !job.is_duplicate()) {
        if let Some(id) = &job.options.id {
            firsts.insert((*partition, id), *first);
        }
    }
    for delivery in &history.deliveries {
        if let Some(job) = history.at(delivery.job_ref).filter(|job| job.is_duplicate()) {
            let what = format!("client {} leased a duplicate of job id {:?}", delivery.client, job.options.id);
            violations.push(Violation::new("id-twice", delivery.job_ref, what));
        }
    }
    for (job_ref, job) in history.jobs.iter().filter(|(_, job)| job.is_duplicate() && !job.results.is_empty()) {
        let what =
            format!("the job has the results {:?} but is a duplicate of job id {:?}", job.results, job.options.id);
        violations.push(Violation::new("id-twice", *job_ref, what));
    }
    for event in history.events {
        let Fact::Published { offset, known, .. } = event.fact else { continue };
        let job_ref = (event.partition, offset);
        let Some(id) = history.jobs.get(&job_ref).and_then(|job| job.options.id.as_ref()) else { continue };
        let runs =
            firsts.get(&(event.partition, id)).into_iter().flat_map(|first| history.runs((event.partition, *first)));
        let reported = known.unwrap_or(offset);
        let latest = runs.map(|(run, _)| run.1).filter(|run| *run <= offset).max();
        if Some(reported) != latest {
            let what = format!("the producer got offset {reported} for job id {id:?}, expected {latest:?}");
            violations.push(Violation::new("id-twice", job_ref, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Event, Fact, JobOptions, Outcome};

    #[test]
    fn a_duplicate_gets_the_latest_run() {
        let with = |known| {
            let options = || JobOptions { id: Some("order-17".into()), ..JobOptions::default() };
            let mut duplicate = published(5, 2, options());
            duplicate[1].fact = Fact::Published { job: 102, offset: 2, known: Some(known) };
            violations([published(1, 0, options()), retried(3, 1), duplicate].concat())
        };
        assert_eq!((with(1), with(0)), (vec![], vec!["id-twice"]));
    }

    #[test]
    fn jobs_are_deduplicated_by_id() {
        let with = |reported, more: Vec<Event>| {
            let options = || JobOptions { id: Some("order-17".into()), ..JobOptions::default() };
            let mut events = published(1, 0, options());
            events.extend(published(2, 1, options()));
            events[4].fact = Fact::Published { job: 101, offset: 1, known: reported };
            violations(events.into_iter().chain([result(0, Outcome::Done)]).chain(more))
        };
        assert!(with(Some(0), taken(5, 7, 0)).is_empty());
        assert_eq!(with(Some(0), taken(5, 7, 1)), ["id-twice"]);
        assert_eq!(with(Some(0), vec![result(1, Outcome::Done)]), ["id-twice"]);
        assert_eq!(with(None, vec![]), ["id-twice"]);
    }
}
