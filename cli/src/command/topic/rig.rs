//! The rig (the hardware behind an exclusive queue) in `arqon topic describe`.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::{command::queue::pulses, connect::Control};

/// The unit, the amount spent and the limit of each part of the budget.
fn budget(rig: &wire::RigState) -> [(&'static str, Value, Option<Value>); 3] {
    let limits = rig.budget.unwrap_or_default();
    let spent = rig.spent.unwrap_or_default();
    let from_micros = |amount: u64| Value::from(amount as f64 / 1e6);
    [
        ("runs", spent.runs.into(), limits.runs.map(Value::from)),
        ("joules", from_micros(spent.microjoules), limits.microjoules.map(from_micros)),
        ("seconds", from_micros(spent.microseconds), limits.microseconds.map(from_micros)),
    ]
}

/// Who has the hardware, and what it has used.
pub(super) fn lines(rig: &wire::RigState) -> impl Iterator<Item = String> {
    let holder = rig.holder.as_ref().map_or_else(
        || "free".to_owned(),
        |wire::RigHolder { group, offset, worker, firing, claim, .. }| {
            if *claim != 0 {
                return format!("being silenced by {worker}");
            }
            format!("{} job 0/{offset} (group {group}, worker {worker})", if *firing { "firing" } else { "held by" })
        },
    );
    let spent = budget(rig).map(|(unit, spent, limit)| match limit {
        Some(limit) => format!("{spent} of {limit} {unit}"),
        None => format!("{spent} {unit}"),
    });
    [format!("hardware: {holder}"), format!("spent: {}", spent.join(", "))].into_iter().chain(pulses::rig_lines(rig))
}

/// The fields are named as in `arqon queue budget --json`.
pub(super) fn document(rig: &wire::RigState) -> Value {
    let mut document = pulses::rig_document(rig);
    for (unit, spent, limit) in budget(rig) {
        document[unit] = json!({ "spent": spent, "limit": limit });
    }
    document
}

/// The tenant's stops; `None` if they cannot be listed, which takes a permission of its own.
pub(super) async fn stops(control: &mut Control) -> Option<Vec<wire::OperatorStop>> {
    let request = control.request(wire::ListOperatorsRequest {});
    Some(control.client().list_operators(request).await.ok()?.into_inner().stops)
}

/// The names of the selected stops.
pub(super) fn stop_names(stops: &[wire::OperatorStop], is_selected: impl Fn(&wire::OperatorStop) -> bool) -> Vec<&str> {
    stops.iter().filter(|stop| is_selected(stop)).map(|stop| &*stop.operator_type).collect()
}

/// Whether a stop is of an operator type, as far as its name shows.
pub(super) fn is_of_type(stop: &wire::OperatorStop) -> bool {
    stop.operator_type != arqon_proto::ALL_RIGS && !stop.operator_type.ends_with(".jobs")
}
