//! Reads the metadata's record of a replay.

use std::collections::BTreeMap;

use arqon_proto::wire::{ReplayPhase, ReplaySpec, ReplayState};
use serde::{Deserialize, de::IgnoredAny};

/// The spec of a replay.
pub fn replay_spec(replay: &ReplayState) -> &ReplaySpec {
    static NONE: std::sync::LazyLock<ReplaySpec> = std::sync::LazyLock::new(ReplaySpec::default);
    replay.spec.as_ref().unwrap_or(&NONE)
}

/// The id by which leases and results refer to a replay.
pub fn replay_id(replay: &ReplayState) -> String {
    format!("{}@{}", replay_spec(replay).name, replay.number)
}

pub fn has_ended(replay: &ReplayState) -> bool {
    matches!(replay.phase(), ReplayPhase::Done | ReplayPhase::Cancelled)
}

/// The part of a pipeline replay's plan that says whose results its journal holds.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Plan {
    shape: Shape,
    /// Absent if the cases come from an evaluation set.
    selection: Option<IgnoredAny>,
    steps: BTreeMap<String, Step>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Shape {
    queues: BTreeMap<String, Queue>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Queue {
    results_topic: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Step {
    run: Option<IgnoredAny>,
}

/// The topics from which results are copied into the journal of a pipeline replay.
pub fn copied_results(spec: &ReplaySpec) -> Vec<String> {
    let plan: Plan = serde_json::from_str(&spec.pipeline).unwrap_or_default();
    if plan.selection.is_some() {
        let topics = plan.shape.queues.into_values().map(|queue| queue.results_topic);
        return topics.filter(|topic| !topic.is_empty()).collect();
    }
    // A set brings its own recorded results.
    plan.steps.iter().filter(|(_, step)| step.run.is_some()).map(|(queue, _)| replay_results(queue)).collect()
}

/// Where the results of a topic's replays go.
pub fn replay_results(jobs: &str) -> String {
    format!("{}.replays.results", jobs.strip_suffix(".jobs").unwrap_or(jobs))
}
