//! Tells the executor how a command has ended the attempts of its jobs, and describes what became of them.

use std::time::Duration;

use arqon_operators::{is_repeatable, replay_refusal};
use arqon_sdk::executor::{Attempt, Call, End, Ended, Interrupt};
use arqon_sdk::{Error, Job, NewEvent, Outcome};
use futures_util::future::join_all;

use super::execution::Failed;
use super::job::run_command;
use super::{WorkArgs, lines, operator, rig};
use crate::failure::Refusal;

/// How long a job waits after a quota has refused a request of its command.
const QUOTA_DELAY: Duration = Duration::from_secs(5);

/// What became of one attempt.
pub(super) struct Report {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) attempt: u32,
    pub(super) is_settled: bool,
    /// Whether the job is settled, or this was its last attempt.
    pub(super) is_final: bool,
    /// The delay before the job is delivered again.
    pub(super) retry_in: Option<Duration>,
    pub(super) detail: String,
    /// The outcome of the result that this attempt stored.
    pub(super) stored: Option<Outcome>,
    /// The error for a permission that the command lacks. The worker then exits.
    pub(super) denial: Option<String>,
}

/// Runs the command once for all jobs of `call`. If a batch fails, runs it for each job alone, within the same attempt.
pub(super) async fn run_call(call: Call, args: &WorkArgs) -> Vec<Report> {
    let mut reports = Vec::new();
    let mut attempts = Vec::new();
    for attempt in call.attempts() {
        match rejection(attempt.job(), args) {
            Some((ending, reason)) => reports.push(end(attempt, ending, Some(reason), false).await),
            None => attempts.push(attempt),
        }
    }
    if attempts.len() < 2 {
        if let Some(attempt) = attempts.first() {
            reports.push(run_alone(&call, attempt, args).await);
        }
        return reports;
    }
    let jobs: Vec<_> = attempts.iter().map(|attempt| attempt.job()).collect();
    let outcomes: Vec<_> = match run_command(&call, &jobs, None, args).await {
        Ok(results) => results.into_iter().map(Ok).collect(),
        Err(failed @ (Failed::Stopped | Failed::Lost)) => vec![Err(failed); jobs.len()],
        Err(Failed::Command(problem) | Failed::Exit(_, problem) | Failed::Refused(_, problem)) => {
            let notice = format!("arqon: a batch of {} jobs failed; running each alone: {problem}\n", jobs.len());
            eprint!("{notice}");
            jobs.iter().for_each(|job| job.log(&notice));
            let mut singles = call.split();
            while let Some(call) = singles.next_call() {
                reports.push(run_alone(&call, &call.attempts()[0], args).await);
            }
            return reports;
        }
    };
    let ends = attempts.into_iter().zip(outcomes).map(|(attempt, outcome)| conclude(attempt, outcome, false, args));
    reports.extend(join_all(ends).await);
    reports
}

/// How `job` ends and why, if the command must not run for it.
fn rejection(job: &Job, args: &WorkArgs) -> Option<(End, &'static str)> {
    if let Some(reason) = operator::replay_refusal(job, args) {
        return Some((End::Result(replay_refusal(&job.event, reason)), reason));
    }
    let is_not_a_line = args.batch.is_some() && lines::as_line(&job.event.payload).is_none();
    is_not_a_line.then(|| (End::Failed(lines::NOT_A_LINE.to_owned()), lines::NOT_A_LINE))
}

async fn run_alone(call: &Call, attempt: &Attempt, args: &WorkArgs) -> Report {
    let job = attempt.job();
    match rig::fire(job, call.queue(), args.timeout).await {
        Ok(pulse) => {
            let runs_once = pulse.is_some() && !is_repeatable(&job.event);
            let outcome = run_command(call, &[job], pulse, args).await.map(|mut results| results.remove(0));
            conclude(attempt, outcome, runs_once, args).await
        }
        Err(refusal) => {
            let error = refusal.error.to_string();
            let problem = format!("not run: {error}");
            end(attempt, refusal.retry_in.map_or(End::Failed(error), End::Postponed), Some(&problem), false).await
        }
    }
}

