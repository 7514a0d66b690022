//! What "the job has ended" means, for waiters, joins, schedules and listings (ADR 42).
//!
//! A job has ended at its first result, or once all groups, of which there is at least one, have settled it without one.
//! The second is in this partition's state. For the first, the results partition is asked.
//! If that result is a handover, its pipeline goes on: see `pipelines.rs`.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::{
    limits,
    wire::{FindResultsRequest, FoundResults, ResultSummary},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::Offsets,
};
use roaring::RoaringTreemap;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{error::overloaded, log::records::read_batch_containing, replica::Replica};

/// How long one request searches, and how long a caller that can do without its answer waits.
const SEARCH_MS_MAX: u32 = 200;
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// Keeps a busy partition from checking many jobs after each entry.
const SETTLEMENT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Those of these jobs, by original offset, whose latest run is not known to have ended.
pub(crate) async fn open_jobs(replica: &Replica, jobs: RoaringTreemap) -> RoaringTreemap {
    open_jobs_after(replica, jobs, 0).await
}

/// Like [`open_jobs`], once all have a result or `wait_ms` have passed.
pub(crate) async fn open_jobs_after(replica: &Replica, jobs: RoaringTreemap, wait_ms: u32) -> RoaringTreemap {
    let unsettled: Vec<(u64, u64)> = {
        let state = &replica.machine.lock().state;
        let runs = jobs.iter().map(|job| (job, state.jobs().latest_run(job)));
        runs.filter(|(_, run)| !state.is_settled(*run))
            .map(|(job, run)| (job, state.jobs().current_offset(run)))
            .collect()
    };
    let results = results_after(replica, unsettled.iter().map(|(_, offset)| *offset).collect(), wait_ms).await;
    unsettled.into_iter().filter(|(_, offset)| !results.contains_key(offset)).map(|(job, _)| job).collect()
}

/// Waits until one of these jobs, by original offset, is settled. Returns those that are not.
pub(crate) async fn await_settlement(
    replica: &Replica,
    jobs: RoaringTreemap,
    wait: Duration,
) -> Result<RoaringTreemap, Error> {
    let deadline = Instant::now() + wait;
    let mut applied = replica.group.readable();
    let mut status = replica.group.watch();
    loop {
        replica.require_leader()?;
        applied.mark_unchanged();
        let settled: RoaringTreemap = {
            let state = &replica.machine.lock().state;
            jobs.iter().filter(|job| state.is_settled(state.jobs().latest_run(*job))).collect()
        };
        if !settled.is_empty() {
            return Ok(jobs - settled);
        }
        sleep(SETTLEMENT_CHECK_INTERVAL).await;
        tokio::select! {
            biased;
            () = sleep_until(deadline) => return Ok(jobs),
            Ok(()) = applied.changed() => {}
            Ok(()) = status.changed() => {}
        }
    }
}

/// All jobs that have ended, by current offset. Parked offsets may be missing.
pub(crate) async fn ended_jobs(replica: &Replica) -> Result<Offsets, Error> {
    let answered = match ask(replica, FindResultsRequest { only_answered: true, ..Default::default() }).await {
        Err(cause) if cause.kind == ErrorKind::NotFound => None,
        // The error is about another partition, so it must not redirect or end the caller.
        Err(cause) => {
            let name = replica.name();
            return Err(overloaded(format_args!("cannot find which jobs of {name} have results: {}", cause.message)));
        }
        Ok(found) => found.answered,
    };
    let answered = Offsets::from_message(&answered.unwrap_or_default());
    let mut ended = answered.map_err(|cause| error(ErrorKind::Internal, cause))?;
    ended.extend(&replica.machine.lock().state.settled_jobs());
    Ok(ended)
}

/// The first results of the jobs at these current offsets, as far as they are found quickly.
pub(crate) async fn known_results(replica: &Replica, jobs: Vec<u64>) -> BTreeMap<u64, ResultSummary> {
    results_after(replica, jobs, 0).await
}

