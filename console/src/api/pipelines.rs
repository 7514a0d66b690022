//! Pipelines: a job and the steps that it has handed over to. The broker follows their links, so no queue is scanned.

use std::collections::HashSet;
use std::time::Duration;

use arqon_admin::pipelines;
use arqon_admin::trace::EventPosition;
use arqon_proto::wire::{ErrorCode, Pipeline, PipelineState, PipelineStep};
use arqon_proto::{Need, Verb};
use arqon_sdk::{CancelledPipeline, Event, JobHandle, JobPage, Outcome, Skipped};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::documents::{int64, optional};
use super::{events, jobs, selection, topics};
use crate::call::Call;
use crate::error::Error;

/// The steps that a timeline shows of one chain of handovers.
const CHAIN_LENGTH_MAX: usize = 100;
/// The members that it shows of one join.
const MEMBER_COUNT_MAX: usize = 20;
/// The pages of a join that it searches for members that have not succeeded.
const MEMBER_PAGE_COUNT_MAX: u32 = 8;
/// After this many lookups, it expands no further join or member.
const LOOKUP_COUNT_MAX: u32 = 50;
/// A listing returns what it has found by then.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let mut filter = selection::filter(&call)?;
    let limit = selection::limit(&call)?;
    if filter.ended_since.is_some() && filter.outcomes.is_empty() {
        return Err(Error::invalid("ended_since", "requires an outcome as the state"));
    }
    // A pipeline that has failed in that time has a step that has, so the handovers of all others need not be followed.
    filter.ignores_handovers = filter.ended_since.is_some() && !filter.outcomes.contains(&Outcome::Succeeded);
    let queues = match call.get("app") {
        Some(app) => {
            pipelines::queues_of(&arqon_replay::app::status(&mut call.control.clone(), app, &call.progress()).await?)
        }
        None => topics::all(&call).await?.into_iter().filter(|it| it.class == "jobs").map(|it| it.topic).collect(),
    };
    let found = pipelines::list(call.client(), queues, &filter, limit, Some(Instant::now() + LIST_TIMEOUT)).await?;
    let mut is_partial = found.is_partial;
    for (topic, error) in found.errors {
        if call.get("app").is_some() || error.code() != Some(ErrorCode::AuthorizationDenied) {
            is_partial = true;
            call.warnings.add(format_args!("cannot list {topic}: {}", Error::from(error)));
        }
    }
    selection::warn_of(&call, found.filter_error.as_deref());
    let rows = Vec::from_iter(found.jobs.iter().map(|(topic, job)| selection::summary(topic, job)));
    Ok(json!({ "pipelines": rows, "partial": is_partial }))
}

/// The first job of the pipeline in which `job` is a later step or a member of a join.
pub(super) async fn first_job(call: &Call, job: &Event) -> Option<Value> {
    let (topic, first) = call.warnings.ok("its first job", pipelines::first_job(call.client(), job).await)??;
    Some(selection::summary(&topic, &first))
}

fn position(step: &PipelineStep) -> String {
    format!("{}/{}/{}", step.topic, step.partition, step.offset)
}

fn step_document(step: &PipelineStep) -> Value {
    let result = step.result.as_ref();
    json!({
        "position": position(step),
        "state": JobPage::step_state_name(step),
        "handover": result.is_some_and(|result| result.handover),
        "retried": step.first_run != step.offset,
        "shared": step.shared,
        "members": step.follow_up.then_some(step.member_count),
        "time_ms": (step.time_ms > 0).then(|| int64(step.time_ms)),
        "ended_ms": result.map(|result| int64(result.time_ms)),
        "run_us": result.and_then(|result| result.run_us).map(int64),
        "version": result.map(|result| optional(&result.operator_version)),
        "error": result.map(|result| optional(&result.error)),
    })
}

