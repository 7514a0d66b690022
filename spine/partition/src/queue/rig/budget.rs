//! Checks the worst case of a pulse against the budget of its queue and the limits of its operator.

use arqon_proto::wire;
use arqon_spine_core::error::{Error, ErrorKind, error};

const MICRO: f64 = 1e6;
/// Tells the worker that the job should wait. The leader paces its redelivery.
const RETRY_AFTER_MS: u32 = 1;

/// # Errors
/// BUDGET_EXCEEDED, with a retry delay unless the pulse is larger than a whole budget. A budget that is
/// spent, or is 0, makes all jobs wait, whatever they declare.
pub(crate) fn check(
    topic: &str,
    rig: &wire::RigState,
    limits: wire::ResourceLimits,
    cost: wire::Cost,
) -> Result<(), Error> {
    let budget = rig.budget.unwrap_or_default();
    let spent = rig.spent.unwrap_or_default();
    let runs_max = Some(limits.max_runs).filter(|limit| *limit > 0);
    let microjoules_max = (limits.max_energy_joules > 0.0).then(|| (limits.max_energy_joules * MICRO).round() as u64);
    let rows = [
        ("runs", 1.0, cost.runs, spent.runs, budget.runs, "the budget"),
        ("joules", MICRO, cost.microjoules, spent.microjoules, budget.microjoules, "the budget"),
        ("seconds", MICRO, cost.microseconds, spent.microseconds, budget.microseconds, "the budget"),
        ("runs", 1.0, cost.runs, spent.runs, runs_max, "the operator's max_runs"),
        ("joules", MICRO, cost.microjoules, spent.microjoules, microjoules_max, "the operator's max_energy_joules"),
    ];
    let errors = rows.into_iter().filter_map(|(unit, scale, cost, spent, limit, source)| {
        let limit = limit.filter(|limit| cost > limit.saturating_sub(spent) || spent >= *limit)?;
        let can_fit = cost <= limit || limit == 0;
        let [cost, spent, limit] = [cost, spent, limit].map(|amount| amount as f64 / scale);
        let message = format_args!(
            "{unit}: the pulse may need {cost}, {topic} has spent {spent}, and {source} is {limit}; see `arqon queue \
             budget {topic}`"
        );
        Some(error(ErrorKind::BudgetExceeded, message).about(unit).retry_after(if can_fit {
            RETRY_AFTER_MS
        } else {
            0
        }))
    });
    errors.min_by_key(|error| error.retry_after_ms).map_or(Ok(()), Err)
}
