//! A question has one stored answer, and that is the only one that was acknowledged.

use std::collections::BTreeMap;

use super::Violation;
use crate::{Event, Fact};

pub(super) fn check(events: &[Event]) -> Vec<Violation> {
    let mut acknowledged = Vec::new();
    let mut stored = BTreeMap::new();
    let mut found = Vec::new();
    for event in events {
        match &event.fact {
            Fact::Answered { step, by } => acknowledged.push((step, *by, event.at_ns)),
            Fact::Restored { complete_ns } => acknowledged.retain(|(.., at_ns)| at_ns < complete_ns),
            Fact::AnswerFound { step, by } => {
                if let Some(other) = stored.insert(step, *by) {
                    found.push(("two-results", format!("{step} has the answers of {other:?} and {by:?}")));
                }
            }
            Fact::Closed => {
                for (step, by, _) in acknowledged.drain(..) {
                    let stored = stored.get(step).copied().flatten();
                    if stored != Some(by) {
                        let what = format!("the answer of {by} to {step} was acknowledged, but {stored:?} is stored");
                        found.push(("answer-lost", what));
                    }
                }
            }
            _ => {}
        }
    }
    found.into_iter().map(|(rule, what)| Violation { rule, partition: 0, offset: None, what }).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};

    fn with_answers(acknowledged: &[u64], stored: &[u64], more: &[Event]) -> Vec<&'static str> {
        let start = at(1, 1, Fact::StepStarts { step: "a".into(), members: Vec::new(), is_scheduled: false });
        let acknowledged = acknowledged.iter().map(|&by| at(5, by, Fact::Answered { step: "q".into(), by }));
        let stored = stored.iter().map(|&by| at(900, 1, Fact::AnswerFound { step: "q".into(), by: Some(by) }));
        violations(acknowledged.chain(stored).chain([start]).chain(more.to_vec()))
    }

    #[test]
    fn only_the_stored_answer_is_acknowledged() {
        assert!(with_answers(&[2], &[2], &[]).is_empty());
        assert!(with_answers(&[], &[2], &[]).is_empty());
        assert_eq!(with_answers(&[2], &[], &[]), ["answer-lost"]);
        assert_eq!(with_answers(&[2, 3], &[3], &[]), ["answer-lost"]);
        assert_eq!(with_answers(&[3], &[2, 3], &[]), ["two-results"]);
    }

    #[test]
    fn a_restore_may_lose_only_later_answers() {
        let restored = |second| with_answers(&[2], &[3], &[at(9, 0, Fact::Restored { complete_ns: second * SECOND })]);
        assert_eq!([4, 6].map(restored), [vec![], vec!["answer-lost"]]);
    }
}