/// Ends `attempt` according to the `outcome` of its command.
async fn conclude(attempt: &Attempt, outcome: Result<NewEvent, Failed>, runs_once: bool, args: &WorkArgs) -> Report {
    let mut denial = None;
    let (ending, problem) = match outcome {
        Ok(result) => return end(attempt, End::Result(result), None, runs_once).await,
        Err(Failed::Exit(code, problem)) if !args.retries_exit_code(code) => (End::Failed(problem.clone()), problem),
        Err(Failed::Command(problem) | Failed::Exit(_, problem)) => {
            (End::Retry { delay: args.fixed_retry_delay(), reason: problem.clone() }, problem)
        }
        Err(Failed::Refused(Refusal::Quota, problem)) => (End::Postponed(QUOTA_DELAY), problem),
        Err(Failed::Refused(Refusal::Denied { error, .. }, problem)) => {
            denial = Some(format!("{error}, which the command needs for artifacts"));
            (End::Postponed(Duration::ZERO), problem)
        }
        Err(Failed::Stopped) => {
            (End::Interrupted(Interrupt::Stopped), "dropped by its worker, which was stopped".to_owned())
        }
        // On an exclusive queue, the lease may still be held.
        Err(Failed::Lost) => {
            let problem = "stopped: the job was cancelled, or its lease was lost".to_owned();
            (End::Retry { delay: Some(Duration::ZERO), reason: problem.clone() }, problem)
        }
    };
    Report { denial, ..end(attempt, ending, Some(&problem), runs_once).await }
}

/// Ends `attempt`. A job that `runs_once` has fired, and is not repeatable.
async fn end(attempt: &Attempt, ending: End, problem: Option<&str>, runs_once: bool) -> Report {
    let postponement = if let End::Postponed(delay) = &ending { Some(*delay) } else { None };
    let ended = attempt.end(ending).await;
    let stored = attempt.outcome();
    let is_settled = matches!(ended, Ended::Stored { .. } | Ended::Duplicate | Ended::Acknowledged);
    let (is_final, retry_in) = match &ended {
        Ended::Retried { delay, is_last: false } if !runs_once => (false, Some(*delay)),
        Ended::Retried { .. } => (true, None),
        _ => (is_settled, postponement),
    };
    let consequence = match ended {
        Ended::Stored { rejection: Some(rejection) } => format!("{rejection}; not retried"),
        Ended::Stored { .. } | Ended::Acknowledged if problem.is_some() => "not retried".to_owned(),
        Ended::Stored { .. } if stored.is_some_and(|outcome| !outcome.is_success()) => {
            "failed: the output has an `error`".to_owned()
        }
        Ended::Stored { .. } | Ended::Acknowledged => "done".to_owned(),
        Ended::Duplicate => "the job already had a result; this output was discarded".to_owned(),
        Ended::Retried { .. } | Ended::Postponed if runs_once => {
            "the job is not repeatable, so it ends with EFFECT_UNKNOWN".to_owned()
        }
        Ended::Retried { is_last: true, .. } => "no attempts left, so the job is dead-lettered".to_owned(),
        Ended::Retried { .. } => "requeued".to_owned(),
        Ended::Postponed => "requeued without using an attempt".to_owned(),
        Ended::Lost => Error::LeaseLost.to_string(),
        Ended::Unsettled(error) => error.to_string(),
    };
    let detail = problem.map(|problem| format!("{problem}; {consequence}")).unwrap_or(consequence);
    let job = attempt.job();
    let partition = job.event.partition;
    let offset = job.event.offset;
    Report { partition, offset, attempt: job.attempt, is_settled, is_final, retry_in, detail, stored, denial: None }
}
