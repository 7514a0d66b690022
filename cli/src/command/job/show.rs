//! `arqon job show`.

use arqon_proto::limits::PAYLOAD_SIZE_MAX;

use arqon_admin::trace::{find_dead_letter, find_retry, is_effect_unknown};
use arqon_sdk::wire::{ErrorCode, JobDescription, JobProgress, JobState, JobWait, WaitReason};
use arqon_sdk::{Client, Event, JobHandle, JobOutcome, Outcome};
use serde_json::{Value, json};

use super::{EventPosition, JobArgs, escaped, pipeline, progress_document, progress_text, steps};
use crate::command::consume::{event_document, printable};
use crate::connect::Connect;
use crate::time::format_time;
use crate::{Failure, output};

/// Arguments of `arqon job show`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShowArgs {
    #[command(flatten)]
    job: JobArgs,
    /// List each job that it has handed over to; false shows the job's own state and result instead of the last one's
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pipeline: Option<bool>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints a job's state, and its result if it has finished.
///
/// # Errors
/// There is no such job, or the cluster is unreachable or rejects the request.
pub async fn show(args: ShowArgs) -> Result<(), Failure> {
    let (client, job) = args.job.open(&args.connect).await?;
    let known = job.describe().await?;
    let is_over = matches!(known.state(), JobState::Done | JobState::Gone);
    let outcome = match is_over {
        true => match job.own_result().await {
            Ok(outcome) => Some(outcome),
            // Permission to publish jobs does not imply permission to read results.
            Err(error) => {
                eprintln!("arqon: cannot read the job's result: {error}");
                None
            }
        },
        false => None,
    };
    let result = outcome.as_ref().and_then(JobOutcome::result);
    let position = EventPosition { topic: known.topic.clone(), partition: known.partition, offset: known.offset };
    let mut retry = Retry::default();
    if result.is_some_and(|result| result.outcome() == Outcome::DeadLettered)
        && let Err(error) = retry.find(&client, &position).await
    {
        eprintln!("arqon: cannot find its dead letter and retry: {error}");
    }
    let run = |offset| EventPosition { offset, ..position.clone() };
    retry.retry_job = retry.retry_job.or(known.latest_run.map(run));
    let all_steps = args.pipeline == Some(true);
    let followed = pipeline::find(&job, result, all_steps).await?;
    let own_result = result;
    let (last, outcome) = match outcome.clone() {
        Some(own) if args.pipeline != Some(false) && result.and_then(Event::handover).is_some() => {
            last_step(&job, own).await.unwrap_or_else(|error| {
                eprintln!("arqon: cannot read the result of the pipeline's last job: {error}");
                (known.clone(), None)
            })
        }
        own => (known.clone(), own),
    };
    let result = outcome.as_ref().and_then(JobOutcome::result);
    let recorded = job.list_steps(true).await.inspect_err(|error| {
        // A token that may only submit jobs sees no steps, and most jobs have none.
        if error.code() != Some(ErrorCode::AuthorizationDenied) {
            eprintln!("arqon: cannot read the job's recorded steps: {error}");
        }
    });
    let recorded = recorded.ok();
    if args.json {
        let mut document = document(&known, &last, result, &retry);
        document["pipeline"] = json!(followed.as_ref().map(pipeline::document));
        // Null if they cannot be read, since an empty list would say that no step has run.
        document["steps"] = json!(recorded.as_ref().map(|it| Vec::from_iter(it.calls.iter().map(steps::document))));
        document["checkpoint"] = json!(recorded.and_then(|it| it.checkpoint).as_ref().map(steps::document));
        return output::json(&document);
    }
    output::line(format_args!("{position}: {}", with_options(state_text(&last, outcome.as_ref()), &known)))?;
    if let Some(followed) = &followed {
        pipeline::print(followed, all_steps)?;
    }
    let asked = super::position(&job);
    if position != asked {
        output::line(format_args!(
            "{asked} is the same job: a duplicate with the same job ID, or the copy written when it came due"
        ))?;
    }
    if let Some(wait) =
        last.wait.as_ref().filter(|wait| ![WaitReason::Delay, WaitReason::Answer].contains(&wait.reason()))
    {
        output::line(format_args!("why it waits: {}", escaped(&wait.message)))?;
    }
    known.groups.iter().try_for_each(|group| print_group(&known, group, own_result))?;
    recorded.iter().try_for_each(steps::print)?;
    if let Some(earlier) = known.retry_of.map(run) {
        output::line(format_args!("retry of {earlier}"))?;
    }
    if let Some(dead_letter) = &retry.dead_letter {
        output::line(format_args!("dead letter: {dead_letter}"))?;
    }
    if let Some(retry_job) = &retry.retry_job {
        output::line(format_args!("retried as {retry_job}"))?;
    }
    if let Some(subject) = result.and_then(answered_by) {
        output::line(format_args!("answered by {}", escaped(subject)))?;
    }
    match result {
        Some(result) if result.payload.len() > PAYLOAD_SIZE_MAX => {
            output::line(format_args!("result: {} bytes; --json prints them", result.payload.len()))
        }
        Some(result) => output::line(format_args!("result: {}", printable(&result.payload).1)),
        None if outcome == Some(JobOutcome::Settled) => output::line("it has no result"),
        None => Ok(()),
    }
}

