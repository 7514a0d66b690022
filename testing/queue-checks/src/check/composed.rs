//! Routing, concurrency limits, joins, schedules and job logs.

use std::collections::{BTreeMap, HashMap};

use super::{Violation, order};
use crate::{
    Fact,
    history::{Delivery, History, Job, JobRef, NANOS_PER_MS, restore_window_ns},
};

/// The schedule of the workload fires this often.
pub(crate) const FIRING_INTERVAL_MS: u64 = 5_000;
/// A lease lasts at least this long from its request, unless its job is settled or cancelled.
const LEASE_NS_MIN: u64 = 1_500 * NANOS_PER_MS;

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    [routing, limits, joins, firings, logs].iter().flat_map(|check| check(history)).collect()
}

fn routing(history: &History<'_>) -> Vec<Violation> {
    let offers = history.events.iter().filter_map(|event| match &event.fact {
        Fact::Offers { labels } => Some((event.client, &labels[..])),
        _ => None,
    });
    let offers: HashMap<_, _> = offers.collect();
    let mismatch = |delivery: &Delivery<'_>| {
        let labels = offers.get(&delivery.client).copied().unwrap_or_default();
        let missing = history.at(delivery.job_ref)?.options.needs.iter().find(|need| !labels.contains(need))?;
        let what = format!("client {} got the job without the label {missing}", delivery.client);
        Some(Violation::new("wrong-worker", delivery.job_ref, what))
    };
    history.deliveries.iter().filter_map(mismatch).collect()
}

/// Counts only the time in which a lease was certainly valid.
fn limits(history: &History<'_>) -> Vec<Violation> {
    let mut limits = HashMap::new();
    let mut nacked = HashMap::new();
    for event in history.events {
        match event.fact {
            Fact::Limits { concurrency, key_concurrency } => {
                _ = limits.insert(event.partition, (concurrency, key_concurrency))
            }
            Fact::Nacks { offset, attempt } => _ = nacked.insert(((event.partition, offset), attempt), event.at_ns),
            _ => {}
        }
    }
    let mut violations = Vec::new();
    let mut running = BTreeMap::<u32, Vec<(u64, Option<&str>)>>::new();
    for delivery in &history.deliveries {
        let partition = delivery.job_ref.0;
        let Some((job, (concurrency, key_concurrency))) = history.at(delivery.job_ref).zip(limits.get(&partition))
        else {
            continue;
        };
        let ends = [job.done_ns, nacked.get(&(delivery.job_ref, delivery.attempt)).copied()];
        let end_ns = ends.into_iter().flatten().fold(delivery.asked_ns + LEASE_NS_MIN, u64::min);
        let key = job.options.key.as_deref().or(job.options.limited_key.as_deref());
        let running = running.entry(partition).or_default();
        running.push((end_ns, key));
        running.retain(|(end_ns, _)| *end_ns > delivery.at_ns);
        let key_count = running.iter().filter(|(_, other)| key.is_some() && *other == key).count();
        let exceeds = |count: usize, limit: u32| limit > 0 && count > limit as usize;
        if exceeds(running.len(), *concurrency) || exceeds(key_count, *key_concurrency) {
            let what = format!("{} jobs were leased at {} ns, {key_count} with its key", running.len(), delivery.at_ns);
            violations.push(Violation::new("limit-exceeded", delivery.job_ref, what));
        }
    }
    violations
}

/// That a join runs at all, and once, follows from the rules for every job.
fn joins(history: &History<'_>) -> Vec<Violation> {
    let tries = order::tries(history);
    let early = |delivery: &Delivery<'_>| {
        let join = history.at(delivery.job_ref)?;
        let is_open = |((partition, _), run): &(&JobRef, &Job)| {
            let tries = run.offsets.iter().filter_map(|offset| tries.get(&(*partition, *offset))).max();
            let done_ns = order::done_ns(run, tries.copied().unwrap_or(0));
            done_ns.min(run.completed_ns.unwrap_or(u64::MAX)) > delivery.at_ns
        };
        // A later retry may come after the join has become due.
        let is_earlier = |(_, retry): &(&JobRef, &Job)| {
            join.letter.is_none() && retry.written_ns.1.is_some_and(|at_ns| at_ns < join.written_ns.0)
        };
        let awaited = |job: &JobRef| history.runs(*job).take(1).chain(history.runs(*job).skip(1).filter(is_earlier));
        let (open, _) = join.options.after.iter().flatten().flat_map(awaited).find(is_open)?;
        let what = format!("the join was leased at {} ns, before job {open:?} had ended", delivery.at_ns);
        Some(Violation::new("join-early", delivery.job_ref, what))
    };
    history.deliveries.iter().filter_map(early).collect()
}

fn firings(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for event in history.events {
        let Fact::Firings { times_ms, is_current } = &event.fact else { continue };
        let mut report =
            |rule, offset: usize, what: String| violations.push(Violation::new(rule, (0, offset as u64), what));
        // A restore pauses the schedule, which leaves one gap.
        let mut may_skip = restore_window_ns(history.events).is_some();
        for (offset, pair) in times_ms.windows(2).enumerate() {
            // After a long clock jump, only the last firings are made up.
            let is_beyond_catch_up = times_ms.len() - offset > arqon_proto::limits::CATCH_UP_COUNT_MAX;
            if pair[1] <= pair[0] {
                report("firing-repeated", offset + 1, format!("the schedule fired for {} after {}", pair[1], pair[0]));
            } else if pair[1] != pair[0] + FIRING_INTERVAL_MS && !is_beyond_catch_up && !std::mem::take(&mut may_skip) {
                report(
                    "firing-missed",
                    offset + 1,
                    format!("the schedule did not fire between {} and {}", pair[0], pair[1]),
                );
            }
        }
        if !is_current {
            report("firing-missed", times_ms.len(), format!("the schedule stopped firing after {:?}", times_ms.last()));
        }
    }
    violations
}

