//! `arqon replay promote`.

use arqon_replay::{PromoteOptions, Promoted, canary_document, canary_text, promotion_document};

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
    /// Promote only if the comparison satisfies this expression, e.g. 'data.changed_rate < 0.01' [default: the
    /// verdict is pass]
    #[arg(long = "if", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Promote only if at least N jobs succeeded in both versions [default: 1; required for a cancelled replay]
    #[arg(long, value_name = "N")]
    min_jobs: Option<u64>,
    #[command(flatten)]
    trial: CanaryArgs,
    /// Undo the canary or the last promotion of this operator on this topic
    #[arg(long, conflicts_with_all = ["retires", "condition", "canary"])]
    undo: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Promotes the replayed version if its comparison passes, or undoes a promotion.
///
/// # Errors
/// The comparison does not pass, the new version has no live worker, or the control plane rejects the request.
pub async fn promote(args: PromoteArgs) -> Result<(), Failure> {
    let mut control = args.compare.connect.control().await?;
    if args.undo {
        let promotion = arqon_replay::undo_promotion(&mut control, &args.compare.name).await?;
        let outcome = arqon_replay::undo_outcome(&mut control, &args.compare.name, &promotion).await;
        return if args.json { output::json(&outcome.document(&promotion)) } else { output::line(outcome.message) };
    }
    let diff = args.compare.options()?;
    let options = PromoteOptions {
        diff,
        retire: args.retires,
        condition: args.condition,
        min_jobs: args.min_jobs,
        canary: args.trial.options(),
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
