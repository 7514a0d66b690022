//! Takes a version from running workers to live: replay, verdict, canary, promotion (ADR 63).
//!
//! A release has no state of its own. Each run reads the version's phase and its replays, and continues from there.

mod canary;

use std::time::Duration;

use arqon_admin::{Connector, Error, Progress, ProgressFn, counted};
use arqon_compare::Decision;
use arqon_proto::wire::{AppPhase, AppStatus, AppVersion, AppVersionStatus};
use tokio::time::{Instant, sleep};

use super::Change;
use super::replays::delete_superseded;
use super::sample::{SampleSettings, Sampler};
use super::status::{describe, has_workers, record, require_known, served_queues, version_in};
use crate::candidate::Candidate;
use crate::pipeline::Plan;
use crate::{Blocked, CanaryOptions, Diff, PromoteError, PromoteOptions, gate, safety};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How a version is released.
#[derive(Clone, Debug)]
pub struct ReleaseSettings {
    /// The checks and the canary.
    pub promotion: PromoteOptions,
    /// The most jobs that are replayed of each pipeline.
    pub sample: u64,
    pub baseline: bool,
    /// The queues that are not run although they may be.
    pub recorded: Vec<String>,
    /// Lets an upgrade pass without a replay, if it has no job or no step to run.
    pub allow_unevaluated: bool,
    /// Discards the version's replays, and releases it even if it was rolled back or replaced.
    pub retry: bool,
    pub canary_timeout: Duration,
    /// For messages: the command that was run, and its file.
    pub command: String,
    pub file: String,
}

impl ReleaseSettings {
    fn retry_command(&self) -> String {
        format!("{}{}", self.command, if self.retry { "" } else { " --retry" })
    }
}

/// Why a release has ended without making its version live.
#[derive(Debug)]
pub struct Stop {
    pub error: Error,
    /// What to do, ending in a command. `None`: remove the cause, and run the release again.
    pub next: Option<String>,
    /// The version was judged, and is bad.
    pub has_failed: bool,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self { error, next: None, has_failed: false }
    }
}

impl From<PromoteError> for Stop {
    fn from(refused: PromoteError) -> Self {
        refused.error.into()
    }
}

impl Stop {
    fn new(reason: impl std::fmt::Display, next: String) -> Self {
        Self { error: Error::failed(reason), next: Some(next), has_failed: false }
    }
}

/// One run of a release.
pub struct Release<'a> {
    connect: &'a dyn Connector,
    progress: ProgressFn<'a>,
    settings: ReleaseSettings,
    candidate: Candidate,
    /// `APP@VERSION`.
    name: String,
    /// Another version has served the app's queues.
    is_upgrade: bool,
    /// The queues whose code no replay has run.
    unevaluated: Vec<String>,
}

fn record_of<'a>(app: &'a AppStatus, version: &str) -> Option<&'a AppVersion> {
    app.versions.iter().map(record).find(|it| it.version == version)
}

impl<'a> Release<'a> {
    /// Reads the state of the app.
    ///
    /// # Errors
    /// The app or its version is unknown, or the cluster is unreachable.
    pub async fn open(
        connect: &'a dyn Connector,
        app: &str,
        version: &str,
        settings: ReleaseSettings,
        progress: ProgressFn<'a>,
    ) -> Result<Self, Stop> {
        let mut control = connect.control().await?;
        let unknown = |error| {
            let next = format!("start the workers of {app}@{version}, or look up the name with `arqon app list`");
            Stop { next: Some(next), ..Stop::from(error) }
        };
        let status = match settings.promotion.expected(version).wait(&mut control, app, progress).await {
            Err(error) if error.code() == "TARGET_NOT_FOUND" => return Err(unknown(error)),
            status => status?,
        };
        if record_of(&status, version).is_none() {
            served_queues(&status, version).map_err(unknown)?;
        }
        let mut candidate = Candidate::of_app(&connect.client().await?, &mut control, &status, version).await?;
        candidate.is_release = true;
        let is_upgrade = version_in(&status, AppPhase::Live).is_some();
        Ok(Self {
            connect,
            progress,
            settings,
            candidate,
            name: format!("{app}@{version}"),
            is_upgrade,
            unevaluated: Vec::new(),
        })
    }

