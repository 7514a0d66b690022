//! Adapts the queue checks to the verdict. The rules and their tests are in `testing/queue-checks/src/check`.

use std::collections::HashMap;

use arqon_queue_checks::{Event, Fact, check_with_clock_jump, cut_pulse_count, operation_counts, unproven_settings};

use super::{Anomaly, liveness::heal_time};
use crate::history::{History, Outcome};

/// `clock-majority` sets the clocks from an hour ahead to an hour behind.
const CLOCK_JUMP_NS: u64 = 2 * 3_600 * 1_000_000_000;

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let jump_ns =
        if history.faults.iter().any(|fault| crate::fault::Fault::changes_time(&fault.f)) { CLOCK_JUMP_NS } else { 0 };
    let of_topic = |(topic, events): (&String, &Vec<Event>)| {
        let to_anomaly = |violation: arqon_queue_checks::Violation| {
            let key = format!("{topic}/{}", violation.partition);
            Anomaly {
                offset: violation.offset,
                ..Anomaly::new(violation.rule, &key, format!("{key}: {}", violation.what))
            }
        };
        check_with_clock_jump(events, jump_ns).into_iter().map(to_anomaly).collect::<Vec<_>>()
    };
    history.queues.iter().flat_map(of_topic).collect()
}

/// An exclusive queue, which is the only kind with a budget, is tested only if some pulse was cut short.
/// The settings workload needs each kind of change to have had an effect, and `reshape` one before the heal.
pub(super) fn inconclusive_reasons(history: &History) -> impl Iterator<Item = String> + '_ {
    let is_untested = |events: &[Event]| {
        events.iter().any(|event| matches!(event.fact, Fact::Budgets { .. })) && cut_pulse_count(events) == 0
    };
    let untested = history.queues.iter().filter(move |(_, events)| is_untested(events));
    let pulses = untested.map(|(topic, _)| format!("no pulse of {topic} was interrupted or orphaned"));
    let settings = history.queues.values().flat_map(|events| unproven_settings(events));
    let healed_ns = heal_time(history).unwrap_or(u64::MAX);
    let unchanged = history.queues.iter().filter(move |(_, events)| {
        events.iter().any(|event| event.fact == Fact::Reshapes) && operation_counts(events, healed_ns).is_empty()
    });
    let reshapes = unchanged.map(|(topic, _)| format!("{topic} neither grew nor moved during the faults"));
    pulses.chain(reshapes).chain(settings.map(|setting| format!("no {setting:?} change was seen in effect")))
}

/// The partition, send time and outcome of each published job.
pub(super) fn writes(events: &[Event]) -> impl Iterator<Item = (u32, u64, Outcome)> + '_ {
    let mut answers = HashMap::new();
    for event in events {
        if let Fact::Published { job, offset, .. } = event.fact {
            answers.insert(job, Outcome::Ok { offset, time: event.at_ns });
        }
    }
    events.iter().filter_map(move |event| {
        let Fact::Publishes { job, .. } = event.fact else { return None };
        Some((event.partition, event.at_ns, answers.get(&job).copied().unwrap_or(Outcome::Unknown)))
    })
}

#[cfg(test)]
mod tests {
    use arqon_queue_checks::{JobOptions, PulseEnd, Usage};

    use super::*;
    use crate::history::Fault;

    #[test]
    fn queue_violations_are_reported_and_jobs_count_as_writes() {
        let event = |at_ns, fact| Event { at_ns, client: 1, partition: 2, fact };
        let events = vec![
            event(1, Fact::Publishes { job: 7, options: JobOptions::default() }),
            event(2, Fact::Publishes { job: 8, options: JobOptions::default() }),
            event(3, Fact::Published { job: 7, offset: 0, known: None }),
            event(4, Fact::Stands { offset: 0, job: Some(7), first: 0, letter: None }),
            event(5, Fact::Closed),
        ];
        let reported: Vec<_> = writes(&events).collect();
        assert_eq!(reported, [(2, 1, Outcome::Ok { offset: 0, time: 3 }), (2, 2, Outcome::Unknown)]);
        let mut history = History::default();
        history.queues.insert("q.jobs".into(), events);
        let found = check(&history);
        assert_eq!((found.len(), found[0].kind, found[0].key.as_str()), (1, "no-result", "q.jobs/2"));
    }

    #[test]
    fn a_jump_of_most_clocks_excuses_only_deadlines() {
        let kinds = |fault: &str| {
            let facts = [
                Fact::Publishes { job: 7, options: JobOptions { delay_ms: 60_000, ..JobOptions::default() } },
                Fact::Published { job: 7, offset: 0, known: None },
                Fact::Asks { version: 1, candidate: false },
                Fact::Takes { job: Some(7), offset: 0, attempt: 1, replay: String::new() },
                Fact::Stands { offset: 0, job: Some(7), first: 0, letter: None },
                Fact::Closed,
            ];
            let mut history = History::default();
            history.faults.push(Fault { f: fault.into(), ..Fault::default() });
            history
                .queues
                .insert("q.jobs".into(), facts.map(|fact| Event { at_ns: 1, client: 1, partition: 0, fact }).into());
            check(&history).iter().map(|anomaly| anomaly.kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds("clock-jump"), ["no-result", "before-its-time"]);
        assert_eq!(kinds("clock-majority"), ["no-result"]);
    }

    #[test]
    fn an_exclusive_queue_counts_only_if_a_pulse_was_cut_short() {
        let reason_count = |end| {
            let facts = [Fact::Budgets { limit: Usage::default() }, Fact::PulseEnds { microseconds: 1, end }];
            let mut history = History::default();
            history
                .queues
                .insert("q.jobs".into(), facts.map(|fact| Event { at_ns: 1, client: 1, partition: 0, fact }).into());
            inconclusive_reasons(&history).count()
        };
        assert_eq!([PulseEnd::Completed, PulseEnd::Orphaned].map(reason_count), [1, 0]);
    }

    #[test]
    fn every_queue_rule_is_a_known_anomaly() {
        for (rule, _) in arqon_queue_checks::RULES {
            assert!(super::super::ANOMALIES.iter().any(|(name, _)| *name == rule), "{rule}");
        }
    }
}
