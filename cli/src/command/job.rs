//! `arqon job`: lists, inspects, answers, cancels and retries jobs.

mod answer;
mod cancel;
mod filter;
mod list;
mod logs;
mod pipeline;
pub(super) mod replayed;
mod results;
mod retry;
mod show;
pub(super) mod steps;

use arqon_admin::trace::EventPosition;
use arqon_sdk::{Client, JobHandle, wire};
use serde_json::{Value, json};

use crate::Failure;

/// Subcommands of `arqon job`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum JobCommand {
    /// List the jobs of a queue or the pipelines of an app, newest first
    #[command(after_help = "Examples:\n  arqon job list demo.jobs --state open\n  \
        arqon job list --app loans --state failed,dead\n  \
        arqon job list demo.jobs --state failed,dead --since 2h --where 'data.model == \"small\"'\n\n\
        It scans until it has --limit jobs or none is left. If there may be more, it ends with a cursor.")]
    List(list::ListArgs),
    /// Show a job's state: what it is waiting for, its worker, its progress, its failed attempts, its recorded steps and its result
    #[command(after_help = "Examples:\n  arqon job show demo.jobs/0/17\n  arqon job show demo.jobs --id order-17\n\n\
        `arqon publish --json` prints the job's topic, partition and offset.")]
    Show(show::ShowArgs),
    /// Print a job's log
    #[command(after_help = "Example: arqon job logs demo.jobs/0/17 --follow\n\n\
        The log goes to standard output. Progress and the start of each attempt go to standard error.\n\n\
        --follow continues with the jobs that it hands over to. It also prints each of those jobs, the items that they \
        yield and the outcome to standard error. That needs permission to read their results; without it, only the job's \
        own log is followed. The exit code does not depend on the outcome.\n\n\
        With --json, the field `event` is report, job, item, restart or end.")]
    Logs(logs::LogsArgs),
    /// Print the results of the jobs that a follow-up job has waited for, in the order in which they were submitted
    #[command(after_help = "Example: arqon job results merge.jobs --id run-7 --json\n\n\
        Prints one line per job, which is empty if the job has no successful result.\n\
        Fails if a job has failed or has not ended. --json reports each job's outcome instead.\n\
        Results that are not UTF-8 are printed in base64.")]
    Results(results::ResultsArgs),
    /// Answer a question: a job that waits for a person instead of a worker
    #[command(after_help = "Examples:\n  arqon job answer approve.jobs/0/17 true\n  \
        arqon job answer approve.jobs --id refund-17 --file answer.json\n\n\
        Needs the permission answer:TOPIC. The answer must fit the queue's schema, and is recorded with the token's \
        subject. The first answer wins, and a later one fails. `arqon job list TOPIC --state open` lists the questions.")]
    Answer(answer::AnswerArgs),
    /// Cancel a job: it is no longer delivered, and its result records the cancellation
    #[command(after_help = "Examples:\n  arqon job cancel demo.jobs/0/17 --reason 'ordered twice'\n  \
        arqon job cancel demo.jobs --id order-17\n\n\
        If the job has handed over, this cancels the open jobs of its pipeline and the members of their joins, \
        except jobs that others may share. Fails if the job has already finished with another outcome.")]
    Cancel(cancel::CancelArgs),
    /// Submit failed and dead-lettered jobs again
    #[command(after_help = "Examples:\n  arqon job retry demo.jobs --state failed --since 2h --yes\n  \
        arqon job retry demo.jobs/0/17\n\n\
        Each becomes a new job. A pipeline resumes at its failed job, and a failed join at its failed members. \
        Repeating the command does not retry the same job twice.")]
    Retry(retry::RetryArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// There is no such job, or the cluster is unreachable or rejects the request.
pub async fn job(command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::List(args) => list::list(args).await,
        JobCommand::Show(args) => show::show(args).await,
        JobCommand::Logs(args) => logs::logs(args).await,
        JobCommand::Results(args) => results::results(args).await,
        JobCommand::Answer(args) => answer::answer(args).await,
        JobCommand::Cancel(args) => cancel::cancel(args).await,
        JobCommand::Retry(args) => retry::retry(args).await,
    }
}

/// Which job.
#[derive(Clone, Debug, clap::Args)]
struct JobArgs {
    /// The job, as TOPIC/PARTITION/OFFSET; with --id, its topic
    job: String,
    /// The job ID that it was submitted with
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
}

impl JobArgs {
    /// Checks the arguments, connects, and finds the job.
    async fn open(&self, connect: &crate::connect::Connect) -> Result<(Client, JobHandle), Failure> {
        let Some(id) = &self.id else {
            let position: EventPosition = self.job.parse().unwrap_or_else(|problem| {
                let message = format!("invalid value {:?} for '<JOB>': {problem}, or TOPIC --id ID\n", self.job);
                clap::Error::raw(clap::error::ErrorKind::ValueValidation, message).exit()
            });
            let client = connect.client().await?;
            let job = client.job_at(&position.topic, position.partition, position.offset)?;
            return Ok((client, job));
        };
        let client = connect.client().await?;
        let job = client.job_by_id(&self.job, id).await?;
        Ok((client, job.ok_or_else(|| Failure::failed(format!("{} has no job with the id {id:?}", self.job)))?))
    }
}

pub(super) fn position(job: &JobHandle) -> EventPosition {
    let (topic, partition, offset) = job.location();
    EventPosition { topic: topic.to_owned(), partition, offset }
}

/// Escapes control characters, so that a user's text cannot forge lines or control the terminal.
pub(super) fn escaped(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Such as `3/10 (30%) loading`.
fn progress_text(progress: &wire::Progress) -> String {
    let wire::Progress { done, total, message } = progress;
    let count = match (done, total) {
        (0, 0) if !message.is_empty() => String::new(),
        (_, 0) => done.to_string(),
        _ => format!("{done}/{total} ({}%)", u128::from(*done) * 100 / u128::from(*total)),
    };
    format!("{count} {}", escaped(message)).trim().to_owned()
}

fn progress_document(progress: &wire::Progress) -> Value {
    let total = Some(progress.total).filter(|total| *total > 0);
    json!({ "done": progress.done, "total": total, "message": progress.message })
}
