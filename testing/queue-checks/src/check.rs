//! The checker: one file per guarantee, each with a test history that violates it.

mod answers;
mod cancelled;
mod compaction;
mod composed;
mod dead_letters;
mod ids;
mod one_result;
mod order;
mod paused;
mod pipelines;
mod replays;
mod reshape;
mod restored;
mod rig;
mod settings;
mod starvation;
mod steps;
mod times;

use crate::{
    Event, Fact,
    history::{History, JobRef},
};

pub(crate) use composed::FIRING_INTERVAL_MS;
pub(crate) use replays::REPLAYED_VERSION;
pub use reshape::operation_counts;
pub use rig::{cut_pulse_count, stop_delays_ms};
pub use settings::unproven_settings;
pub(crate) use starvation::OVERTAKE_COUNT_MAX;

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// One of [`RULES`].
    pub rule: &'static str,
    /// The partition of the jobs topic.
    pub partition: u32,
    /// The job's offset, if the violation concerns one job.
    pub offset: Option<u64>,
    /// A one-line description.
    pub what: String,
}

impl Violation {
    fn new(rule: &'static str, (partition, offset): JobRef, what: impl Into<String>) -> Self {
        debug_assert!(RULES.iter().any(|(name, _)| *name == rule), "{rule} is not in RULES");
        Self { rule, partition, offset: Some(offset), what: what.into() }
    }
}

/// Name and meaning of each rule.
pub const RULES: [(&str, &str); 50] = [
    ("lost-write", "an acknowledged job is not in the log"),
    ("duplicate", "a job is stored twice, as two separate jobs"),
    ("phantom-read", "a worker received a different job than the one stored at its offset"),
    ("no-result", "a job has no result"),
    ("two-results", "a job has two results"),
    ("result-without-job", "a result has no matching job"),
    ("before-its-time", "a job was leased before it was due"),
    ("after-its-end", "a job was leased after it had expired"),
    ("expired-early", "a job expired before its TTL was up"),
    ("cancelled-and-done", "a job whose cancellation was acknowledged has a different result"),
    ("not-done-before", "a cancellation reported a job as already done, but it was not"),
    ("cancelled-by-nobody", "a job was cancelled without a request"),
    ("id-twice", "two jobs with the same id were leased, or their producers got different offsets"),
    ("key-order", "a job was leased before an earlier job with the same key was done"),
    ("leased-while-paused", "a job was leased while its queue was paused"),
    ("letter-twice", "a dead letter became two jobs"),
    ("letter-forgotten", "an acknowledged retry of a dead letter created no job"),
    ("replay-left-out", "a replay skipped a job in its range"),
    ("replay-strayed", "a replay used the wrong version, range or results topic"),
    ("replay-twice", "a replay has two results for one job"),
    ("replay-endless", "a replay did not finish"),
    ("pulses-overlap", "two pulses used the hardware of an exclusive queue at the same time"),
    ("fired-twice", "a job that is not repeatable fired under two leases"),
    ("unknown-but-unfired", "a job ended with EFFECT_UNKNOWN although it is repeatable or cannot have fired"),
    ("budget-exceeded", "the hardware used more than the budget of its queue"),
    ("spending-lost", "a queue reports less spending than its hardware has used"),
    ("fired-while-stopped", "a gateway fired after its stop was acknowledged, or continued after confirming it"),
    ("silent-but-on", "an emergency stop reported silence, but the hardware was on before the stop was lifted"),
    ("hook-without-rig", "a gateway ran its silence hook during another gateway's pulse"),
    ("wrong-worker", "a job was leased to a worker that lacks a label that it needs"),
    ("limit-exceeded", "more jobs were leased at once than the limit of their queue or key allows"),
    ("join-early", "a join was leased before all of its jobs had ended"),
    ("firing-repeated", "a schedule submitted two jobs for one firing"),
    ("firing-missed", "a schedule that catches up left out a firing"),
    ("firings-overlap", "a schedule that skips overlaps fired while the pipeline of its last job was open"),
    ("pipeline-outcome", "the broker reported a final outcome other than that of a pipeline's last step"),
    ("answer-lost", "the acknowledged answer to a question is not the stored one"),
    ("log-differs", "the stored log of an attempt is not the one that was acknowledged"),
    ("log-after-lease", "a job's log was accepted from a lease that had ended"),
    ("step-repeated", "a step ran again after its result had been stored"),
    ("step-lost", "the acknowledged result of a step is missing"),
    ("step-after-lease", "a step was accepted from a lease that had ended"),
    ("job-starved", "a ready job kept waiting while newer jobs were leased"),
    ("key-lost", "a reader of a compacted topic missed the last value of a key"),
    ("tombstone-lost", "a reader of a compacted topic missed a deletion within the tombstone retention"),
    ("not-compacted", "no compaction pass removed a record, or the last one kept a replaced record"),
    ("inconsistent-offsets", "two writes to a compacted topic have the same offset"),
    ("read-error", "a read failed with an unexpected gap or bad data, or a worker or waiter failed permanently"),
    ("setting-ignored", "a node acted on old settings after it had confirmed their change"),
    ("no-convergence", "the final read, or a change of partitions or replicas, did not complete"),
];

