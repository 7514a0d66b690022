//! `arqon replay promote`.

use arqon_admin::replay::{self, PromoteOptions, Promoted, promotion_document};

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
    #[arg(long = "retire", value_name = "VERSION", required_unless_present = "undo")]
    retires: Vec<String>,
    /// Promote only if the comparison satisfies this expression, e.g. 'data.changed_rate < 0.01' [default: no
    /// differences]
    #[arg(long = "if", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Promote only if at least N jobs succeeded in both versions [default: 1; required for a cancelled replay]
    #[arg(long, value_name = "N")]
    min_jobs: Option<u64>,
    /// Undo the last promotion of this operator on this topic
    #[arg(long, conflicts_with_all = ["retires", "condition"])]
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
        let promotion = replay::undo_promotion(&mut control, &args.compare.name).await?;
        if args.json {
            return output::json(&promotion_document(&promotion));
        }
        let (topic, versions) = (&promotion.topic, promotion.retires.join(", "));
        return output::line(format_args!("promotion undone: {topic} is served by version {versions} again"));
    }
    let diff = args.compare.options()?;
    let options = PromoteOptions { diff, retire: args.retires, condition: args.condition, min_jobs: args.min_jobs };
    let client = args.compare.connect.client().await?;
    let Promoted { promotion, is_new, rule_warnings } =
        replay::promote(&client, &mut control, &args.compare.name, options, &warn).await?;
    if args.json {
        let mut document = promotion_document(&promotion);
        document["rule_warnings"] = serde_json::json!(rule_warnings);
        return change::json(document, Some(is_new));
    }
    if is_new { output::line(promotion_text(&promotion)) } else { change::unchanged(promotion_text(&promotion)) }
}
