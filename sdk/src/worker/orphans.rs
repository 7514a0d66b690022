//! Cancels the step of a job that was cancelled while it handed over.
//!
//! A worker submits the step first and stores the reference second. If a cancellation comes in between, the reference is
//! refused, and only that worker knows the step. The broker cancels a marked step too, but only once a worker asks for it.

use arqon_proto::{
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink},
    wire::{JobState, PipelineState, PipelineStep},
};
use futures_util::FutureExt;
use tokio::time::sleep;

use crate::{
    error::Error,
    event::{Event, NewEvent},
    jobs::{handle::JobHandle, pipeline::POLL_INTERVAL},
    session::Session,
};

/// The link of a result that hands over.
pub(super) fn link_of(result: &NewEvent) -> Option<String> {
    if result.schema != HANDOVER_SCHEMA {
        return None;
    }
    result.headers.iter().find(|(name, _)| name == HANDOVER_HEADER).map(|(_, link)| link.clone())
}

/// Called when the reference of `job` was refused.
pub(super) async fn cancel_if_orphaned(session: &Session, job: &Event, link: &str) {
    let Some(link) = JobLink::parse(link).filter(|link| is_step_id(link.id)) else { return };
    let job = session.job(job.topic.clone(), job.partition, job.offset, 0);
    let step = session.job(link.topic.into(), link.partition, link.offset, 0);
    let problem =
        job.with_retries(|| cancel(&job, &step).boxed()).await.unwrap_or_else(|error| Some(error.to_string()));
    if let Some(problem) = problem {
        tracing::warn!(?job, ?step, %problem, "a handover was not stored, and its next job may still run");
    }
}

/// A step with any other id may be shared.
fn is_step_id(id: &str) -> bool {
    id.strip_prefix("step-").is_some_and(|digest| digest.len() == 32 && digest.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// Returns why a part of the step's pipeline was not cancelled.
async fn cancel(job: &JobHandle, step: &JobHandle) -> Result<Option<String>, Error> {
    // A job that was delayed is delivered from another offset than its original one.
    let known = job.describe().await?;
    let job = job.step(&PipelineStep {
        topic: known.topic,
        partition: known.partition,
        offset: known.offset,
        ..Default::default()
    });
    loop {
        let pipeline = job.pipeline().await?;
        // With more steps, another attempt has stored the reference.
        let [own] = &pipeline.steps[..] else { return Ok(None) };
        match pipeline.state() {
            PipelineState::Open if own.state() == JobState::Ending => sleep(POLL_INTERVAL).await,
            PipelineState::Cancelled => {
                return Ok(step.cancel_pipeline("the job that handed over was cancelled").await?.skipped.example);
            }
            // The next attempt or retry takes the step over.
            _ => return Ok(None),
        }
    }
}
