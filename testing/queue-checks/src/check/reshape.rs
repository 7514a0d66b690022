//! Results, job ids and key order hold across all partitions of a queue that grows and moves.

use std::collections::BTreeMap;

use super::Violation;
use crate::{Event, Fact, JobOptions, Operation};

/// A rule and a description.
type Finding = (&'static str, String);

/// The history of one job.
#[derive(Default)]
struct Job {
    options: JobOptions,
    sent_ns: u64,
    is_acked: bool,
    /// Its first attempt.
    started_ns: Option<u64>,
    /// When a worker first began to write its result.
    ended_ns: Option<u64>,
    /// The job whose result its submitter got.
    result_of: Option<u64>,
    stored_count: u32,
    result_count: u32,
}

/// How often each operation was seen complete before `end_ns`.
#[must_use]
pub fn operation_counts(events: &[Event], end_ns: u64) -> BTreeMap<Operation, u64> {
    let mut counts = BTreeMap::new();
    for event in events.iter().filter(|event| event.at_ns < end_ns) {
        if let Fact::Reshaped { operation } = event.fact {
            *counts.entry(operation).or_default() += 1;
        }
    }
    counts
}

pub(super) fn check(events: &[Event]) -> Vec<Violation> {
    let mut jobs = BTreeMap::<u64, Job>::new();
    let mut found = Vec::new();
    for Event { at_ns, fact, .. } in events {
        match fact {
            Fact::Publishes { job, options } => {
                jobs.insert(*job, Job { options: options.clone(), sent_ns: *at_ns, ..Job::default() });
            }
            Fact::JobStarts { job, .. } if !jobs.contains_key(job) => {
                found.push(("phantom-read", format!("a worker got job {job}, which was never submitted")));
            }
            Fact::Published { job, .. } => jobs.entry(*job).or_default().is_acked = true,
            Fact::JobStarts { job, .. } => _ = jobs.entry(*job).or_default().started_ns.get_or_insert(*at_ns),
            Fact::JobEnds { job } => _ = jobs.entry(*job).or_default().ended_ns.get_or_insert(*at_ns),
            Fact::Awaited { job, result_of } => jobs.entry(*job).or_default().result_of = *result_of,
            Fact::Stands { job: Some(job), offset, first, .. } if offset == first => {
                jobs.entry(*job).or_default().stored_count += 1;
            }
            Fact::Result { job: Some(job), .. } => jobs.entry(*job).or_default().result_count += 1,
            Fact::ReadFailed { error } => found.push(("read-error", error.clone())),
            Fact::Unfinished { what } => found.push(("no-convergence", format!("an operation did not end: {what}"))),
            _ => {}
        }
    }
    found.extend(repeated_ids(events, &jobs));
    found.extend(overtaken(events, &jobs));
    found.extend(split_keys(events, &jobs));
    if events.iter().any(|event| event.fact == Fact::Closed) {
        found.extend(jobs.keys().filter_map(|value| wrong_result(*value, &jobs)));
    }
    found.into_iter().map(|(rule, what)| Violation { rule, partition: 0, offset: None, what }).collect()
}

/// An acknowledged job is stored once, and its submitter gets its only result, or that of a job with the same id.
fn wrong_result(value: u64, jobs: &BTreeMap<u64, Job>) -> Option<Finding> {
    let job = &jobs[&value];
    let answered = job.result_of.and_then(|other| jobs.get(&other));
    let has_same_id = job.options.id.is_some() && answered.is_some_and(|other| other.options.id == job.options.id);
    let rule = if job.stored_count > 1 {
        "duplicate"
    } else if job.result_count > 1 {
        "two-results"
    } else if !job.is_acked {
        return None;
    } else if answered.unwrap_or(job).stored_count == 0 {
        "lost-write"
    } else if answered.is_none_or(|other| other.result_count == 0) {
        "no-result"
    } else if job.result_of != Some(value) && !has_same_id {
        "result-without-job"
    } else {
        return None;
    };
    let Job { stored_count, result_count, result_of, .. } = job;
    let stored = format!("job {value} is stored {stored_count} times with {result_count} results");
    Some((rule, format!("{stored}; its submitter got the result of {result_of:?}")))
}

/// One job runs for each id. The change-over forgets the ids, so one may run on each side of it.
fn repeated_ids(events: &[Event], jobs: &BTreeMap<u64, Job>) -> Vec<Finding> {
    let time_ns = |fact: Fact| events.iter().find(|event| event.fact == fact).map_or(u64::MAX, |event| event.at_ns);
    let begin_ns = time_ns(Fact::ForgetsIds);
    let end_ns = time_ns(Fact::Reshaped { operation: Operation::SpreadKeys });
    let mut runs = BTreeMap::<&str, Vec<u64>>::new();
    for (value, job) in jobs.iter().filter(|(_, job)| job.started_ns.is_some()) {
        if let Some(id) = &job.options.id {
            runs.entry(id.as_str()).or_default().push(*value);
        }
    }
    runs.retain(|_, values| {
        let may_be_before = values.iter().any(|value| jobs[value].sent_ns <= end_ns);
        let may_be_after = values.iter().any(|value| jobs[value].started_ns >= Some(begin_ns));
        values.len() > 1 + usize::from(may_be_before && may_be_after)
    });
    runs.iter().map(|(id, values)| ("id-twice", format!("jobs {values:?} all ran with the id {id}"))).collect()
}

/// A job starts after those of its key that were acknowledged before it was sent, or that its producer sent earlier.
/// Delayed jobs have no such order.
fn overtaken(events: &[Event], jobs: &BTreeMap<u64, Job>) -> Vec<Finding> {
    // The end and value of the acknowledged job that ended last: by key, for one client or for all.
    let mut latest = BTreeMap::<(&str, Option<u64>), (u64, u64)>::new();
    let mut found = BTreeMap::new();
    for event in events {
        let (value, client) = match event.fact {
            Fact::Publishes { job, .. } => (job, None),
            Fact::Published { job, .. } => (job, Some(event.client)),
            _ => continue,
        };
        let job = &jobs[&value];
        let Some(key) = job.options.key.as_deref().filter(|_| job.options.delay_ms == 0) else { continue };
        if let Some((ended_ns, earlier)) = latest.get(&(key, client))
            && job.started_ns.is_some_and(|started_ns| started_ns < *ended_ns)
        {
            found.insert(value, ("key-order", format!("job {value} of {key} started before job {earlier} had ended")));
        }
        if client.is_some() {
            for scope in [client, None] {
                let last = latest.entry((key, scope)).or_default();
                *last = (*last).max((job.ended_ns.unwrap_or(u64::MAX), value));
            }
        }
    }
    found.into_values().collect()
}

/// Two jobs of one key never run at once in different partitions, even if they were delayed.
///
/// A job counts as running from its first attempt until a worker first begins to write its result. Attempts may go on
/// after that with an expired lease.
fn split_keys(events: &[Event], jobs: &BTreeMap<u64, Job>) -> Vec<Finding> {
    // By key, the partition of each running job.
    let mut running = BTreeMap::<&str, BTreeMap<u64, u32>>::new();
    let mut found = Vec::new();
    for event in events {
        let Fact::JobStarts { job: value, in_partition } = event.fact else { continue };
        let job = jobs.get(&value).filter(|job| job.started_ns == Some(event.at_ns));
        let Some(key) = job.and_then(|job| job.options.key.as_deref()) else { continue };
        let of_key = running.entry(key).or_default();
        of_key.retain(|other, _| jobs[other].ended_ns.is_none_or(|ended_ns| ended_ns > event.at_ns));
        if let Some((other, partition)) = of_key.iter().find(|(_, partition)| **partition != in_partition) {
            let started = format!("job {value} of {key} started in partition {in_partition}");
            found.push(("key-order", format!("{started} while job {other} ran in partition {partition}")));
        }
        of_key.insert(value, in_partition);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};
    use crate::Outcome;

    /// Job `100 + number` is sent, and acknowledged a second later. It runs for two seconds, in a partition of its own.
    fn ran(number: u64, client: u64, [sent, started]: [u64; 2], options: &JobOptions) -> Vec<Event> {
        let job = 100 + number;
        vec![
            at(0, 0, Fact::Reshapes),
            at(sent, client, Fact::Publishes { job, options: options.clone() }),
            at(sent + 1, client, Fact::Published { job, offset: 0, known: None }),
            at(started, 9, Fact::JobStarts { job, in_partition: number as u32 }),
            at(started + 2, 9, Fact::JobEnds { job }),
            at(800, client, Fact::Awaited { job, result_of: Some(job) }),
            at(900, 1, stored(number, number)),
            result(number, Outcome::Done),
        ]
    }

    #[test]
    fn an_acknowledged_job_has_one_result_which_its_submitter_gets() {
        let valid = [0, 1].map(|number| ran(number, 1, [1, 3], &JobOptions::default())).concat();
        let with = |fact| violations(valid.iter().cloned().chain([at(950, 1, fact)]));
        let without = |second: u64| violations(valid.iter().filter(|event| event.at_ns != second * SECOND).cloned());
        assert!(violations(valid.clone()).is_empty());
        assert_eq!([800, 900, 901].map(without), [["no-result"], ["lost-write"], ["no-result"]]);
        assert_eq!(with(stored(0, 0)), ["duplicate"]);
        assert_eq!(with(result(0, Outcome::Done).fact), ["two-results"]);
        assert_eq!(with(Fact::Awaited { job: 100, result_of: Some(101) }), ["result-without-job"]);
        assert_eq!(with(Fact::JobStarts { job: 7, in_partition: 0 }), ["phantom-read"]);
        assert_eq!(with(Fact::ReadFailed { error: String::new() }), ["read-error"]);
        assert_eq!(with(Fact::Unfinished { what: String::new() }), ["no-convergence"]);
    }

    #[test]
    fn an_id_runs_again_only_across_the_change_over() {
        let options = JobOptions { id: Some("a".into()), ..JobOptions::default() };
        let sent_at = |seconds: &[u64]| {
            let jobs = seconds.iter().flat_map(|second| ran(*second, 1, [*second, second + 1], &options));
            let spread = Fact::Reshaped { operation: Operation::SpreadKeys };
            violations(jobs.chain([at(20, 2, Fact::ForgetsIds), at(30, 2, spread)]))
        };
        assert!(sent_at(&[1, 25]).is_empty() && sent_at(&[25, 40]).is_empty());
        assert_eq!([sent_at(&[1, 10]), sent_at(&[40, 50]), sent_at(&[1, 25, 40])], [["id-twice"]; 3]);
    }

    #[test]
    fn a_key_keeps_its_order_across_partitions() {
        let options = JobOptions { key: Some("a".into()), ..JobOptions::default() };
        let next = |client, times| violations([ran(0, 1, [1, 10], &options), ran(1, client, times, &options)].concat());
        assert!(next(2, [5, 13]).is_empty());
        assert_eq!(next(2, [5, 11]), ["key-order"]);
        assert_eq!(next(1, [1, 5]), ["key-order"], "one producer has both in flight");
        assert!(next(2, [1, 5]).is_empty(), "concurrent producers have no order");
    }

    #[test]
    fn a_delayed_job_has_no_order_but_its_key_runs_in_one_partition_at_a_time() {
        let ordered = JobOptions { key: Some("a".into()), ..JobOptions::default() };
        let delayed = JobOptions { delay_ms: 500, ..ordered.clone() };
        let next_at = |second| [ran(0, 1, [1, 10], &delayed), ran(1, 1, [3, second], &ordered)].concat();
        assert!(violations(next_at(5)).is_empty() && violations(next_at(13)).is_empty());
        assert_eq!([9, 11].map(|second| violations(next_at(second))), [["key-order"]; 2]);
        let expired = [at(14, 8, Fact::JobStarts { job: 100, in_partition: 0 }), at(16, 8, Fact::JobEnds { job: 100 })];
        assert!(violations(next_at(13).into_iter().chain(expired)).is_empty());
    }
}