/// A pipeline's state and last step.
pub(super) fn summary(pipeline: &Pipeline) -> Value {
    json!({
        "state": pipeline.state().name(),
        "reason": optional(&pipeline.reason),
        "step_count": pipeline.step_count,
        "last_step": pipeline.steps.last().map(step_document),
    })
}

/// Whether the request goes by the last step of a job that has handed over.
pub(super) fn is_followed(call: &Call) -> Result<bool, Error> {
    Ok(call.parse("pipeline", str::parse::<bool>)?.unwrap_or(true))
}

pub(super) async fn has_handed_over(job: &JobHandle) -> Result<bool, Error> {
    let pipeline = job.pipeline().await?;
    Ok(pipeline.steps.first().and_then(|step| step.result.as_ref()).is_some_and(|result| result.handover))
}

/// Waits until the pipeline of `job` is no longer open.
pub(super) async fn wait(job: &JobHandle) -> Result<(), Error> {
    let mut step = job.clone();
    loop {
        let pipeline = step.pipeline().await?;
        let Some(open) = pipeline.steps.last().filter(|_| pipeline.state() == PipelineState::Open) else {
            return Ok(());
        };
        step = job.step(open);
        jobs::wait(&step).await?;
    }
}

/// The result of the last step, if the pipeline has ended with one.
pub(super) async fn result(call: &Call, pipeline: &Pipeline) -> Result<Option<Event>, Error> {
    let Some(last) = pipeline.steps.last() else { return Ok(None) };
    let Some(result) = last.result.as_ref().filter(|result| !result.handover) else { return Ok(None) };
    let topic = call.client().describe_topic(&last.topic).await?.results_topic.clone();
    let mut event =
        events::read(call, &EventPosition { topic, partition: last.partition, offset: result.offset }).await?;
    if let Some(event) = &mut event {
        events::load_payload(call, event).await;
    }
    Ok(event)
}

/// Walks a pipeline and the members of its joins, depth first.
#[derive(Default)]
struct Walk {
    /// The steps still to be listed, last first, each with its depth and whether another step handed over to it.
    stack: Vec<(PipelineStep, u32, bool)>,
    lookup_count: u32,
    is_partial: bool,
}

impl Walk {
    fn push(&mut self, Pipeline { mut steps, step_count, .. }: Pipeline, depth: u32) {
        let last = steps.pop();
        steps.truncate(CHAIN_LENGTH_MAX - 1);
        steps.extend(last);
        self.is_partial |= step_count > steps.len() as u64;
        self.stack.extend(steps.into_iter().enumerate().rev().map(|(index, step)| (step, depth, index > 0)));
    }

    fn may_look_up(&mut self) -> bool {
        self.lookup_count += 1;
        self.lookup_count <= LOOKUP_COUNT_MAX
    }

    async fn push_members(&mut self, call: &Call, follow_up: JobHandle, depth: u32) -> Result<(), Error> {
        let mut members: Vec<Pipeline> = Vec::new();
        let mut next = Some(0);
        for _ in 0..MEMBER_PAGE_COUNT_MAX {
            let Some(from) = next.filter(|_| self.may_look_up()) else { break };
            let page = follow_up.member_pipelines(from).await?;
            members.extend(page.pipelines);
            next = page.next_member;
        }
        if let Some(unknown) = members.iter().find(|member| member.state() == PipelineState::Unknown) {
            call.warnings.add(format_args!("the outcome of a joined job is unknown: {}", unknown.reason));
        }
        if next.is_some() || members.len() > MEMBER_COUNT_MAX {
            self.is_partial = true;
            members.sort_by_key(|it| (it.state() == PipelineState::Succeeded, it.state() == PipelineState::Open));
            members.truncate(MEMBER_COUNT_MAX);
        }
        while let Some(mut member) = members.pop() {
            let has_gap = member.step_count > member.steps.len() as u64;
            let first = member.steps.first().map(|first| follow_up.step(first));
            if let Some(first) = first
                && has_gap
                && self.may_look_up()
            {
                let is_shared = member.steps[0].shared;
                member = first.pipeline_steps().await?;
                member.steps.iter_mut().for_each(|step| step.shared |= is_shared);
            }
            self.push(member, depth);
        }
        Ok(())
    }
}

