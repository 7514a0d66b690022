//! The fields of Python's `Pipeline` and `PipelineStep`.

use arqon_sdk::{JobPage, wire};
use pyo3::prelude::*;

#[derive(IntoPyObject)]
pub struct Pipeline {
    state: &'static str,
    steps: Vec<Step>,
    step_count: u64,
    reason: String,
}

impl From<wire::Pipeline> for Pipeline {
    fn from(pipeline: wire::Pipeline) -> Self {
        Self {
            state: pipeline.state().name(),
            steps: pipeline.steps.into_iter().map(Step::from).collect(),
            step_count: pipeline.step_count,
            reason: pipeline.reason,
        }
    }
}

#[derive(IntoPyObject)]
pub struct Step {
    topic: String,
    partition: u32,
    offset: u64,
    state: &'static str,
    time_ms: u64,
    ended_ms: Option<u64>,
    operator_version: String,
    error: String,
    is_follow_up: bool,
    is_shared: bool,
}

impl From<wire::PipelineStep> for Step {
    fn from(step: wire::PipelineStep) -> Self {
        let state = JobPage::step_state_name(&step);
        let ended_ms = step.result.as_ref().map(|result| result.time_ms);
        let result = step.result.unwrap_or_default();
        Self {
            topic: step.topic,
            partition: step.partition,
            offset: step.offset,
            state,
            time_ms: step.time_ms,
            ended_ms,
            operator_version: result.operator_version,
            error: result.error,
            is_follow_up: step.follow_up,
            is_shared: step.shared,
        }
    }
}
