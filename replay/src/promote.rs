//! The one promotion of an app or an operator: gate, verdict, workers and manifests. Only the last request differs.
//!
//! The replays are judged here, in the client. The server stores the verdict, refuses a version that was refused, and
//! checks workers, labels, approvals and a canary's limits.

mod operator;
mod retire;
mod undo;

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_compare::{Decision, Summary};
use arqon_proto::wire::{self, AppPhase, Promotion, VerdictOutcome, VerdictSource, VersionVerdict};

pub use self::operator::{Promoted, canary_of, promote};
pub use self::undo::{Undone, undo_promotion};
use crate::candidate::Candidate;
use crate::gate::{self, Judgement};
use crate::{CanaryOptions, Diff, DiffOptions, Manifest};

/// What a replay must show.
#[derive(Clone, Debug, Default)]
pub struct Check {
    /// How to compare the results.
    pub diff: DiffOptions,
    /// An expression over the comparison's figures that must be true.
    pub condition: Option<String>,
    /// The number of jobs that must have succeeded in both versions. Defaults to 1; required for a cancelled replay.
    pub min_jobs: Option<u64>,
}

/// What a version must show, and what becomes of the version that it replaces.
#[derive(Clone, Debug, Default)]
pub struct PromoteOptions {
    /// For the queues that are not in `queue_checks`.
    pub check: Check,
    pub queue_checks: BTreeMap<String, Check>,
    /// The names of the findings to accept.
    pub accept: Vec<String>,
    /// The version's own name, `NAME@VERSION`: promotes it whatever its verdict is or was.
    pub overrides: Option<String>,
    /// Why an app's version is promoted without a replay, a canary or a drain.
    pub hotfix: Option<String>,
    /// The queues of an app to promote without evidence.
    pub without_replay: Vec<String>,
    /// Gives the version only a share of the live jobs, or changes that share.
    pub canary: Option<CanaryOptions>,
    /// The versions of an operator that receive no new jobs afterwards. Defaults to the last promoted version and those
    /// that produced the original results.
    pub retire: Vec<String>,
    /// The queues of an app that its workers do not declare. A first release needs them all.
    pub queues: Vec<String>,
    /// The queues that the app's version may leave without a worker.
    pub remove: Vec<String>,
    /// For an app's first release: the version that has served so far. Defaults to the only other running one.
    pub replaces: Option<String>,
    /// How long the app's replaced version may finish its pipelines. Defaults to 24 hours.
    pub drain: Option<Duration>,
    /// How long their jobs may be without workers meanwhile. Defaults to 30 seconds.
    pub drain_grace: Option<Duration>,
    /// Checks an app's version, and changes nothing.
    pub dry_run: bool,
}

impl PromoteOptions {
    /// The check of the replays that start at `topic`.
    pub fn check_of(&self, topic: &str) -> &Check {
        self.queue_checks.get(topic).unwrap_or(&self.check)
    }

    /// Whether the version gets less than all live jobs.
    pub(crate) fn is_trial(&self) -> bool {
        self.hotfix.is_none() && self.canary.as_ref().is_some_and(|canary| canary.share < 1.0)
    }
}

/// Why a version was not promoted.
#[derive(Clone, Debug)]
pub struct PromoteError {
    /// Its message names no option, because each interface has its own names.
    pub error: Error,
    pub obstacle: Option<Box<Obstacle>>,
}

/// What blocks a promotion, if an option can remove it.
#[derive(Clone, Debug)]
pub enum Obstacle {
    /// The gate has open findings.
    Findings(Judgement),
    /// These queues have no worker, and are not in [`PromoteOptions::remove`].
    MissingWorkers(Vec<String>),
    /// These queues of a first release are neither declared nor in [`PromoteOptions::queues`].
    UndeclaredQueues(Vec<String>),
}

impl PromoteError {
    pub(crate) fn new(message: impl std::fmt::Display, obstacle: Obstacle) -> Self {
        Self { error: Error::failed(message), obstacle: Some(Box::new(obstacle)) }
    }

    /// The names for [`PromoteOptions::accept`] with which the gate would pass, if there are any.
    pub fn to_accept(&self) -> Option<Vec<&str>> {
        let Some(Obstacle::Findings(judgement)) = self.obstacle.as_deref() else { return None };
        judgement.to_accept()
    }
}

impl From<Error> for PromoteError {
    fn from(error: Error) -> Self {
        Self { error, obstacle: None }
    }
}

/// What the last request of a promotion carries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Admission {
    /// Empty if the version's canary is running.
    pub queues: Vec<Promotion>,
    /// `None` leaves the stored verdict as it is.
    pub verdict: Option<VersionVerdict>,
}

