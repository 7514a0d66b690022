//! `arqon trace --operator`: prints the results of an operator.

use std::ops::ControlFlow;

use arqon_admin::trace::{Event, OperatorQuery, operator_results};
use arqon_proto::Outcome;
use serde_json::json;

use super::{LIMIT_DEFAULT, TraceArgs, render};
use crate::{Failure, output};

/// Prints the results of an operator, oldest first in each partition.
///
/// # Errors
/// A topic cannot be read.
pub(super) async fn list(args: &TraceArgs) -> Result<(), Failure> {
    let operator = args.operator.as_deref().unwrap_or_default();
    let limit = args.limit.unwrap_or(LIMIT_DEFAULT);
    let query = OperatorQuery { operator: operator.to_owned(), since_ms: args.since_ms(), limit };
    let client = args.connect.client().await?;
    let mut control = args.connect.control().await?;
    let mut printed = Ok(());
    let visit = |event: Event| {
        printed = print(&event, args.json);
        if printed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let count = operator_results(&client, &mut control, &query, visit).await?;
    printed?;
    if count == limit {
        eprintln!("arqon: stopped after {count} results; raise --limit to see more");
    } else if count == 0 {
        eprintln!("arqon: no results of operator {operator:?} were found; `arqon operator list` shows the operators");
    }
    Ok(())
}

fn print(event: &Event, json: bool) -> Result<(), Failure> {
    let cause = event.cause.clone().unwrap_or_default();
    let position = event.position.to_string();
    let cause_position = event.cause_position().map(|position| position.to_string());
    if json {
        return output::json(&json!({
            "event": position,
            "time_ms": event.time_ms,
            "cause": cause_position,
            "operator_id": cause.operator_id,
            "operator_version": cause.operator_version,
            "attempt": cause.attempt,
            "outcome": event.outcome.map(Outcome::as_str),
            "effect_unknown": event.is_effect_unknown,
            "calibration": event.provenance.calibration,
            "instrument": event.provenance.instrument,
            "commit": event.provenance.commit,
        }));
    }
    let mut parts = vec![position, cause_position.unwrap_or_default(), render::producer_name(&cause)];
    parts.extend(render::result_details(event));
    output::line(parts.join("  "))
}