    fn phase(&self) -> AppPhase {
        record_of(&self.candidate.app, &self.candidate.version).map_or(AppPhase::NotPromoted, AppVersion::phase)
    }

    /// Whether nothing is left to do.
    pub fn is_live(&self) -> bool {
        self.phase() == AppPhase::Live
    }

    /// The comparisons so far.
    pub fn reports(&mut self) -> impl Iterator<Item = (Option<Blocked>, &mut Diff)> {
        let options = &self.settings.promotion;
        self.candidate.compared.iter_mut().map(|diff| (gate::check(diff, options).ok().flatten(), diff))
    }

    fn notify(&self, text: String) {
        (self.progress)(Progress::Notice(text));
    }

    fn remedy(&self, setting: &str) -> String {
        format!("set `{setting}` in {}, and run `{}`", self.settings.file, self.settings.command)
    }

    fn check_phase(&self, app: &AppStatus, is_retried: bool) -> Result<(), Stop> {
        let Some(own) = record_of(app, &self.candidate.version).filter(|_| !is_retried) else { return Ok(()) };
        let name = &self.name;
        let retry = self.settings.retry_command();
        if own.rolled_back {
            let next = format!("release a corrected version, or run `{retry}`");
            return Err(Stop {
                has_failed: true,
                ..Stop::new(format!("{name} was rolled back: {}", own.reason), next)
            });
        }
        if matches!(own.phase(), AppPhase::Draining | AppPhase::Retired) {
            let reason = format!("{name} was released and has since been replaced");
            return Err(Stop::new(reason, format!("to make it live again, run `{retry}`")));
        }
        Ok(())
    }

    /// Runs the checks that need no replay, and plans a replay from each queue at which pipelines start.
    async fn prepare(&mut self) -> Result<(Sampler<'a>, Vec<Plan>), Stop> {
        let Candidate { app, version, .. } = &self.candidate;
        self.check_phase(app, self.settings.retry)?;
        if let Some(other) = version_in(app, AppPhase::Canary).filter(|it| it.version != *version) {
            let other = format!("{}@{}", app.name, other.version);
            let next = format!("finish it with `arqon app release {other}`, or run `arqon app undo {other}`");
            return Err(Stop::new(format!("the canary of {other} is running"), next));
        }
        let queues = served_queues(app, version)?;
        if let missing @ [_, ..] = &self.settings.promotion.expected(version).missing(app)[..] {
            let reason = format!("{} has no worker on {}", self.name, missing.join(", "));
            let flags = String::from_iter(missing.iter().map(|queue| format!(" --remove {queue}")));
            let next = format!("start the missing workers, or run `{}{flags}`", self.settings.command);
            return Err(Stop::new(reason, next));
        }
        require_known(&queues, &self.settings.recorded)?;
        require_known(&queues, &Vec::from_iter(self.settings.promotion.queue_checks.keys().cloned()))?;
        let promotion = &self.settings.promotion;
        let settings = SampleSettings {
            size: self.settings.sample,
            baseline: self.settings.baseline,
            recorded: self.settings.recorded.clone(),
            removed: promotion.remove.clone(),
            own: promotion.queue_checks.keys().cloned().collect(),
            min_jobs: promotion.check.min_jobs.unwrap_or(1),
            starts_over: self.settings.retry,
        };
        let mut sampler =
            Sampler::new(self.connect, app, version, &self.candidate.operators, settings, self.progress).await?;
        let plans = Box::pin(sampler.plan()).await?;
        for queue in &mut self.candidate.queues {
            queue.has_results = sampler.tasks.get(&queue.topic).is_some_and(|task| task.has_jobs);
        }
        self.is_upgrade |= !plans.is_empty();
        self.check_declarations()?;
        self.candidate.check_workers(&mut self.connect.control().await?, &self.first_step()).await?;
        if let Some(missing) = sampler.missing_workers(&plans).await?.first() {
            let next = format!("start the workers with `--replays also`, and run `{}`", self.settings.command);
            return Err(Stop::new(missing, next));
        }
        Ok((sampler, plans))
    }

