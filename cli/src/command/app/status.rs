//! `arqon app list` and `status`.

use arqon_proto::wire::{AppPhase, AppStatus};
use arqon_replay::app::{self, document, summary};
use arqon_replay::canary_text;
use serde_json::json;

use super::parse_name;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, output};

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
    output::table(&["APP", "LIVE", "CANARY", "DRAINING", "NOT PROMOTED", "WITHOUT WORKER"], &rows)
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
    row
}

pub(super) async fn status(args: StatusArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let app = app::status(&mut control, &args.app, &warn).await?;
    if args.json {
        return output::json(&document(&app));
    }
    for version in &app.versions {
        output::line(summary(&app, version))?;
        let is_retired = version.record.as_ref().is_some_and(|it| it.phase() == AppPhase::Retired);
        for queue in version.queues.iter().filter(|queue| queue.worker_count > 0 || !is_retired) {
            let open = queue.pinned_jobs.map(|count| format!(", {}", output::counted(count, "pinned job")));
            let workers = output::counted(queue.worker_count, "worker");
            output::line(format_args!("  {}: {workers}{}", queue.topic, open.unwrap_or_default()))?;
        }
    }
    for canary in app.canaries.iter().filter(|canary| canary.is_running()) {
        output::line(canary_text(canary))?;
    }
    if !app.unserved.is_empty() {
        output::line(format_args!("no worker takes the jobs of {}", app.unserved.join(", ")))?;
    }
    Ok(())
}
