//! `arqon job results`.

use arqon_sdk::{Client, ConsumerOptions, JobOutcome, JoinedOutcomes, Start};
use serde_json::json;

use super::{JobArgs, position, replayed};
use crate::command::consume::{event_document, print_result};
use crate::connect::Connect;
use crate::{Failure, output};

/// Arguments of `arqon job results`.
#[derive(Clone, Debug, clap::Args)]
pub struct ResultsArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Follow handovers: print the result of each job's last step
    #[arg(long)]
    pipeline: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document per job
    #[arg(long)]
    json: bool,
}

/// Prints the outcomes of the jobs of a join.
///
/// # Errors
/// The job is not a follow-up or is no longer retained, or the cluster is unreachable or rejects the request.
pub async fn results(args: ResultsArgs) -> Result<(), Failure> {
    let (_client, mut outcomes) = open(&args).await?;
    while let Some(mut joined) = outcomes.next().await? {
        let mut step = joined.job.clone();
        if let Some(own) = joined.outcome.take_if(|_| args.pipeline) {
            (step, joined.outcome) = joined.job.follow(own, false).await?;
        }
        let result = joined.outcome.as_ref().and_then(JobOutcome::result);
        if !args.json {
            if joined.outcome == Some(JobOutcome::Gone) {
                let problem = "is no longer retained; --json prints the other results";
                return Err(Failure::failed(format!("the result of {} {problem}", position(&joined.job))));
            }
            print_result(result)?;
            continue;
        }
        let state = match joined.outcome {
            Some(JobOutcome::Result(_) | JobOutcome::Settled) => "done",
            Some(JobOutcome::Gone) => "gone",
            None => "unfinished",
        };
        let mut document = json!({
            "job": position(&joined.job).to_string(),
            "state": state,
            "outcome": result.map(|result| result.outcome().as_str()),
            "error": result.and_then(|result| result.job_error()),
            "result": result.map(event_document),
        });
        if args.pipeline {
            document["last_step"] = json!(position(&step).to_string());
        }
        output::json(&document)?;
    }
    Ok(())
}

/// The outcomes, and the client that reads them.
async fn open(args: &ResultsArgs) -> Result<(Client, JoinedOutcomes), Failure> {
    if let Some(follow_up) = replayed::find(&args.job)? {
        let client = args.connect.client().await?;
        let outcomes = client.joined_outcomes(&follow_up)?.as_seen_by(&follow_up);
        return Ok((client, outcomes));
    }
    let (client, job) = args.job.open(&args.connect).await?;
    let (topic, partition, offset) = job.location();
    let from = Start::Offset(offset);
    let partitions = Some(vec![partition]);
    let options = ConsumerOptions { from, partitions, stop_at_end: true, ..Default::default() };
    let mut jobs = client.consumer(topic, options).await?.with_payload_references();
    let follow_up = jobs.next().await?.filter(|event| event.offset == offset);
    let follow_up = follow_up.ok_or_else(|| Failure::failed(format!("there is no job {}", position(&job))))?;
    let outcomes = client.joined_outcomes(&follow_up)?;
    Ok((client, outcomes))
}