async fn results_after(replica: &Replica, jobs: Vec<u64>, wait_ms: u32) -> BTreeMap<u64, ResultSummary> {
    let request = FindResultsRequest { jobs, wait_ms, ..Default::default() };
    let found = timeout(ANSWER_TIMEOUT, search(replica, request)).await.ok().and_then(Result::ok).unwrap_or_default();
    found.results.into_iter().map(|result| (result.job, result)).collect()
}

/// An offset from which on no job is known to have a result.
pub(crate) async fn answered_end(replica: &Replica) -> u64 {
    let found = timeout(ANSWER_TIMEOUT, ask(replica, FindResultsRequest::default())).await;
    found.ok().and_then(Result::ok).map_or(0, |found| found.job_end)
}

/// The newest results that `request` selects, without those whose job had ended with another group's result.
pub(crate) async fn newest_results(replica: &Replica, request: FindResultsRequest) -> Result<FoundResults, Error> {
    let mut found = ask(replica, request).await?;
    let log_start = replica.log_start().0;
    let mut next = Some(0);
    found.contested.retain(|job| *job >= log_start);
    while let Some(from) = next {
        let earliest =
            search(replica, FindResultsRequest { jobs: found.contested.clone(), from, ..Default::default() }).await?;
        for first in earliest.results {
            found.contested.retain(|job| *job != first.job);
            found.results.retain(|result| result.job != first.job || result.offset == first.offset);
        }
        next = earliest.next;
    }
    Ok(found)
}

/// The result that one group has stored for the job at this current offset.
pub(crate) async fn result_of_group(replica: &Replica, group: &str, job: u64) -> Result<Option<ResultSummary>, Error> {
    let mut from = 0;
    loop {
        let worker_group = Some(group.to_owned());
        let mut found =
            search(replica, FindResultsRequest { jobs: vec![job], worker_group, from, ..Default::default() }).await?;
        match (found.results.pop(), found.next) {
            (None, Some(next)) => from = next,
            (result, _) => return Ok(result),
        }
    }
}

/// Whether any group has stored a result for the job at this current offset.
pub(crate) async fn has_result(replica: &Replica, job: u64) -> Result<bool, Error> {
    let mut next = (!replica.topic.results_topic.is_empty()).then_some(0);
    while let Some(from) = next {
        let found = search(replica, FindResultsRequest { jobs: vec![job], from, ..Default::default() }).await?;
        if !found.results.is_empty() {
            return Ok(true);
        }
        next = found.next;
    }
    Ok(false)
}

/// Searches for the results of steps. A queue without a results topic has none.
pub(super) async fn results_of_steps(replica: &Replica, request: FindResultsRequest) -> Result<FoundResults, Error> {
    match ask(replica, FindResultsRequest { for_steps: true, timeout_ms: SEARCH_MS_MAX, ..request }).await {
        Err(cause) if cause.kind == ErrorKind::NotFound => Ok(FoundResults::default()),
        found => found,
    }
}

/// Searches for the results of the request's jobs, from the time of the oldest.
async fn search(replica: &Replica, request: FindResultsRequest) -> Result<FoundResults, Error> {
    let Some(oldest) = request.jobs.iter().min() else { return Ok(FoundResults::default()) };
    let written_ms = read_batch_containing(replica, *oldest).await?.header.time_ms;
    let since_ms = written_ms.saturating_sub(limits::CLOCK_SKEW_MS_MAX);
    ask(replica, FindResultsRequest { since_ms, timeout_ms: SEARCH_MS_MAX, ..request }).await
}

async fn ask(replica: &Replica, request: FindResultsRequest) -> Result<FoundResults, Error> {
    let jobs_topic = replica.topic.name.clone();
    let topic_id = replica.topic_id.clone();
    let request = FindResultsRequest { jobs_topic, topic_id, recoveries: replica.settings().recoveries, ..request };
    replica.services.find_results(replica.topic.clone(), replica.partition.0, request).await
}
