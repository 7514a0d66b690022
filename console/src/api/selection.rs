//! The jobs that match a filter: listing, retrying and cancelling them.
//!
//! Without `confirm`, a command only counts. Its response has the `until` that keeps jobs submitted after the count out
//! of the confirmed command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_admin::parse_past_time;
use arqon_proto::limits::JOB_LIST_COUNT_MAX;
use arqon_proto::wire::{JobState, JobSummary, ResultSummary};
use arqon_proto::{Need, Verb};
use arqon_sdk::{JobFilter, JobHandle, JobPage};
use futures_util::future::FutureExt;
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::documents::{self, int64, optional, put_bytes};
use super::{events, pipelines};
use crate::call::Call;
use crate::error::Error;
use crate::protobuf::to_json;

const LIMIT_DEFAULT: u64 = 50;
const CANCEL_CONCURRENCY: usize = 128;
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// Reading past this many events is cheaper than fetching their batch again.
const PREVIEW_GAP_MAX: u64 = 16;
const PREVIEW_FETCH_SIZE: u32 = 16 << 10;

pub(super) fn filter(call: &Call) -> Result<JobFilter, Error> {
    let text = |name| call.get(name).map(str::to_owned);
    let filter = JobFilter {
        job_id: text("id"),
        key: text("key").map(Into::into),
        worker: text("worker"),
        since: call.parse("since", parse_past_time)?,
        until: call.parse("until", parse_past_time)?,
        ended_since: call.parse("ended_since", parse_past_time)?,
        expression: text("where"),
        ignores_handovers: !pipelines::is_followed(call)?,
        ..Default::default()
    };
    Ok(call.all("state").flat_map(|names| names.split(',')).try_fold(filter, JobFilter::state)?)
}

pub(super) fn limit(call: &Call) -> Result<u32, Error> {
    Ok(call.number("limit", 1..=JOB_LIST_COUNT_MAX.into())?.unwrap_or(LIMIT_DEFAULT) as u32)
}

/// The filter of a command, and its `until` in Unix milliseconds.
fn bounded_filter(call: &Call) -> Result<(JobFilter, Value), Error> {
    let filter = filter(call)?;
    let until = filter.until.unwrap_or_else(SystemTime::now);
    let until_ms = until.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    Ok((JobFilter { until: Some(until), ..filter }, int64(until_ms)))
}

pub(super) fn warn_of(call: &Call, filter_error: Option<&str>) {
    if let Some(error) = filter_error {
        call.warnings.add(format_args!("jobs on which the expression failed are left out, such as {error}"));
    }
}

/// One page of the jobs that match.
async fn read_page(call: &Call, filter: &JobFilter, limit: u32, cursor: Option<&str>) -> Result<JobPage, Error> {
    let page = call.client().list_jobs(call.required("topic")?, filter, limit, cursor).await?;
    if page.unknown_count > 0 {
        call.warnings.add("jobs whose final outcome is unknown are left out");
    }
    Ok(page)
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let topic = call.required("topic")?;
    let page = read_page(&call, &filter(&call)?, limit(&call)?, call.get("cursor")).await?;
    warn_of(&call, page.filter_error.as_deref());
    let mut rows = Vec::from_iter(page.jobs.iter().map(|job| summary(topic, job)));
    if let Some(size) = call.number("payload_size", 0..=documents::PREVIEW_SIZE_MAX)? {
        let results_topic = &call.client().describe_topic(topic).await?.results_topic;
        for (name, topic) in [("input", topic), ("result", results_topic)] {
            let slots = BTreeMap::from_iter(page.jobs.iter().zip(&mut rows).filter_map(|(job, row)| {
                let offset = if name == "input" { job.current_offset } else { own_result(job)?.offset };
                Some(((job.partition, offset), &mut row[name]))
            }));
            let read = timeout(PREVIEW_TIMEOUT, read_previews(&call, topic, slots, size as usize)).await;
            let read = read.unwrap_or_else(|_| Err(Error::with_code("TIMED_OUT", "it takes too long")));
            call.warnings.ok(&format!("the {name} of every job"), read);
        }
    }
    Ok(json!({ "jobs": rows, "cursor": page.cursor }))
}

/// The job's result, unless its outcome is that of a later step.
fn own_result(job: &JobSummary) -> Option<&ResultSummary> {
    job.result.as_ref().filter(|_| job.pipeline.is_none())
}

