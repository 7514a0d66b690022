//! Single jobs.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use arqon_admin::trace::{EventPosition, SourceFilter, find_dead_letter, find_result, find_retry};
use arqon_proto::wire::{self, JobState, PipelineState, frame::Body};
use arqon_proto::{
    Need, Verb, decode_stamps, limits::PAYLOAD_SIZE_MAX, provenance::HANDOVER_SCHEMA, quantity::parse_span,
};
use arqon_sdk::{Event, JobFilter, JobHandle, JobOutcome, JobPage, Outcome, RerunSteps};
use axum::http::StatusCode;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Reply, documents, events, pipelines, questions};
use crate::call::Call;
use crate::error::Error;
use crate::protobuf::to_json;

const WAIT_MAX: Duration = Duration::from_secs(300);
const SETTLE_TIMEOUT: Duration = Duration::from_millis(500);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Once the console stops, a submission responds within this time, even if the nodes do not.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The jobs of a join that its follow-up lists.
const JOINED_COUNT_MAX: usize = 200;

fn wait_time(call: &Call) -> Result<Option<Duration>, Error> {
    call.parse("wait", |text| match parse_span(text)? {
        time if time > WAIT_MAX => {
            Err(format!("the limit is {} s; repeat the request to wait longer", WAIT_MAX.as_secs()))
        }
        time => Ok(time),
    })
}

pub(super) fn named(call: &Call) -> Result<JobHandle, Error> {
    let EventPosition { topic, partition, offset } = call.position()?;
    Ok(call.client().job_at(&topic, partition, offset)?)
}

pub(super) async fn submit(mut call: Call) -> Result<Reply, Error> {
    let job = events::take_event(&mut call)?;
    let wait = wait_time(&call)?;
    let follows = pipelines::is_followed(&call)?;
    let topic = call.required("topic")?;
    if !call.connection.producer(topic).await?.takes_jobs() {
        // The topic may be re-created as a queue.
        call.connection.forget_producer(topic);
        return Err(Error::invalid("topic", format_args!("{topic} is not a queue; choose a topic of class jobs")));
    }
    let receipt = events::write(&call, topic, job).await?;
    // The job is stored, so the response must not be an error: the client would submit it again.
    let job = call.client().job(&receipt);
    let stopped = async {
        call.stopped().await;
        sleep(STOP_TIMEOUT).await;
    };
    let report = tokio::select! {
        report = report(&call, &job, wait, follows) => report,
        () = stopped => Err(Error::with_code("TIMED_OUT", "the console is stopping")),
    };
    let report = call.warnings.ok("the job's state", report);
    let position = format!("{topic}/{}/{}", receipt.partition, receipt.offset);
    let mut document = report.unwrap_or_else(|| json!({ "position": position, "state": "unknown", "ended": false }));
    document["duplicate"] = receipt.is_duplicate().into();
    Ok(Reply::Json(if document["ended"] == true { StatusCode::OK } else { StatusCode::ACCEPTED }, document))
}

pub(super) async fn get(call: Call) -> Result<Value, Error> {
    report(&call, &named(&call)?, wait_time(&call)?, pipelines::is_followed(&call)?).await
}

fn has_ended(job: &wire::JobDescription) -> bool {
    matches!(job.state(), JobState::Done | JobState::Gone)
}

fn is_done_for_a_group(job: &wire::JobDescription) -> bool {
    job.groups.iter().any(|group| group.state() == JobState::Done)
}

/// Waits until the deadline, or until the console stops. `None` if `waiting` has not finished by then.
async fn until<T>(call: &Call, deadline: Instant, waiting: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        finished = waiting => Some(finished),
        () = sleep_until(deadline) => None,
        () = call.stopped() => None,
    }
}

