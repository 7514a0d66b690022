//! openraft configuration, including the safety-critical settings.

use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};

/// Heartbeat interval, in milliseconds.
pub(crate) const HEARTBEAT_MS: u64 = 250;
/// Minimum election timeout. A follower waits for the leader lease ([`LEADER_LEASE_MS`] since the last heartbeat) plus
/// at least this time, so a live leader must miss six heartbeats before an election starts. See `election.rs`.
pub(crate) const ELECTION_MS_MIN: u64 = 600;
/// Maximum election timeout.
pub(crate) const ELECTION_MS_MAX: u64 = 1_000;
/// How long the leader lease lasts after a heartbeat. openraft uses its maximum election timeout for this.
pub(crate) const LEADER_LEASE_MS: u64 = ELECTION_MS_MAX;

pub(crate) fn raft_config(cluster: &str) -> Arc<Config> {
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        heartbeat_min_interval: Some(HEARTBEAT_MS),
        election_timeout_min: ELECTION_MS_MIN,
        election_timeout_max: ELECTION_MS_MAX,
        // `heartbeat.rs` triggers heartbeats, and switches the election timer on for groups that need an election.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        // Retention decides what is dropped, not the number of entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        install_snapshot_timeout: 10_000,
        // Entries are bounded in bytes by the reader; these only bound the vectors.
        max_payload_entries: 1_024,
        max_append_entries: Some(1_024),
        // Ring buffers for a statistic that is not compiled in.
        log_stage_capacity: Some(1),
        ..Config::default()
    };
    let config = config.validate().expect("constants above satisfy openraft's rules");
    assert_safe(&config);
    Arc::new(config)
}

/// Asserts the settings that tuning must never change.
fn assert_safe(config: &Config) {
    // A restarted leader would campaign without a pre-vote, and before its node has checked the metadata.
    assert_eq!(config.enable_leader_restore, Some(false), "a restarted leader must start as a follower");
    // A replica whose log went backwards must be removed and re-added under a new id.
    assert_eq!(config.allow_log_reversion, Some(false), "a shorter log must never be accepted");
    assert_eq!(config.enable_pre_vote, Some(true), "an isolated node must not raise terms");
    assert_eq!(config.snapshot_policy, SnapshotPolicy::Never, "a snapshot at last-applied would drop retained history");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unsafe_settings_are_off() {
        raft_config("lab");
    }

    #[test]
    #[should_panic(expected = "a restarted leader must start as a follower")]
    fn enabling_leader_restore_panics() {
        let mut config = (*raft_config("lab")).clone();
        config.enable_leader_restore = Some(true);
        assert_safe(&config);
    }
}
