use std::collections::{BTreeMap, BTreeSet};

use arqon_test_support::state_fixture;
use wire::metadata_command::Command;

use super::*;

fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
    state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
}

fn change(state: &mut MetadataState, change: Change) -> Result<(), Error> {
    run(state, Command::Rebalance(wire::RebalanceCommand { number: 1, change: Some(change) }))
}

fn placements(state: &MetadataState) -> Vec<wire::PartitionPlacement> {
    state.topics().flat_map(|topic| topic.partitions.clone()).collect()
}

fn finish_moves(state: &mut MetadataState) {
    for at in placements(state).into_iter().filter(|at| !at.target.is_empty()) {
        let target = at.target.iter().map(|at| at.replica).collect();
        run(state, Command::FinishMove(wire::FinishMoveCommand { group: at.group, target })).unwrap();
    }
}

/// Nodes 1 to 3 have 34 replicas each, and the others were added later. One letter for each node; a dash is no zone.
fn grown(zones: &str) -> MetadataState {
    let mut state = MetadataState::default();
    let info = |node: u64| wire::NodeInfo {
        node,
        client_address: "a:1".into(),
        peer_address: "a:2".into(),
        control_address: "a:3".into(),
        ..Default::default()
    };
    run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes: (1..=3).map(info).collect() })).unwrap();
    assert_eq!(change(&mut state, Change::Cancel(true)).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })).unwrap();
    for (name, partitions) in [("events", 16), ("a.jobs", 4)] {
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: name.into(),
            partitions,
            retention_ms: 1,
            ..Default::default()
        };
        run(&mut state, Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }))
            .unwrap();
    }
    for node in 4..=zones.len() as u64 {
        run(&mut state, Command::AddNode(wire::AddNodeCommand { info: Some(info(node)) })).unwrap();
        assert!(state.check_rebalance().unwrap_err().message.contains("has not joined"));
        let metadata_replica = state.metadata_replica_of(node).unwrap();
        run(&mut state, Command::NodeSeen(wire::NodeSeenCommand { node, metadata_replica })).unwrap();
    }
    let nodes = (1..).zip(zones.chars()).map(|(node, zone)| wire::NodeSettings {
        node,
        zone: zone.to_string().replace('-', ""),
        ..Default::default()
    });
    run(&mut state, Command::RecordSettings(wire::RecordSettingsCommand { nodes: nodes.collect() })).unwrap();
    finish_moves(&mut state);
    state
}

fn groups(state: &MetadataState, topic: &str) -> Vec<u64> {
    state.topic("acme", topic).unwrap().partitions.iter().map(|at| at.group).collect()
}

fn nodes(at: &wire::PartitionPlacement) -> BTreeSet<u64> {
    at.replicas.iter().map(|at| at.node).collect()
}

fn counts(loads: &[wire::NodeLoad]) -> Vec<u32> {
    loads.iter().map(|load| load.replica_count).collect()
}

/// Carries out a plan, and checks what holds for every plan.
fn rebalance(state: &mut MetadataState, sizes: &BTreeMap<u64, u64>) -> wire::RebalancePlan {
    assert!(state.is_unbalanced());
    let plan = state.plan_rebalance(sizes);
    change(state, Change::Start(plan.rebalance.clone().unwrap())).unwrap();
    for index in 0..plan.names.len() as u32 {
        change(state, Change::Advance(index)).unwrap();
        finish_moves(state);
    }
    let status = state.rebalance_status().unwrap();
    assert_eq!((status.running, status.done_count, status.done_size), (false, status.move_count, status.size));
    let second = state.plan_rebalance(sizes);
    assert_eq!(second.before, plan.after);
    assert!(second.names.is_empty() && !state.is_unbalanced(), "{second:?}");
    for queue in state.queue_partitions() {
        assert!(queue.members().all(|member| nodes(member) == nodes(queue.jobs)));
    }
    plan
}

