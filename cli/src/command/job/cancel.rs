//! `arqon job cancel`.

use arqon_sdk::wire::JobState;
use serde_json::json;

use super::{EventPosition, handle};
use crate::connect::Connect;
use crate::{Failure, change, output};

/// Arguments of `arqon job cancel`.
#[derive(Clone, Debug, clap::Args)]
pub struct CancelArgs {
    /// The job, as TOPIC/PARTITION/OFFSET
    job: EventPosition,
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
    let client = args.connect.client().await?;
    let job = handle(&client, &args.job)?;
    let had_ended = matches!(job.describe().await?.state(), JobState::Ending | JobState::Done | JobState::Gone);
    let cancelled = job.cancel(args.reason).await?;
    if args.json {
        change::json(json!({ "job": args.job.to_string(), "cancelled": cancelled }), Some(cancelled && !had_ended))?;
    }
    match cancelled {
        true if args.json => Ok(()),
        true if had_ended => change::unchanged(format_args!("{} is already cancelled", args.job)),
        true => output::line(format_args!("cancelled {}", args.job)),
        false => Err(Failure::failed(format!("cannot cancel {}: the job has already finished", args.job))),
    }
}
