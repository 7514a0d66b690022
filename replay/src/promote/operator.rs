//! Promotes the version of one replay, on its queue.

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_compare::RuleWarning;
use arqon_proto::wire::{self, AppPhase, Canary, Promotion, VersionVerdict};
use arqon_sdk::Client;

use super::{Admission, PromoteError, PromoteOptions, last_promotion, list_promotions};
use crate::candidate::Candidate;
use crate::{Replay, evidence_warnings, list_operators, safety};

const PIPELINE_REFUSAL: &str = "a pipeline replay promotes a queue only if it replays history, and exactly one queue has \
    a new version; promote the app, or replay one new version at a time";

/// A promotion that is in effect.
#[derive(Clone, Debug)]
pub struct Promoted {
    /// The promotion as the cluster stores it.
    pub promotion: Promotion,
    /// `false` if an equivalent promotion was already in effect.
    pub is_new: bool,
    /// The version's canary, if it has had one. While that runs, the promotion is not complete.
    pub canary: Option<Canary>,
    /// The comparison rules that had no effect. They are also reported as warnings.
    pub rule_warnings: Vec<RuleWarning>,
}

/// Compares the replay `name`, and promotes its version if the comparison passes.
///
/// # Errors
/// The comparison does not pass, the version was refused, has no live worker or lacks a required approval, or the control
/// plane rejects the request.
pub async fn promote(
    client: &Client,
    control: &mut Control,
    name: &str,
    options: PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<Promoted, PromoteError> {
    let target = find_promotion(control, name).await?;
    let wire::ListPromotionsResponse { promotions, canaries, verdicts } =
        list_promotions(control, &target.topic).await?;
    let canary = canaries.into_iter().find(|canary| canary.is_for(&target));
    let request = options.canary.as_ref().map(|options| options.request(canary.as_ref())).transpose()?;
    let is_retried = options.is_trial() && request.as_ref().is_some_and(|request| request.retry_of != 0);
    if let Some(aborted) = canary.as_ref().filter(|it| it.is_aborted() && !is_retried) {
        return Err(Error::failed(aborted.refusal()).into());
    }
    let running = canary.as_ref().filter(|it| it.is_running() && request.is_some());
    let last = last_promotion(&promotions, &target);
    let phase = match last.filter(|last| last.version == target.version) {
        _ if running.is_some() => AppPhase::Canary,
        Some(live) if request.is_some() => {
            return Ok(Promoted { promotion: live.clone(), is_new: false, canary, rule_warnings: Vec::new() });
        }
        Some(_) => AppPhase::Live,
        None => AppPhase::NotPromoted,
    };
    let mut candidate = Candidate::of_operator(client, control, &target, phase, verdicts).await?;
    if running.is_none() {
        let replay = Replay::describe(control, name).await?;
        if replay.spec.is_pipeline() && only_new_step(&replay).is_none() {
            return Err(Error::failed(format!("cannot promote {name}: {PIPELINE_REFUSAL}")).into());
        }
        candidate.compare(control, &[replay], &options, progress).await?;
    }
    let Admission { mut queues, verdict } = candidate.admit(control, &options, progress).await?;
    let promotion = running.map(|it| it.promotion().clone()).or_else(|| queues.pop()).unwrap_or(target);
    if !options.retire.is_empty() && options.retire != promotion.retires {
        let message = format!("the canary of {} retires {}", candidate.name(), promotion.retires.join(", "));
        return Err(Error::invalid_argument(format!("{message}; name no versions to retire")).into());
    }
    let rule_warnings = candidate.compared.pop().map(|diff| diff.summary.rule_warnings).unwrap_or_default();
    let request = wire::ChangeCanaryRequest { promotion: Some(promotion.clone()), ..request.unwrap_or_default() };
    if options.is_trial() {
        let changed = change_canary(control, wire::ChangeCanaryRequest { verdict, ..request }).await?;
        let is_new = running.is_none_or(|before| (before.share, before.limits) != (changed.share, changed.limits));
        return Ok(Promoted { promotion: changed.promotion().clone(), is_new, canary: Some(changed), rule_warnings });
    }
    let has_limits = request.score.is_some() || request.limits.is_some_and(|it| it != wire::CanaryLimits::default());
    if let Some(running) = running.filter(|_| has_limits) {
        change_canary(control, wire::ChangeCanaryRequest { share: running.share, ..request }).await?;
    }
    let is_new = last.is_none_or(|last| !last.has_effect_of(&promotion));
    let promotion = submit(control, promotion, verdict, false).await?;
    let canary = last_canary(control, &promotion).await?;
    let completed = canary.iter().filter(|_| running.is_some());
    completed.flat_map(evidence_warnings).for_each(|warning| progress(Progress::Warning(warning)));
    Ok(Promoted { promotion, is_new, canary, rule_warnings })
}

pub(super) async fn submit(
    control: &mut Control,
    promotion: Promotion,
    verdict: Option<VersionVerdict>,
    undo: bool,
) -> Result<Promotion, Error> {
    let request = control.request(wire::PromoteOperatorRequest { promotion: Some(promotion), undo, verdict });
    Ok(control.client().promote_operator(request).await?.into_inner().promotion.unwrap_or_default())
}

pub(super) async fn change_canary(control: &mut Control, request: wire::ChangeCanaryRequest) -> Result<Canary, Error> {
    let request = control.request(request);
    Ok(control.client().change_canary(request).await?.into_inner())
}

/// The last canary of the version of the replay `name`, even if that replay has been deleted.
///
/// # Errors
/// The replay is unknown, or the control plane is unreachable.
pub async fn canary_of(control: &mut Control, name: &str) -> Result<Option<Canary>, Error> {
    let promotion = find_promotion(control, name).await?;
    last_canary(control, &promotion).await
}

pub(super) async fn last_canary(control: &mut Control, promotion: &Promotion) -> Result<Option<Canary>, Error> {
    Ok(list_promotions(control, &promotion.topic).await?.canaries.into_iter().find(|it| it.is_for(promotion)))
}

/// The queue, operator and version that a pipeline replay of history tests, if it has exactly one new version.
fn only_new_step(replay: &Replay) -> Option<[String; 3]> {
    let plan = replay.plan().filter(|plan| plan.selection.is_some())?;
    let [topic] = plan.changed_queues()[..] else { return None };
    plan.runs_on(topic).map(|(operator, version)| [topic, operator, version].map(str::to_owned))
}

/// The promotion for the operator and topic of the replay `name`, even if that replay has been deleted.
pub(super) async fn find_promotion(control: &mut Control, name: &str) -> Result<Promotion, Error> {
    let missing = match Replay::describe(control, name).await {
        Ok(replay) => {
            let wire::ReplaySpec { source, operator_type, version, matches_id, .. } = replay.spec.clone();
            let [topic, operator_type, version] = only_new_step(&replay).unwrap_or([source, operator_type, version]);
            let known = [list_operators(control).await?, replay.operators].concat();
            // As in the Spine, a type takes precedence over an ID.
            let is_type = safety::running(&known).any(|it| it.operator_type == operator_type && it.version == version);
            let matches_id = matches_id && !is_type;
            return Ok(Promotion { topic, operator_type, version, matches_id, ..Default::default() });
        }
        Err(missing) if missing.code() == "TARGET_NOT_FOUND" => missing,
        Err(error) => return Err(error),
    };
    let wire::ListPromotionsResponse { mut promotions, canaries, .. } = list_promotions(control, "").await?;
    promotions.extend(canaries.into_iter().filter_map(|canary| canary.promotion));
    let is_from_replay = |promotion: &Promotion| promotion.replay.rsplit_once('@').is_some_and(|(by, _)| by == name);
    promotions.into_iter().rfind(is_from_replay).ok_or(missing)
}