/// Waits until this step has ended. Returns its result if that arrives as part of the wait.
pub(super) async fn wait(job: &JobHandle) -> Result<Option<Event>, Error> {
    if let Ok(JobOutcome::Result(result)) = job.stored_result().await {
        // The worker acknowledges the job after it has written the result.
        let is_settled = |job: wire::JobDescription| has_ended(&job) || is_done_for_a_group(&job);
        let settled = async {
            let started_at = Instant::now();
            while job.describe().await.is_ok_and(|job| !is_settled(job)) {
                sleep(SETTLE_POLL_INTERVAL.max(started_at.elapsed() / 4)).await;
            }
        };
        timeout(SETTLE_TIMEOUT, settled).await.ok();
        return Ok(Some(*result));
    }
    while !has_ended(&job.describe().await?) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// Reads the first result of a job in `topic`, among those that are wanted and were written after `since_ms`.
pub(super) async fn result(
    call: &Call,
    job: &EventPosition,
    topic: &str,
    since_ms: u64,
    is_wanted: SourceFilter<'_>,
) -> Result<Option<Event>, Error> {
    match find_result(call.client(), job, topic, since_ms, is_wanted).await? {
        Some(position) => events::read(call, &position).await,
        None => Ok(None),
    }
}

/// Where the job was published. A duplicate, or the copy that is written when a job comes due, leads to that too.
pub(super) fn origin(job: &wire::JobDescription) -> EventPosition {
    EventPosition { topic: job.topic.clone(), partition: job.partition, offset: job.offset }
}

async fn report(call: &Call, job: &JobHandle, wait_time: Option<Duration>, follows: bool) -> Result<Value, Error> {
    let deadline = wait_time.map(|time| Instant::now() + time);
    let topic = call.client().describe_topic(job.location().0).await?;
    let mut found = match deadline {
        Some(deadline) => until(call, deadline, wait(job)).await.unwrap_or(Ok(None))?,
        None => None,
    };
    let description = job.describe().await?;
    let position = origin(&description);
    let input = call.warnings.ok("the job's payload", events::read(call, &position).await).flatten();
    if found.is_none()
        && (has_ended(&description) || is_done_for_a_group(&description))
        && !topic.results_topic.is_empty()
    {
        let since_ms = input.as_ref().map_or(0, |input| input.time_ms);
        let read = result(call, &position, &topic.results_topic, since_ms, &|_| true).await;
        found = call.warnings.ok("the job's result", read).flatten();
    }
    let mut retried = description.latest_run.map(|offset| at_offset(&position, offset));
    let mut run_us = None;
    if let Some(result) = &mut found {
        events::load_payload(call, result).await;
        run_us = call.warnings.ok("its run time", run_us_of(call, result).await).flatten();
        if retried.is_none() {
            retried = call.warnings.ok("its retry", search_retry(call, &position, result).await).flatten();
        }
    }
    let joined = input.as_ref().and_then(|input| call.warnings.ok("its join", input.joined_jobs())?).map(|joined| {
        let jobs = joined.jobs.iter().map(|(partition, offset)| format!("{}/{partition}/{offset}", joined.topic));
        json!({ "count": joined.jobs.len(), "jobs": Vec::from_iter(jobs.take(JOINED_COUNT_MAX)) })
    });
    let answer = found.as_ref().filter(|result| topic.has_questions() && result.outcome().is_success());
    let mut document = json!({
        "position": position.to_string(),
        "state": state_name(description.state(), found.as_ref()),
        "ended": found.is_some() || has_ended(&description),
        "status": to_json(&description),
        "input": input.as_ref().map(documents::event),
        "result": found.as_ref().map(documents::event),
        "retried_as": retried.map(|position| position.to_string()),
        "retry_of": description.retry_of.map(|offset| at_offset(&position, offset).to_string()),
        "run_us": run_us.map(documents::int64),
        "joined": joined,
        "answer_schema": questions::answer_schema(&topic),
        "answered_by": answer.and_then(|answer| Some(&answer.cause.as_ref()?.operator_id)),
        "handover": null,
        "pipeline": null,
        "step_of": null,
    });
    if let Some(input) = &input {
        document["step_of"] = pipelines::first_job(call, input).await.into();
    }
    if found.is_some_and(|result| &*result.schema == HANDOVER_SCHEMA && result.outcome().is_success()) {
        add_pipeline(call, job, &mut document, deadline, follows).await;
    }
    let last = document["pipeline"]["last_step"]["position"].as_str().and_then(|last| last.parse().ok());
    let is_dead = document["state"] == "dead" && document["retried_as"].is_null();
    document["dropped"] = (is_dead && is_dropped(call, &last.filter(|_| follows).unwrap_or(position)).await).into();
    Ok(document)
}

pub(super) fn state_name(state: JobState, result: Option<&Event>) -> &'static str {
    let result = result.map(|result| wire::ResultSummary {
        outcome: wire::Outcome::from(result.outcome()).into(),
        ..Default::default()
    });
    JobPage::state_name(&wire::JobSummary { state: state.into(), result, ..Default::default() })
}

