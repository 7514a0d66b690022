//! A job that hands over ends with its last step: for the outcome that the broker reports, for joins and for schedules.
//!
//! A step counts as ended from the first time that a worker starts to write its result, even if a restore loses that.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::{Event, Fact, StepEnd};

/// What the workers have done so far, by job.
#[derive(Default)]
struct Ends<'a>(BTreeMap<&'a str, &'a StepEnd>);

impl<'a> Ends<'a> {
    /// The last step of the pipeline that starts at `step`, and how it ended. `None` while the pipeline is open.
    fn last(&self, mut step: &'a str) -> Option<(&'a str, &'a StepEnd)> {
        loop {
            match self.0.get(step).copied()? {
                StepEnd::HandedOver(next) => step = next.as_str(),
                end => return Some((step, end)),
            }
        }
    }
}

pub(super) fn check(events: &[Event]) -> Vec<Violation> {
    let mut ends = Ends::default();
    let mut started = BTreeSet::new();
    // The schedule's jobs, with the time of their first start.
    let mut firings: Vec<(&str, u64)> = Vec::new();
    let mut found = Vec::new();
    for event in events {
        match &event.fact {
            Fact::StepEnds { step, end } => _ = ends.0.insert(step.as_str(), end),
            Fact::StepStarts { step, members, is_scheduled } if started.insert(step) => {
                if let Some(open) = members.iter().map(String::as_str).find(|&member| ends.last(member).is_none()) {
                    found.push(("join-early", format!("{step} started while the pipeline of {open} was open")));
                }
                if *is_scheduled {
                    firings.retain(|&(firing, _)| ends.last(firing).is_none());
                    if let Some((open, _)) = firings.first() {
                        found
                            .push(("firings-overlap", format!("{step} started while the pipeline of {open} was open")));
                    }
                    firings.push((step.as_str(), event.at_ns));
                }
            }
            Fact::PipelineEnded { first, last, end, reason } => {
                let done = ends.last(first);
                if end.as_ref().is_none_or(|end| done != Some((last.as_str(), end))) {
                    let what =
                        format!("{first} is reported as {end:?} at {last} ({reason:?}), but workers did {done:?}");
                    found.push(("pipeline-outcome", what));
                }
            }
            // A later firing may be lost, and then never ends.
            Fact::Restored { complete_ns } => firings.retain(|(_, at_ns)| at_ns < complete_ns),
            _ => {}
        }
    }
    found.into_iter().map(|(rule, what)| Violation { rule, partition: 0, offset: None, what }).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};

    fn starts(second: u64, step: &str, members: &[&str]) -> Event {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        at(second, 1, Fact::StepStarts { step: step.to_owned(), is_scheduled: members.is_empty(), members })
    }

    /// The scheduled job `a` starts at second 2 and hands over to `b`, which fails at second 10.
    fn with_pipeline(mut events: Vec<Event>) -> Vec<&'static str> {
        events.push(starts(2, "a", &[]));
        events.push(at(3, 1, Fact::StepEnds { step: "a".into(), end: StepEnd::HandedOver("b".into()) }));
        events.push(at(10, 1, Fact::StepEnds { step: "b".into(), end: StepEnd::Failed }));
        violations(events)
    }

    #[test]
    fn the_reported_outcome_is_that_of_the_last_step() {
        let reported = |second, last: &str, end| {
            let fact = Fact::PipelineEnded { first: "a".into(), last: last.into(), end, reason: String::new() };
            with_pipeline(vec![at(second, 2, fact)])
        };
        assert!(reported(11, "b", Some(StepEnd::Failed)).is_empty());
        assert_eq!(reported(9, "b", Some(StepEnd::Failed)), ["pipeline-outcome"]);
        assert_eq!(reported(11, "a", Some(StepEnd::Failed)), ["pipeline-outcome"]);
        assert_eq!(reported(11, "b", Some(StepEnd::Succeeded)), ["pipeline-outcome"]);
        assert_eq!(reported(9, "b", None), ["pipeline-outcome"]);
    }

    #[test]
    fn a_join_waits_for_the_last_step_of_its_members() {
        let joined = |second| with_pipeline(vec![starts(second, "sum", &["a"])]);
        assert_eq!([9, 11].map(joined), [vec!["join-early"], vec![]]);
    }

    #[test]
    fn a_schedule_waits_for_its_pipeline_unless_a_restore_may_have_lost_it() {
        let fired = |second| with_pipeline(vec![starts(second, "next", &[]), starts(12, "a", &[])]);
        assert_eq!([9, 11].map(fired), [vec!["firings-overlap"], vec![]]);
        let restored = |second: u64| {
            with_pipeline(vec![at(5, 0, Fact::Restored { complete_ns: second * SECOND }), starts(9, "next", &[])])
        };
        assert_eq!([4, 1].map(restored), [vec!["firings-overlap"], vec![]]);
    }
}
