//! `arqon replay promote`.

use std::collections::BTreeSet;

use arqon_compare::Summary;
use arqon_expressions::{Event, Expression, Wants};
use arqon_proto::wire;
use serde_json::{Map, Value};

use super::Known;
use super::compare::{CompareArgs, compared_count, is_alike};
use super::list::{promotion_document, promotion_text};
use super::manifest::Manifest;
use crate::{Failure, connect::Control, output};

/// Arguments of `arqon replay promote`.
#[derive(Clone, Debug, clap::Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    compare: CompareArgs,
    /// Version that gets no new jobs from then on; may be given several times
    #[arg(long = "retire", value_name = "VERSION", required_unless_present = "undo")]
    retires: Vec<String>,
    /// Only if this is true of the comparison's figures, as in 'data.changed_rate < 0.01' [default: nothing differs]
    #[arg(long = "if", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Only if so many jobs have results of both versions [default: 1; a cancelled replay needs it]
    #[arg(long, value_name = "N")]
    min_jobs: Option<u64>,
    /// Take the last promotion of this operator on this topic back
    #[arg(long, conflicts_with_all = ["retires", "condition"])]
    undo: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Compares, and promotes if the figures are good enough.
///
/// # Errors
/// They are not; the new version has no live worker; the control plane refuses.
pub async fn promote(args: PromoteArgs) -> Result<(), Failure> {
    let mut control = args.compare.connect.control().await?;
    let promotion = if args.undo {
        to_undo(&mut control, &args.compare.name).await?
    } else {
        let compared = args.compare.compare().await?;
        judge(&compared.replay, &compared.summary, &args)?;
        if let Some(doubt) = doubt(&args.retires, &compared.old_versions) {
            eprintln!("arqon: {doubt}");
        }
        let promotion = wire::Promotion { retires: args.retires, ..promotion_by(&compared.replay) };
        // A manifest tells of a promotion, and none is made without a worker, nor twice.
        if compared.replay.operators.is_empty() {
            let operator = compared.replay.operator();
            return Err(Failure::failed(format!(
                "no worker of {operator} is alive: start one first, or nobody takes the jobs"
            )));
        }
        if is_made(&mut control, &promotion).await? {
            promotion
        } else {
            let client = args.compare.connect.client().await?;
            let manifest = Manifest { condition: args.condition, ..Manifest::of(&client, &compared).await? };
            wire::Promotion { manifest: manifest.record(&client, &compared.replay).await?, ..promotion }
        }
    };
    let request = control.request(wire::PromoteOperatorRequest { promotion: Some(promotion), undo: args.undo });
    let promotion = control.client().promote_operator(request).await?.into_inner().promotion.unwrap_or_default();
    if args.json {
        return output::json(&promotion_document(&promotion));
    }
    let text = promotion_text(&promotion);
    if args.undo { output::line(format_args!("undone: {text}")) } else { output::line(text) }
}

/// Whether the last promotion of its operator is the same.
async fn is_made(control: &mut Control, promotion: &wire::Promotion) -> Result<bool, Failure> {
    let request = control.request(wire::ListPromotionsRequest { topic: promotion.topic.clone() });
    let made = control.client().list_promotions(request).await?.into_inner().promotions;
    let last = made.iter().rfind(|made| made.operator_type == promotion.operator_type);
    Ok(last.is_some_and(|last| (&last.version, &last.retires) == (&promotion.version, &promotion.retires)))
}

/// A version that is mistyped leaves the one that was meant at work. It may also be newer than the jobs, so it is not refused.
fn doubt(retires: &[String], old_versions: &BTreeSet<String>) -> Option<String> {
    let unknown = retires.iter().find(|version| !old_versions.contains(*version))?;
    let left = old_versions.iter().rfind(|version| !retires.contains(version))?;
    Some(format!(
        "--retire {unknown:?}: that version made none of the results compared; {left:?} did, and this does not retire it"
    ))
}

fn promotion_by(replay: &Known) -> wire::Promotion {
    wire::Promotion {
        topic: replay.spec.source.clone(),
        operator_type: replay.spec.operator_type.clone(),
        version: replay.spec.version.clone(),
        replay: replay.id(),
        ..Default::default()
    }
}

