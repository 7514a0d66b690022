//! A retried dead letter becomes exactly one job, however often the retry is requested.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::{Fact, history::History};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut jobs = BTreeMap::<_, Vec<u64>>::new();
    for ((partition, first), job) in &history.jobs {
        if let Some(letter) = job.letter {
            jobs.entry((*partition, letter)).or_default().push(*first);
        }
    }
    let twice = jobs.iter().filter(|(_, jobs)| jobs.len() > 1);
    let mut violations: Vec<_> = twice
        .map(|(letter, jobs)| {
            Violation::new("letter-twice", *letter, format!("the dead letter became the jobs at {jobs:?}"))
        })
        .collect();
    let mut tried = BTreeSet::new();
    let mut dropped = BTreeSet::new();
    for event in history.events {
        let job_refs = |letters: &[u64]| letters.iter().map(|letter| (event.partition, *letter)).collect::<Vec<_>>();
        match &event.fact {
            Fact::Handled { letters, retry: true } => tried.extend(job_refs(letters)),
            Fact::Handles { letters, retry: false } => dropped.extend(job_refs(letters)),
            _ => {}
        }
    }
    let forgotten = tried.difference(&dropped).filter(|letter| !jobs.contains_key(letter));
    violations.extend(forgotten.map(|letter| Violation::new("letter-forgotten", *letter, "the retry created no job")));
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Event, Fact, JobOptions, Outcome};

    #[test]
    fn a_retried_dead_letter_becomes_one_job() {
        let with = |job_refs: &[u64]| {
            let mut events = published(1, 0, JobOptions::default());
            events.push(result(0, Outcome::Dead));
            events.push(at(5, 9, Fact::Handles { letters: vec![3], retry: true }));
            events.push(at(6, 9, Fact::Handled { letters: vec![3], retry: true }));
            for first in job_refs.iter().copied() {
                let job = Some(100);
                let replay = String::new();
                events.push(at(900, 1, Fact::Stands { offset: first, job, first, letter: Some(3) }));
                let fact = Fact::Result { first, job, end: Outcome::Done, replay, topic_is_live: true };
                events.push(Event { client: 1, ..at(901, 1, fact) });
            }
            violations(events)
        };
        assert!(with(&[4]).is_empty());
        assert_eq!(with(&[4, 5]), ["letter-twice"]);
        assert_eq!(with(&[]), ["letter-forgotten"]);
    }
}
