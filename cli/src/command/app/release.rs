//! `arqon app release`.

use std::path::PathBuf;
use std::time::Duration;

use arqon_admin::Progress;
use arqon_proto::wire::{AppPhase, AppStatus};
use arqon_replay::PromoteOptions;
use arqon_replay::app::{self, Release, ReleaseSettings, Stop};
use serde_json::{Value, json};

use super::{parse_version, report};
use crate::command::release_file::ReleaseFile;
use crate::command::replay::{EXIT_CODE_DIFFERENCES, VerdictArgs};
use crate::command::reports::{Report, ReportArgs};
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
    #[command(flatten)]
    verdict: VerdictArgs,
    /// Skip the replay and the canary, and move open pipelines to the version. The audit log records the reason
    #[arg(long, value_name = "REASON", conflicts_with = "accept", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    hotfix: Option<String>,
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
    /// Run the checks that need no replay, list what would run, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    reports: ReportArgs,
    #[command(flatten)]
    connect: ConnectControl,
}

/// A word of a shell command.
fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|it| it.is_alphanumeric() || "_-.:@%/+=,".contains(it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

impl ReleaseArgs {
    /// The command as messages repeat it.
    fn command(&self) -> String {
        let (app, version) = &self.target;
        let file = self.file.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("--file", file.as_slice()),
            ("--queue", &self.queues),
            ("--remove", &self.remove),
            ("--replaces", self.replaces.as_slice()),
            ("--hotfix", self.hotfix.as_slice()),
            ("--override", self.verdict.overrides.as_slice()),
            ("--accept", &self.verdict.accept),
        ];
        let mut command = format!("arqon app release {}", quoted(&format!("{app}@{version}")));
        command.extend(self.retry.then_some(" --retry"));
        for (flag, values) in flags {
            command.extend(values.iter().map(|value| format!(" {flag} {}", quoted(value))));
        }
        command
    }

    fn settings(&self, file: &ReleaseFile) -> Result<ReleaseSettings, Failure> {
        let (check, queue_checks) = file.checks()?;
        let promotion = PromoteOptions {
            canary: file.canary()?,
            check,
            queue_checks,
            accept: self.verdict.accept.clone(),
            overrides: self.verdict.overrides.clone(),
            hotfix: self.hotfix.clone(),
            queues: self.queues.clone(),
            remove: self.remove.clone(),
            replaces: self.replaces.clone(),
            ..PromoteOptions::default()
        };
        Ok(ReleaseSettings {
            promotion,
            sample: Some(file.sample()),
            baseline: file.baseline,
            recorded: file.recorded_queues(),
            steps: file.steps.clone(),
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
    let mut document = json!({
        "app": app, "version": version, "changed": false, "reports": [], "unevaluated": [],
        "verdict": null, "findings": [], "coverage": {}, "command": null,
    });
    let mut failure = None;
    let mut signals = StopSignals::listen()?;
    let ended = tokio::select! {
        ended = Box::pin(run(&args, settings, &mut document)) => ended,
        () = signals.wait() => Err(Stop {
            next: Some(format!("continue with `{}`", args.command())),
            ..Failure::failed("the release was interrupted; a canary that it has started keeps running").into()
        }),
    };
    if let Err(Stop { error, next, command, has_failed }) = ended {
        let next = next.unwrap_or_else(|| format!("remove the cause, and run `{}`", args.command()));
        document["outcome"] = json!(if has_failed { "failed" } else { "stopped" });
        document["reason"] = json!(error.to_string());
        document["next"] = json!(next);
        document["command"] = json!(command);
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

async fn run(args: &ReleaseArgs, settings: ReleaseSettings, document: &mut Value) -> Result<(), Stop> {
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
        report(args, &release, document)?;
        evaluated?;
        document["changed"] = json!(release.promote().await?.changed);
        let exception = match (&args.hotfix, &args.verdict.overrides) {
            (Some(_), _) => " as a hotfix, without a replay",
            (None, Some(_)) => " by an override",
            (None, None) => "",
        };
        args.print(format_args!("{app}@{version} is live{exception}"))?;
    }
    document["outcome"] = json!("live");
    match release.wait_for_drain(if args.dry_run { Duration::ZERO } else { args.wait }).await {
        Ok(status) => {
            release.require_current(&status)?;
            report_old_versions(args, &status, document)?;
        }
        Err(error) => warn(Progress::Warning(format!("whether the old workers can stop is unknown: {error}"))),
    }
    Ok(())
}

fn report(args: &ReleaseArgs, release: &Release<'_>, document: &mut Value) -> Result<(), Failure> {
    document["unevaluated"] = json!(release.unevaluated());
    let Some((judgement, diffs)) = release.judged() else { return Ok(()) };
    let reports = Report::all(diffs, judgement);
    document["verdict"] = json!(judgement.decision());
    document["findings"] = json!(judgement.findings);
    document["coverage"] = json!(judgement.coverage);
    document["reports"] = json!(reports);
    document["recorded_steps"] = json!(report::step_uses(diffs).summaries());
    document["unevaluated_side_calls"] = json!(report::unlisted_count(diffs));
    args.reports.write(&reports)?;
    let is_used = |name: &&String| judgement.findings.iter().any(|finding| finding.name.as_ref() == Some(*name));
    let unused = args.verdict.accept.iter().filter(|name| !is_used(name));
    let unused = unused.map(|name| format!("--accept {name} names no finding"));
    report::warnings(unused, diffs).into_iter().for_each(|warning| warn(Progress::Warning(warning)));
    args.print(report::lines(judgement, diffs, &reports, &release.not_run()).join("\n"))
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