pub(super) async fn timeline(call: Call) -> Result<Value, Error> {
    let job = jobs::named(&call)?;
    let mut walk = Walk::default();
    walk.push(job.pipeline_steps().await?, 0);
    let mut expanded = HashSet::new();
    let mut rows = Vec::new();
    while let Some((step, depth, continues)) = walk.stack.pop() {
        rows.push(json!({ "step": step_document(&step), "depth": depth, "continues": continues }));
        if step.follow_up && expanded.insert(position(&step)) {
            let pushed = walk.push_members(&call, job.step(&step), depth + 1).await;
            walk.is_partial |= call.warnings.ok("the jobs of a join", pushed).is_none();
        }
    }
    Ok(json!({ "rows": rows, "partial": walk.is_partial }))
}

/// Says which steps a command has left out.
pub(super) fn skipped_text(skipped: &Skipped, verb: &str) -> Option<String> {
    let example = skipped.example.as_deref().unwrap_or_default();
    (skipped.count > 0).then(|| format!("{} of the jobs cannot be {verb}, such as {example}", skipped.count))
}

/// Names the app versions that will run the retries.
pub(super) async fn warn_of_pins(call: &Call, failed: &arqon_sdk::FailedJobs) -> Result<(), Error> {
    for pin in failed.pins().await?.keys() {
        call.warnings.add(format!("retries run on {pin} until it is retired, and then on the live version"));
    }
    Ok(())
}

pub(super) async fn retry(call: Call) -> Result<Value, Error> {
    call.require(Need::Topic(Verb::Publish, call.required("topic")?)).await?;
    let changed = retry_steps(&call, &jobs::named(&call)?).await?;
    Ok(json!({ "changed": changed }))
}

/// Resumes a failed pipeline, and returns the number of new jobs.
pub(super) async fn retry_steps(call: &Call, job: &JobHandle) -> Result<u64, Error> {
    let failed = call.client().failed_steps(job).await?.refire(true).rerun_steps(jobs::rerun_steps(call)?);
    if failed.may_have_fired() > 0 && !call.flag("refire")? {
        return Err(Error::invalid("refire", "is required, because a failed job may have fired"));
    }
    let skipped = skipped_text(failed.skipped(), "retried");
    if failed.count() == 0 {
        return Err(Error::with_code("FAILED", skipped.as_deref().unwrap_or("only a failed pipeline can be retried")));
    }
    skipped.into_iter().for_each(|text| call.warnings.add(text));
    warn_of_pins(call, &failed).await?;
    Ok(failed.retry().await?)
}

/// Cancels the open steps of a pipeline. It is an error if one of its own may still run.
pub(super) async fn cancel_steps(call: &Call, job: &JobHandle) -> Result<CancelledPipeline, Error> {
    let cancelled = job.cancel_pipeline(&call.text("reason")).await?;
    if cancelled.shared_count > 0 {
        call.warnings.add("jobs that other callers share were not cancelled");
    }
    match skipped_text(&cancelled.skipped, "cancelled") {
        Some(text) => Err(selection::partial(Error::with_code("FAILED", text), cancelled.count)),
        None => Ok(cancelled),
    }
}

pub(super) async fn cancel(call: Call) -> Result<Value, Error> {
    call.require(Need::Topic(Verb::Publish, call.required("topic")?)).await?;
    let cancelled = cancel_steps(&call, &jobs::named(&call)?).await?;
    match (cancelled.count, cancelled.shared_count) {
        (0, 0) => Err(Error::with_code("FAILED", "the pipeline has already ended")),
        (0, _) => Err(Error::with_code("FAILED", "other callers share its unfinished job; cancel that job itself")),
        (changed, _) => Ok(json!({ "changed": changed })),
    }
}
