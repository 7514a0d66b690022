//! `arqon job results`.

use arqon_sdk::{Client, ConsumerOptions, JobOutcome, JoinedOutcome, JoinedOutcomes, Start};
use serde_json::{Value, json};

use super::pipeline::PipelineArgs;
use super::{JobArgs, escaped, position, replayed};
use crate::command::consume::{event_document, print_result};
use crate::connect::Connect;
use crate::{Failure, output};

/// Arguments of `arqon job results`.
#[derive(Clone, Debug, clap::Args)]
pub struct ResultsArgs {
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    pipeline: PipelineArgs,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document per job
    #[arg(long)]
    json: bool,
}

/// Prints the outcomes of the jobs of a join.
///
/// # Errors
/// The job is not a follow-up or is no longer retained, or the cluster is unreachable or rejects the request. Without
/// `--json`, also if one of the jobs has not succeeded.
pub async fn results(args: ResultsArgs) -> Result<(), Failure> {
    let (_client, mut outcomes) = open(&args).await?;
    if args.pipeline.ignores_handovers() {
        outcomes = outcomes.without_handovers();
    }
    let mut failed_count = 0;
    let mut first_problem = None;
    while let Some(joined) = outcomes.next().await? {
        if args.json {
            output::json(&document(&joined))?;
        } else if let Some(problem) = problem(&joined) {
            failed_count += 1;
            first_problem.get_or_insert_with(|| format!("{}: {}", position(&joined.job), escaped(&problem)));
            print_result(None)?;
        } else {
            print_result(joined.outcome.as_ref().and_then(JobOutcome::result))?;
        }
    }
    let Some(problem) = first_problem else { return Ok(()) };
    Err(Failure::failed(format!(
        "{failed_count} of {} jobs did not succeed, such as {problem}; --json reports each job's outcome",
        outcomes.count()
    )))
}

/// Why the job has not succeeded.
fn problem(joined: &JoinedOutcome) -> Option<String> {
    match &joined.outcome {
        Some(JobOutcome::Result(result)) => result.job_error(),
        Some(JobOutcome::Settled) => None,
        Some(JobOutcome::Gone) => Some("its result is no longer retained".to_owned()),
        None => Some("it has not ended".to_owned()),
    }
}

fn document(joined: &JoinedOutcome) -> Value {
    let result = joined.outcome.as_ref().and_then(JobOutcome::result);
    let state = match joined.outcome {
        Some(JobOutcome::Result(_) | JobOutcome::Settled) => "done",
        Some(JobOutcome::Gone) => "gone",
        None => "unfinished",
    };
    json!({
        "job": position(&joined.job).to_string(),
        "last_step": position(&joined.last_step).to_string(),
        "state": state,
        "outcome": result.map(|result| result.outcome().as_str()),
        "error": result.and_then(|result| result.job_error()),
        "result": result.map(event_document),
    })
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