/// A plan that moves each list of groups from node 1 to node 4.
fn plan_of(moves: &[&[u64]]) -> wire::Rebalance {
    let moves = moves.iter().map(|groups| wire::RebalanceMove { groups: groups.to_vec(), from: 1, to: 4, size: 10 });
    wire::Rebalance { number: 1, moves: moves.collect(), bytes_per_second: REBALANCE_RATE_MIN, ..Default::default() }
}

/// Three moves of event partitions: one is done, one is in flight and one is planned. Returns the second's group.
fn half_done() -> (MetadataState, u64) {
    let mut state = grown("-----");
    let events = groups(&state, "events");
    change(&mut state, Change::Start(plan_of(&[&events[..1], &events[1..2], &events[2..3]]))).unwrap();
    change(&mut state, Change::Advance(0)).unwrap();
    finish_moves(&mut state);
    change(&mut state, Change::Advance(1)).unwrap();
    (state, events[1])
}

#[test]
fn added_nodes_get_their_share_of_replicas_and_bytes_without_needless_moves() {
    for large_count in [0, 10] {
        let mut state = grown("-----");
        let sizes = groups(&state, "events").into_iter().take(large_count).map(|group| (group, 1 << 30)).collect();
        let plan = rebalance(&mut state, &sizes);
        assert_eq!(counts(&plan.before), [34, 34, 34, 1, 1]);
        let share = (large_count as u64 * 3 / 5) << 30;
        assert!(
            plan.after.iter().all(|load| (20..=21).contains(&load.replica_count) && load.size == share),
            "{plan:?}"
        );
        assert!(plan.warnings.is_empty());
        assert!(plan.rebalance.unwrap().moves.iter().all(|planned| planned.from <= 3 && planned.to > 3));
    }
}

#[test]
fn a_partition_that_outweighs_all_others_stays_and_is_reported() {
    let mut state = grown("-----");
    let sizes = BTreeMap::from([(groups(&state, "events")[0], 1 << 40)]);
    let plan = rebalance(&mut state, &sizes);
    assert_eq!(state.rebalance_status().unwrap().size, 0);
    assert!(plan.warnings.concat().contains("bytes stay"), "{plan:?}");
}

#[test]
fn zones_come_before_the_balance() {
    assert!(grown("abca-").check_rebalance().unwrap_err().message.contains("node 5 has no zone"));
    let plan = rebalance(&mut grown("abcab"), &BTreeMap::new());
    assert_eq!(plan.after[2].replica_count, 34);
    assert!(plan.warnings.concat().contains("zones"), "{plan:?}");
    assert!(plan.rebalance.unwrap().moves.iter().all(|planned| planned.to == planned.from + 3));
}

#[test]
fn pinned_leaders_stay_and_a_split_queue_is_united() {
    let mut state = grown("-----");
    let pinned = [groups(&state, "events"), groups(&state, "a.results")].concat();
    for group in pinned.iter().copied() {
        run(&mut state, Command::PreferLeader(wire::PreferLeaderCommand { group, node: 1, pinned: true })).unwrap();
    }
    let group = groups(&state, "a.jobs")[0];
    run(&mut state, Command::MovePartition(wire::MovePartitionCommand { group, from: 2, to: 5 })).unwrap();
    assert!(state.check_rebalance().unwrap_err().message.contains("replicas are moving"));
    finish_moves(&mut state);
    let plan = rebalance(&mut state, &BTreeMap::new());
    assert_eq!(placements(&state).iter().filter(|at| at.pinned && at.replicas[0].node == 1).count(), pinned.len());
    assert!(plan.warnings.concat().contains("pinned"), "{plan:?}");
}

