//! Jobs with the same key run one at a time, in log order.

use std::collections::BTreeMap;

use super::Violation;
use crate::{
    Outcome,
    client::ATTEMPT_COUNT_MAX,
    history::{History, Job, JobRef},
};

/// Returns the earliest time at which a job can have finished, or `u64::MAX` if nothing could have finished it. `tries`
/// is a lower bound on its deliveries: a job with no attempts left is finished, whatever its result says.
pub(super) fn done_ns(job: &Job, tries: u32) -> u64 {
    let is_dead = job.live().any(|result| result.end == Outcome::Dead) || tries >= ATTEMPT_COUNT_MAX;
    let end_times = [job.done_ns, job.expires_ns(), is_dead.then_some(job.written_ns.0)];
    end_times.into_iter().flatten().min().unwrap_or(u64::MAX)
}

/// The highest attempt that a worker saw of each live job, by the offset of its delivery.
pub(super) fn tries(history: &History<'_>) -> BTreeMap<JobRef, u32> {
    let mut tries = BTreeMap::<JobRef, u32>::new();
    for delivery in history.deliveries.iter().filter(|delivery| delivery.replay.is_empty()) {
        let most = tries.entry(delivery.job_ref).or_default();
        *most = delivery.attempt.max(*most);
    }
    tries
}

pub(super) fn check(history: &History<'_>) -> Vec<Violation> {
    let tries = tries(history);
    let mut by_key = BTreeMap::<(u32, &str), Vec<(u64, u64)>>::new();
    for ((partition, _), job) in history.jobs.iter().filter(|(_, job)| !job.is_duplicate()) {
        // A delayed job joins its key's order only when it falls due.
        let Some((key, last)) = job.options.key.as_deref().zip(job.offsets.last().copied()) else { continue };
        let is_queued = job.options.delay_ms == 0
            || history.deliveries.iter().any(|delivery| delivery.job_ref == (*partition, last));
        if is_queued {
            by_key
                .entry((*partition, key))
                .or_default()
                .push((last, done_ns(job, tries.get(&(*partition, last)).copied().unwrap_or(0))));
        }
    }
    // For each job: the earlier job with the same key that finished last.
    let mut before = BTreeMap::<JobRef, (u64, u64)>::new();
    for ((partition, _), mut jobs_of_key) in by_key {
        jobs_of_key.sort_unstable();
        let mut latest: Option<(u64, u64)> = None;
        for (offset, done_ns) in jobs_of_key {
            latest.map(|latest| before.insert((partition, offset), latest));
            latest = latest.filter(|(_, other_ns)| *other_ns > done_ns).or(Some((offset, done_ns)));
        }
    }
    let live = history.deliveries.iter().filter(|delivery| delivery.replay.is_empty());
    let early = live.filter_map(|delivery| {
        let (other, done_ns) =
            before.get(&delivery.job_ref).copied().filter(|(_, done_ns)| *done_ns > delivery.at_ns)?;
        let what = format!(
            "client {} got the job at {} ns as attempt {}; offset {other} has the same key and was {}",
            delivery.client,
            delivery.at_ns,
            delivery.attempt,
            if done_ns == u64::MAX { "never done".to_owned() } else { format!("done at {done_ns} ns at the earliest") }
        );
        Some(Violation::new("key-order", delivery.job_ref, what))
    });
    early.collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use crate::{JobOptions, Outcome};

    #[test]
    fn the_next_job_of_a_key_waits() {
        let with = |second, other_key: &str| {
            let of = |key: &str| JobOptions { key: Some(key.into()), ..JobOptions::default() };
            let jobs = published(1, 0, of("a")).into_iter().chain(published(1, 1, of(other_key)));
            let work = taken(2, 5, 0).into_iter().chain([settled(6, 5, 0)]).chain(taken(second, 6, 1));
            violations(jobs.chain(work).chain([settled(9, 6, 1), result(0, Outcome::Done), result(1, Outcome::Done)]))
        };
        assert!(with(7, "a").is_empty() && with(3, "b").is_empty());
        assert_eq!(with(3, "a"), ["key-order"], "both jobs run at once");
        assert_eq!(with(1, "a"), ["key-order"], "the second job runs first");
    }
}