/// The last step so far of a job with the outcome `own`, and its outcome if it has ended.
async fn last_step(job: &JobHandle, own: JobOutcome) -> Result<(JobDescription, Option<JobOutcome>), Failure> {
    let (step, outcome) = job.follow(own, false).await?;
    Ok((step.describe().await?, outcome))
}

fn print_group(job: &JobDescription, group: &JobProgress, result: Option<&Event>) -> Result<(), Failure> {
    output::line(format_args!("group {}: {}", group.group, progress(group, result)))?;
    if let Some(progress) = &group.progress {
        output::line(format_args!("  progress: {}, at {}", progress_text(progress), format_time(group.progress_ms)))?;
    }
    if let Some(wait) = group.wait.as_ref().filter(|wait| Some(*wait) != job.wait.as_ref()) {
        output::line(format_args!("  why it waits: {}", escaped(&wait.message)))?;
    }
    group.reasons.iter().try_for_each(|reason| output::line(format_args!("  an attempt failed: {reason}")))
}

/// The dead letter and the retry of a dead-lettered job.
#[derive(Default)]
struct Retry {
    dead_letter: Option<EventPosition>,
    retry_job: Option<EventPosition>,
}

impl Retry {
    /// Keeps the dead letter even if the search for the retry fails.
    async fn find(&mut self, client: &Client, job: &EventPosition) -> Result<(), Failure> {
        let Some(dead_letter) = find_dead_letter(client, job).await? else { return Ok(()) };
        self.dead_letter = Some(dead_letter.position.clone());
        self.retry_job = find_retry(client, &dead_letter, job).await?;
        Ok(())
    }
}

/// The outcome, unless the job succeeded.
fn failure(result: &Event) -> Option<Outcome> {
    Some(result.outcome()).filter(|outcome| !outcome.is_success())
}

/// Who has answered, if this is an answer. Any other successful result has the group of its worker.
fn answered_by(result: &Event) -> Option<&str> {
    let cause = result.cause.as_ref().filter(|cause| cause.group.is_empty() && result.outcome().is_success())?;
    Some(&*cause.operator_id).filter(|subject| !subject.is_empty())
}

fn name(state: JobState) -> &'static str {
    match state {
        JobState::Gone => "gone",
        JobState::Scheduled => "scheduled",
        JobState::Waiting => "waiting",
        JobState::Running => "running",
        JobState::Retrying => "retrying",
        JobState::Ending => "ending",
        JobState::Done => "done",
    }
}