impl Candidate {
    /// Does everything that comes before the last request of a promotion.
    pub(crate) async fn admit(
        &self,
        control: &mut Control,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Admission, PromoteError> {
        self.check_exceptions(options)?;
        let mut admission = if self.phase == AppPhase::Canary {
            let Check { diff, condition, min_jobs } = &options.check;
            let has_checks = condition.is_some() || min_jobs.is_some() || diff.score.is_some();
            if !self.is_release && (has_checks || !options.queue_checks.is_empty()) {
                progress(Progress::Warning("the canary is already running, so no replay is compared again".to_owned()));
            }
            Admission { queues: Vec::new(), verdict: self.verdict(None, options) }
        } else {
            let admitted = Box::pin(self.admit_new(control, options, progress)).await;
            admitted
                .map_err(|it| PromoteError { error: it.error.at(format!("cannot promote {}", self.name())), ..it })?
        };
        // Joins may have begun to wait during a canary. A hotfix or an override is not stopped by them.
        let is_exception = options.hotfix.is_some()
            || options.overrides.is_some()
            || (self.phase == AppPhase::Canary && self.last_verdict.outcome() == VerdictOutcome::Overridden);
        if !options.is_trial() && (is_exception || self.phase == AppPhase::Canary) {
            let joins = self.check_joins(control, &options.accept).await?;
            match joins.decision() {
                Decision::Pass => {}
                _ if is_exception => progress(Progress::Warning(joins.to_string())),
                _ => {
                    let message = format!("cannot promote {}: {joins}", self.name());
                    return Err(PromoteError::new(message, Obstacle::Findings(joins)));
                }
            }
        }
        // A hotfix ends no refusal, so its override is a verdict of its own.
        if options.hotfix.is_some()
            && !options.dry_run
            && let Some(verdict) = admission.verdict.as_mut().filter(|_| options.overrides.is_some())
        {
            crate::verdict::record(control, verdict.clone(), progress).await?;
            verdict.set_outcome(VerdictOutcome::Hotfix);
        }
        Ok(admission)
    }

    async fn admit_new(
        &self,
        control: &mut Control,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Admission, PromoteError> {
        if options.canary.is_some() && options.hotfix.is_none() && !options.is_trial() {
            return Err(Error::failed("it has no canary to complete; start with a smaller share").into());
        }
        self.check_queues(options)?;
        let judgement = match options.hotfix {
            None => self.decide(control, options, progress).await?,
            Some(_) => Judgement::default(),
        };
        let earlier = list_promotions(control, "").await?.promotions;
        let queues = self.promotions(&earlier, options);
        let mut admission = Admission { queues, verdict: self.verdict(Some(&judgement), options) };
        if judgement.decision() != Decision::Pass && options.overrides.is_none() {
            // What else is wrong would only show at the next attempt.
            let other = self.try_as_passed(control, admission.queues, options).await.err();
            // A first refusal is the one that has just been stored.
            let other = other.filter(|it| self.last_verdict.is_refusal() || it.code() != "VERSION_REFUSED");
            let other = other.map(|error| format!(". Also, {error}")).unwrap_or_default();
            let message = format!("verdict {}: {judgement}{other}", judgement.decision());
            return Err(PromoteError::new(message, Obstacle::Findings(judgement)));
        }
        self.try_out(control, &admission, options, progress).await?;
        let unchecked = options.without_replay.iter().map(|topic| format!("{topic}: its results are not checked"));
        unchecked.for_each(|warning| progress(Progress::Warning(warning)));
        // Manifests come last, so that an attempt which is refused or repeated records none.
        for diff in &self.compared {
            let source = &diff.replay.spec.source;
            caveats(&diff.summary).for_each(|caveat| progress(Progress::Warning(format!("{source}: {caveat}"))));
            let is_new = |it: &Promotion| !last_promotion(&earlier, it).is_some_and(|last| last.has_effect_of(it));
            let own = admission.queues.iter_mut().filter(|it| it.replay == diff.replay.id() && is_new(it));
            let own = Vec::from_iter(own);
            if !options.dry_run && !own.is_empty() {
                let condition = options.check_of(source).condition.clone();
                let manifest = Manifest { condition, ..Manifest::of(&self.client, diff).await? };
                let position = manifest.record(&self.client, &diff.replay).await?;
                own.into_iter().for_each(|queue| queue.manifest.clone_from(&position));
            }
        }
        Ok(admission)
    }

    /// Runs the checks of a promotion that need no replay, and changes nothing.
    pub(crate) async fn check_workers(
        &self,
        control: &mut Control,
        options: &PromoteOptions,
    ) -> Result<(), PromoteError> {
        self.check_exceptions(options)?;
        self.check_queues(options)?;
        let queues = self.promotions(&list_promotions(control, "").await?.promotions, options);
        Ok(self.try_as_passed(control, queues, options).await?)
    }

    /// Asks the gate. A failure is stored as a refusal, and so is a pass of a running canary, which may end one.
    pub(crate) async fn decide(
        &self,
        control: &mut Control,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Judgement, Error> {
        let judgement = gate::judge(self, control, options).await?;
        let is_stored = match judgement.decision() {
            Decision::Fail => true,
            Decision::Pass => self.phase == AppPhase::Canary,
            Decision::Inconclusive => false,
        };
        let is_stored = is_stored && !options.dry_run && options.overrides.is_none();
        if let Some(verdict) = self.verdict(Some(&judgement), options).filter(|_| is_stored) {
            crate::verdict::record(control, verdict, progress).await?;
        }
        Ok(judgement)
    }

    fn check_exceptions(&self, options: &PromoteOptions) -> Result<(), Error> {
        let name = self.name();
        if let Some(other) = options.overrides.as_ref().filter(|other| **other != name) {
            return Err(Error::invalid_argument(format!("the override names {other:?}, but the version is {name}")));
        }
        if options.hotfix.as_ref().is_some_and(|reason| reason.trim().is_empty()) {
            return Err(Error::invalid_argument("a hotfix needs a reason"));
        }
        Ok(())
    }

    /// The verdict to store. A live version keeps the one with which it was promoted.
    fn verdict(&self, judgement: Option<&Judgement>, options: &PromoteOptions) -> Option<VersionVerdict> {
        let reason = options.hotfix.clone().or_else(|| judgement.map(Judgement::reason)).unwrap_or_default();
        let outcome = match (&options.overrides, &options.hotfix) {
            _ if self.phase == AppPhase::Live => return None,
            (Some(_), _) => VerdictOutcome::Overridden,
            (None, Some(_)) => VerdictOutcome::Hotfix,
            (None, None) if judgement?.decision() == Decision::Pass => VerdictOutcome::Passed,
            (None, None) => VerdictOutcome::Refused,
        };
        let total = (judgement.map_or(0, |judgement| judgement.job_count), self.last_verdict.topic.clone());
        let (job_count, topic) = judgement.and_then(|judgement| judgement.failed_on.clone()).unwrap_or(total);
        Some(VersionVerdict {
            outcome: outcome.into(),
            source: if self.is_release { VerdictSource::Release } else { VerdictSource::Promotion }.into(),
            reason,
            accepted: judgement.into_iter().flat_map(Judgement::accepted).map(str::to_owned).collect(),
            job_count,
            topic,
            ..self.last_verdict.clone()
        })
    }

    /// Whether the last request would be accepted if the gate passed.
    async fn try_as_passed(
        &self,
        control: &mut Control,
        queues: Vec<Promotion>,
        options: &PromoteOptions,
    ) -> Result<(), Error> {
        let verdict = self.verdict(Some(&Judgement { job_count: u64::MAX, ..Judgement::default() }), options);
        self.try_out(control, &Admission { queues, verdict }, options, &|_| {}).await
    }

    /// The promotion of each queue, with the newest replay that has run it.
    fn promotions(&self, earlier: &[Promotion], options: &PromoteOptions) -> Vec<Promotion> {
        let mut promotions = Vec::new();
        for queue in &self.queues {
            let runs = |diff: &&Diff| !self.is_app() || diff.has_run(&queue.topic);
            let diff = self.compared.iter().filter(runs).max_by_key(|diff| diff.replay.state.number);
            let mut promotion = Promotion {
                topic: queue.topic.clone(),
                operator_type: queue.operator_type.clone(),
                matches_id: queue.matches_id,
                version: self.version.clone(),
                retires: options.retire.clone(),
                replay: diff.map(|diff| diff.replay.id()).unwrap_or_default(),
                ..Default::default()
            };
            // The server retires an app's live version.
            let producers = diff.filter(|_| !queue.is_live).map(|diff| diff.producers(&queue.topic));
            let earlier = Vec::from_iter(earlier.iter().filter(|it| it.topic == queue.topic).cloned());
            retire::complete(&mut promotion, self, producers, &earlier);
            promotions.push(promotion);
        }
        promotions
    }

    /// Whether the last request would be accepted. The server offers that only for apps.
    async fn try_out(
        &self,
        control: &mut Control,
        admission: &Admission,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        if self.is_app() {
            self.change_app(control, admission.clone(), options, true).await.map(drop)
        } else {
            retire::check(control, self, &admission.queues, progress).await
        }
    }
}

/// The promotions, canaries and verdicts of `topic`, or of all topics if it is empty.
pub(crate) async fn list_promotions(control: &mut Control, topic: &str) -> Result<wire::ListPromotionsResponse, Error> {
    let request = control.request(wire::ListPromotionsRequest { topic: topic.to_owned() });
    Ok(control.client().list_promotions(request).await?.into_inner())
}

/// The last of `earlier` with the topic and operator of `promotion`.
fn last_promotion<'a>(earlier: &'a [Promotion], promotion: &Promotion) -> Option<&'a Promotion> {
    earlier.iter().rfind(|it| it.topic == promotion.topic && it.operator_type == promotion.operator_type)
}

/// What a comparison that allows a promotion does not show.
fn caveats(Summary { counts, verdict, .. }: &Summary) -> impl Iterator<Item = String> {
    let uncompared = counts.selected() - counts.both_succeeded();
    let uncompared = (uncompared > 0).then(|| format!("{uncompared} of its jobs did not succeed in both versions"));
    let accepted = (verdict.decision != Decision::Pass).then(|| format!("accepted despite {verdict}"));
    let noise = verdict.could_have_missed.clone().filter(|_| !verdict.paths.is_empty());
    [uncompared, accepted, noise].into_iter().flatten()
}
