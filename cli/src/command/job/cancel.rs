//! `arqon job cancel`.

use arqon_sdk::wire::JobState;
use serde_json::json;

use super::{JobArgs, position};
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
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Cancels a job.
///
/// # Errors
/// The job has already finished or does not exist, or the cluster is unreachable or rejects the request.
pub async fn cancel(args: CancelArgs) -> Result<(), Failure> {
    let (_, job) = args.job.open(&args.connect).await?;
    let position = position(&job);
    let had_ended = matches!(job.describe().await?.state(), JobState::Ending | JobState::Done | JobState::Gone);
    let cancelled = job.cancel(args.reason).await?;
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