/// Whether a dead-lettered job that was not retried is known to have no open dead letter.
async fn is_dropped(call: &Call, job: &EventPosition) -> bool {
    let (Ok(letter), Ok(letters)) =
        (find_dead_letter(call.client(), job).await, call.client().dead_letters(&job.topic).await)
    else {
        return false;
    };
    letter.is_some_and(|letter| !letters.is_open(letter.position.partition, letter.position.offset))
}

/// Adds the pipeline of a job that has handed over. If it `follows`, the job takes the last step's state and result.
async fn add_pipeline(call: &Call, job: &JobHandle, document: &mut Value, deadline: Option<Instant>, follows: bool) {
    if let Some(deadline) = deadline.filter(|_| follows)
        && let Some(waited) = until(call, deadline, pipelines::wait(job)).await
    {
        call.warnings.ok("the last job of its pipeline", waited);
    }
    let pipeline = call.warnings.ok("its pipeline", job.pipeline().await);
    let has_ended = pipeline.as_ref().is_some_and(|pipeline| pipeline.state() != PipelineState::Open);
    let pipeline = pipeline.unwrap_or_default();
    document["pipeline"] = pipelines::summary(&pipeline);
    document["handover"] = document["result"].clone();
    if follows {
        let result = call.warnings.ok("the job's result", pipelines::result(call, &pipeline).await).flatten();
        document["result"] = result.as_ref().map(documents::event).into();
        document["ended"] = has_ended.into();
        document["state"] =
            JobPage::state_name(&wire::JobSummary { pipeline: Some(pipeline), ..Default::default() }).into();
    }
}

fn at_offset(job: &EventPosition, offset: u64) -> EventPosition {
    EventPosition { offset, ..job.clone() }
}

/// How long the worker ran the job. Only the stored batch has that, not the event.
async fn run_us_of(call: &Call, result: &Event) -> Result<Option<u64>, Error> {
    let topic = result.topic.to_string();
    let partition = result.partition;
    let offset = result.offset;
    let fetch = wire::Fetch { topic, partition, offset, bytes_max: 1, ..Default::default() };
    Ok(call.client().fetch_raw(fetch).await?.batches.first().and_then(|batch| {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok()??;
        stamps.stamps.get(offset.checked_sub(batch.header.base_offset.0)? as usize)?.run_us
    }))
}

/// Finds a retry that was stored without a link to its job, as before format 12.
async fn search_retry(call: &Call, job: &EventPosition, result: &Event) -> Result<Option<EventPosition>, Error> {
    let client = call.client();
    match (result.outcome(), &result.cause) {
        (Outcome::DeadLettered, _) => match find_dead_letter(client, job).await? {
            Some(letter) => Ok(find_retry(client, &letter, job).await?),
            None => Ok(None),
        },
        (Outcome::Failed, Some(cause)) => {
            // The id has the original offset, or in older records that of the delivery.
            for offset in BTreeSet::from([cause.offset, job.offset]) {
                let job_id = Some(format!("retry-{}-{offset}", job.partition));
                let filter = JobFilter {
                    job_id,
                    since: Some(before(result.time_ms)),
                    ignores_handovers: true,
                    ..Default::default()
                };
                if let Some(retry) = client.list_jobs(&job.topic, &filter, 1, None).await?.jobs.pop() {
                    return Ok(Some(EventPosition { partition: retry.partition, ..at_offset(job, retry.offset) }));
                }
            }
            Ok(None)
        }
        _ => Ok(None),
    }
}

/// A time that is before `time_ms` on the clock of any node.
fn before(time_ms: u64) -> std::time::SystemTime {
    UNIX_EPOCH + Duration::from_millis(time_ms.saturating_sub(arqon_admin::CLOCK_SKEW_MS))
}

