//! `arqon replay promote`.

use std::time::Duration;

use arqon_admin::replay::{
    self, CanaryOptions, PromoteOptions, Promoted, canary_document, canary_text, promotion_document,
};
use arqon_proto::wire;

use super::compare::CompareArgs;
use super::list::promotion_text;
use crate::progress::warn;
use crate::time::parse_duration;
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

#[derive(Clone, Debug, clap::Args)]
struct CanaryArgs {
    /// Give the version only this share of the live jobs, such as 5%; repeat to change it, or with 100% to complete it
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    canary: Option<f64>,
    /// Roll the canary back if its failure rate is this many points above the old version's [default: 5%]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, requires = "canary")]
    max_extra_failures: Option<f64>,
    /// Roll the canary back if its p90 run time is this many times the old version's [default: 2]
    #[arg(long, value_name = "RATIO", requires = "canary")]
    max_latency_ratio: Option<f64>,
    /// Apply these two limits once the canary has run N jobs [default: 10]
    #[arg(long, value_name = "N", requires = "canary")]
    canary_min_jobs: Option<u64>,
    /// Roll the canary back if it has no workers for this long [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "canary")]
    canary_grace: Option<Duration>,
    /// Start a canary of a version that was rolled back or undone
    #[arg(long, requires = "canary")]
    retry: bool,
}

impl CanaryArgs {
    fn options(&self) -> Option<CanaryOptions> {
        Some(CanaryOptions {
            share: self.canary?,
            max_extra_failures: self.max_extra_failures,
            max_latency_ratio: self.max_latency_ratio,
            min_jobs: self.canary_min_jobs,
            grace: self.canary_grace,
            retry: self.retry,
        })
    }
}

/// The sign is required, because 1 could mean one percent or all jobs.
fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    Ok(percent.filter(|it| (0.0..=100.0).contains(it)).ok_or("expected a percentage up to 100%, such as 5%")? / 100.0)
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
        let request = control.request(wire::ListPromotionsRequest { topic: promotion.topic.clone() });
        let remaining = control.client().list_promotions(request).await?.into_inner().promotions;
        return output::line(undo_text(promotion, &remaining));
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
        replay::promote(&client, &mut control, &args.compare.name, options, &warn).await?;
    if args.json {
        let mut document = promotion_document(&promotion);
        document["rule_warnings"] = serde_json::json!(rule_warnings);
        document["canary"] = canary.as_ref().map(canary_document).into();
        return change::json(document, Some(is_new));
    }
    let text = canary.filter(|it| it.is_running()).map_or_else(|| promotion_text(&promotion), |it| canary_text(&it));
    if is_new { output::line(text) } else { change::unchanged(text) }
}

/// Names the undone version, and those of its retired versions that no `remaining` promotion retires.
fn undo_text(mut undone: wire::Promotion, remaining: &[wire::Promotion]) -> String {
    undone.retires.retain(|version| wire::Promotion::admit(remaining, &undone.operator_type, "", version, true));
    let served = match undone.retires.as_slice() {
        [] => "as before".to_owned(),
        versions => format!("by version {} again", versions.join(", ")),
    };
    format!("promotion undone: {}; {} is served {served}", undone.operator(), undone.topic)
}
