//! `arqon publish --then`: the input is a set of jobs with a follow-up job.

use std::{path::Path, time::Duration};

use arqon_sdk::{Client, Error, FollowUp, JobHandle, JobOutcome, JoinWriter, NewEvent};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::PublishArgs;
use super::input::{Format, Input, SizeLimit};
use super::job_options::{parse_delay, parse_id, parse_label};
use crate::command::consume::{event_document, print_result};
use crate::{Failure, output};

/// Arguments for the follow-up job.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "For a set of jobs with a follow-up")]
pub(super) struct JoinOptions {
    /// Submit one job to this topic that runs when all the input's jobs have ended; --wait then waits for that job
    #[arg(long, value_name = "TOPIC", conflicts_with = "job_id")]
    pub(super) then: Option<String>,
    /// Payload of the follow-up job
    #[arg(long, value_name = "TEXT", requires = "then")]
    then_payload: Option<String>,
    /// Like --needs, for the follow-up job
    #[arg(long, value_name = "LABELS", value_delimiter = ',', value_parser = parse_label, requires = "then")]
    then_needs: Vec<String>,
    /// Job ID of the follow-up; the other jobs get ID/0, ID/1 and so on, so that repeating the command is safe
    #[arg(long, value_name = "ID", value_parser = parse_id, requires = "then")]
    join_id: Option<String>,
    /// Run the follow-up after this time even if some jobs have not ended [default: 366d]
    #[arg(long, value_name = "TIME", value_parser = parse_delay, requires = "then")]
    join_timeout: Option<Duration>,
}

impl JoinOptions {
    pub(super) fn follow_up(&self) -> Option<FollowUp> {
        let job = NewEvent::new(self.then_payload.clone().unwrap_or_default()).needs(&self.then_needs);
        Some(FollowUp { topic: self.then.clone()?, job, id: self.join_id.clone(), timeout: self.join_timeout })
    }
}

/// Refuses a file with too many jobs before any is submitted. A pipe can be read only once, so it is not counted.
pub(super) async fn check_count(path: &Path, format: Format, limit: SizeLimit) -> Result<(), Failure> {
    if format == Format::Whole || !path.is_file() {
        return Ok(());
    }
    let mut input = Input::open(Some(path), Format::Lines, limit).await?;
    input.skip_blank_lines();
    let mut count = 0;
    while input.next().await.map_err(|failure| failure.at(path.display()))?.is_some() {
        count += 1;
        JoinWriter::check_count(count)?;
    }
    Ok(())
}

/// Submits each payload of `input` as a job, and then the follow-up. Returns the follow-up and the number of jobs.
pub(super) async fn submit(
    client: &Client,
    topic: &str,
    input: &mut Input,
    template: &NewEvent,
    follow_up: FollowUp,
) -> Result<(JobHandle, usize), Failure> {
    let mut writer = client.join_writer(topic, follow_up).await?;
    let submitted = async {
        while let Some(payload) = input.next().await? {
            writer.add(NewEvent { payload, ..template.clone() }).await?;
        }
        Ok(writer.finish_or_find().await?)
    };
    let (join, existed) = submitted.await.map_err(incomplete)?;
    if existed {
        eprintln!("arqon: a join already has this id; no new job was queued");
    }
    Ok((join.follow_up, join.jobs.len()))
}

/// Says what an interrupted submit leaves behind.
pub(super) fn incomplete(failure: Failure) -> Failure {
    failure
        .followed_by("; some jobs may have been submitted without the follow-up (with --join-id, it is safe to repeat)")
}

/// Prints the follow-up's reference or, with --wait, its result.
pub(super) async fn report(args: &PublishArgs, follow_up: &JobHandle, count: usize) -> Result<(), Failure> {
    let (topic, partition, offset) = follow_up.location();
    let reference = format!("{topic}/{partition}/{offset}");
    let mut document = json!({ "jobs": count, "follow_up": reference });
    if !args.job_options.wait {
        return match args.json {
            true => output::json(&document),
            false => output::line(format_args!("published {count} to {}, followed by {reference}", args.topic)),
        };
    }
    let waiting = super::results::wait_for(follow_up, args.job_options.follows_handovers());
    let waited = timeout(args.job_options.timeout.unwrap_or(Duration::MAX), waiting).await;
    let timed_out = |_| Failure::failed("timed out waiting for the result; the jobs keep running").at(&reference);
    let unknown = |error: Error| {
        Failure::from(error).at(&reference).followed_by("; the jobs were queued, and their outcome is unknown")
    };
    let (outcome, last_step) = waited.map_err(timed_out)?.map_err(unknown)?;
    if let Some(last_step) = last_step {
        document["last_step"] = json!(last_step);
    }
    let result = outcome.result();
    let problem = match &outcome {
        JobOutcome::Gone => Some(super::results::RESULT_GONE.to_owned()),
        _ => result.and_then(|result| result.job_error()),
    };
    if args.json {
        document["outcome"] = json!(result.map(|result| result.outcome().as_str()));
        document["error"] = json!(problem);
        document["result"] = result.map_or(Value::Null, event_document);
        output::json(&document)?;
    } else {
        print_result(result)?;
    }
    problem.map_or(Ok(()), |problem| Err(Failure::failed(problem).at(reference)))
}
