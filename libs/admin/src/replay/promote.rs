//! Promotes a replayed version, so that it receives the live jobs instead of the retired versions.
//!
//! The comparison is checked only here, in the client. The server requires the admin permission, a live worker of
//! the new version and, where configured, its approval, but does not repeat these checks.

use arqon_compare::RuleWarning;
use arqon_proto::wire;
use arqon_sdk::Client;

use super::diff::compare;
use super::gate::Gate;
use super::retire::Retirement;
use super::{Diff, DiffOptions, Manifest, Replay};
use crate::lifecycle::list_versions;
use crate::{Control, Error, Progress, ProgressFn};

/// What to retire, and what the comparison must show.
#[derive(Clone, Debug, Default)]
pub struct PromoteOptions {
    /// How to compare the results.
    pub diff: DiffOptions,
    /// The versions that receive no new jobs after the promotion.
    pub retire: Vec<String>,
    /// An expression over the comparison's figures that must be true. Without one, any difference blocks the promotion.
    pub condition: Option<String>,
    /// The number of jobs that must have succeeded in both versions. Defaults to 1; required for a cancelled replay.
    pub min_jobs: Option<u64>,
}

/// A promotion that is in effect.
#[derive(Clone, Debug)]
pub struct Promoted {
    /// The promotion as the cluster stores it.
    pub promotion: wire::Promotion,
    /// `false` if an equivalent promotion was already in effect.
    pub is_new: bool,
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
    let compared = compare(client, control, name, options.diff.clone(), true, progress).await?;
    compared.summary.rule_warnings.iter().for_each(|warning| progress(Progress::Warning(warning.to_string())));
    let operator = compared.replay.operator();
    let blocked = |reason: String| Error::failed(format!("cannot promote {operator}: {reason}"));
    if let Some(reason) = missing_approval(control, &compared.replay).await {
        return Err(blocked(reason));
    }
    if let Some(reason) = promotion_blocker(&compared, &options)? {
        return Err(blocked(reason));
    }
    let request = control.request(wire::ListPromotionsRequest { topic: compared.replay.spec.source.clone() });
    let earlier = control.client().list_promotions(request).await?.into_inner().promotions;
    let mut promotion = wire::Promotion { retires: options.retire, ..promotion_for(&compared.replay) };
    let (producers, known) = (&compared.originals_info.producers, &compared.operators[..]);
    let retirement = Retirement { promotion: &promotion, producers, known, earlier: &earlier };
    let warning = retirement.check().map_err(blocked)?;
    promotion.retired_operators = retirement.other_operators();
    // A recorded manifest implies a promotion, so none is recorded if there is no worker or the promotion is a repeat.
    if compared.replay.operators.is_empty() {
        return Err(blocked(
            "none of its workers is running, so jobs would not be processed; start one first".to_owned(),
        ));
    }
    warning
        .into_iter()
        .chain(not_compared_warning(&compared))
        .chain(noise_warning(&compared))
        .for_each(|warning| progress(Progress::Warning(warning)));
    let last = earlier.iter().rfind(|other| other.operator_type == promotion.operator_type);
    let is_new = last.is_none_or(|last| !last.has_effect_of(&promotion));
    if is_new {
        let manifest = Manifest { condition: options.condition, ..Manifest::of(client, &compared).await? };
        promotion.manifest = manifest.record(client, &compared.replay).await?;
    }
    let promotion = submit(control, promotion, false).await?;
    Ok(Promoted { promotion, is_new, rule_warnings: compared.summary.rule_warnings })
}

/// Undoes the last promotion of the operator and topic of the replay `name`, and returns that promotion.
///
/// # Errors
/// There is no such promotion, or the control plane is unreachable or rejects the request.
pub async fn undo_promotion(control: &mut Control, name: &str) -> Result<wire::Promotion, Error> {
    let promotion = promotion_to_undo(control, name).await?;
    submit(control, promotion, true).await
}

