//! Queue guarantees. The rules and their tests are in `testing/queue-checks/src/check`.

use crate::invariants::Observations;

pub fn check(observations: &Observations) -> Vec<(&'static str, String)> {
    let of_topic = |(topic, events): &(String, Vec<arqon_promises::Event>)| {
        let violations = arqon_promises::check(events).into_iter();
        let describe = |violation: arqon_promises::Broken| {
            let offset = violation.offset.map(|offset| format!("@{offset}")).unwrap_or_default();
            (violation.rule, format!("{topic}/{}{offset}: {}", violation.partition, violation.what))
        };
        violations.map(describe).collect::<Vec<_>>()
    };
    observations.queues.iter().flat_map(of_topic).collect()
}
