//! What the workers of a task have declared about its side effects.

use std::collections::BTreeSet;

use arqon_admin::Error;
use arqon_proto::provenance::REPLAY_UNSAFE_CAPABILITY;
use arqon_proto::wire::{OperatorRegistration, OperatorStatus, ReplaySpec};

pub(crate) const DECLARATION: &str = "pass replay_safe=True or False to each task, or a default to App";
/// Ends a refusal by a command that has this option.
pub(crate) const ALLOW_EFFECTS: &str = ", or repeat the effects with --allow-effects";

pub(crate) fn is_unsafe(worker: &OperatorRegistration) -> bool {
    worker.capabilities.iter().any(|name| name == REPLAY_UNSAFE_CAPABILITY)
}

pub(crate) fn running(operators: &[OperatorStatus]) -> impl Iterator<Item = &OperatorRegistration> {
    operators.iter().filter(|status| status.live).filter_map(|status| status.registration.as_ref())
}

/// The Python tasks among these workers that have not declared `replay_safe`.
pub(crate) fn undeclared<'a>(workers: impl Iterator<Item = &'a OperatorRegistration>) -> Vec<&'a str> {
    let tasks = workers.filter(|it| !it.task_options.is_empty());
    let undeclared = tasks.filter(|it| !is_unsafe(it) && it.task_options.iter().all(|name| name != "replay_safe"));
    Vec::from_iter(BTreeSet::from_iter(undeclared.map(|it| it.operator_type.as_str())))
}

/// Refuses a replay without effects on these `versions`, each an operator and its version, if one is a Python task that
/// has not declared `replay_safe`. Its workers would fail every job. `alternative` ends the error.
pub(crate) fn require_declared(
    operators: &[OperatorStatus],
    versions: &[(&str, &str)],
    alternative: &str,
) -> Result<(), Error> {
    let is_run =
        |it: &&OperatorRegistration| versions.iter().any(|(name, version)| it.is_named(name) && it.version == *version);
    let tasks = undeclared(running(operators).filter(is_run)).join(", ");
    if tasks.is_empty() {
        return Ok(());
    }
    Err(Error::failed(format!(
        "replay_safe is not declared for {tasks}, and running past jobs again would repeat any side effects; \
         {DECLARATION}{alternative}"
    )))
}

/// Checks, before a replay of one queue starts, that its version and that of its `baseline` may run its jobs.
///
/// # Errors
/// The replay allows no effects, and one of them is a Python task that has not declared `replay_safe`.
pub fn check_replay_safety(
    operators: &[OperatorStatus],
    spec: &ReplaySpec,
    baseline: Option<&str>,
) -> Result<(), Error> {
    if spec.effects {
        return Ok(());
    }
    let versions = [Some(spec.version.as_str()), baseline].into_iter().flatten();
    let versions = Vec::from_iter(versions.map(|version| (spec.operator_type.as_str(), version)));
    require_declared(operators, &versions, ", or repeat the effects with `arqon replay start --allow-effects`")
}
