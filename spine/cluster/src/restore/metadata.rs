//! The metadata of a restored cluster: its new nodes and replicas, and what must not continue by itself.

use std::collections::BTreeMap;

use arqon_proto::{
    FORMAT_MIN, OPERATOR_TOPIC, SYSTEM_TENANT,
    wire::{self, ClusterBackup, PartitionPlacement, ReplayPhase, ReplicaNode},
};
use arqon_spine_core::replay_state::{has_ended, replay_spec};
use arqon_spine_metadata::{REPLICATION_DEFAULT, requires_approval};

/// Ids are skipped by this many, because kept events may name topics, edges or replays created after the metadata's copy.
const SKIPPED_ID_COUNT: u64 = 1_000;

/// `ends` has the end offset of each restored partition, by its Raft group.
pub(super) fn restored(
    mut state: wire::MetadataState,
    archive: wire::ClusterArchive,
    nodes: Vec<wire::NodeInfo>,
    backup: &ClusterBackup,
    ends: &BTreeMap<u64, u64>,
    warnings: &mut Vec<String>,
) -> wire::MetadataState {
    let old_count = state.nodes.len() as u32;
    let count = nodes.len() as u32;
    // The first metadata replicas have the ids of their nodes.
    state.next_replica = nodes.iter().map(|info| info.node + 1).max().unwrap_or(1);
    let mut short_count = 0;
    for topic in &mut state.topics {
        recheck_added_partitions(topic);
        let config = topic.config.get_or_insert_default();
        if config.name == OPERATOR_TOPIC {
            config.replication = count;
        } else if config.tenant != SYSTEM_TENANT {
            if config.replication >= old_count {
                config.replication = config.replication.max(count.min(REPLICATION_DEFAULT as u32));
            }
            short_count += usize::from(config.replication > count);
        }
        for placement in &mut topic.partitions {
            let PartitionPlacement { group, recoveries, restores, .. } = *placement;
            let replicas = (0..u64::from(config.replication.min(count))).map(|turn| {
                let info = &nodes[((group + turn) % u64::from(count)) as usize];
                state.next_replica += 1;
                ReplicaNode {
                    replica: state.next_replica - 1,
                    node: info.node,
                    peer_address: info.peer_address.clone(),
                }
            });
            let is_stale = backup.partitions.iter().any(|partition| partition.group == group && partition.stale);
            *placement = PartitionPlacement {
                group,
                replicas: replicas.collect(),
                changed: true,
                recoveries: recoveries + 1,
                restores: if is_stale { 0 } else { restores + 1 },
                restored_end: ends.get(&group).copied(),
                ..Default::default()
            };
        }
        for schedule in topic.schedules.iter_mut().filter(|schedule| !schedule.paused) {
            schedule.paused = true;
            let tenant = &config.tenant;
            let name = &schedule.name;
            warnings.push(format!("{tenant}: the schedule {name} is paused; run `arqon schedule resume {name}`"));
        }
    }
    if short_count > 0 {
        warnings.push(format!(
            "under-replicated topics: {short_count}; they keep their replication factor, and get their missing replicas when \
             you add nodes"
        ));
    }
    stop_replays(&mut state.replays, backup.time_ms, warnings);
    stop_operations(&mut state);
    // The partitions keep their format, and their leaders raise it as in an upgrade.
    state.format = state.format.max(FORMAT_MIN);
    state.restore_hold = Some(wire::RestoreHold { backup_time_ms: backup.time_ms, next_topic: state.next_topic });
    for next in [&mut state.next_topic, &mut state.next_edge, &mut state.next_replay] {
        *next += SKIPPED_ID_COUNT;
    }
    // The new nodes record their own settings when they start.
    if std::mem::take(&mut state.node_settings).iter().any(requires_approval) {
        warnings.push(
            "the original cluster required approval; check that these nodes set auth.require_approval".to_owned(),
        );
    }
    state.nodes = nodes.into_iter().map(|info| wire::NodeInfo { seen: true, ..info }).collect();
    wire::MetadataState { archive: Some(archive), lease_keys: Vec::new(), ..state }
}

