//! `arqon app list` and `status`.

use arqon_admin::format_time;
use arqon_proto::wire::{AppPhase, AppStatus, VersionVerdict};
use arqon_replay::app::{self, document, summary};
use arqon_replay::canary_text;
use serde_json::json;

use super::parse_name;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, output};

/// The latest refused versions without workers that the text shows. The JSON has all.
const STOPPED_COUNT_MAX: usize = 5;

/// Arguments of `arqon app list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon app status`.
#[derive(Clone, Debug, clap::Args)]
pub struct StatusArgs {
    /// Name of the app
    #[arg(value_parser = parse_name)]
    app: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let apps = app::list(&mut control, true, &warn).await?;
    if args.json {
        return output::json(&json!({ "apps": apps.iter().map(document).collect::<Vec<_>>() }));
    }
    if apps.is_empty() {
        eprintln!("arqon: there are no apps; an app is listed once a worker declares its name");
        return Ok(());
    }
    let rows: Vec<_> = apps.iter().map(row).collect();
    output::table(&["APP", "LIVE", "CANARY", "DRAINING", "NOT PROMOTED", "WITHOUT WORKER", "VERDICTS"], &rows)
}

fn row(app: &AppStatus) -> Vec<String> {
    let cell = |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(",") };
    let mut row = vec![app.name.clone()];
    for phase in [AppPhase::Live, AppPhase::Canary, AppPhase::Draining, AppPhase::NotPromoted] {
        let records = app.versions.iter().filter_map(|it| it.record.as_ref());
        let versions: Vec<_> = records.filter(|it| it.phase() == phase).map(|it| it.version.clone()).collect();
        row.push(cell(&versions));
    }
    row.push(cell(&app.unserved));
    let records = app.versions.iter().filter_map(|it| it.record.as_ref()).filter(|it| it.phase() != AppPhase::Retired);
    let verdicts = records.filter_map(|record| app.verdict(&record.version));
    row.push(cell(&Vec::from_iter(verdicts.map(|it| format!("{}:{}", it.version, it.outcome().name())))));
    row
}

/// Such as `passed on 200 jobs (release by ci, 2027-01-06T05:46:55Z); accepted: refund:amount`.
fn verdict_text(verdict: &VersionVerdict) -> String {
    let VersionVerdict { job_count, subject, reason, accepted, .. } = verdict;
    let jobs = if *job_count == 0 { String::new() } else { format!(" on {}", output::counted(*job_count, "job")) };
    let origin = format!("{} by {subject}, {}", verdict.source().name(), format_time(verdict.time_ms));
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let accepted = if accepted.is_empty() { String::new() } else { format!("; accepted: {}", accepted.join(", ")) };
    format!("{}{jobs} ({origin}){reason}{accepted}", verdict.outcome().name())
}

pub(super) async fn status(args: StatusArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let app = app::status(&mut control, &args.app, &warn).await?;
    if args.json {
        return output::json(&document(&app));
    }
    for version in &app.versions {
        output::line(summary(&app, version))?;
        if let Some(verdict) = version.record.as_ref().and_then(|record| app.verdict(&record.version)) {
            output::line(format_args!("  verdict: {}", verdict_text(verdict)))?;
        }
        let is_retired = version.record.as_ref().is_some_and(|it| it.phase() == AppPhase::Retired);
        for queue in version.queues.iter().filter(|queue| queue.worker_count > 0 || !is_retired) {
            let open = queue.pinned_jobs.map(|count| format!(", {}", output::counted(count, "pinned job")));
            let workers = output::counted(queue.worker_count, "worker");
            output::line(format_args!("  {}: {workers}{}", queue.topic, open.unwrap_or_default()))?;
        }
    }
    let is_listed = |version: &str| app.versions.iter().flat_map(|it| &it.record).any(|it| it.version == version);
    let stopped = app.verdicts.iter().rev().filter(|it| it.is_refusal() && !is_listed(&it.version));
    for refusal in stopped.take(STOPPED_COUNT_MAX) {
        output::line(format_args!("{} has no workers, and was {}", refusal.name(), verdict_text(refusal)))?;
    }
    for canary in app.canaries.iter().filter(|canary| canary.is_running()) {
        output::line(canary_text(canary))?;
    }
    if !app.unserved.is_empty() {
        output::line(format_args!("no worker takes the jobs of {}", app.unserved.join(", ")))?;
    }
    Ok(())
}
