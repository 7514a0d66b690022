//! The judge: a file for each promise, with a bad history that it must find.

mod cancelled;
mod ids;
mod letters;
mod one_result;
mod order;
mod paused;
mod replays;
mod times;

use crate::{
    Event, Fact,
    story::{Place, Story},
};

pub(crate) use replays::REPLAYED_VERSION;

/// A promise that was not kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// One of [`RULES`].
    pub rule: &'static str,
    /// Of the topic.
    pub partition: u32,
    /// Of the job that it is about, where it is about one.
    pub offset: Option<u64>,
    /// The whole story in one line.
    pub what: String,
}

impl Broken {
    fn new(rule: &'static str, (partition, offset): Place, what: impl Into<String>) -> Self {
        debug_assert!(RULES.iter().any(|(name, _)| *name == rule), "{rule} is not among the rules");
        Self { rule, partition, offset: Some(offset), what: what.into() }
    }
}

/// Names and meanings of all that is told.
pub const RULES: [(&str, &str); 22] = [
    ("lost-write", "an acknowledged job is not in the log"),
    ("duplicate", "one job stands twice as a job of its own"),
    ("phantom-read", "a worker got another job than the one that stands there"),
    ("no-result", "a job without a result"),
    ("two-results", "a job with two results"),
    ("result-without-job", "a result of no job"),
    ("before-its-time", "a job was handed out before its time"),
    ("after-its-end", "work on a job began at its end of life or later"),
    ("expired-early", "a job ended as expired before its time"),
    ("cancelled-and-done", "a job that was cancelled, by an acknowledged request, has another result"),
    ("not-done-before", "somebody who cancelled a job was told that it was done before, and it was not"),
    ("cancelled-by-nobody", "a job ended as cancelled that nobody has cancelled"),
    ("id-twice", "two jobs with one id were handed out, or their authors were told of different ones"),
    ("key-order", "a job was handed out while an earlier one of its key was not done"),
    ("leased-while-paused", "a job was handed out while its queue was paused"),
    ("letter-twice", "a dead letter became two jobs"),
    ("letter-forgotten", "a dead letter that was tried again, by an acknowledged request, became no job"),
    ("replay-left-out", "a replay has passed over a job of its range"),
    ("replay-strayed", "a replay reached others than its version, its range or its results"),
    ("replay-twice", "a replay has two results of one job"),
    ("replay-endless", "a replay did not end"),
    ("no-convergence", "jobs and results could not be read to their end"),
];

type Check = fn(&Story<'_>) -> Vec<Broken>;

const CHECKS: [Check; 8] = [
    one_result::check,
    times::check,
    cancelled::check,
    ids::check,
    order::check,
    paused::check,
    letters::check,
    replays::check,
];

/// What does not hold of the queue of one topic, by all that its clients noted, in the order of time.
#[must_use]
pub fn check(events: &[Event]) -> Vec<Broken> {
    if !events.iter().any(|event| event.fact == Fact::Closed) {
        let what = "jobs and results were not read to their end in time".to_owned();
        return vec![Broken { rule: "no-convergence", partition: 0, offset: None, what }];
    }
    let story = Story::new(events);
    CHECKS.iter().flat_map(|check| check(&story)).collect()
}

/// Small histories for the tests of the rules.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{End, Wish};

    pub(super) const SECOND: u64 = 1_000_000_000;

    /// At a second, by a client.
    pub(super) fn at(second: u64, client: u64, fact: Fact) -> Event {
        Event { at_ns: second * SECOND, client, partition: 0, fact }
    }

    /// A job is published at `offset`, and stands there in the end.
    pub(super) fn published(second: u64, offset: u64, wish: Wish) -> Vec<Event> {
        let job = 100 + offset;
        vec![
            at(second, job, Fact::Publishes { job, wish }),
            at(second, job, Fact::Published { job, offset, known: None }),
            at(900, 1, stands(offset, offset)),
        ]
    }

    pub(super) fn stands(offset: u64, first: u64) -> Fact {
        Fact::Stands { offset, job: Some(100 + first), first, letter: None }
    }

    pub(super) fn result(first: u64, end: End) -> Event {
        let (job, replay) = (Some(100 + first), String::new());
        at(901, 1, Fact::Result { first, job, end, replay, topic_is_live: true })
    }

    /// A worker asks and gets the job from where it stands.
    pub(super) fn taken(second: u64, client: u64, offset: u64) -> Vec<Event> {
        let (job, replay) = (Some(100 + offset), String::new());
        vec![
            at(second, client, Fact::Asks { version: 1, candidate: false }),
            at(second, client, Fact::Takes { job, offset, attempt: 1, replay }),
        ]
    }

    pub(super) fn settled(second: u64, client: u64, offset: u64) -> Event {
        at(second, client, Fact::Settles { offset, attempt: 1, alone: false })
    }

    /// The rules that these events break, each once.
    pub(super) fn broken(events: impl IntoIterator<Item = Event>) -> Vec<&'static str> {
        let mut events: Vec<Event> = events.into_iter().chain([at(999, 1, Fact::Closed)]).collect();
        events.sort_by_key(|event| event.at_ns);
        let mut rules: Vec<_> = check(&events).into_iter().map(|broken| broken.rule).collect();
        rules.dedup();
        rules
    }

    #[test]
    fn what_was_not_read_to_its_end_cannot_be_judged() {
        assert_eq!(check(&published(1, 0, Wish::default()))[0].rule, "no-convergence");
    }
}
