//! Reads the metadata's record of a replay.

use arqon_proto::wire::{ReplayPhase, ReplaySpec, ReplayState};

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
