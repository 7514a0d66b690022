//! `arqon queue budget`.

use arqon_admin::quantity::{MICRO, parse_micros, parse_runs, parse_seconds};
use arqon_proto::wire;
use serde_json::{Value, json};

use super::pulses;
use crate::connect::Connect;
use crate::{Failure, output};

/// Arguments of `arqon queue budget`.
#[derive(Clone, Debug, clap::Args)]
pub struct BudgetArgs {
    /// Name of the exclusive jobs topic
    topic: String,
    /// Limit the number of runs, or `none`
    #[arg(long, value_name = "N", value_parser = parse_runs, allow_hyphen_values = true)]
    runs: Option<u64>,
    /// Limit the energy, or `none`
    #[arg(long, value_name = "JOULES", value_parser = parse_micros, allow_hyphen_values = true)]
    joules: Option<u64>,
    /// Limit the time of use: seconds, a duration such as 2h, or `none`
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, allow_hyphen_values = true)]
    seconds: Option<u64>,
    /// Reset the amounts spent to zero
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Applies the given changes, and prints the budget.
///
/// # Errors
/// The queue is not exclusive, or the cluster is unreachable or rejects the request.
pub async fn budget(args: BudgetArgs) -> Result<(), Failure> {
    let limits = wire::Budget { runs: args.runs, microjoules: args.joules, microseconds: args.seconds };
    let reset = if args.reset { rand::random_range(1..=u64::MAX) } else { 0 };
    let is_change = args.reset || limits != wire::Budget::default();
    let change = is_change.then_some(wire::BudgetChange { limits: Some(limits), reset });
    let rig = args.connect.client().await?.budget(&args.topic, change).await?;
    let budget = rig.budget.unwrap_or_default();
    let spent = rig.spent.unwrap_or_default();
    let whole: fn(u64) -> Value = Value::from;
    let micros: fn(u64) -> Value = |amount| (amount as f64 / MICRO).into();
    let rows = [
        ("runs", whole, spent.runs, budget.runs),
        ("joules", micros, spent.microjoules, budget.microjoules),
        ("seconds", micros, spent.microseconds, budget.microseconds),
    ];
    let rows = rows.map(|(unit, show, spent, limit)| {
        (unit, show(spent), limit.map(show), limit.map(|limit| show(limit.saturating_sub(spent))))
    });
    if args.json {
        let mut document = pulses::rig_document(&rig);
        document["topic"] = args.topic.into();
        for (unit, spent, limit, left) in rows {
            document[unit] = json!({ "spent": spent, "limit": limit, "left": left });
        }
        return output::json(&document);
    }
    let cell = |amount: Option<Value>| amount.map_or_else(|| "unlimited".to_owned(), |amount| amount.to_string());
    let rows = rows.map(|(unit, spent, limit, left)| vec![unit.to_owned(), spent.to_string(), cell(limit), cell(left)]);
    output::table(&["", "SPENT", "LIMIT", "LEFT"], &rows)?;
    if rig.unreported > 0 {
        let pulses = output::counted(rig.unreported, "pulse");
        output::line(format_args!("this includes the worst case of {pulses} whose actual cost is unknown"))?;
    }
    pulses::rig_lines(&rig).try_for_each(output::line)?;
    let Some(wire::RigHolder { worker, offset, firing, claim: 0, .. }) = rig.holder else { return Ok(()) };
    let activity = if firing { "is firing; its worst case is included" } else { "has the hardware" };
    output::line(format_args!("job 0/{offset} on {worker} {activity}"))
}