/// Of the operator and the topic of that replay, which may be deleted by now.
async fn to_undo(control: &mut Control, name: &str) -> Result<wire::Promotion, Failure> {
    let missing = match Known::find(control, name).await {
        Ok(replay) => return Ok(promotion_by(&replay)),
        Err(missing) => missing,
    };
    let request = control.request(wire::ListPromotionsRequest::default());
    let promotions = control.client().list_promotions(request).await?.into_inner().promotions;
    let is_by_it = |promotion: &wire::Promotion| promotion.replay.rsplit_once('@').is_some_and(|(by, _)| by == name);
    promotions.into_iter().rfind(is_by_it).ok_or(missing)
}

/// # Errors
/// Why the new version may not take over.
fn judge(replay: &Known, summary: &Summary, args: &PromoteArgs) -> Result<(), Failure> {
    let refuse = |reason: String| Err(Failure::failed(format!("{} is not promoted: {reason}", replay.operator())));
    if !replay.has_ended() {
        return refuse("its replay is not done".to_owned());
    }
    if replay.is_cut_short() {
        return refuse("its replay was cut short, as some jobs were no longer kept".to_owned());
    }
    let compared = compared_count(summary);
    let (of, wanted) = (summary.counts.jobs, args.min_jobs.unwrap_or(0).max(1));
    if compared < wanted {
        return refuse(format!("{compared} of {of} jobs have results of both versions, and --min-jobs is {wanted}"));
    }
    if replay.state.phase() == wire::ReplayPhase::Cancelled && args.min_jobs.is_none() {
        return refuse(format!("its replay was cancelled after {compared} jobs; --min-jobs says how many are enough"));
    }
    if args.retires.contains(&replay.spec.version) {
        return refuse(format!("--retire {} names that very version", replay.spec.version));
    }
    let Some(condition) = &args.condition else {
        let (all, same) = (summary.counts.jobs, summary.counts.equal);
        let reason =
            format!("{} of {all} jobs came out otherwise; --rules or --if say what is good enough", all - same);
        return if is_alike(summary) { Ok(()) } else { refuse(reason) };
    };
    let figures = summary.figures();
    if is_true(condition, &figures)? {
        return Ok(());
    }
    let named = figures.iter().filter(|(name, _)| condition.contains(*name));
    let shown: Vec<_> = named.map(|(name, figure)| format!("{name} is {figure}")).collect();
    refuse(format!("{condition} is not true: {}", shown.join(", ")))
}

/// # Errors
/// The condition is none.
fn is_true(condition: &str, figures: &[(&'static str, f64)]) -> Result<bool, Failure> {
    let named = |problem: &dyn std::fmt::Display| Failure::usage(format!("--if: {problem}"));
    let expression = Expression::compile(condition, Wants::Bool).map_err(|refusal| named(&refusal))?;
    // Counts are whole numbers to an expression.
    let number = |figure: f64| if figure.fract() == 0.0 { Value::from(figure as i64) } else { Value::from(figure) };
    let data: Map<String, Value> = figures.iter().map(|(name, figure)| ((*name).to_owned(), number(*figure))).collect();
    let payload = Value::Object(data).to_string();
    let event = Event { payload: payload.as_bytes(), ..Default::default() };
    expression.run(&event).and_then(|value| value.to_bool()).map_err(|failure| named(&failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_that_looks_mistyped_is_named() {
        let made = BTreeSet::from(["1.0".to_owned(), "1.1".to_owned()]);
        let told = |retires: &str| doubt(&retires.split(' ').map(str::to_owned).collect::<Vec<_>>(), &made);
        assert!(told("v1.1").is_some_and(|told| told.starts_with("--retire \"v1.1\"") && told.contains("\"1.1\" did")));
        assert_eq!([told("1.1"), told("1.0 1.1 1.2")], [None, None]);
    }

    #[test]
    fn a_condition_is_judged_by_the_figures() {
        let figures = [("jobs", 1_000.0), ("changed", 4.0), ("changed_rate", 0.004), ("newly_failing", 0.0)];
        let holds = |condition: &str| is_true(condition, &figures).map_err(|failure| failure.to_string());
        assert_eq!(holds("data.newly_failing == 0 && data.changed_rate < 0.01"), Ok(true));
        assert_eq!(holds("data.changed < 4"), Ok(false));
        assert!(holds("data.changed <").unwrap_err().starts_with("--if: "));
        assert!(holds("data.unknown == 0").is_err());
    }
}
