//! Promotes a replayed version, so that it receives the live jobs instead of the retired versions.
//!
//! The comparison is checked only here, in the client. The server requires the admin permission, a live worker of
//! the new version and, where configured, its approval, but does not repeat these checks.

use std::collections::BTreeSet;

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_compare::{Decision, PathStatus, RuleWarning, Verdict};
use arqon_proto::wire;
use arqon_sdk::Client;

use super::canary::{self, CanaryOptions, last_canary};
use super::diff::compare;
use super::gate::{self, Blocked};
use super::retire::{Retirement, unmet_needs};
use super::{Diff, DiffOptions, Manifest, Replay, list_operators};
use crate::lifecycle::list_versions;

const PIPELINE_REFUSAL: &str = "a pipeline replay promotes a queue only if it replays history, and exactly one queue has \
    a new version; use `arqon app promote`, or replay one new version at a time";

/// What to retire, and what the comparison must show.
#[derive(Clone, Debug, Default)]
pub struct PromoteOptions {
    /// How to compare the results.
    pub diff: DiffOptions,
    /// The versions that receive no new jobs after the promotion. For a canary, the default is the last promoted
    /// version and those that produced the original results.
    pub retire: Vec<String>,
    /// An expression over the comparison's figures that must be true. Without one, the verdict must be a pass.
    pub condition: Option<String>,
    /// The number of jobs that must have succeeded in both versions. Defaults to 1; required for a cancelled replay.
    pub min_jobs: Option<u64>,
    /// Gives the version only a share of the live jobs, or changes that share.
    pub canary: Option<CanaryOptions>,
}

/// A promotion that is in effect.
#[derive(Clone, Debug)]
pub struct Promoted {
    /// The promotion as the cluster stores it.
    pub promotion: wire::Promotion,
    /// `false` if an equivalent promotion was already in effect.
    pub is_new: bool,
    /// The version's canary, if it has had one. While that runs, the promotion is not complete.
    pub canary: Option<wire::Canary>,
    /// The comparison rules that had no effect. They are also reported as warnings.
    pub rule_warnings: Vec<RuleWarning>,
}

