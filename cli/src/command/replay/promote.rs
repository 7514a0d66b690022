//! `arqon replay promote`.

use arqon_replay::{
    Check, Obstacle, PromoteError, PromoteOptions, Promoted, canary_document, canary_text, promotion_document,
};

use super::canary::CanaryArgs;
use super::compare::CompareArgs;
use super::list::promotion_text;
use crate::progress::warn;
use crate::{Failure, change, output};

/// Arguments of `arqon replay promote`.
#[derive(Clone, Debug, clap::Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    compare: CompareArgs,
    /// Version to retire, so that it receives no new jobs; repeatable
    #[arg(long = "retire", value_name = "VERSION", required_unless_present_any = ["undo", "canary"])]
    retires: Vec<String>,
    /// Promote only if the comparison also satisfies this expression, e.g. 'data.changed_rate < 0.01'. Findings whose
    /// figure it limits, here changed results, are then accepted
    #[arg(long = "if", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Promote only if at least N jobs succeeded in both versions [default: 1; required for a cancelled replay]
    #[arg(long, value_name = "N")]
    min_jobs: Option<u64>,
    #[command(flatten)]
    verdict: VerdictArgs,
    #[command(flatten)]
    trial: CanaryArgs,
    /// Undo the canary or the last promotion of this worker on this topic
    #[arg(long, conflicts_with_all = ["retires", "condition", "canary", "accept", "overrides"])]
    undo: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// The arguments that let a version pass despite its findings.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VerdictArgs {
    /// Accept this finding for this version only; a refusal prints the names to use; repeatable
    #[arg(long, value_name = "NAME")]
    pub accept: Vec<String>,
    /// Promote this version even if it fails or was refused. This needs admin:operators, and is audited
    #[arg(long = "override", value_name = "NAME@VERSION")]
    pub overrides: Option<String>,
}

impl From<PromoteError> for Failure {
    fn from(refused: PromoteError) -> Self {
        let (flag, values) = match refused.obstacle.as_deref() {
            Some(Obstacle::MissingWorkers(queues)) => ("--remove", Vec::from_iter(queues.iter().map(String::as_str))),
            Some(Obstacle::UndeclaredQueues(queues)) => ("--queue", Vec::from_iter(queues.iter().map(String::as_str))),
            _ => ("--accept", refused.to_accept().unwrap_or_default()),
        };
        let flags = String::from_iter(values.iter().map(|value| format!(" {flag} {value}")));
        let failure = Self::from(refused.error);
        if flags.is_empty() {
            failure
        } else {
            failure.followed_by(format_args!("\nnext: if this is intended, add{flags}"))
        }
    }
}

/// Promotes the replayed version if its comparison passes, or undoes a promotion.
///
/// # Errors
/// The comparison does not pass, the new version has no live worker, or the control plane rejects the request.
pub async fn promote(args: PromoteArgs) -> Result<(), Failure> {
    let mut control = args.compare.connect.control().await?;
    if args.undo {
        let undone = arqon_replay::undo_promotion(&mut control, &args.compare.name).await?;
        return if args.json { output::json(&undone.document()) } else { output::line(undone.message) };
    }
    let options = PromoteOptions {
        check: Check { diff: args.compare.options()?, condition: args.condition, min_jobs: args.min_jobs },
        accept: args.verdict.accept,
        overrides: args.verdict.overrides,
        retire: args.retires,
        canary: args.trial.options(),
        ..PromoteOptions::default()
    };
    let client = args.compare.connect.client().await?;
    let Promoted { promotion, is_new, canary, rule_warnings } =
        arqon_replay::promote(&client, &mut control, &args.compare.name, options, &warn).await?;
    if args.json {
        let mut document = promotion_document(&promotion);
        document["rule_warnings"] = serde_json::json!(rule_warnings);
        document["canary"] = canary.as_ref().map(canary_document).into();
        return change::json(document, Some(is_new));
    }
    let text = canary.filter(|it| it.is_running()).map_or_else(|| promotion_text(&promotion), |it| canary_text(&it));
    if is_new { output::line(text) } else { change::unchanged(text) }
}
