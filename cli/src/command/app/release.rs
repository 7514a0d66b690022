//! `arqon app release`.

use std::path::PathBuf;
use std::time::Duration;

use arqon_admin::{Progress, counted};
use arqon_compare::Decision;
use arqon_proto::wire::{AppPhase, AppStatus};
use arqon_replay::PromoteOptions;
use arqon_replay::app::{self, Release, ReleaseSettings, Stop};
use serde_json::{Value, json};

use super::parse_version;
use crate::command::release_file::ReleaseFile;
use crate::command::replay::EXIT_CODE_DIFFERENCES;
use crate::command::reports::{self, ReportArgs, apply_decision};
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::signals::StopSignals;
use crate::time::parse_duration;
use crate::{Failure, output};

/// Arguments of `arqon app release`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReleaseArgs {
    /// The app and its new version, e.g. search@2
    #[arg(value_name = "APP@VERSION", value_parser = parse_version)]
    target: (String, String),
    /// TOML file of rules, scores, sample and canary [default: arqon-release.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Replay again, and release the version even if it was rolled back or replaced
    #[arg(long)]
    retry: bool,
    /// Require a worker on this queue; repeatable. A first release needs it for each queue that is not a Python task
    #[arg(long = "queue", value_name = "QUEUE")]
    queues: Vec<String>,
    /// Confirm that the new version no longer serves this queue; repeatable
    #[arg(long, value_name = "QUEUE")]
    remove: Vec<String>,
    /// For the first release: the version that has served so far [default: the only other running one]
    #[arg(long, value_name = "VERSION")]
    replaces: Option<String>,
    /// How long to wait, after the promotion, until the old workers can stop
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    wait: Duration,
    /// Run the checks that need no replay, list the steps, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    reports: ReportArgs,
    #[command(flatten)]
    connect: ConnectControl,
}

impl ReleaseArgs {
    /// The command as messages repeat it.
    fn command(&self) -> String {
        let (app, version) = &self.target;
        let file = self.file.iter().map(|path| format!(" --file {}", path.display()));
        let queues = self.queues.iter().map(|queue| format!(" --queue {queue}"));
        let removed = self.remove.iter().map(|queue| format!(" --remove {queue}"));
        let replaced = self.replaces.iter().map(|version| format!(" --replaces {version}"));
        let retry = self.retry.then(|| " --retry".to_owned());
        let flags = String::from_iter(file.chain(queues).chain(removed).chain(replaced).chain(retry));
        format!("arqon app release {app}@{version}{flags}")
    }

    fn settings(&self, file: &ReleaseFile) -> Result<ReleaseSettings, Failure> {
        let (check, queue_checks) = file.checks()?;
        let promotion = PromoteOptions {
            canary: file.canary()?,
            check,
            queue_checks,
            queues: self.queues.clone(),
            remove: self.remove.clone(),
            replaces: self.replaces.clone(),
            ..PromoteOptions::default()
        };
        Ok(ReleaseSettings {
            promotion,
            sample: file.sample(),
            baseline: file.baseline,
            recorded: file.recorded_queues(),
            allow_unevaluated: file.allow_unevaluated,
            retry: self.retry,
            canary_timeout: file.canary_timeout()?,
            command: self.command(),
            file: file.name(),
        })
    }

    fn print(&self, line: impl std::fmt::Display) -> Result<(), Failure> {
        if self.reports.json { Ok(()) } else { output::ignore_closed(output::line(line)) }
    }
}

pub(super) async fn release(args: ReleaseArgs) -> Result<(), Failure> {
    let file = ReleaseFile::read(args.file.as_deref())?;
    let settings = args.settings(&file)?;
    let (app, version) = &args.target;
    let mut document = json!({ "app": app, "version": version, "changed": false, "reports": [], "unevaluated": [] });
    let mut failure = None;
    let mut signals = StopSignals::listen()?;
    let ended = tokio::select! {
        ended = Box::pin(run(&args, &file, settings, &mut document)) => ended,
        () = signals.wait() => Err(Stop {
            next: Some(format!("continue with `{}`", args.command())),
            ..Failure::failed("the release was interrupted; a canary that it has started keeps running").into()
        }),
    };
    if let Err(Stop { error, next, has_failed }) = ended {
        let next = next.unwrap_or_else(|| format!("remove the cause, and run `{}`", args.command()));
        document["outcome"] = json!(if has_failed { "failed" } else { "stopped" });
        document["reason"] = json!(error.to_string());
        document["next"] = json!(next);
        let stopped = Failure::from(error).followed_by(format_args!("\nnext: {next}"));
        failure = Some(if has_failed { stopped.with_code(EXIT_CODE_DIFFERENCES) } else { stopped });
    }
    if args.reports.json {
        output::ignore_closed(output::json(&document))?;
    }
    failure.map_or(Ok(()), Err)
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        arqon_admin::Error::from(failure).into()
    }
}

