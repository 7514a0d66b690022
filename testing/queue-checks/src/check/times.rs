//! No job is leased before it is due or after it has expired, by the clocks of a majority.

use super::Violation;
use crate::{
    Outcome,
    history::{History, NANOS_PER_MS},
};

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for delivery in history.deliveries.iter().filter(|delivery| delivery.replay.is_empty()) {
        let Some(job) = history.at(delivery.job_ref) else { continue };
        let due_ns = job.written_ns.0 + job.options.delay_ms * NANOS_PER_MS;
        if job.options.delay_ms > 0 && delivery.at_ns + job.clock_error_ns < due_ns {
            let early_ms = (due_ns - delivery.at_ns) / NANOS_PER_MS;
            let what = format!("client {} leased the job at least {early_ms} ms before it was due", delivery.client);
            violations.push(Violation::new("before-its-time", delivery.job_ref, what));
        }
        if let (1.., Some(written_ns)) = (job.options.ttl_ms, job.written_ns.1) {
            let end_ns = written_ns + job.options.ttl_ms * NANOS_PER_MS;
            if delivery.asked_ns > end_ns + job.clock_error_ns {
                let late_ms = (delivery.asked_ns - end_ns) / NANOS_PER_MS;
                let what = format!(
                    "client {} requested jobs at least {late_ms} ms after this one expired, and leased \
                     it as attempt {}",
                    delivery.client, delivery.attempt
                );
                violations.push(Violation::new("after-its-end", delivery.job_ref, what));
            }
        }
    }
    for (job_ref, job) in &history.jobs {
        for result in job.live().filter(|result| result.end == Outcome::Expired) {
            if job.expires_ns().is_none_or(|expires_ns| result.found_ns < expires_ns) {
                let what = format!("{:?} expired {} ms after it was sent", job.options, {
                    result.found_ns.saturating_sub(job.written_ns.0) / NANOS_PER_MS
                });
                violations.push(Violation::new("expired-early", *job_ref, what));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{Fact, JobOptions, Outcome};

    #[test]
    fn a_delayed_job_is_not_delivered_early() {
        let delayed = || {
            let options = JobOptions { delay_ms: 20_000, ..JobOptions::default() };
            published(10, 0, options).into_iter().chain([at(900, 1, stored(4, 0)), result(0, Outcome::Done)])
        };
        let at_second = |second| {
            let mut work = taken(second, 5, 4);
            work[1].fact = Fact::Takes { job: Some(100), offset: 4, attempt: 1, replay: String::new() };
            violations(delayed().chain(work))
        };
        assert!(at_second(30).is_empty() && at_second(28).is_empty());
        assert_eq!(at_second(27), ["before-its-time"]);
    }

    #[test]
    fn an_expired_job_is_not_delivered() {
        let short = |ttl_ms| published(10, 0, JobOptions { ttl_ms, ..JobOptions::default() });
        let at_second =
            |second| violations(short(5_000).into_iter().chain(taken(second, 5, 0)).chain([result(0, Outcome::Done)]));
        assert!(at_second(17).is_empty());
        assert_eq!(at_second(18), ["after-its-end"]);
        let expired = |ttl_ms| violations(short(ttl_ms).into_iter().chain([result(0, Outcome::Expired)]));
        assert!(expired(800_000).is_empty());
        assert_eq!(expired(1_800_000), ["expired-early"]);
        assert_eq!(expired(0), ["expired-early"]);
    }
}
