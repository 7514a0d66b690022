//! Takes a version from running workers to live: sample, replay, gate, canary, promotion (ADR 63).
//!
//! A release has no state of its own. Each run reads the version's phase and its replays, and continues from there.

mod canary;
mod running;
mod sample;
mod stop;

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_admin::{Connector, Error, Progress, ProgressFn, counted};
use arqon_compare::Decision;
use arqon_proto::wire::{AppPhase, AppStatus, AppVersionStatus};
use tokio::time::{Instant, sleep};

pub use self::stop::Stop;
use super::Change;
use super::replays::delete_superseded;
use super::status::{
    awaiting_text, describe, has_workers, record, record_of, require_known, served_queues, version_in,
};
use crate::candidate::Candidate;
use crate::pipeline::{Queue, StepOptions};
use crate::{CanaryOptions, Diff, Judgement, PromoteOptions, Replay, gate, safety};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a release says what it waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// How a version is released.
#[derive(Clone, Debug, Default)]
pub struct ReleaseSettings {
    /// The checks and the canary.
    pub promotion: PromoteOptions,
    /// The most jobs that are replayed of each pipeline. Defaults to 200, and with a baseline to 1,000.
    pub sample: Option<u64>,
    pub baseline: bool,
    /// The queues that are not run although they may be.
    pub recorded: Vec<String>,
    /// By the name of a recorded step.
    pub steps: BTreeMap<String, StepOptions>,
    /// Lets the tasks that the live version has too pass without a replayed job.
    pub allow_unevaluated: bool,
    /// Discards the version's replays, and releases it even if it was rolled back or replaced.
    pub retry: bool,
    pub canary_timeout: Duration,
    /// For messages: the command that was run, and its file.
    pub command: String,
    pub file: String,
}

impl ReleaseSettings {
    /// The default of `sample`. The tests for noise need more jobs.
    #[must_use]
    pub fn sample_default(baseline: bool) -> u64 {
        if baseline { 1_000 } else { 200 }
    }
}

/// One run of a release.
pub struct Release<'a> {
    connect: &'a dyn Connector,
    progress: ProgressFn<'a>,
    settings: ReleaseSettings,
    candidate: Candidate,
    /// The live queues that the version lacks, although the caller has not removed them. The version is evaluated as
    /// if they were removed, so that one command can confirm everything.
    unconfirmed: Vec<String>,
    judgement: Option<Judgement>,
    /// Those of both versions and of the sample, each with the operator that the new version replaces.
    queues: BTreeMap<String, Queue>,
}

