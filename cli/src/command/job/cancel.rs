//! `arqon job cancel`.

use arqon_sdk::wire::{JobProgress, JobState, PipelineState};
use arqon_sdk::{CancelledPipeline, JobHandle};
use serde_json::json;

use super::{JobArgs, escaped, position};
use crate::connect::Connect;
use crate::{Failure, change, output};

/// Arguments of `arqon job cancel`.
#[derive(Clone, Debug, clap::Args)]
pub struct CancelArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Reason to record in the job's result
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
    /// If the job is the follow-up of a join, also cancel its members, except jobs that others may share
    #[arg(long)]
    pipeline: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Cancels a job, or the jobs that it has handed over to.
///
/// # Errors
/// The job has already finished or does not exist, or the cluster is unreachable or rejects the request.
pub async fn cancel(args: CancelArgs) -> Result<(), Failure> {
    let (_, job) = args.job.open(&args.connect).await?;
    if args.pipeline {
        return cancel_pipeline(&job, &args).await;
    }
    let position = position(&job);
    let before = job.describe().await?;
    // A job ends at its first result, but other groups may still have to run it.
    let mut states = before.groups.iter().map(JobProgress::state).chain([before.state()]);
    let had_ended = states.all(|state| matches!(state, JobState::Ending | JobState::Done | JobState::Gone));
    let cancelled = job.cancel(&args.reason).await?;
    if !cancelled && has_handed_over(&job).await? {
        return cancel_pipeline(&job, &args).await;
    }
    if args.json {
        change::json(json!({ "job": position.to_string(), "cancelled": cancelled }), Some(cancelled && !had_ended))?;
    }
    match cancelled {
        true if args.json => Ok(()),
        true if had_ended => change::unchanged(format_args!("{position} is already cancelled")),
        true => output::line(format_args!("cancelled {position}")),
        false => Err(Failure::failed(format!("cannot cancel {position}: the job has already finished"))),
    }
}

async fn has_handed_over(job: &JobHandle) -> Result<bool, Failure> {
    let pipeline = job.pipeline().await?;
    Ok(pipeline.steps.first().and_then(|step| step.result.as_ref()).is_some_and(|result| result.handover))
}

async fn cancel_pipeline(job: &JobHandle, args: &CancelArgs) -> Result<(), Failure> {
    let position = position(job);
    let CancelledPipeline { count, shared_count, skipped, .. } = job.cancel_pipeline(&args.reason).await?;
    let state = if count + skipped.count == 0 { Some(job.pipeline().await?.state()) } else { None };
    let cancelled = skipped.count == 0 && (count > 0 || state == Some(PipelineState::Cancelled));
    if args.json {
        let document = json!({
            "job": position.to_string(),
            "cancelled": cancelled,
            "count": count,
            "shared": shared_count,
            "skipped": skipped.count,
        });
        change::json(document, Some(count > 0))?;
    }
    if shared_count > 0 {
        eprintln!("arqon: left {} that others may share", output::counted(shared_count, "open job"));
    }
    let summary = format!("cancelled {} of the pipeline {position}", output::counted(count, "job"));
    if let Some(example) = &skipped.example {
        let parts = output::counted(skipped.count, "part");
        return Err(Failure::failed(format!("{summary}, but {parts} may still run, such as {}", escaped(example))));
    }
    match cancelled {
        true if args.json => Ok(()),
        true if count == 0 => change::unchanged(format_args!("the pipeline {position} is already cancelled")),
        true => output::line(summary),
        false if state == Some(PipelineState::Open) => Err(Failure::failed(format!(
            "cannot cancel {position}: the unfinished job of its pipeline is shared; find it with `arqon job show`, \
             and cancel it directly"
        ))),
        false => Err(Failure::failed(format!("cannot cancel {position}: the pipeline has already finished"))),
    }
}