async fn submit(control: &mut Control, promotion: wire::Promotion, undo: bool) -> Result<wire::Promotion, Error> {
    let request = control.request(wire::PromoteOperatorRequest { promotion: Some(promotion), undo });
    Ok(control.client().promote_operator(request).await?.into_inner().promotion.unwrap_or_default())
}

/// Why the server would refuse the promotion for lack of an approval, so that no manifest is recorded for it. `None` also if
/// the approvals cannot be listed, as on an older cluster; the server decides then.
async fn missing_approval(control: &mut Control, replay: &Replay) -> Option<String> {
    let listed = list_versions(control, "").await.ok().filter(|listed| listed.require_approval)?;
    let approved = listed.versions.iter().filter(|record| record.stage() == wire::Stage::Production);
    let approved: Vec<_> = approved.map(wire::OperatorVersion::name).collect();
    let workers = replay.operators.iter().filter_map(|worker| worker.registration.as_ref());
    let mut names = workers.map(|worker| format!("{}@{}", worker.operator_type, worker.version));
    let name = names.find(|name| !approved.contains(name))?;
    Some(format!("{name} is not approved for production; run `arqon operator approve {name} --stage production`"))
}

/// The reason why the promotion is blocked, if it is: the replay is incomplete, or its comparison does not meet
/// `options`. [`promote`] also checks the workers and their approval.
///
/// # Errors
/// The condition is not a valid expression.
pub fn promotion_blocker(
    Diff { replay, summary, skipped, .. }: &Diff,
    options: &PromoteOptions,
) -> Result<Option<String>, Error> {
    if !replay.has_ended() {
        return Ok(Some("its replay is not done".to_owned()));
    }
    if replay.has_trimmed_jobs() {
        return Ok(Some("its replay is incomplete: retention removed some of its jobs".to_owned()));
    }
    if skipped.is_some() {
        return Ok(skipped.clone());
    }
    let is_cancelled = replay.state.phase() == wire::ReplayPhase::Cancelled;
    Gate { condition: options.condition.as_deref(), min_jobs: options.min_jobs, is_cancelled }.block_reason(summary)
}

/// A warning about the jobs that were not compared, and so are no evidence for the promotion.
fn not_compared_warning(compared: &Diff) -> Option<String> {
    let counts = &compared.summary.counts;
    let parts = [
        (counts.both_failed, "failed in both versions"),
        (counts.only_new, "have no original result"),
        (counts.missing, "have no new result"),
        (counts.unchecked, "have only ignored or noisy values"),
    ];
    let parts: Vec<_> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
    (!parts.is_empty()).then(|| format!("not all {} jobs were compared: {}", counts.jobs, parts.join(", ")))
}

/// A warning about differences that were ignored as noise: a baseline cannot tell noise from a real change in the same
/// path.
fn noise_warning(compared: &Diff) -> Option<String> {
    let noise = &compared.summary.noise;
    // Differences that exceed a rule's limit are reported as changes, even in a noisy path.
    let changed_jobs = |path: &str| compared.summary.paths.iter().find(|at| at.path == path).map_or(0, |at| at.jobs);
    let paths: Vec<_> = noise
        .paths
        .iter()
        .filter(|path| path.new_jobs > changed_jobs(&path.noise.path))
        .map(|path| format!("{:?}", path.noise.path))
        .take(10)
        .collect();
    (noise.jobs_excused > 0).then(|| {
        format!("{} jobs are equal only because differences in {} count as noise", noise.jobs_excused, paths.join(", "))
    })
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
async fn promotion_to_undo(control: &mut Control, name: &str) -> Result<wire::Promotion, Error> {
    let missing = match Replay::describe(control, name).await {
        Ok(replay) => return Ok(promotion_for(&replay)),
        Err(missing) => missing,
    };
    let request = control.request(wire::ListPromotionsRequest::default());
    let promotions = control.client().list_promotions(request).await?.into_inner().promotions;
    let is_from_replay =
        |promotion: &wire::Promotion| promotion.replay.rsplit_once('@').is_some_and(|(by, _)| by == name);
    promotions.into_iter().rfind(is_from_replay).ok_or(missing)
}