    fn check_declarations(&self) -> Result<(), Stop> {
        let Candidate { app, version, .. } = &self.candidate;
        if self.candidate.operators.is_empty() && self.is_upgrade {
            return Err(Error::failed(
                "the token may not list operators, so it is unknown which tasks are replay_safe",
            )
            .into());
        }
        let live = version_in(app, AppPhase::Live).filter(|_| self.settings.baseline).map(|live| &live.version);
        let mut workers = Vec::new();
        for queue in served_queues(app, version)?.iter().filter(|it| !self.settings.recorded.contains(&it.topic)) {
            workers.extend(self.candidate.workers(version, &queue.topic).cloned());
            // A baseline runs the live version's code too.
            for live in live.iter().filter(|_| !self.candidate.is_unsafe(&queue.topic)) {
                workers.extend(self.candidate.workers(live, &queue.topic).cloned());
            }
        }
        let tasks = safety::undeclared(workers.iter()).join(", ");
        if tasks.is_empty() {
            return Ok(());
        }
        if !self.is_upgrade {
            let warning = format!("the next release needs replay_safe for {tasks}; {}", safety::DECLARATION);
            (self.progress)(Progress::Warning(warning));
            return Ok(());
        }
        let reason = format!("replay_safe is not declared for {tasks}, and a replay would repeat any side effects");
        let restart = if live.is_some() { "the workers of both versions" } else { "the workers" };
        Err(Stop::new(
            reason,
            format!(
                "{}, restart {restart} on the current SDK, and run `{}`",
                safety::DECLARATION,
                self.settings.command
            ),
        ))
    }

    /// The canary if there is one to run, and otherwise the promotion. Without the checks, which need replays.
    fn first_step(&self) -> PromoteOptions {
        let PromoteOptions { canary, queues, remove, replaces, drain, .. } = self.settings.promotion.clone();
        let running = self.candidate.app.canaries.iter().find(|it| it.is_running());
        let running = running.filter(|_| self.phase() == AppPhase::Canary);
        let canary = match running {
            Some(running) => Some(CanaryOptions { share: f64::from(running.share) / 1e6, ..CanaryOptions::default() }),
            None => canary.filter(|_| self.is_upgrade).map(|it| CanaryOptions { retry: self.settings.retry, ..it }),
        };
        let drain = drain.filter(|_| canary.is_none());
        PromoteOptions { canary, queues, remove, replaces, drain, ..PromoteOptions::default() }
    }

    /// What the release would do, a line for each step. It changes nothing.
    ///
    /// # Errors
    /// The release would stop before its replays.
    pub async fn plan(&mut self) -> Result<Vec<String>, Stop> {
        let (_, plans) = Box::pin(self.prepare()).await?;
        let mut lines = Vec::new();
        for plan in &plans {
            lines.push(format!("replay {} of {}", counted(plan.shape.job_count, "job"), plan.shape.source));
            lines.extend(plan.lines().into_iter().map(|line| format!("  {line}")));
        }
        if plans.is_empty() && self.is_upgrade && !self.settings.allow_unevaluated {
            return Err(self.nothing_evaluated());
        }
        lines.extend(
            self.first_step().canary.map(|it| format!("run a canary on {}% of the new pipelines", it.share * 100.0)),
        );
        lines.push(format!("promote {}", self.name));
        Ok(lines)
    }

    fn nothing_evaluated(&self) -> Stop {
        let cause = "the live version has no results of a task that is replay_safe and not listed as recorded";
        Stop::new(
            format!("no step of {} can be evaluated: {cause}", self.name),
            self.remedy("allow_unevaluated = true"),
        )
    }

    /// Replays and compares, until each queue has evidence or cannot have any.
    ///
    /// # Errors
    /// A comparison does not pass, there are too few results, or a check before the replays fails.
    pub async fn evaluate(&mut self) -> Result<(), Stop> {
        let (sampler, plans) = Box::pin(self.prepare()).await?;
        let mut control = self.connect.control().await?;
        delete_superseded(&mut control, &self.candidate.app, self.progress).await?;
        for (replay, _) in Box::pin(sampler.run(plans)).await? {
            // The warnings are in the report.
            self.candidate.compare(&mut control, &replay, &self.settings.promotion, &|_| {}).await?;
        }
        let has_run = |topic: &&String| self.candidate.compared.iter().any(|diff| diff.has_run(topic));
        self.unevaluated = sampler.tasks.keys().filter(|topic| !has_run(topic)).cloned().collect();
        self.candidate.decide(&mut control, &self.settings.promotion, self.progress).await?;
        self.require_passes()?;
        if self.candidate.compared.is_empty() && self.is_upgrade && !self.settings.allow_unevaluated {
            return Err(self.nothing_evaluated());
        }
        Ok(())
    }