type Check = fn(&History<'_>) -> Vec<Violation>;

const CHECKS: [Check; 12] = [
    one_result::check,
    times::check,
    cancelled::check,
    ids::check,
    order::check,
    paused::check,
    dead_letters::check,
    replays::check,
    rig::check,
    composed::check,
    starvation::check,
    steps::check,
];

/// Returns the violations in one queue's history. `events` must be in time order.
#[must_use]
pub fn check(events: &[Event]) -> Vec<Violation> {
    check_with_clock_jump(events, 0)
}

/// As [`check`], for a run in which most clocks jumped together by up to `clock_jump_ns`. Deadlines follow such a jump.
#[must_use]
pub fn check_with_clock_jump(events: &[Event], clock_jump_ns: u64) -> Vec<Violation> {
    let timeout = events.iter().all(|event| event.fact != Fact::Closed).then(|| Violation {
        rule: "no-convergence",
        partition: 0,
        offset: None,
        what: "the final read timed out".to_owned(),
    });
    if events.iter().any(|event| matches!(event.fact, Fact::Compacts { .. })) {
        return compaction::check(events).into_iter().chain(timeout).collect();
    }
    if events.iter().any(|event| event.fact == Fact::Reshapes) {
        return reshape::check(events).into_iter().chain(timeout).collect();
    }
    if settings::has_changes(events) {
        return settings::check(events).into_iter().chain(timeout).collect();
    }
    if events.iter().any(|event| matches!(event.fact, Fact::StepStarts { .. })) {
        return pipelines::check(events).into_iter().chain(answers::check(events)).chain(timeout).collect();
    }
    if let Some(timeout) = timeout {
        return vec![timeout];
    }
    let events = restored::surviving(events);
    let history = History::new(&events, clock_jump_ns);
    CHECKS.iter().flat_map(|check| check(&history)).collect()
}

/// Helpers that build small histories for the tests.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JobOptions, Outcome};

    pub(super) const SECOND: u64 = 1_000_000_000;

    /// An event of `client` at `second`.
    pub(super) fn at(second: u64, client: u64, fact: Fact) -> Event {
        Event { at_ns: second * SECOND, client, partition: 0, fact }
    }

    /// A job is published at `offset`, and the final read finds it there.
    pub(super) fn published(second: u64, offset: u64, options: JobOptions) -> Vec<Event> {
        let job = 100 + offset;
        vec![
            at(second, job, Fact::Publishes { job, options }),
            at(second, job, Fact::Published { job, offset, known: None }),
            at(900, 1, stored(offset, offset)),
        ]
    }

    pub(super) fn stored(offset: u64, first: u64) -> Fact {
        Fact::Stands { offset, job: Some(100 + first), first, letter: None }
    }

    pub(super) fn result(first: u64, end: Outcome) -> Event {
        let job = Some(100 + first);
        let replay = String::new();
        at(901, 1, Fact::Result { first, job, end, replay, topic_is_live: true })
    }

    /// The job at offset 0 is dead-lettered, and its retry at `offset` succeeds.
    pub(super) fn retried(second: u64, offset: u64) -> Vec<Event> {
        let job = Some(100);
        let replay = String::new();
        vec![
            result(0, Outcome::Dead),
            at(second, 9, Fact::Handled { letters: vec![0], retry: true }),
            at(900, 1, Fact::Stands { offset, job, first: offset, letter: Some(0) }),
            at(901, 1, Fact::Result { first: offset, job, end: Outcome::Done, replay, topic_is_live: true }),
        ]
    }

    /// A worker requests and leases the job at `offset`.
    pub(super) fn taken(second: u64, client: u64, offset: u64) -> Vec<Event> {
        let job = Some(100 + offset);
        let replay = String::new();
        vec![
            at(second, client, Fact::Asks { version: 1, candidate: false }),
            at(second, client, Fact::Takes { job, offset, attempt: 1, replay }),
        ]
    }

    pub(super) fn settled(second: u64, client: u64, offset: u64) -> Event {
        at(second, client, Fact::Settles { offset, attempt: 1, alone: false })
    }

    /// Returns the rules that these events violate.
    pub(super) fn violations(events: impl IntoIterator<Item = Event>) -> Vec<&'static str> {
        let mut events: Vec<Event> = events.into_iter().chain([at(999, 1, Fact::Closed)]).collect();
        events.sort_by_key(|event| event.at_ns);
        let mut rules: Vec<_> = check(&events).into_iter().map(|violation| violation.rule).collect();
        rules.dedup();
        rules
    }

    #[test]
    fn a_history_without_a_final_read_fails() {
        assert_eq!(check(&published(1, 0, JobOptions::default()))[0].rule, "no-convergence");
    }
}
