//! What the workers of a task have declared about its side effects.

use std::collections::BTreeSet;

use arqon_proto::provenance::REPLAY_UNSAFE_CAPABILITY;
use arqon_proto::wire::{OperatorRegistration, OperatorStatus};

pub(crate) const DECLARATION: &str = "pass replay_safe=True or False to each task, or a default to App";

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

/// The warning for a replay that runs these `versions`, each an operator and its version.
pub(crate) fn warning(operators: &[OperatorStatus], versions: &[(&str, &str)]) -> Option<String> {
    let is_run =
        |it: &&OperatorRegistration| versions.iter().any(|(name, version)| it.is_named(name) && it.version == *version);
    let tasks = undeclared(running(operators).filter(is_run)).join(", ");
    (!tasks.is_empty()).then(|| {
        format!("replay_safe is not declared for {tasks}, so the replay runs any side effects again; {DECLARATION}")
    })
}
