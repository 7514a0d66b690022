//! No ready job starves: once it is the oldest with its priority and needs, only a few new jobs may overtake it.
//!
//! The rule counts leases instead of time, so it also holds during faults, pauses and limits. A job that is never leased
//! is reported by `one_result`.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{Delivery, History, Job};

/// Each waiting fairness key may go first once, and once more after each change of leader.
pub(crate) const OVERTAKE_COUNT_MAX: usize = 40;

/// Whether the job waits for nothing but its turn.
fn is_ready(job: &Job) -> bool {
    job.offsets.len() == 1 && job.options.key.is_none() && job.options.limited_key.is_none()
}

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let live: Vec<_> = history.deliveries.iter().filter(|delivery| delivery.replay.is_empty()).collect();
    let mut first_leases = BTreeMap::new();
    live.iter().for_each(|delivery| _ = first_leases.entry(delivery.job_ref).or_insert(*delivery));
    let mut violations = Vec::new();
    let mut older_leased_ns = BTreeMap::new();
    for (job_ref, lease) in first_leases {
        let Some(job) = history.at(job_ref) else { continue };
        let leased_ns = older_leased_ns.entry((job_ref.0, job.options.priority, &job.options.needs)).or_insert(0);
        let oldest_ns = job.written_ns.1.unwrap_or(u64::MAX).max(*leased_ns);
        *leased_ns = lease.at_ns.max(*leased_ns);
        // A later attempt means that the response with the first lease was lost.
        if lease.attempt > 1 || !is_ready(job) {
            continue;
        }
        let overtakes = |other: &Delivery<'_>| {
            let is_rival = |rival: &Job| {
                is_ready(rival)
                    && rival.written_ns.0 > oldest_ns
                    && rival.options.priority <= job.options.priority
                    && job.options.needs.iter().all(|need| rival.options.needs.contains(need))
            };
            other.job_ref.0 == job_ref.0 && other.attempt == 1 && history.at(other.job_ref).is_some_and(is_rival)
        };
        let since = &live[live.partition_point(|other| other.at_ns <= oldest_ns)..];
        let count =
            since.iter().take_while(|other| other.at_ns < lease.asked_ns).filter(|other| overtakes(other)).count();
        if count > OVERTAKE_COUNT_MAX {
            let what = format!("the job was the oldest from {oldest_ns} ns on, but {count} new jobs were leased first");
            violations.push(Violation::new("job-starved", job_ref, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};
    use crate::{JobOptions, Outcome};

    #[test]
    fn a_stream_of_new_jobs_does_not_starve_a_ready_one() {
        let with = |count: usize, options| {
            let run = |offset, options, second| {
                [published(1 + offset, offset, options), taken(second, 5, offset), vec![result(offset, Outcome::Done)]]
            };
            let newer = (1..=count as u64).flat_map(|offset| run(offset, JobOptions::default(), 2 + offset));
            violations(newer.chain(run(0, options, 800)).flatten())
        };
        assert!(with(OVERTAKE_COUNT_MAX, JobOptions::default()).is_empty());
        assert_eq!(with(OVERTAKE_COUNT_MAX + 1, JobOptions::default()), ["job-starved"]);
        assert!(with(99, JobOptions { priority: -1, ..JobOptions::default() }).is_empty());
        assert!(with(99, JobOptions { limited_key: Some("k".into()), ..JobOptions::default() }).is_empty());
    }
}
