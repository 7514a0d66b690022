//! Queue guarantees. The rules and their tests are in `testing/queue-checks/src/check`.

use crate::invariants::Observations;

pub fn check(observations: &Observations) -> Vec<(&'static str, String)> {
    let of_topic = |(topic, events): &(String, Vec<arqon_queue_checks::Event>)| {
        let violations = arqon_queue_checks::check(events).into_iter();
        let describe = |violation: arqon_queue_checks::Violation| {
            let offset = violation.offset.map(|offset| format!("@{offset}")).unwrap_or_default();
            (violation.rule, format!("{topic}/{}{offset}: {}", violation.partition, violation.what))
        };
        violations.map(describe).collect::<Vec<_>>()
    };
    observations.queues.iter().flat_map(of_topic).collect()
}