fn logs(history: &History<'_>) -> Vec<Violation> {
    let mut found = HashMap::<_, String>::new();
    for event in history.events {
        if let Fact::LogFound { offset, attempt, text } = &event.fact {
            found.entry((event.partition, *offset, *attempt)).or_default().push_str(text);
        }
    }
    // A job that has a result but no ack may run again while or after the logs are read.
    let read_ns =
        history.events.iter().find(|event| matches!(event.fact, Fact::Stands { .. })).map(|event| event.at_ns);
    let wrong = history.events.iter().filter_map(|event| match &event.fact {
        Fact::Logged { offset, attempt, text } => {
            let stored = found.get(&(event.partition, *offset, *attempt));
            let what = || format!("attempt {attempt} logged {text:?}, but its log is {stored:?}");
            let is_unread = stored.is_none() && read_ns.is_some_and(|read_ns| event.at_ns >= read_ns);
            (stored != Some(text) && !is_unread)
                .then(|| Violation::new("log-differs", (event.partition, *offset), what()))
        }
        Fact::LoggedLate { offset, attempt } => {
            let what = format!("attempt {attempt} could log after its lease had ended");
            Some(Violation::new("log-after-lease", (event.partition, *offset), what))
        }
        _ => None,
    });
    wrong.collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{at, published, result, retried, settled, taken, violations};
    use super::*;
    use crate::{Event, JobOptions, Outcome};

    /// A job that client `offset` runs from `from` to `to`.
    fn run(offset: u64, options: JobOptions, from: u64, to: u64) -> Vec<Event> {
        let end = vec![settled(to, offset, offset), result(offset, Outcome::Done)];
        [published(1, offset, options), taken(from, offset, offset), end].concat()
    }

    #[test]
    fn a_worker_needs_every_label() {
        let with = |labels: &[&str]| {
            let offers = at(1, 0, Fact::Offers { labels: labels.iter().map(ToString::to_string).collect() });
            let needs = JobOptions { needs: vec!["gpu".into(), "big".into()], ..Default::default() };
            violations(run(0, needs, 2, 3).into_iter().chain([offers]))
        };
        assert_eq!((with(&["big", "gpu"]), with(&["gpu"])), (vec![], vec!["wrong-worker"]));
    }

    #[test]
    fn overlapping_leases_count_against_both_limits() {
        let with = |concurrency, key_concurrency, second_from| {
            let keyed = || JobOptions { limited_key: Some("k".into()), ..Default::default() };
            let limits = vec![at(0, 9, Fact::Limits { concurrency, key_concurrency })];
            violations([limits, run(0, keyed(), 2, 3), run(1, keyed(), second_from, 5)].concat())
        };
        assert_eq!((with(2, 2, 2), with(1, 1, 3)), (vec![], vec![]));
        assert_eq!((with(1, 2, 2), with(2, 1, 2)), (vec!["limit-exceeded"], vec!["limit-exceeded"]));
    }

    #[test]
    fn a_join_waits_for_its_jobs() {
        let join = || JobOptions { after: Some(vec![(0, 0)]), ..Default::default() };
        let with = |from| violations([run(0, JobOptions::default(), 2, 4), run(1, join(), from, 6)].concat());
        assert_eq!((with(5), with(3)), (vec![], vec!["join-early"]));
    }

    #[test]
    fn a_join_waits_for_the_result_of_the_latest_run() {
        let with = |second| {
            let join = published(4, 2, JobOptions { after: Some(vec![(0, 0)]), ..Default::default() });
            let ends = vec![at(6, 5, Fact::Completes { offset: 1 }), settled(9, 5, 1), result(2, Outcome::Done)];
            violations(
                [published(1, 0, JobOptions::default()), retried(3, 1), join, taken(second, 6, 2), ends].concat(),
            )
        };
        assert_eq!((with(7), with(5)), (vec![], vec!["join-early"]));
    }

    #[test]
    fn firings_are_consecutive_up_to_the_present() {
        let with = |numbers: &[u64], is_current| {
            let times_ms = numbers.iter().map(|number| number * FIRING_INTERVAL_MS).collect();
            violations([at(1, 1, Fact::Firings { times_ms, is_current })])
        };
        assert_eq!((with(&[1, 2, 3], true), with(&[1, 2, 2], true)), (vec![], vec!["firing-repeated"]));
        assert_eq!((with(&[1, 3], true), with(&[1, 2], false)), (vec!["firing-missed"], vec!["firing-missed"]));
    }

    #[test]
    fn only_a_log_from_after_the_final_read_may_be_missing() {
        let logged = |second| at(second, 0, Fact::Logged { offset: 0, attempt: 2, text: "a".into() });
        let with = |second| violations(run(0, JobOptions::default(), 2, 3).into_iter().chain([logged(second)]));
        assert_eq!([899, 902].map(with), [vec!["log-differs"], vec![]]);
    }

    #[test]
    fn an_acknowledged_log_is_stored_once() {
        let with = |count| {
            let found = (0..count).map(|_| at(2, 1, Fact::LogFound { offset: 0, attempt: 1, text: "a".into() }));
            violations(found.chain([at(1, 1, Fact::Logged { offset: 0, attempt: 1, text: "a".into() })]))
        };
        assert_eq!([0, 1, 2].map(with), [vec!["log-differs"], vec![], vec!["log-differs"]]);
        assert_eq!(violations([at(1, 1, Fact::LoggedLate { offset: 0, attempt: 1 })]), ["log-after-lease"]);
    }
}
