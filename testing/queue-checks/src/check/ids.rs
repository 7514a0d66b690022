//! Of several jobs with the same id, only the first is leased, and every producer learns its offset.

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
        let (reported, first) = (known.unwrap_or(offset), firsts.get(&(event.partition, id)).copied());
        if Some(reported) != first {
            let what = format!("the producer got offset {reported} for job id {id:?}, expected {first:?}");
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