async fn run(
    args: &ReleaseArgs,
    file: &ReleaseFile,
    settings: ReleaseSettings,
    document: &mut Value,
) -> Result<(), Stop> {
    let (app, version) = &args.target;
    let opened = Release::open(&args.connect, app, version, settings, &warn).await;
    if !args.dry_run && !opened.as_ref().is_ok_and(Release::is_live) {
        args.reports.clear()?;
    }
    let mut release = opened?;
    if release.is_live() {
        args.print(format_args!("{app}@{version} is live; nothing changed"))?;
    } else if args.dry_run {
        let steps = release.plan().await?;
        args.print(format_args!("{}\nnothing changed (--dry-run)", steps.join("\n")))?;
        document["outcome"] = json!("planned");
        document["steps"] = json!(steps);
        return Ok(());
    } else {
        let evaluated = release.evaluate().await;
        report(args, file, &mut release, document)?;
        evaluated?;
        document["changed"] = json!(release.promote().await?.changed);
        args.print(format_args!("{app}@{version} is live"))?;
    }
    document["outcome"] = json!("live");
    match release.wait_for_drain(if args.dry_run { Duration::ZERO } else { args.wait }).await {
        Ok(status) => {
            release.require_live(&status)?;
            report_old_versions(args, &status, document)?;
        }
        Err(error) => warn(Progress::Warning(format!("whether the old workers can stop is unknown: {error}"))),
    }
    Ok(())
}

fn report(
    args: &ReleaseArgs,
    file: &ReleaseFile,
    release: &mut Release<'_>,
    document: &mut Value,
) -> Result<(), Failure> {
    document["unevaluated"] = json!(release.unevaluated());
    let unevaluated = release.unevaluated().join(", ");
    let mut diffs = Vec::new();
    for (blocker, diff) in release.reports() {
        diff.about.warnings.iter().for_each(|warning| warn(Progress::Warning(warning.clone())));
        let has_passed = diff.summary.verdict.decision == Decision::Pass;
        if has_passed == blocker.is_some() {
            let blocker = blocker.as_ref().map(|blocker| blocker.reason.clone());
            apply_decision(diff, blocker, file.condition.as_deref().unwrap_or_default());
        }
        diffs.push(&*diff);
    }
    diffs.sort_by_key(|diff| diff.summary.verdict.decision);
    document["reports"] = diffs.iter().map(|diff| reports::document(diff)).collect();
    args.reports.write(&diffs)?;
    if !unevaluated.is_empty() {
        args.print(format_args!("not evaluated: the code of {unevaluated}"))?;
    }
    let unlisted_count: u64 = diffs.iter().map(|diff| diff.summary.counts.unlisted_calls).sum();
    document["unevaluated_side_calls"] = json!(unlisted_count);
    if unlisted_count > 0 {
        let jobs = counted(unlisted_count, "job");
        args.print(format_args!(
            "not evaluated: what {jobs} would do only with effects, because their code tests has_effects or their \
             worker records no calls"
        ))?;
    }
    Ok(())
}

fn report_old_versions(args: &ReleaseArgs, status: &AppStatus, document: &mut Value) -> Result<(), Failure> {
    let mut can_stop = true;
    for version in &status.versions {
        let phase = version.record.as_ref().map(|record| record.phase());
        let has_workers = version.queues.iter().any(|queue| queue.worker_count > 0);
        if phase == Some(AppPhase::Draining) || (phase == Some(AppPhase::Retired) && has_workers) {
            can_stop &= version.can_stop == Some(true);
            args.print(app::summary(status, version))?;
        }
    }
    document["can_stop"] = json!(can_stop);
    document["status"] = app::document(status);
    if can_stop {
        Ok(())
    } else {
        args.print(format_args!("next: to wait for them, run `{} --wait 1h`", args.command()))
    }
}
