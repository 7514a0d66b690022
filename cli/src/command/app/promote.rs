//! `arqon app promote`, `undo` and `forget`.

use std::time::Duration;

use arqon_compare::ReasonKind;
use arqon_replay::app::{self, Change};
use arqon_replay::{Obstacle, PromoteOptions};

use super::checks::CheckArgs;
use super::{parse_name, parse_optional_version, parse_version};
use crate::command::replay::{CanaryArgs, VerdictArgs};
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::parse_duration;
use crate::{Failure, change, confirm, output};

/// Arguments of `arqon app promote`.
#[derive(Clone, Debug, clap::Args)]
pub struct PromoteArgs {
    /// The app and its new version, e.g. search@2
    #[arg(value_name = "APP@VERSION", value_parser = parse_version)]
    target: (String, String),
    #[command(flatten)]
    checks: CheckArgs,
    #[command(flatten)]
    verdict: VerdictArgs,
    /// Skip the replays and the canary, and move open pipelines to this version. The reason is audited
    #[arg(long, value_name = "REASON", conflicts_with_all = ["canary", "drain", "undo"])]
    hotfix: Option<String>,
    /// Require a worker on this queue; repeatable. A first release needs it for each queue that is not a Python task
    #[arg(long = "queue", value_name = "QUEUE")]
    queues: Vec<String>,
    /// Release this queue without a replay, such as one whose task has side effects; repeatable
    #[arg(long, value_name = "QUEUE")]
    without_replay: Vec<String>,
    /// Confirm that the new version no longer serves this queue; repeatable
    #[arg(long, value_name = "QUEUE")]
    remove: Vec<String>,
    /// For the first release: the version that has served so far [default: the only other running one]
    #[arg(long, value_name = "VERSION")]
    replaces: Option<String>,
    /// How long the replaced version may finish its pipelines; 0s moves them to the new one at once [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    drain: Option<Duration>,
    /// Retire the replaced version if its jobs have no workers for this long [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    drain_grace: Option<Duration>,
    #[command(flatten)]
    trial: CanaryArgs,
    /// Run all checks, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Abort this version's canary or undo its promotion, as `arqon app undo` does
    #[arg(long, conflicts_with_all = ["conditions", "accept", "overrides", "canary", "drain", "drain_grace", "dry_run", "remove", "replaces"])]
    undo: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon app undo`.
#[derive(Clone, Debug, clap::Args)]
pub struct UndoArgs {
    /// The app, and the version to undo [default: the canary, or else the live version]
    #[arg(value_name = "APP[@VERSION]", value_parser = parse_optional_version)]
    target: (String, Option<String>),
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon app forget`.
#[derive(Clone, Debug, clap::Args)]
pub struct ForgetArgs {
    /// Name of the app
    #[arg(value_parser = parse_name)]
    app: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn promote(args: PromoteArgs) -> Result<(), Failure> {
    let (name, version) = args.target;
    if args.undo {
        return undo(UndoArgs { target: (name, Some(version)), connect: args.connect, json: args.json }).await;
    }
    let (check, queue_checks) = args.checks.checks()?;
    let options = PromoteOptions {
        canary: args.trial.options(),
        check,
        queue_checks,
        accept: args.verdict.accept,
        overrides: args.verdict.overrides,
        hotfix: args.hotfix,
        retire: Vec::new(),
        queues: args.queues,
        without_replay: args.without_replay,
        remove: args.remove,
        replaces: args.replaces,
        drain: args.drain,
        drain_grace: args.drain_grace,
        dry_run: args.dry_run,
    };
    let mut control = args.connect.control().await?;
    let client = args.connect.client().await?;
    let mut refused = match app::promote(&client, &mut control, &name, &version, options, &warn).await {
        Ok(change) => return print(&change, args.json),
        Err(refused) => refused,
    };
    if let Some(Obstacle::Findings(judgement)) = refused.obstacle.as_deref()
        && judgement.open().any(|finding| finding.kind == ReasonKind::NothingCompared)
    {
        let advice = format!("for evidence, run `arqon app replay {name}@{version}`, or pass --without-replay QUEUE");
        refused.error = refused.error.with_advice(&advice);
    }
    Err(refused.into())
}

pub(super) async fn undo(args: UndoArgs) -> Result<(), Failure> {
    let (name, version) = &args.target;
    let mut control = args.connect.control().await?;
    print(&app::undo(&mut control, name, version.as_deref()).await?, args.json)
}

pub(super) async fn forget(args: ForgetArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    if !args.yes {
        confirm::confirm(&format!(
            "Retired versions of {} will take live jobs, and workers with `--replays only` will get none.",
            args.app
        ))?;
    }
    print(&app::forget(&mut control, &args.app).await?, args.json)
}

fn print(outcome: &Change, json: bool) -> Result<(), Failure> {
    match (json, outcome.changed) {
        (true, _) => output::json(&outcome.document()),
        (false, true) => output::line(&outcome.message),
        (false, false) => change::unchanged(&outcome.message),
    }
}