fn state_text(job: &JobDescription, end: Option<&JobOutcome>) -> String {
    match job.state() {
        JobState::Gone => "no longer retained".to_owned(),
        JobState::Scheduled if job.wait.as_ref().is_some_and(|wait| wait.reason() == WaitReason::Join) => {
            format!("waiting for other jobs, until {} at the latest", format_time(job.due_ms))
        }
        JobState::Scheduled => format!("scheduled for {}", format_time(job.due_ms)),
        JobState::Waiting if job.groups.iter().any(|group| group.awaits_key) => {
            "waiting for an earlier job with the same key".to_owned()
        }
        JobState::Waiting if job.wait.as_ref().is_some_and(|wait| wait.reason() == WaitReason::Answer) => {
            "waiting for an answer".to_owned()
        }
        JobState::Waiting => "waiting for a worker".to_owned(),
        JobState::Running => "running".to_owned(),
        JobState::Retrying => "waiting for its next attempt".to_owned(),
        JobState::Ending if job.groups.iter().any(|group| group.awaits_release) => {
            "cancelled, but its worker has not released it yet".to_owned()
        }
        JobState::Ending => "ended, its result is being written".to_owned(),
        JobState::Done => match end {
            Some(JobOutcome::Result(result)) if is_effect_unknown(result.outcome(), &result.payload) => {
                "failed, effect unknown".to_owned()
            }
            Some(JobOutcome::Result(result)) => failure(result).map_or("done", Outcome::as_str).to_owned(),
            Some(JobOutcome::Settled) => "done".to_owned(),
            Some(JobOutcome::Gone) | None => "ended, outcome unknown".to_owned(),
        },
    }
}

fn with_options(state: String, job: &JobDescription) -> String {
    let mut parts = vec![state];
    if job.priority != 0 {
        parts.push(format!("priority {}", job.priority));
    }
    if !job.needs.is_empty() {
        parts.push(format!("needs {}", job.needs.join(" and ")));
    }
    if job.expires_ms > 0 {
        parts.push(format!("expires at {}", format_time(job.expires_ms)));
    }
    if !job.job_id.is_empty() {
        parts.push(format!("id {}", escaped(&job.job_id)));
    }
    parts.join(", ")
}

fn progress(group: &JobProgress, result: Option<&Event>) -> String {
    // A result without a group ended the job for all groups.
    let is_own =
        |result: &&Event| result.cause.as_ref().is_some_and(|cause| [&*group.group, ""].contains(&&*cause.group));
    let state = result.filter(is_own).and_then(failure).map_or(name(group.state()), Outcome::as_str);
    match (group.attempt, group.worker.as_str()) {
        (0, _) => state.to_owned(),
        (attempt, "") => format!("{state}, attempt {attempt}"),
        (attempt, worker) => format!("{state}, attempt {attempt} by {worker}"),
    }
}

fn wait_document(wait: &JobWait) -> Value {
    let reason = wait.reason().as_str_name().trim_start_matches("WAIT_REASON_").to_lowercase();
    json!({ "reason": reason, "message": wait.message })
}

fn document(job: &JobDescription, last: &JobDescription, result: Option<&Event>, retry: &Retry) -> Value {
    let time = |time_ms: u64| if time_ms == 0 { Value::Null } else { json!(time_ms) };
    let run = |offset: u64| format!("{}/{}/{offset}", job.topic, job.partition);
    let groups: Vec<Value> = job
        .groups
        .iter()
        .map(|group| {
            json!({
                "group": group.group,
                "state": name(group.state()),
                "attempt": group.attempt,
                "worker": group.worker,
                "reasons": group.reasons,
                "progress": group.progress.as_ref().map(progress_document),
                "progress_ms": time(group.progress_ms),
                "wait": group.wait.as_ref().map(wait_document),
            })
        })
        .collect();
    json!({
        "topic": job.topic,
        "partition": job.partition,
        "offset": job.offset,
        "state": name(last.state()),
        "due_ms": time(job.due_ms),
        "expires_ms": time(job.expires_ms),
        "priority": job.priority,
        "job_id": if job.job_id.is_empty() { Value::Null } else { json!(job.job_id) },
        "needs": job.needs,
        "wait": last.wait.as_ref().map(wait_document),
        "groups": groups,
        "outcome": result.map(|result| result.outcome().as_str()),
        "answered_by": result.and_then(answered_by),
        "dead_letter": retry.dead_letter.as_ref().map(ToString::to_string),
        "retry_of": job.retry_of.map(run),
        "latest_run": job.latest_run.map(run),
        "retried_as": retry.retry_job.as_ref().map(ToString::to_string),
        "error": result.and_then(Event::job_error),
        "result": result.map_or(Value::Null, event_document),
    })
}