    fn require_passes(&self) -> Result<(), Stop> {
        let blocked = self
            .candidate
            .compared
            .iter()
            .filter_map(|it| Some((it, gate::check(it, &self.settings.promotion).ok()??)));
        let Some((diff, blocker)) = blocked.max_by_key(|(diff, _)| diff.summary.verdict.decision) else {
            return Ok(());
        };
        let ReleaseSettings { command, file, .. } = &self.settings;
        let decision = diff.summary.verdict.decision;
        let accept =
            blocker.accepted_by.as_ref().map(|it| format!(" (`if = {it:?}` accepts this)")).unwrap_or_default();
        let mut next = match decision {
            Decision::Fail => format!(
                "release a corrected version; or if the change is intended, add a rule or a score to {file}{accept}, and run `{command}`"
            ),
            _ if diff.summary.counts.unjudged > 0 => format!(
                "remove the cause, or list the task under `recorded` in {file}{accept}, and run `{}`",
                self.settings.retry_command()
            ),
            _ => format!(
                "remove the cause or change {file}{accept}, and replay newer jobs with `{}`",
                self.settings.retry_command()
            ),
        };
        if self.phase() == AppPhase::Canary {
            next = format!("its canary is still running, so run `arqon app undo {}` first; then {next}", self.name);
        }
        // Without any success, the blocker only says that the minimum number of jobs is not met.
        let has_successes = diff.summary.counts.both_succeeded() > 0;
        let cause = match has_successes {
            true => blocker.reason.replace("--min-jobs", "min_jobs"),
            false => diff.summary.verdict.to_string(),
        };
        let reason = format!("{} is not released: {}: {cause}", self.name, diff.replay.spec.source);
        Err(Stop { has_failed: decision == Decision::Fail, ..Stop::new(reason, next) })
    }

    /// Runs the canary, if any, and promotes. Call it after [`Self::evaluate`] has passed.
    ///
    /// # Errors
    /// The canary is rolled back or has too few jobs, or the control plane rejects the promotion.
    pub async fn promote(&mut self) -> Result<Change, Stop> {
        let step = self.first_step();
        if self.phase() == AppPhase::Canary {
            return Box::pin(self.complete_canary()).await;
        }
        let share = step.canary.as_ref().map(|canary| canary.share * 100.0);
        let PromoteOptions { check, queue_checks, .. } = self.settings.promotion.clone();
        let options = PromoteOptions { check, queue_checks, without_replay: self.unevaluated.clone(), ..step };
        let mut control = self.connect.control().await?;
        let change = self.candidate.promote(&mut control, &options, &|_| {}).await?;
        let Some(share) = share else { return Ok(change) };
        self.notify(format!("{} is a canary, and gets {share}% of the new pipelines", self.name));
        Box::pin(self.complete_canary()).await
    }

    /// # Errors
    /// Another release or an undo has replaced the version since its promotion.
    pub fn require_live(&self, app: &AppStatus) -> Result<(), Stop> {
        self.check_phase(app, false)
    }

    /// The queues of an upgrade whose code no replay has run.
    pub fn unevaluated(&self) -> &[String] {
        if self.is_upgrade { &self.unevaluated } else { &[] }
    }

    /// The app's status, once the workers of its replaced versions can stop or `timeout` has passed.
    ///
    /// # Errors
    /// The control plane is unreachable.
    pub async fn wait_for_drain(&self, timeout: Duration) -> Result<AppStatus, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let status =
                describe(&mut self.connect.control().await?, &self.candidate.app.name, true, self.progress).await?;
            let is_busy = |it: &AppVersionStatus| match record(it).phase() {
                AppPhase::Draining => true,
                AppPhase::Retired => has_workers(it) && it.can_stop != Some(true),
                _ => false,
            };
            if !status.versions.iter().any(is_busy) || Instant::now() >= deadline {
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
