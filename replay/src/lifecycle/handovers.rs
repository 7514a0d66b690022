//! Finds the final outcomes of the jobs that have handed over (ADR 58).

use std::{collections::BTreeMap, time::Duration};

use arqon_admin::{Progress, ProgressFn};
use arqon_proto::{
    limits::PIPELINE_COUNT_MAX,
    wire::{Pipeline, PipelineState},
};
use arqon_sdk::Client;
use tokio::time::timeout;

use super::results::JobResult;

const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);

/// A result that refers to another job.
pub(super) struct Handover {
    /// `TYPE@VERSION`.
    pub operator: String,
    /// Unknown until it is followed.
    pub state: PipelineState,
    job_offset: u64,
    result_offset: u64,
}

impl Handover {
    /// The state of its job's pipeline, or why that says nothing about this result.
    fn state_in<'a>(&self, pipeline: &'a Pipeline) -> Result<PipelineState, &'a str> {
        if pipeline.state() == PipelineState::Unknown {
            return Err(&pipeline.reason);
        }
        // The broker follows the first result of a job's latest run.
        let first = pipeline.steps.first().and_then(|step| step.result.as_ref());
        let own =
            first.filter(|it| it.offset == self.result_offset).ok_or("it has a result of another group or run")?;
        let last = pipeline.steps.last().and_then(|step| step.result.as_ref());
        let is_other_version = last.is_some_and(|last| last.operator_version != own.operator_version);
        if pipeline.state() == PipelineState::Failed && own.attempt > 1 && is_other_version {
            return Err("its failed job may come from an earlier attempt on another version");
        }
        Ok(pipeline.state())
    }
}

/// By the queue and partition of their jobs.
#[derive(Default)]
pub(super) struct Handovers(BTreeMap<(String, u32), Vec<Handover>>);

impl Handovers {
    /// Ignores a result that is no handover.
    pub(super) fn add(&mut self, result: &JobResult<'_>) {
        if result.is_handover && result.outcome.is_success() {
            let (topic, partition, job_offset) = result.job;
            self.0.entry((topic.to_owned(), partition)).or_default().push(Handover {
                operator: result.operator.to_owned(),
                state: PipelineState::Unknown,
                job_offset,
                result_offset: result.offset,
            });
        }
    }

    /// Those that cannot be followed stay unknown, after a warning that says why.
    pub(super) async fn follow(mut self, client: &Client, progress: ProgressFn<'_>) -> Vec<Handover> {
        let mut reasons = BTreeMap::new();
        if timeout(FOLLOW_TIMEOUT, Box::pin(self.ask(client, &mut reasons))).await.is_err() {
            progress(Progress::Warning(format!(
                "not all handovers could be followed within {} s; shorten --since, or pass --topic",
                FOLLOW_TIMEOUT.as_secs()
            )));
        }
        for (topic, reason) in reasons {
            progress(Progress::Warning(format!("the final outcome of a job of {topic} is unknown: {reason}")));
        }
        self.0.into_values().flatten().collect()
    }

    /// Keeps one reason for each queue that has unknown outcomes.
    async fn ask(&mut self, client: &Client, reasons: &mut BTreeMap<String, String>) {
        for ((topic, partition), handovers) in &mut self.0 {
            for page in handovers.chunks_mut(PIPELINE_COUNT_MAX) {
                let jobs: Vec<u64> = page.iter().map(|handover| handover.job_offset).collect();
                let pipelines = match client.pipelines(topic, *partition, &jobs).await {
                    Ok(pipelines) => pipelines,
                    Err(error) => {
                        reasons.insert(topic.clone(), error.to_string());
                        break;
                    }
                };
                for (handover, pipeline) in page.iter_mut().zip(pipelines) {
                    match handover.state_in(&pipeline) {
                        Ok(state) => handover.state = state,
                        Err(reason) => drop(reasons.insert(topic.clone(), reason.to_owned())),
                    }
                }
            }
        }
    }
}