/// Runs `work`, and says meanwhile that the release waits for `what`.
async fn waiting_for<T>(what: &str, progress: ProgressFn<'_>, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(NOTICE_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_) => progress(Progress::Notice(format!("waiting for {what}"))),
        }
    }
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
        mut settings: ReleaseSettings,
        progress: ProgressFn<'a>,
    ) -> Result<Self, Stop> {
        let mut control = connect.control().await?;
        let unknown = |error| {
            let next = format!("start the workers of {app}@{version}, or look up the name with `arqon app list`");
            Stop { next: Some(next), ..Stop::from(error) }
        };
        let options = &mut settings.promotion;
        let status = match options.wait_for_workers(&mut control, app, version, progress).await {
            Err(error) if error.code() == "TARGET_NOT_FOUND" => return Err(unknown(error)),
            status => status?,
        };
        if record_of(&status, version).is_none() {
            served_queues(&status, version).map_err(unknown)?;
        }
        let mut candidate = Candidate::of_app(&connect.client().await?, &mut control, &status, version).await?;
        candidate.is_release = true;
        let starting = options.unserved(&status, version);
        let live = version_in(&status, AppPhase::Live).into_iter().flat_map(|live| &live.queues);
        let mut unconfirmed = Vec::from_iter(live.map(|queue| queue.topic.clone()));
        unconfirmed.retain(|it| !options.remove.contains(it) && !starting.contains(it));
        unconfirmed.retain(|topic| candidate.queue(topic).is_none());
        if candidate.phase == AppPhase::Canary {
            // The run that started the canary has confirmed these.
            options.remove.append(&mut unconfirmed);
            options.accept.extend_from_slice(&candidate.last_verdict.accepted);
        }
        options.remove.extend_from_slice(&unconfirmed);
        Ok(Self { connect, progress, settings, candidate, unconfirmed, judgement: None, queues: BTreeMap::new() })
    }

    /// Whether nothing is left to do.
    pub fn is_live(&self) -> bool {
        self.candidate.phase == AppPhase::Live
    }

    /// Whether another version has served the app's queues.
    fn is_upgrade(&self) -> bool {
        version_in(&self.candidate.app, AppPhase::Live).is_some()
            || self.candidate.queues.iter().any(|it| it.has_results)
    }

    /// What the gate has decided, and on which comparisons. `None` for a hotfix, and until the gate was asked.
    pub fn judged(&self) -> Option<(&Judgement, &[Diff])> {
        Some((self.judgement.as_ref()?, &self.candidate.compared))
    }

    /// The queues whose tasks may not run in a replay, with the reason.
    pub fn not_run(&self) -> BTreeMap<&str, String> {
        self.candidate.queues.iter().filter_map(|it| Some((&*it.topic, it.not_run.as_ref()?.to_string()))).collect()
    }

    /// The queues of an upgrade for whose code no replay is evidence.
    pub fn unevaluated(&self) -> Vec<&str> {
        let topics = self.candidate.queues.iter().map(|queue| queue.topic.as_str()).filter(|_| self.is_upgrade());
        let count = |topic: &str| self.judgement.as_ref()?.coverage.get(topic).copied();
        topics.filter(|topic| count(topic).unwrap_or(0) == 0).collect()
    }

    /// Runs the checks that need no replay.
    async fn check(&self) -> Result<(), Stop> {
        let Candidate { app, version, .. } = &self.candidate;
        // The cluster decides whether an override or a hotfix gets past a refusal.
        let PromoteOptions { overrides, hotfix, .. } = &self.settings.promotion;
        let is_exception = self.candidate.last_verdict.is_refusal() && (overrides.is_some() || hotfix.is_some());
        if !self.settings.retry && !is_exception {
            self.require_current(app)?;
        }
        if let Some(other) = version_in(app, AppPhase::Canary).filter(|it| it.version != *version) {
            let other = format!("{}@{}", app.name, other.version);
            let next = format!("finish it with `arqon app release {other}`, or run `arqon app undo {other}`");
            return Err(Stop::new(format!("the canary of {other} is running"), next));
        }
        let mut control = self.connect.control().await?;
        self.candidate.check_workers(&mut control, &self.first_step()).await.map_err(|error| self.blocked(error))?;
        Ok(require_known(&served_queues(app, version)?, &self.settings.recorded)?)
    }

    fn check_declarations(&self) -> Result<(), Stop> {
        let Candidate { version, operators, queues, .. } = &self.candidate;
        if operators.is_empty() && self.is_upgrade() {
            let reason = "the token may not list operators, so it is unknown which tasks are replay_safe";
            return Err(Error::failed(reason).into());
        }
        let queues = queues.iter().filter(|queue| !self.settings.recorded.contains(&queue.topic));
        let tasks = safety::undeclared(queues.flat_map(|it| self.candidate.workers(version, &it.topic))).join(", ");
        let (declare, command) = (safety::DECLARATION, &self.settings.command);
        if !tasks.is_empty() && self.is_upgrade() {
            let reason = format!("replay_safe is not declared for {tasks}, and a replay would repeat any side effects");
            let next = format!("{declare}, restart the workers on the current SDK, and run `{command}`");
            return Err(Stop::new(reason, next));
        } else if !tasks.is_empty() {
            (self.progress)(Progress::Warning(format!("the next release needs replay_safe for {tasks}; {declare}")));
        }
        Ok(())
    }

    /// The canary if there is one to run, and otherwise the promotion.
    fn first_step(&self) -> PromoteOptions {
        let options = self.settings.promotion.clone();
        let running = self.candidate.app.canaries.iter().find(|it| it.is_running());
        let canary = match running.filter(|_| self.candidate.phase == AppPhase::Canary) {
            _ if options.hotfix.is_some() => None,
            Some(running) => Some(CanaryOptions { share: f64::from(running.share) / 1e6, ..CanaryOptions::default() }),
            None if !self.is_upgrade() => None,
            None => options
                .canary
                .map(|canary| CanaryOptions { retry: self.settings.retry || options.overrides.is_some(), ..canary }),
        };
        PromoteOptions { drain: options.drain.filter(|_| canary.is_none()), canary, ..options }
    }

    /// What the release would do, a line for each step. It changes nothing.
    ///
    /// # Errors
    /// The release would stop before its replays, or has none to run and would not pass.
    pub async fn plan(&mut self) -> Result<Vec<String>, Stop> {
        Box::pin(self.check()).await?;
        let mut lines = Vec::new();
        if self.settings.promotion.hotfix.is_none() {
            for plan in Box::pin(self.sample()).await? {
                lines.push(format!("replay {} of {}", counted(plan.shape.job_count, "job"), plan.shape.source));
                lines.extend(plan.lines().into_iter().map(|line| format!("  {line}")));
            }
            if lines.is_empty() {
                let mut control = self.connect.control().await?;
                self.judgement = Some(gate::judge(&self.candidate, &mut control, &self.settings.promotion).await?);
            }
        }
        self.require_pass()?;
        let share = self.first_step().canary.map(|canary| canary.share * 100.0);
        lines.extend(share.map(|share| format!("run a canary on {share}% of the new pipelines")));
        lines.push(format!("promote {}", self.candidate.name()));
        Ok(lines)
    }

    /// Runs the version's replays, or continues them, and judges nothing.
    ///
    /// # Errors
    /// A check before the replays fails, or a replay cannot be run.
    pub async fn replay(&mut self) -> Result<Vec<Replay>, Stop> {
        Box::pin(self.check()).await?;
        let plans = Box::pin(self.sample()).await?;
        delete_superseded(&mut self.connect.control().await?, &self.candidate.app, self.progress).await?;
        Ok(Box::pin(self.run(plans)).await?)
    }

    /// Replays, compares and asks the gate, unless it is a hotfix. The cluster stores a failure as a refusal.
    ///
    /// # Errors
    /// The version does not pass, or a check before the replays fails.
    pub async fn evaluate(&mut self) -> Result<(), Stop> {
        if self.settings.promotion.hotfix.is_some() {
            Box::pin(self.check()).await?;
        } else {
            let replays = self.replay().await?;
            let mut control = self.connect.control().await?;
            let (candidate, options) = (&mut self.candidate, &self.settings.promotion);
            let comparisons = async {
                // The report has the warnings.
                candidate.compare(&mut control, &replays, options, &|_| {}).await?;
                candidate.decide(&mut control, options, self.progress).await
            };
            self.judgement = Some(waiting_for("the comparison of the results", self.progress, comparisons).await?);
        }
        self.require_pass()
    }

    fn require_pass(&self) -> Result<(), Stop> {
        let is_open = |it: &&Judgement| it.decision() != Decision::Pass && self.settings.promotion.overrides.is_none();
        match self.judgement.as_ref().filter(is_open) {
            None if self.unconfirmed.is_empty() => Ok(()),
            judgement => Err(self.refusal(judgement.unwrap_or(&Judgement::default()))),
        }
    }

    /// Runs the canary, if any, and promotes. Call it after [`Self::evaluate`] has passed.
    ///
    /// # Errors
    /// The canary is rolled back or has too few jobs, or the control plane rejects the promotion.
    pub async fn promote(&self) -> Result<Change, Stop> {
        let step = self.first_step();
        if self.candidate.phase != AppPhase::Canary || !step.is_trial() {
            let mut control = self.connect.control().await?;
            // The report has the caveats of the comparisons.
            let promoted = self.candidate.promote(&mut control, &step, &|_| {});
            let change = waiting_for("the promotion", self.progress, promoted).await.map_err(|it| self.blocked(it))?;
            if change.status.verdict(&self.candidate.version).is_none() {
                (self.progress)(crate::verdict::not_kept(&self.candidate.last_verdict));
            }
            let Some(CanaryOptions { share, .. }) = step.canary else { return Ok(change) };
            let (name, share) = (self.candidate.name(), share * 100.0);
            (self.progress)(Progress::Notice(format!("{name} is a canary, and gets {share}% of the new pipelines")));
        }
        Box::pin(self.complete_canary()).await
    }

    /// The app's status, once the workers of its replaced versions can stop or `timeout` has passed.
    ///
    /// # Errors
    /// The control plane is unreachable.
    pub async fn wait_for_drain(&self, timeout: Duration) -> Result<AppStatus, Error> {
        let deadline = Instant::now() + timeout;
        let is_busy = |it: &AppVersionStatus| match record(it).phase() {
            AppPhase::Draining => true,
            AppPhase::Retired => has_workers(it) && it.can_stop != Some(true),
            _ => false,
        };
        let drained = async {
            loop {
                let mut control = self.connect.control().await?;
                let status = describe(&mut control, &self.candidate.app.name, true, self.progress).await?;
                if !status.versions.iter().any(is_busy) || Instant::now() >= deadline {
                    return Ok::<_, Error>(status);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let status = waiting_for("the old version to finish its pipelines", self.progress, drained).await?;
        if let Some(text) = awaiting_text(&status) {
            (self.progress)(Progress::Notice(text));
        }
        // A draining version may have asked further questions.
        let joins = self.candidate.judge_joins(&status.awaiting_answers, &self.settings.promotion.accept);
        if joins.decision() != Decision::Pass {
            (self.progress)(Progress::Warning(joins.to_string()));
        }
        Ok(status)
    }
}