/// Compares the replay `name`, and promotes its version if the comparison passes.
///
/// # Errors
/// The comparison does not pass, the new version has no live worker or lacks a required approval, or the control plane
/// rejects the request.
pub async fn promote(
    client: &Client,
    control: &mut Control,
    name: &str,
    options: PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<Promoted, Error> {
    let target = find_promotion(control, name).await?;
    let wire::ListPromotionsResponse { promotions, canaries, .. } = list_promotions(control, &target.topic).await?;
    let known_canary = canaries.into_iter().find(|canary| canary.is_for(&target));
    let request = options.canary.as_ref().map(|canary| canary.request(known_canary.as_ref())).transpose()?;
    let trial = request.clone().filter(|request| request.share < wire::Canary::SHARE_ALL);
    match &known_canary {
        Some(known) if known.is_aborted() && trial.as_ref().is_none_or(|trial| trial.retry_of == 0) => {
            return Err(Error::failed(known.refusal()));
        }
        Some(known) if known.is_running() && options.canary.is_some() => {
            return canary::advance(control, name, known, request.unwrap_or_default(), &options, progress).await;
        }
        _ if options.canary.is_some() => {
            let last = promotions.into_iter().rfind(|other| other.operator_type == target.operator_type);
            if let Some(promotion) = last.filter(|last| last.version == target.version) {
                return Ok(Promoted { promotion, is_new: false, canary: known_canary, rule_warnings: Vec::new() });
            }
            if trial.is_none() {
                let operator = target.operator();
                return Err(Error::failed(format!("{operator} has no canary to complete; start with a smaller share")));
            }
        }
        _ => {}
    }
    let operator = target.operator();
    let blocked = |reason: String| Error::failed(format!("cannot promote {operator}: {reason}"));
    let replay = promoted_replay(control, name).await?;
    if replay.spec.is_pipeline() {
        return Err(blocked(PIPELINE_REFUSAL.to_owned()));
    }
    let (compared, blocker) = check_replay(client, control, name, &options, progress).await?;
    blocker.map_or(Ok(()), |reason| Err(blocked(reason.to_string())))?;
    compared.lack_of_evidence(&target.topic, options.min_jobs).map_or(Ok(()), |reason| Err(blocked(reason)))?;
    let earlier = list_promotions(control, &replay.spec.source).await?.promotions;
    let mut promotion = wire::Promotion { retires: options.retire, ..promotion_for(&replay) };
    let producers = compared.producers(&target.topic);
    let known = &compared.operators[..];
    let last = earlier.iter().rfind(|other| other.operator_type == promotion.operator_type);

    if options.canary.is_some() && promotion.retires.is_empty() {
        promotion.retires = replaced_versions(&compared, &promotion, &earlier);
    }
    let retirement = Retirement { promotion: &promotion, producers, known, earlier: &earlier };
    let warning = retirement.check().map_err(blocked)?;
    promotion.retired_operators = retirement.other_operators();
    // A recorded manifest implies a promotion, so none is recorded if there is no worker or the promotion is a repeat.
    if replay.operators.is_empty() {
        return Err(blocked(
            "none of its workers is running, so jobs would not be processed; start one first".to_owned(),
        ));
    }
    // During a canary, the old version keeps the jobs that only it can run.
    if trial.is_none()
        && let Some(reason) = unmet_needs(control, name, &promotion, &earlier).await?
    {
        return Err(blocked(reason));
    }
    warning.into_iter().chain(evidence_caveats(&compared)).for_each(|warning| progress(Progress::Warning(warning)));

    let is_new = last.is_none_or(|last| !last.has_effect_of(&promotion));
    if is_new {
        let manifest = Manifest { condition: options.condition, ..Manifest::of(client, &compared).await? };
        promotion.manifest = manifest.record(client, &compared.replay).await?;
    }
    let promotion = match trial {
        Some(request) => canary::change(control, promotion, request).await?.promotion.unwrap_or_default(),
        None => submit(control, promotion, false).await?,
    };
    let canary = last_canary(control, &promotion).await?;
    Ok(Promoted { promotion, is_new, canary, rule_warnings: compared.summary.rule_warnings })
}

/// Compares the replay `name`, and returns why that comparison, or a missing approval, blocks a promotion.
pub(crate) async fn check_replay(
    client: &Client,
    control: &mut Control,
    name: &str,
    options: &PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<(Diff, Option<Blocked>), Error> {
    let compared = compare(client, control, name, options.diff.clone(), true, progress).await?;
    compared.summary.rule_warnings.iter().for_each(|warning| progress(Progress::Warning(warning.to_string())));
    let blocker = match missing_approval(control, &compared.replay).await {
        Some(reason) => Some(reason.into()),
        None => gate::check(&compared, options)?,
    };
    Ok((compared, blocker))
}

/// The last promoted version, and those that produced original results and are not retired yet.
pub(crate) fn replaced_versions(
    compared: &Diff,
    promotion: &wire::Promotion,
    earlier: &[wire::Promotion],
) -> Vec<String> {
    let wire::Promotion { topic, operator_type, version: new, .. } = promotion;
    let last = earlier.iter().rfind(|other| other.operator_type == *operator_type);
    let produced = compared
        .producers(topic)
        .iter()
        .filter(|(id, version)| {
            !version.is_empty() && wire::Promotion::admit(earlier, operator_type, id, version, true)
        })
        .map(|(_, version)| version);
    let old: BTreeSet<_> = produced.chain(last.map(|last| &last.version)).cloned().collect();
    old.into_iter().filter(|version| version != new).collect()
}

/// What a comparison that allows a promotion does not show.
pub(crate) fn evidence_caveats(compared: &Diff) -> Vec<String> {
    not_compared_warning(compared).into_iter().chain(verdict_warnings(&compared.summary.verdict)).collect()
}

/// Undoes the unfinished canary of the replay `name`, or else the last promotion of its operator and topic. Returns that
/// promotion.
///
/// # Errors
/// There is no such promotion, or the control plane is unreachable or rejects the request.
pub async fn undo_promotion(control: &mut Control, name: &str) -> Result<wire::Promotion, Error> {
    let promotion = find_promotion(control, name).await?;
    if last_canary(control, &promotion).await?.is_some_and(|canary| canary.is_running() || canary.is_aborted()) {
        let undo = wire::ChangeCanaryRequest { undo: true, ..Default::default() };
        return Ok(canary::change(control, promotion, undo).await?.promotion.unwrap_or_default());
    }
    submit(control, promotion, true).await
}

/// The promotions and canaries of `topic`, or of all topics if it is empty.
pub(crate) async fn list_promotions(control: &mut Control, topic: &str) -> Result<wire::ListPromotionsResponse, Error> {
    let request = control.request(wire::ListPromotionsRequest { topic: topic.to_owned() });
    Ok(control.client().list_promotions(request).await?.into_inner())
}

pub(super) async fn submit(
    control: &mut Control,
    promotion: wire::Promotion,
    undo: bool,
) -> Result<wire::Promotion, Error> {
    let request = control.request(wire::PromoteOperatorRequest { promotion: Some(promotion), undo, verdict: None });
    Ok(control.client().promote_operator(request).await?.into_inner().promotion.unwrap_or_default())
}

/// Why the server would refuse the promotion for lack of an approval, so that no manifest is recorded for it. `None` also if
/// the approvals cannot be listed; the server decides then.
async fn missing_approval(control: &mut Control, replay: &Replay) -> Option<String> {
    let listed = list_versions(control, "").await.ok().filter(|listed| listed.require_approval)?;
    let approved = listed.versions.iter().filter(|record| record.stage() == wire::Stage::Production);
    let approved: Vec<_> = approved.map(wire::OperatorVersion::name).collect();
    let workers = replay.operators.iter().filter_map(|worker| worker.registration.as_ref());
    let mut names = workers.map(|worker| format!("{}@{}", worker.operator_type, worker.version));
    let name = names.find(|name| !approved.contains(name))?;
    Some(format!("{name} is not approved for production; run `arqon operator approve {name} --stage production`"))
}

/// A warning about the jobs that were not compared, and so are no evidence for the promotion.
fn not_compared_warning(compared: &Diff) -> Option<String> {
    let counts = &compared.summary.counts;
    let parts = [
        (counts.both_failed, "failed in both versions"),
        (counts.only_new, "have no original result"),
        (counts.missing, "have no new result"),
        (counts.unchecked, "have only ignored values"),
        (counts.skipped, "were skipped"),
        (counts.unjudged, "are unjudged"),
        (counts.unreadable, "are unreadable"),
    ];
    let parts: Vec<_> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
    (!parts.is_empty()).then(|| format!("not all {} jobs were compared: {}", counts.selected(), parts.join(", ")))
}

/// What the condition has accepted, and what noise could hide.
fn verdict_warnings(verdict: &Verdict) -> impl Iterator<Item = String> {
    let accepted = (verdict.decision != Decision::Pass).then(|| format!("accepted despite {verdict}"));
    let ignored = verdict.paths.iter().filter(|one| one.status == PathStatus::Ignored);
    let ignored: Vec<_> = ignored.map(|one| &one.path).take(10).collect();
    let ignored = (!ignored.is_empty()).then(|| format!("ignored as timestamps or UUIDs: {ignored:?}"));
    [accepted, ignored, verdict.could_have_missed.clone().filter(|_| !verdict.paths.is_empty())].into_iter().flatten()
}

/// The replay `name`. A pipeline replay with one new version is returned as a replay of that version's queue.
async fn promoted_replay(control: &mut Control, name: &str) -> Result<Replay, Error> {
    let mut replay = Replay::describe(control, name).await?;
    if let Some(plan) = replay.plan().filter(|plan| plan.selection.is_some())
        && let [topic] = plan.changed_queues()[..]
        && let Some((operator, version)) = plan.runs_on(topic)
    {
        let spec = &mut replay.spec;
        spec.pipeline.clear();
        [spec.source, spec.operator_type, spec.version] = [topic, operator, version].map(str::to_owned);
        let is_worker = |it: &wire::OperatorRegistration| it.is_named(operator) && it.version == version;
        let known = list_operators(control).await?;
        if !known.is_empty() {
            replay.operators = known;
        }
        replay.operators.retain(|it| it.live && it.registration.as_ref().is_some_and(is_worker));
    }
    Ok(replay)
}

fn promotion_for(replay: &Replay) -> wire::Promotion {
    let mut live = replay.operators.iter().filter_map(|operator| operator.registration.as_ref());
    wire::Promotion {
        // As in the Spine, a type takes precedence over an ID.
        matches_id: replay.spec.matches_id && !live.any(|known| known.operator_type == replay.spec.operator_type),
        topic: replay.spec.source.clone(),
        operator_type: replay.spec.operator_type.clone(),
        version: replay.spec.version.clone(),
        replay: replay.id(),
        ..Default::default()
    }
}

/// The promotion for the operator and topic of the replay `name`, even if that replay has been deleted.
pub(super) async fn find_promotion(control: &mut Control, name: &str) -> Result<wire::Promotion, Error> {
    let missing = match promoted_replay(control, name).await {
        Ok(replay) => return Ok(promotion_for(&replay)),
        Err(missing) if missing.code() == "TARGET_NOT_FOUND" => missing,
        Err(error) => return Err(error),
    };
    let wire::ListPromotionsResponse { mut promotions, canaries, .. } = list_promotions(control, "").await?;
    promotions.extend(canaries.into_iter().filter_map(|canary| canary.promotion));
    let is_from_replay =
        |promotion: &wire::Promotion| promotion.replay.rsplit_once('@').is_some_and(|(by, _)| by == name);
    promotions.into_iter().rfind(is_from_replay).ok_or(missing)
}
