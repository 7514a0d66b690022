//! `arqon job list`.

use std::cmp::Reverse;

use arqon_admin::pipelines::{self, Pipelines};
use arqon_proto::limits::JOB_LIST_COUNT_MAX;
use arqon_sdk::{Client, Error, JobFilter, JobPage, wire::JobSummary};
use serde_json::{Value, json};

use super::filter::{FilterArgs, naming_flag, warn_of};
use super::pipeline::{self, PipelineArgs};
use super::{escaped, progress_document, progress_text};
use crate::command::consume::printable;
use crate::connect::ConnectControl;
use crate::time::format_time;
use crate::{Failure, output, progress};

/// Characters of a table cell that holds a user's text.
const CELL_SIZE_MAX: usize = 60;

/// Arguments of `arqon job list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    /// Name of the jobs topic
    #[arg(required_unless_present = "app")]
    topic: Option<String>,
    /// List the pipelines of all queues of this app, each as the job that started it
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topic", "cursor", "pipeline"])]
    app: Option<String>,
    /// Maximum number of jobs to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(JOB_LIST_COUNT_MAX)))]
    limit: u32,
    /// Continue where an earlier listing with the same filters ended
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    pipeline: PipelineArgs,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Prints the newest jobs that match.
///
/// # Errors
/// The filter is invalid, the topic is not a jobs topic, or the cluster is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let filter = args.filter.filter(&args.pipeline)?;
    let client = args.connect.client().await?;
    let (mut document, found, more) = match (args.topic, args.app) {
        (Some(topic), _) => {
            let page = scan(&client, &topic, &filter, args.limit, args.cursor).await.map_err(naming_flag)?;
            let JobPage { jobs, cursor, filter_error, unknown_count } = page;
            let jobs = jobs.into_iter().map(|job| (topic.clone(), job)).collect();
            let more = cursor.as_ref().map(|cursor| format!("continue with --cursor {cursor}"));
            let found = Pipelines { jobs, filter_error, unknown_count, ..Default::default() };
            (json!({ "topic": topic, "cursor": cursor }), found, more)
        }
        (None, app) => {
            let app = app.unwrap_or_default();
            let mut control = args.connect.control().await?;
            let status = arqon_replay::app::status(&mut control, &app, &|_| {}).await?;
            let queues = pipelines::queues_of(&status);
            let found = pipelines::list(&client, queues, &filter, args.limit, None).await.map_err(naming_flag)?;
            let more = found.is_partial.then(|| "raise --limit, or narrow the filters".to_owned());
            (json!({ "app": app, "partial": found.is_partial }), found, more)
        }
    };
    if let Some((topic, error)) = found.errors.into_iter().next() {
        return Err(Failure::from(error).at(&topic));
    }
    if found.unknown_count > 0 {
        let jobs = output::counted(found.unknown_count, "job");
        eprintln!("arqon: left out {jobs} whose final outcome is unknown; list without --state to see why");
    }
    warn_of(found.filter_error.as_deref());
    if args.json {
        document["jobs"] =
            found.jobs.iter().map(|(topic, job)| job_document(topic, job, !filter.ignores_handovers)).collect();
        return output::json(&document);
    }
    let rows: Vec<Vec<String>> = found.jobs.iter().map(|(topic, job)| row(topic, job)).collect();
    output::table(&["JOB", "STATE", "TIME", "ID", "KEY", "ATTEMPT", "WORKER", "PROGRESS OR ERROR"], &rows)?;
    if let Some(more) = more {
        eprintln!("arqon: there may be more; {more}");
    }
    Ok(())
}

/// Reads pages until `limit` jobs match or none is left, because each page scans only for a limited time.
async fn scan(
    client: &Client,
    topic: &str,
    filter: &JobFilter,
    limit: u32,
    cursor: Option<String>,
) -> Result<JobPage, Error> {
    let bar = progress::bar(limit.into(), "jobs found");
    let mut found = JobPage { cursor, ..Default::default() };
    loop {
        let remaining = limit - found.jobs.len() as u32;
        let page = client.list_jobs(topic, filter, remaining, found.cursor.as_deref()).await?;
        found.jobs.extend(page.jobs);
        found.cursor = page.cursor;
        found.filter_error = found.filter_error.or(page.filter_error);
        found.unknown_count += page.unknown_count;
        if found.cursor.is_none() || found.jobs.len() >= limit as usize {
            break;
        }
        bar.set_position(found.jobs.len() as u64);
    }
    bar.finish_and_clear();
    // A partition that ran out of time may have newer jobs on a later page.
    found.jobs.sort_by_key(|job| {
        let ended = job.result.as_ref().filter(|_| !filter.outcomes.is_empty());
        Reverse(ended.map_or(job.time_ms, |result| result.time_ms))
    });
    Ok(found)
}

/// The worker that runs the job, or the operator that wrote its result.
fn worker(job: &JobSummary) -> &str {
    job.result.as_ref().map_or(&job.worker, |result| &result.operator_id)
}

fn row(topic: &str, job: &JobSummary) -> Vec<String> {
    let cell = |text: &str| match text.char_indices().nth(CELL_SIZE_MAX) {
        _ if text.is_empty() => "-".to_owned(),
        Some((end, _)) => format!("{}...", escaped(&text[..end])),
        None => escaped(text),
    };
    let detail = match (&job.pipeline, &job.result) {
        (Some(followed), _) => Some(pipeline::detail(followed)),
        (None, Some(result)) if result.handover => Some("handed over".to_owned()),
        (None, Some(result)) => Some(result.error.clone()),
        (None, None) => job.progress.as_ref().map(progress_text),
    };
    let retried = job.latest_run.map(|run| format!("(retried as {}/{run}) ", job.partition));
    vec![
        format!("{topic}/{}/{}", job.partition, job.offset),
        JobPage::state_name(job).to_owned(),
        format_time(job.time_ms),
        cell(&job.job_id),
        cell(&printable(&job.key).1),
        if job.attempt == 0 { cell("") } else { job.attempt.to_string() },
        cell(worker(job)),
        cell(&(retried.unwrap_or_default() + &detail.unwrap_or_default())),
    ]
}

fn job_document(topic: &str, job: &JobSummary, is_followed: bool) -> Value {
    let text = |text: &str| if text.is_empty() { Value::Null } else { json!(text) };
    let run = |offset: u64| format!("{topic}/{}/{offset}", job.partition);
    let mut document = json!({
        "job": run(job.offset),
        "latest_run": job.latest_run.map(run),
        "retry_of": job.retry_of.map(run),
        "partition": job.partition,
        "offset": job.offset,
        "state": JobPage::state_name(job),
        "time_ms": job.time_ms,
        "job_id": text(&job.job_id),
        "attempt": job.attempt,
        "worker": text(worker(job)),
        "progress": job.progress.as_ref().map(progress_document),
        "ended_ms": JobPage::result(job).map(|result| result.time_ms),
        "error": JobPage::result(job).map(|result| text(&result.error)),
    });
    if is_followed {
        document["final_state"] = json!(JobPage::final_state_name(job));
    }
    if let Some(followed) = &job.pipeline {
        document["pipeline"] = pipeline::document(followed);
    }
    let (name, key) = printable(&job.key);
    document[name.replace("payload", "key")] = text(&key);
    document
}