#[test]
fn repeated_and_invalid_commands_change_nothing() {
    let (mut state, group) = half_done();
    let before = state.clone();
    change(&mut state, Change::Start(before.running_rebalance().unwrap().clone())).unwrap();
    for late in [Change::Advance(1), Change::Skip(1), Change::Advance(3), Change::Start(plan_of(&[&[group]]))] {
        assert_eq!(change(&mut state, late).unwrap_err().kind, ErrorKind::AlreadyExists);
    }
    assert_eq!(state, before);
    let slow = wire::Rebalance { bytes_per_second: 1, ..plan_of(&[&[group]]) };
    for (plan, field) in [(slow, "bytes_per_second"), (plan_of(&[]), "moves"), (plan_of(&[&[]]), "groups")] {
        assert_eq!(change(&mut grown("----"), Change::Start(plan)).unwrap_err().field, field);
    }
}

#[test]
fn a_move_that_no_longer_applies_is_skipped_as_a_whole() {
    let mut state = grown("----");
    let events = groups(&state, "events");
    change(&mut state, Change::Start(plan_of(&[&events[..2], &events[2..3], &events[3..4], &events[4..5]]))).unwrap();
    run(&mut state, Command::PreferLeader(wire::PreferLeaderCommand { group: events[1], node: 1, pinned: true }))
        .unwrap();
    change(&mut state, Change::Advance(0)).unwrap();
    assert!(placements(&state).iter().all(|at| at.target.is_empty()));
    change(&mut state, Change::Advance(1)).unwrap();
    run(&mut state, Command::CancelMove(wire::CancelMoveCommand { group: events[2] })).unwrap();
    finish_moves(&mut state);
    change(&mut state, Change::Advance(2)).unwrap();
    let delete = wire::DeleteTopicCommand { tenant: "acme".into(), name: "events".into(), ..Default::default() };
    run(&mut state, Command::DeleteTopic(delete)).unwrap();
    change(&mut state, Change::Advance(3)).unwrap();
    let status = state.rebalance_status().unwrap();
    assert_eq!((status.running, status.done_count, status.skipped_count), (false, 0, 4));
}

#[test]
fn cancelling_reverts_the_moves_in_flight_and_starts_no_more() {
    let (mut state, group) = half_done();
    change(&mut state, Change::Cancel(true)).unwrap();
    assert!(change(&mut state, Change::Advance(2)).is_err());
    finish_moves(&mut state);
    assert_eq!(nodes(state.group_placement(group).unwrap()), BTreeSet::from([1, 2, 3]));
    // The same move by hand is not a part of it.
    run(&mut state, Command::MovePartition(wire::MovePartitionCommand { group, from: 1, to: 4 })).unwrap();
    let status = state.rebalance_status().unwrap();
    assert_eq!((status.running, status.cancelled, status.done_count, state.copy_rate(group)), (false, true, 1, None));
}

#[test]
fn repairs_and_decommissions_are_neither_throttled_nor_cancelled() {
    let (before, group) = half_done();
    assert_eq!((before.copy_rate(group), before.copy_rate(group + 1)), (Some(REBALANCE_RATE_MIN), None));
    let [first, second] = [1, 2].map(|node| crate::replica_on(before.group_placement(group).unwrap(), node).unwrap());
    for (command, removed) in [
        (Command::ReplaceReplica(wire::ReplaceReplicaCommand { group, replica: second }), second),
        (Command::DrainNode(wire::DrainNodeCommand { node: 1, cancel: false }), first),
        (Command::DrainNode(wire::DrainNodeCommand { node: 2, cancel: false }), second),
    ] {
        let mut state = before.clone();
        run(&mut state, command).unwrap();
        assert_eq!(state.copy_rate(group), None);
        change(&mut state, Change::Cancel(true)).unwrap();
        finish_moves(&mut state);
        assert!(state.group_placement(group).unwrap().replicas.iter().all(|at| at.replica != removed));
    }
}

#[test]
fn a_rebalance_of_format_18_matches_its_fixture() {
    let (mut state, _) = half_done();
    change(&mut state, Change::Skip(2)).unwrap();
    change(&mut state, Change::Cancel(true)).unwrap();
    let bytes = state_fixture("metadata-state-v18-rebalance.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
}