/// Makes the metadata leader check a grown queue again, because the checkpoints of its added partitions may be older than
/// their pauses and groups.
pub(super) fn recheck_added_partitions(topic: &mut wire::TopicState) {
    topic.growth.iter_mut().for_each(|growth| growth.ready_partitions = growth.key_partitions);
}

/// Drops the operations that name the nodes or the backups of the original cluster.
fn stop_operations(state: &mut wire::MetadataState) {
    state.rebalance = None;
    state.removals.clear();
    let counts = std::mem::take(&mut state.topic_restores).into_iter().map(|restore| restore.recoveries);
    state.deleted_recoveries = counts.fold(state.deleted_recoveries, u32::max);
}

fn stop_replays(replays: &mut Vec<wire::ReplayState>, time_ms: u64, warnings: &mut Vec<String>) {
    // Their jobs were only in memory. The next driver repeats what the restored journal lacks.
    replays.retain(|replay| !replay_spec(replay).is_child());
    for replay in replays.iter_mut().filter(|replay| !has_ended(replay)) {
        let spec @ wire::ReplaySpec { tenant, name, .. } = replay_spec(replay);
        if spec.effects {
            warnings.push(format!("{tenant}: the replay {name} is cancelled, because it has side effects"));
            replay.set_phase(ReplayPhase::Cancelled);
            replay.ended_ms = time_ms;
        } else if spec.is_pipeline() {
            warnings
                .push(format!("{tenant}: no client runs the replay {name}; run `arqon replay status {name} --wait`"));
            replay.driver = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_replay_waits_for_a_new_driver() {
        let replay = |spec, driver| wire::ReplayState { spec: Some(spec), driver, ..Default::default() };
        let parent = wire::ReplaySpec { name: "p".into(), pipeline: "{}".into(), ..Default::default() };
        let child = wire::ReplaySpec { parent: "p".into(), ..Default::default() };
        let mut replays = vec![replay(parent.clone(), Some(Default::default())), replay(child, None)];
        let mut warnings = Vec::new();
        stop_replays(&mut replays, 1, &mut warnings);
        assert_eq!(replays, [replay(parent, None)]);
        assert!(warnings[0].contains("arqon replay status p --wait"), "{warnings:?}");
    }

    #[test]
    fn operations_end_but_their_counts_are_not_used_again() {
        let topic_restores = vec![wire::TopicRestore { recoveries: 3, ..Default::default() }];
        let mut state =
            wire::MetadataState { rebalance: Some(Default::default()), topic_restores, ..Default::default() };
        stop_operations(&mut state);
        assert_eq!(state, wire::MetadataState { deleted_recoveries: 3, ..Default::default() });
    }

    #[test]
    fn a_topic_keeps_its_replication_factor_on_fewer_nodes() {
        let nodes = |count| Vec::from_iter((1..=count).map(|node| wire::NodeInfo { node, ..Default::default() }));
        let mut state = wire::MetadataState { nodes: nodes(3), topics: vec![Default::default()], ..Default::default() };
        state.topics[0].config =
            Some(wire::TopicConfig { tenant: "acme".into(), replication: 3, ..Default::default() });
        state.topics[0].partitions.push(PartitionPlacement::default());
        let mut warnings = Vec::new();
        let archive = wire::ClusterArchive::default();
        let state = restored(state, archive, nodes(1), &ClusterBackup::default(), &[(0, 0)].into(), &mut warnings);
        assert_eq!(state.topics[0].config.as_ref().unwrap().replication, 3);
        assert_eq!(state.topics[0].partitions[0].replicas.len(), 1);
        assert!(warnings.iter().any(|warning| warning.starts_with("under-replicated topics: 1")), "{warnings:?}");
    }
}