/// Fills each slot with the start of the event at its partition and offset, if that is retained.
async fn read_previews(
    call: &Call,
    topic: &str,
    mut slots: BTreeMap<(u32, u64), &mut Value>,
    size: usize,
) -> Result<(), Error> {
    while let Some(&(partition, first)) = slots.keys().next() {
        let mut consumer = events::consumer(call, topic, partition, first, PREVIEW_FETCH_SIZE).await?;
        while let Some(event) = events::next(&mut consumer).await? {
            if let Some(slot) = slots.remove(&(partition, event.offset)) {
                *slot = documents::summary(&event, size);
            }
            if slots.range((partition, event.offset)..(partition, event.offset + PREVIEW_GAP_MAX)).next().is_none() {
                break;
            }
        }
        slots.remove(&(partition, first));
    }
    Ok(())
}

pub(super) fn summary(topic: &str, job: &JobSummary) -> Value {
    let result = job.result.as_ref();
    let position = |offset: u64| format!("{topic}/{}/{offset}", job.partition);
    let mut document = json!({
        "position": position(job.offset),
        "retried_as": job.latest_run.map(position),
        "retry_of": job.retry_of.map(position),
        "run_us": result.and_then(|result| result.run_us).map(int64),
        "state": JobPage::state_name(job),
        "pipeline": job.pipeline.as_ref().map(pipelines::summary),
        "id": optional(&job.job_id),
        "time_ms": int64(job.time_ms),
        "attempt": result.map_or(0, |result| result.attempt).max(job.attempt),
        "worker": optional(result.map_or(&job.worker, |result| &result.operator_id)),
        "progress": job.progress.as_ref().map(to_json),
        "ended_ms": JobPage::result(job).map(|result| int64(result.time_ms)),
        "error": JobPage::result(job).map(|result| optional(&result.error)),
    });
    put_bytes(&mut document, "key", &job.key);
    document
}

pub(super) async fn retry(call: Call) -> Result<Value, Error> {
    let topic = call.required("topic")?;
    let is_confirmed = call.flag("confirm")?;
    let (filter, until) = bounded_filter(&call)?;
    call.require(Need::Topic(Verb::Publish, topic)).await?;
    let failed = call.client().failed_jobs(topic, &filter).await?.refire(call.flag("refire")?);
    let failed = failed.rerun_steps(super::jobs::rerun_steps(&call)?);
    warn_of(&call, failed.filter_error());
    pipelines::skipped_text(failed.skipped(), "retried").into_iter().for_each(|text| call.warnings.add(text));
    pipelines::warn_of_pins(&call, &failed).await?;
    let changed = if is_confirmed { failed.retry().await? } else { 0 };
    Ok(
        json!({ "matched": failed.count(), "may_have_fired": failed.may_have_fired(), "changed": changed, "until": until }),
    )
}

/// Returns whether anything was cancelled.
async fn cancel_one(call: Arc<Call>, job: JobHandle) -> Result<bool, Error> {
    // Only the explicit option also cancels the members of a selected follow-up.
    if !call.flag("pipeline")? && job.cancel(call.text("reason")).await? {
        return Ok(true);
    }
    Ok(pipelines::is_followed(&call)? && pipelines::cancel_steps(&call, &job).await?.count > 0)
}

pub(super) async fn cancel(call: Call) -> Result<Value, Error> {
    let call = Arc::new(call);
    let topic = call.required("topic")?;
    let is_confirmed = call.flag("confirm")?;
    let (mut filter, until) = bounded_filter(&call)?;
    call.require(Need::Topic(Verb::Publish, topic)).await?;
    if !filter.outcomes.is_empty() || filter.states.contains(&JobState::Done) {
        return Err(Error::invalid("state", "jobs that have ended cannot be cancelled"));
    }
    if filter.states.is_empty() {
        filter = filter.state("open")?;
    }
    let mut matched = 0;
    let mut changed = 0;
    let mut cursor = None;
    loop {
        let page = read_page(&call, &filter, JOB_LIST_COUNT_MAX, cursor.as_deref()).await;
        let page = page.map_err(|error| partial(error, changed))?;
        warn_of(&call, page.filter_error.as_deref());
        let mut cancellations = Vec::new();
        for job in page.jobs.iter().filter(|job| job.state() != JobState::Ending) {
            matched += 1;
            let job = call.client().job_at(topic, job.partition, job.offset)?;
            cancellations.extend(is_confirmed.then(|| cancel_one(call.clone(), job).boxed()));
        }
        let mut cancellations = stream::iter(cancellations).buffer_unordered(CANCEL_CONCURRENCY);
        while let Some(cancelled) = cancellations.next().await {
            changed += u64::from(cancelled.map_err(|error| partial(error, changed))?);
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(json!({ "matched": matched, "changed": changed, "until": until }));
        }
    }
}

/// An error that interrupted a command after it had changed `count` objects.
pub(super) fn partial(error: impl Into<Error>, count: u64) -> Error {
    if count == 0 {
        error.into()
    } else {
        error.into().after(format_args!("stopped after {count} changes; it is safe to repeat"))
    }
}
