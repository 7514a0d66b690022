//! The results of published jobs, in input order.

use std::collections::VecDeque;
use std::time::Duration;

use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Error, JobHandle, JobOutcome, Receipt};
use serde_json::{Value, json};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::timeout;

use super::job_options::JobOptions;
use super::receipt_document;
use crate::command::consume::{event_document, print_result};
use crate::command::job::position;
use crate::{Failure, output};

/// Describes [`JobOutcome::Gone`], which says nothing about whether the job itself is retained.
pub(super) const RESULT_GONE: &str = "the job has ended, and its result, if it had one, is no longer retained";

/// How long [`check_readable`] may delay the jobs while the results topic is unavailable.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Refuses a token that may not read the results of `queue`. Otherwise the command would fail after it has queued the
/// jobs, and a retry would queue them again. Other errors are left to the write and the wait.
pub(super) async fn check_readable(client: &Client, queue: &str) -> Result<(), Failure> {
    let read = async {
        let Ok(queue) = client.describe_topic(queue).await else { return Ok(()) };
        if !queue.results_topic.is_empty() {
            client.list_offsets(&queue.results_topic, 0, arqon_sdk::From::Latest).await?;
        }
        Ok::<_, Error>(())
    };
    match timeout(CHECK_TIMEOUT, read).await {
        Ok(Err(error)) if error.code() == Some(ErrorCode::AuthorizationDenied) => {
            Err(Failure::from(error).followed_by("; --wait must read the results, so nothing was published"))
        }
        _ => Ok(()),
    }
}

/// An outcome and, if handovers are followed, the step that has it.
type Ended = (JobOutcome, Option<String>);

/// Waits for a job or, if it `follows` handovers, for its last step.
pub(super) async fn wait_for(job: &JobHandle, follows: bool) -> Result<Ended, Error> {
    if !follows {
        return Ok((job.own_result().await?, None));
    }
    let (step, outcome) = job.final_result().await?;
    Ok((outcome, Some(position(&step).to_string())))
}

/// The outcome of waiting for one job. `None` means that the wait timed out.
pub(super) type Finished = Result<Result<Option<Ended>, Error>, JoinError>;

struct Waiting {
    number: u64,
    receipt: Receipt,
    outcome: JoinHandle<Result<Option<Ended>, Error>>,
}

/// Waits for results.
pub(super) struct PendingResults {
    client: Client,
    wait_timeout: Option<Duration>,
    follows: bool,
    json: bool,
    waiting: VecDeque<Waiting>,
    ended_count: u64,
    failed_count: u64,
    /// The error of the first job that failed.
    problem: Option<String>,
}

impl PendingResults {
    pub(super) fn new(client: Client, options: &JobOptions, json: bool) -> Self {
        Self {
            client,
            wait_timeout: options.timeout,
            follows: options.follows_handovers(),
            json,
            waiting: VecDeque::new(),
            ended_count: 0,
            failed_count: 0,
            problem: None,
        }
    }

    /// Starts waiting for the result of the job from line `number`.
    pub(super) fn add(&mut self, number: u64, receipt: Receipt) {
        let job = self.client.job(&receipt);
        let wait_timeout = self.wait_timeout;
        let follows = self.follows;
        let outcome = tokio::spawn(async move {
            match wait_timeout {
                Some(wait_timeout) => timeout(wait_timeout, wait_for(&job, follows)).await.ok().transpose(),
                None => wait_for(&job, follows).await.map(Some),
            }
        });
        self.waiting.push_back(Waiting { number, receipt, outcome });
    }

    /// Waits for the outcome of the oldest job. Cancel-safe.
    pub(super) async fn next(&mut self) -> Finished {
        match self.waiting.front_mut() {
            Some(waiting) => (&mut waiting.outcome).await,
            None => std::future::pending().await,
        }
    }

    /// Prints what [`PendingResults::next`] returned.
    pub(super) fn report(&mut self, ended: Finished) -> Result<(), Failure> {
        let Some(Waiting { number, receipt, .. }) = self.waiting.pop_front() else { return Ok(()) };
        let (outcome, last_step) = match ended.map_err(Failure::failed)? {
            Ok(Some((outcome, last_step))) => (Ok(Some(outcome)), last_step),
            other => (other.map(|_| None), None),
        };
        self.ended_count += 1;
        let result = outcome.as_ref().ok().and_then(Option::as_ref).and_then(JobOutcome::result);
        let (state, problem) = match &outcome {
            Ok(Some(JobOutcome::Result(result))) => ("done", result.job_error()),
            Ok(Some(JobOutcome::Settled)) => ("done", None),
            Ok(Some(JobOutcome::Gone)) => ("gone", Some(RESULT_GONE.to_owned())),
            Ok(None) => ("unfinished", Some("timed out waiting for the result; the job keeps running".to_owned())),
            Err(error) => ("unknown", Some(format!("{error}; the job was queued, and its outcome is unknown"))),
        };
        if problem.is_some() {
            self.failed_count += 1;
        }
        if self.json {
            let mut document = receipt_document(number, &receipt);
            document["state"] = json!(state);
            document["outcome"] = json!(result.map(|result| result.outcome().as_str()));
            document["error"] = json!(problem);
            document["result"] = result.map_or(Value::Null, event_document);
            if self.follows {
                document["last_step"] = json!(last_step);
            }
            output::json(&document)?;
        } else {
            print_result(result)?;
        }
        let location = || format!("line {number}, {}/{}/{}", receipt.topic, receipt.partition, receipt.offset);
        self.problem = self.problem.take().or_else(|| problem.map(|problem| format!("{}: {problem}", location())));
        Ok(())
    }

    /// Waits until at most `remaining` results are outstanding.
    pub(super) async fn drain(&mut self, remaining: usize) -> Result<(), Failure> {
        while self.waiting.len() > remaining {
            let ended = self.next().await;
            self.report(ended)?;
        }
        Ok(())
    }

    /// # Errors
    /// Not all jobs have succeeded.
    pub(super) fn check_succeeded(&self) -> Result<(), Failure> {
        let Some(problem) = &self.problem else { return Ok(()) };
        let failed = self.failed_count;
        let all = self.ended_count;
        Err(Failure::failed(if all == 1 {
            problem.clone()
        } else {
            format!("{failed} of {all} jobs did not succeed: {problem}")
        }))
    }
}
