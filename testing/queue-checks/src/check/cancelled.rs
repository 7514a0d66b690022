//! A job whose cancellation was acknowledged has only the cancelled result. If the cancellation reports that the job
//! was already done, it has another kind of result or was acknowledged without one.

use super::Violation;
use crate::{Fact, Outcome, history::History};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for event in history.events {
        let Fact::Cancelled { offset, cancelled } = event.fact else { continue };
        let job_ref = history.resolve_duplicate((event.partition, offset));
        let Some(job) = history.jobs.get(&job_ref) else { continue };
        let outcomes: Vec<_> = job.live().map(|result| result.end).collect();
        if cancelled && outcomes.iter().any(|end| *end != Outcome::Cancelled) {
            violations.push(Violation::new(
                "cancelled-and-done",
                job_ref,
                format!("the job was cancelled but has the results {outcomes:?}"),
            ));
        }
        if !cancelled
            && (outcomes.contains(&Outcome::Cancelled) || (outcomes.is_empty() && !job.is_acked_without_result))
        {
            let what = format!("a cancellation reported the job as already done, but its results are {outcomes:?}");
            violations.push(Violation::new("not-done-before", job_ref, what));
        }
    }
    for (job_ref, job) in history.jobs.iter().filter(|(_, job)| !job.is_cancelled) {
        if job.live().any(|result| result.end == Outcome::Cancelled) {
            violations.push(Violation::new("cancelled-by-nobody", *job_ref, "the job was cancelled without a request"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Fact, JobOptions, Outcome};

    #[test]
    fn a_cancellation_response_must_match_the_result() {
        let with = |cancelled, end| {
            let asked = [at(5, 7, Fact::Cancels { offset: 0 }), at(6, 7, Fact::Cancelled { offset: 0, cancelled })];
            violations(published(1, 0, JobOptions::default()).into_iter().chain(asked).chain([result(0, end)]))
        };
        assert!(with(true, Outcome::Cancelled).is_empty() && with(false, Outcome::Done).is_empty());
        assert_eq!(with(true, Outcome::Done), ["cancelled-and-done"]);
        assert_eq!(with(false, Outcome::Cancelled), ["not-done-before"]);
        let unasked = published(1, 0, JobOptions::default()).into_iter().chain([result(0, Outcome::Cancelled)]);
        assert_eq!(violations(unasked), ["cancelled-by-nobody"]);
    }
}
