//! How `arqon job` follows and prints the steps that a job has handed over to.

use arqon_sdk::wire::{Pipeline, PipelineStep};
use arqon_sdk::{Event, JobHandle, JobPage};
use serde_json::{Value, json};

use super::escaped;
use crate::{Failure, output};

/// Whether a command goes by a job's last step.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PipelineArgs {
    /// If a job has handed over, use the last job of its pipeline; false uses only the job itself [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pipeline: Option<bool>,
}

impl PipelineArgs {
    pub(super) fn ignores_handovers(&self) -> bool {
        self.pipeline == Some(false)
    }
}

/// The pipeline of a job with this result. Unless `all_steps` are asked for, it is optional and only for a handover.
pub(super) async fn find(
    job: &JobHandle,
    result: Option<&Event>,
    all_steps: bool,
) -> Result<Option<Pipeline>, Failure> {
    if all_steps {
        return Ok(Some(job.pipeline_steps().await?));
    }
    if result.and_then(Event::handover).is_none() {
        return Ok(None);
    }
    Ok(job.pipeline().await.inspect_err(|error| eprintln!("arqon: cannot follow the job's handover: {error}")).ok())
}

fn reference(step: &PipelineStep) -> String {
    format!("{}/{}/{}", step.topic, step.partition, step.offset)
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn error(step: &PipelineStep) -> Option<&str> {
    non_empty(&step.result.as_ref()?.error)
}

/// The last step, with its error or why the state is unknown. Not escaped.
pub(super) fn detail(pipeline: &Pipeline) -> String {
    let Some(last) = pipeline.steps.last() else { return pipeline.reason.clone() };
    match non_empty(&pipeline.reason).or(error(last)) {
        Some(problem) => format!("at {}: {problem}", reference(last)),
        None => format!("at {}", reference(last)),
    }
}

pub(super) fn print(pipeline: &Pipeline, all_steps: bool) -> Result<(), Failure> {
    let count = output::counted(pipeline.step_count, "job");
    output::line(format_args!("pipeline of {count}: {}, {}", pipeline.state().name(), escaped(&detail(pipeline))))?;
    if !all_steps {
        return Ok(());
    }
    for step in &pipeline.steps {
        let mut parts = vec![JobPage::step_state_name(step).to_owned()];
        parts.extend(
            (step.member_count > 0).then(|| format!("joins {}", output::counted(u64::from(step.member_count), "job"))),
        );
        parts
            .extend((step.first_run != step.offset).then(|| format!("retry of {}/{}", step.partition, step.first_run)));
        parts.extend(step.shared.then(|| "shared".to_owned()));
        output::line(format_args!("  {}: {}", reference(step), parts.join(", ")))?;
    }
    Ok(())
}

pub(super) fn document(pipeline: &Pipeline) -> Value {
    let step = |step: &PipelineStep| {
        json!({
            "job": reference(step),
            "state": JobPage::step_state_name(step),
            "time_ms": (step.time_ms > 0).then_some(step.time_ms),
            "ended_ms": step.result.as_ref().map(|result| result.time_ms),
            "version": step.result.as_ref().and_then(|result| non_empty(&result.operator_version)),
            "error": error(step),
            "follow_up": step.follow_up,
            "shared": step.shared,
        })
    };
    let steps: Vec<Value> = pipeline.steps.iter().map(step).collect();
    json!({
        "state": pipeline.state().name(),
        "reason": non_empty(&pipeline.reason),
        "step_count": pipeline.step_count,
        "steps": steps,
    })
}
