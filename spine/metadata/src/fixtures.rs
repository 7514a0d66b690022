//! Compatibility tests. Metadata saved by earlier versions must always be readable, and the same commands must produce
//! the same bytes in all versions.

mod apps;
mod formats_1_to_10;
mod formats_from_11;
mod topics;

use arqon_proto::{LEASE_KEY_SIZE, wire};
use bytes::Bytes;
use wire::metadata_command::Command;

use super::MetadataState;

const TIME_MS: u64 = 1_700_000_000_000;

fn info(node: u64) -> wire::NodeInfo {
    let address = |port: u64| format!("node-{node}:{port}");
    wire::NodeInfo {
        node,
        client_address: address(1),
        peer_address: address(2),
        control_address: address(3),
        ..Default::default()
    }
}

fn key(key_id: u32) -> Command {
    let secret = Bytes::from(vec![key_id as u8; LEASE_KEY_SIZE]);
    Command::AddLeaseKey(wire::AddLeaseKeyCommand { key_id, secret })
}

fn topic(config: wire::TopicConfig, request_id: &'static [u8]) -> Command {
    let config = wire::TopicConfig { tenant: "acme".into(), ..config };
    Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), request_id: Bytes::from_static(request_id) })
}

/// A state with one of everything that a cluster stores. Its groups: 1 the operator topic, 2 and 3 the results, 4 and 5
/// the dead letters, 6 and 7 the jobs, 8 the stream.
fn state() -> MetadataState {
    let mut state = MetadataState::default();
    let run = |state: &mut MetadataState, command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes: (1..=3).map(info).collect() }));
    run(&mut state, key(1));
    run(&mut state, key(2));
    let jobs = wire::TopicConfig {
        name: "a.jobs".into(),
        partitions: 2,
        replication: 3,
        retention_ms: 3_600_000,
        attempts_max: 7,
        ..Default::default()
    };
    run(&mut state, topic(jobs, b"request 1"));
    let stream = wire::TopicConfig {
        name: "b".into(),
        class: "streams".into(),
        replication: 2,
        retention_bytes: 1 << 30,
        ..Default::default()
    };
    run(&mut state, topic(stream, b""));
    run(&mut state, Command::AddNode(wire::AddNodeCommand { info: Some(info(4)) }));
    let metadata_replica = state.metadata_replica_of(4).unwrap();
    run(&mut state, Command::NodeSeen(wire::NodeSeenCommand { node: 4, metadata_replica }));
    let move_to_4 = |group, from| Command::MovePartition(wire::MovePartitionCommand { group, from, to: 4 });
    run(&mut state, move_to_4(6, 3));
    let moved = state.topic("acme", "a.jobs").unwrap().partitions[0].target.iter().map(|at| at.replica).collect();
    run(&mut state, Command::FinishMove(wire::FinishMoveCommand { group: 6, target: moved }));
    run(&mut state, move_to_4(7, 2));
    run(&mut state, Command::CancelMove(wire::CancelMoveCommand { group: 7 }));
    run(&mut state, Command::DrainNode(wire::DrainNodeCommand { node: 4, cancel: false }));
    let kept = wire::UnsafeGroup { group: 8, kept_offset: 17, node: 1, ..Default::default() };
    let recovery = wire::UnsafeRecoveryCommand { lost: vec![3], time_ms: TIME_MS, groups: vec![kept] };
    run(&mut state, Command::UnsafeRecovery(recovery));
    state
}