pub(super) async fn log(call: Call) -> Result<Value, Error> {
    let EventPosition { topic, partition, offset } = call.position()?;
    let cursor = call.number("cursor", 0..=u64::MAX)?.unwrap_or(0);
    let replay_id = call.text("replay");
    let request = wire::ReadJobLog { topic, partition, offset, cursor, replay_id, ..Default::default() };
    match call.client().request(Body::ReadJobLog(request), Vec::new()).await? {
        (Body::JobLog(page), _) => Ok(to_json(&page)),
        _ => Err(Error::with_code("BAD_DATA", "the node did not respond with the job's log")),
    }
}

pub(super) async fn steps(call: Call) -> Result<Value, Error> {
    let size = call.number("value_size", 0..=PAYLOAD_SIZE_MAX as u64)?.unwrap_or(documents::PREVIEW_SIZE_MAX) as usize;
    let steps = named(&call)?.list_steps(size > 0).await?;
    Ok(json!({
        "calls": Vec::from_iter(steps.calls.iter().map(|step| documents::step(step, size))),
        "checkpoint": steps.checkpoint.map(|checkpoint| documents::step(&checkpoint, size)),
        "has_values": steps.has_values,
    }))
}

pub(super) fn rerun_steps(call: &Call) -> Result<RerunSteps, Error> {
    Ok(call.parse("rerun_steps", str::parse)?.unwrap_or_default())
}

pub(super) async fn cancel(call: Call) -> Result<Value, Error> {
    let job = named(&call)?;
    match job.cancel(call.text("reason")).await? {
        true => Ok(json!({})),
        false if pipelines::has_handed_over(&job).await? => pipelines::cancel(call).await.map(|_| json!({})),
        false => Err(Error::with_code("FAILED", "the job has already ended")),
    }
}

pub(super) async fn retry(call: Call) -> Result<Value, Error> {
    let client = call.client();
    let topic = call.required("topic")?;
    call.require(Need::Topic(Verb::Publish, topic)).await?;
    let job = named(&call)?;
    let description = job.describe().await?;
    let position = at_offset(&origin(&description), description.latest_run.unwrap_or(description.offset));
    let since_ms = events::read(&call, &position).await?.map_or(0, |input| input.time_ms);
    let result =
        result(&call, &position, &client.describe_topic(topic).await?.results_topic, since_ms, &|_| true).await?;
    if result.as_ref().is_some_and(|result| result.handover().is_some()) {
        let count = match job.pipeline().await?.state() {
            PipelineState::Open | PipelineState::Succeeded if description.latest_run.is_some() => 0,
            _ => pipelines::retry_steps(&call, &job).await?,
        };
        return Ok(json!({ "position": position.to_string(), "duplicate": count == 0 }));
    }
    let failed = result.filter(|result| matches!(result.outcome(), Outcome::Failed | Outcome::DeadLettered));
    let failed = match (failed, description.latest_run) {
        (Some(failed), _) => failed,
        (None, Some(_)) => return Ok(json!({ "position": position.to_string(), "duplicate": true })),
        (None, None) => return Err(Error::with_code("FAILED", "only a failed or dead-lettered job can be retried")),
    };
    let delivered_at = failed.cause.as_ref().map_or(position.offset, |cause| cause.offset);
    let expression = Some(format!("event.partition == {} && event.offset == {delivered_at}", position.partition));
    let filter = JobFilter { expression, since: Some(before(since_ms)), ignores_handovers: true, ..Default::default() };
    let selected = client.failed_jobs(topic, &filter).await?.refire(true).rerun_steps(rerun_steps(&call)?);
    if selected.may_have_fired() > 0 && !call.flag("refire")? {
        return Err(Error::invalid("refire", "is required, because the job may have fired"));
    }
    let count = selected.retry().await?;
    let retry = match job.describe().await?.latest_run.filter(|run| *run != position.offset) {
        Some(offset) => Some(at_offset(&position, offset)),
        None => search_retry(&call, &position, &failed).await?,
    };
    let gone = || Error::with_code("FAILED", "the job is no longer retained, or its dead letter was dropped");
    Ok(json!({ "position": retry.ok_or_else(gone)?.to_string(), "duplicate": count == 0 }))
}
