//! `arqon job list`.

use std::cmp::Reverse;

use arqon_proto::limits::JOB_LIST_COUNT_MAX;
use arqon_sdk::{Client, Error, JobFilter, JobPage, wire::JobSummary};
use serde_json::{Value, json};

use super::filter::{FilterArgs, naming_flag, warn_of};
use super::pipeline::{self, PipelineArgs};
use super::{escaped, progress_document, progress_text};
use crate::command::consume::printable;
use crate::connect::Connect;
use crate::time::format_time;
use crate::{Failure, output, progress};

/// Characters of a table cell that holds a user's text.
const CELL_SIZE_MAX: usize = 60;

/// Arguments of `arqon job list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    /// Name of the jobs topic
    topic: String,
    /// The most jobs to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(JOB_LIST_COUNT_MAX)))]
    limit: u32,
    /// Continue where an earlier listing with the same filters ended
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    pipeline: PipelineArgs,
    #[command(flatten)]
    connect: Connect,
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
    let topic = &args.topic;
    let filter = args.filter.filter(&args.pipeline)?;
    let client = args.connect.client().await?;
    let page = scan(&client, topic, &filter, args.limit, args.cursor).await.map_err(naming_flag)?;
    if page.unknown_count > 0 {
        let jobs = output::counted(page.unknown_count, "job");
        eprintln!("arqon: left out {jobs} whose final outcome is unknown; list without --state to see why");
    }
    warn_of(page.filter_error.as_deref());
    if args.json {
        let jobs: Vec<Value> = page.jobs.iter().map(|job| document(topic, job, !filter.step_only)).collect();
        return output::json(&json!({ "topic": topic, "jobs": jobs, "cursor": page.cursor }));
    }
    let rows: Vec<Vec<String>> = page.jobs.iter().map(|job| row(topic, job)).collect();
    output::table(&["JOB", "STATE", "TIME", "ID", "KEY", "ATTEMPT", "WORKER", "PROGRESS OR ERROR"], &rows)?;
    if let Some(cursor) = page.cursor {
        eprintln!("arqon: there may be more; continue with --cursor {cursor}");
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

fn document(topic: &str, job: &JobSummary, is_followed: bool) -> Value {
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
