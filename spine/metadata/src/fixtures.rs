//! Compatibility tests. Metadata saved by earlier versions must always be readable, and the same commands must produce
//! the same bytes in all versions.

use arqon_proto::{LEASE_KEY_SIZE, LeaseKey, OPERATOR_TOPIC, SYSTEM_TENANT, wire};
use arqon_test_support::state_fixture;
use bytes::Bytes;
use wire::metadata_command::Command;

use super::{MetadataState, all_replicas};

const TIME_MS: u64 = 1_700_000_000_000;
/// Number of ids that an unsafe recovery skips.
const SKIPPED_ID_COUNT: u64 = 1 << 32;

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

#[test]
fn format_1_matches_its_fixture() {
    let encoded = state().encode();
    let bytes = state_fixture("metadata-state-v1.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!(state.encode(), bytes);

    let nodes: Vec<_> = state.nodes().iter().map(|info| (info.node, info.seen, info.leaving)).collect();
    assert_eq!(nodes, [(1, true, false), (2, true, false), (4, true, true)]);
    assert_eq!((state.metadata_replica_of(1), state.metadata_replica_of(4)), (Some(1), Some(27)));
    let node = &state.nodes()[2];
    let addresses = [&node.client_address, &node.peer_address, &node.control_address];
    assert_eq!(addresses, ["node-4:1", "node-4:2", "node-4:3"]);

    let keys = state.lease_keys();
    assert_eq!(keys.iter().map(LeaseKey::id).collect::<Vec<_>>(), [1, 2]);
    let claims = wire::LeaseClaims { topic: "a.jobs".into(), ..Default::default() };
    let token = LeaseKey::new(2, &[2; LEASE_KEY_SIZE]).sign(&claims);
    assert_eq!(LeaseKey::verify(&keys, &token).unwrap(), claims);

    let topics: Vec<_> = state.topics_of("acme").map(|topic| (topic.id, topic.config.name.as_str())).collect();
    assert_eq!(topics, [(4, "a.jobs"), (3, "a.jobs.dead"), (2, "a.results"), (5, "b")]);
    assert!(state.topic(SYSTEM_TENANT, OPERATOR_TOPIC).is_some());
    let jobs = state.topic("acme", "a.jobs").unwrap();
    let expected = wire::TopicConfig {
        compaction: None,
        tenant: "acme".into(),
        name: "a.jobs".into(),
        class: "jobs".into(),
        partitions: 2,
        replication: 3,
        retention_ms: 3_600_000,
        retention_bytes: 0,
        attempts_max: 7,
        results_topic: "a.results".into(),
        artifacts_of: String::new(),
        exclusive: false,
        local_retention_ms: 0,
        local_retention_bytes: 0,
        keep_key_order: false,
        compression: 0,
        partitioner: 0,
        kafka_settings: Vec::new(),
        message_size_max: 0,
    };
    assert_eq!(*jobs.config, expected);
    let on = |list: &[wire::ReplicaNode]| list.iter().map(|at| at.node).collect::<Vec<_>>();
    let [moved, cancelled] = &jobs.partitions[..] else { panic!("{:?}", jobs.partitions) };
    assert_eq!(
        (moved.group, on(&moved.replicas), on(&moved.target), moved.changed),
        (6, vec![1, 2, 4], vec![1, 2], true)
    );
    assert_eq!((cancelled.group, on(&cancelled.replicas), cancelled.changed), (7, vec![2, 3, 1], false));
    assert!(on(&cancelled.extra).contains(&4), "{cancelled:?}");
    let stream = state.topic("acme", "b").unwrap();
    assert_eq!((stream.config.class.as_str(), stream.config.retention_bytes), ("streams", 1 << 30));
    assert_eq!((on(&stream.partitions[0].replicas), stream.partitions[0].changed), (vec![1], true));

    let [recovery] = state.unsafe_recoveries() else { panic!("{:?}", state.unsafe_recoveries()) };
    assert_eq!((&recovery.lost[..], recovery.time_ms, recovery.groups[0].kept_offset), (&[3][..], TIME_MS, 17));
    assert_eq!(state.next_group(), 9 + SKIPPED_ID_COUNT);
    assert!(state.next_replica() > SKIPPED_ID_COUNT);
}

#[test]
fn format_2_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 2 }));
    let jobs = wire::TopicConfig { name: "c.jobs".into(), retention_ms: 3_600_000, ..Default::default() };
    run(topic(jobs, b"request of 16 by"));
    let kept = wire::UnsafeGroup { group: 8, kept_offset: 18, node: 1, ..Default::default() };
    run(Command::UnsafeRecovery(wire::UnsafeRecoveryCommand { lost: vec![2], time_ms: TIME_MS, groups: vec![kept] }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v2.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!(state.encode(), bytes);
    assert_eq!(state.format(), 2);
    let topic = |name| state.topic("acme", name).unwrap();
    assert_eq!((topic("a.jobs").is_identified, topic("c.jobs").is_identified), (false, true));
    assert!(topic("c.jobs").keeps_unworked);
    assert_eq!(topic("b").partitions[0].recoveries, 1);
}

#[test]
fn format_3_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 3 }));
    let edge = |name: &str, when: &str| wire::EdgeSpec {
        name: name.into(),
        from: "b".into(),
        to: "a.jobs".into(),
        when: when.into(),
        map: "data".into(),
        ..Default::default()
    };
    let workers = wire::EdgeSpec {
        name: "work".into(),
        from: "a.jobs".into(),
        to: "a.results".into(),
        operator: "nvm".into(),
        ..Default::default()
    };
    let apply = |edges, request_id: &'static [u8]| {
        Command::ApplyCircuit(wire::ApplyCircuitCommand {
            tenant: "acme".into(),
            name: "music".into(),
            edges,
            time_ms: TIME_MS,
            request_id: Bytes::from_static(request_id),
            ..Default::default()
        })
    };
    run(apply(vec![edge("loud", "true"), edge("gone", "true"), workers.clone()], b"request of 16 b1"));
    run(apply(vec![edge("loud", "data.volume > 3"), workers], b"request of 16 b2"));
    let change = |tenant: &str, name: &str| (tenant.to_owned(), name.to_owned(), 1, "loud".to_owned());
    let (tenant, name, circuit_id, edge) = change("acme", "music");
    let from = wire::EdgeStart::Latest.into();
    run(Command::ResumeCircuit(wire::ResumeCircuitCommand { tenant, name, circuit_id, edge, from }));
    let (tenant, name, circuit_id, edge) = change("acme", "music");
    run(Command::PauseCircuit(wire::PauseCircuitCommand { tenant, name, circuit_id, edge, paused: true }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v3.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 3));
    let circuit = state.circuit("acme", "music").unwrap();
    assert_eq!((circuit.revisions.len(), circuit.edges.len()), (2, 1));
    let loud = &circuit.edges[0];
    assert_eq!((loud.edge_id, loud.revision, loud.paused, loud.resumes), (1, 2, true, 1));
    assert_eq!(state.is_edge_open(1), Ok(true));
    assert_eq!(state.is_edge_open(2), Ok(false));
    assert!(state.topic("acme", "music.failed").is_some());
}

#[test]
fn format_4_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 4 }));
    let range = |partition, end| wire::ReplayRange { partition, first: 3, end };
    let spec = |name: &str| wire::ReplaySpec {
        tenant: "acme".into(),
        name: name.into(),
        source: "a.jobs".into(),
        ranges: vec![range(0, 9), range(1, 5)],
        operator_type: "nvm".into(),
        version: "2".into(),
        filter: "data.volume > 3".into(),
        sample: 50_000,
        hold_bytes: 1 << 20,
        ..Default::default()
    };
    for name in ["better", "gone"] {
        let request_id = Bytes::from(format!("request of {name}"));
        run(Command::StartReplay(wire::StartReplayCommand { spec: Some(spec(name)), time_ms: TIME_MS, request_id }));
    }
    let change = |name: &str, number, change: wire::ReplayChange| {
        let tenant = "acme".into();
        let name = name.into();
        let time_ms = TIME_MS + 1;
        Command::ChangeReplay(wire::ChangeReplayCommand { tenant, name, number, change: change.into(), time_ms })
    };
    run(change("gone", 2, wire::ReplayChange::Cancel));
    run(change("gone", 2, wire::ReplayChange::Delete));
    run(change("better", 1, wire::ReplayChange::Pause));
    let part = wire::ReplayPart { partition: 1, done: true, jobs: 2, cut_short: true, skips: None };
    let tenant = "acme".into();
    let name = "better".into();
    let part = Some(part);
    run(Command::FinishReplayPart(wire::FinishReplayPartCommand { tenant, name, number: 1, part, time_ms: TIME_MS }));
    let promotion = wire::Promotion {
        topic: "a.jobs".into(),
        operator_type: "nvm".into(),
        version: "2".into(),
        retires: vec!["1".into()],
        replay: "better@1".into(),
        manifest: "a.replays/0/0".into(),
        time_ms: TIME_MS,
        ..Default::default()
    };
    run(Command::Promote(wire::PromoteCommand { tenant: "acme".into(), promotion: Some(promotion), undo: false }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v4.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 4));
    let replay = state.replay("acme", "better").unwrap();
    assert_eq!((replay.phase(), replay.parts.len(), state.next_replay()), (wire::ReplayPhase::Paused, 1, 3));
    assert!(state.replay("acme", "gone").is_err());
    assert_eq!(state.promotions().count(), 1);
    assert!(state.topic("acme", "a.replays").is_some() && state.topic("acme", "a.replays.results").is_some());
}

#[test]
fn format_5_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 5 }));
    let artifacts =
        wire::TopicConfig { name: "a.artifacts".into(), artifacts_of: "a.jobs".into(), ..Default::default() };
    run(topic(artifacts, b"request 5"));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v5.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 5));
    let kept = state.artifacts_topic("acme", "a.jobs").unwrap();
    assert_eq!((&*kept.config.name, kept.config.partitions, &*kept.config.artifacts_of), ("a.artifacts", 2, "a.jobs"));
}

#[test]
fn format_6_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 6 }));
    let policy = wire::PolicyState {
        tenant: "acme".into(),
        name: "limits".into(),
        module: Bytes::from_static(b"a packed module"),
        hash: Bytes::from(vec![6; 32]),
        entrypoint: "acme/limits/deny".into(),
        input: wire::PolicyInput::Event.into(),
        time_ms: TIME_MS,
        ..Default::default()
    };
    run(Command::AddPolicy(wire::AddPolicyCommand { policy: Some(policy.clone()) }));
    let bind = |pattern: &str, shadow| {
        let tenant = "acme".into();
        let pattern = pattern.into();
        let policy = "limits".into();
        let binding =
            Some(wire::PolicyBinding { tenant, pattern, policy, shadow, time_ms: TIME_MS, ..Default::default() });
        Command::BindPolicy(wire::BindPolicyCommand { binding, append: false })
    };
    run(bind("a.*", false));
    run(bind("b", true));
    let issuer = "https://id.example".to_owned();
    let keys = Bytes::from_static(br#"{"keys": []}"#);
    let keys = wire::IssuerKeys { issuer, keys, heard_ms: TIME_MS };
    run(Command::SetIssuerKeys(wire::SetIssuerKeysCommand { keys: Some(keys.clone()) }));
    let revocation = wire::Revocation {
        tenant: "acme".into(),
        subject: "ada".into(),
        before: TIME_MS / 1_000,
        until: TIME_MS / 1_000 + 3_600,
        time_ms: TIME_MS,
        ..Default::default()
    };
    run(Command::RevokeTokens(wire::RevokeTokensCommand { revocation: Some(revocation.clone()) }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v6.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 6));
    let of = |topic| state.policies_for("acme", topic).unwrap_or_default();
    let only = vec![std::sync::Arc::new(policy)];
    assert_eq!((of("a.jobs").enforcing, of("a.jobs").shadowing), (only.clone(), Vec::new()));
    assert_eq!((of("b").enforcing, of("b").shadowing), (Vec::new(), only));
    assert!(state.topic("acme", "overseer.verdicts").is_some() && state.topic("acme", "overseer.quarantine").is_some());
    assert_eq!((&**state.issuer_keys(), &**state.revocations()), (&vec![keys], &vec![revocation]));
}

#[test]
fn format_7_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 7 }));
    let job = Some(wire::EdgeJobOptions { others: "keep".into(), priority: "5".into(), ..Default::default() });
    let name = "urgent".into();
    let from = "b".into();
    let to = "a.jobs".into();
    run(Command::ApplyCircuit(wire::ApplyCircuitCommand {
        tenant: "acme".into(),
        name: "music".into(),
        edges: vec![wire::EdgeSpec { name, from, to, job: job.clone(), ..Default::default() }],
        time_ms: TIME_MS,
        request_id: Bytes::from_static(b"request of 16 b1"),
        ..Default::default()
    }));
    let spec = wire::ReplaySpec {
        tenant: "acme".into(),
        name: "better".into(),
        source: "a.jobs".into(),
        ranges: vec![wire::ReplayRange { partition: 0, first: 3, end: 9 }],
        operator_type: "embedder".into(),
        version: "2".into(),
        matches_id: true,
        ..Default::default()
    };
    let request_id = Bytes::from_static(b"request of 16 b2");
    run(Command::StartReplay(wire::StartReplayCommand { spec: Some(spec), time_ms: TIME_MS, request_id }));
    let promotion = wire::Promotion {
        topic: "a.jobs".into(),
        operator_type: "embedder".into(),
        version: "2".into(),
        matches_id: true,
        retired_operators: vec![wire::RetiredOperator { operator_id: "old-embedder".into(), version: "1".into() }],
        time_ms: TIME_MS,
        ..Default::default()
    };
    let command = wire::PromoteCommand { tenant: "acme".into(), promotion: Some(promotion.clone()), undo: false };
    run(Command::Promote(command));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v7.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 7));
    assert_eq!(state.circuit("acme", "music").unwrap().revisions[0].edges[0].job, job);
    assert!(arqon_spine_core::replay_state::replay_spec(state.replay("acme", "better").unwrap()).matches_id);
    assert!(state.promotions().any(|(_, stored)| stored.has_effect_of(&promotion)));
}

#[test]
fn format_8_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 8 }));
    let name = "bowls.jobs".into();
    let results_topic = "bowls.features".into();
    let jobs =
        wire::TopicConfig { name, results_topic, exclusive: true, retention_ms: 3_600_000, ..Default::default() };
    run(topic(jobs, b"request 8"));
    let stop = |operator_type: &str, id| wire::OperatorStop {
        queues: Vec::new(),
        tenant: "acme".into(),
        operator_type: operator_type.into(),
        id,
        now: true,
        reason: "smoke".into(),
        subject: "ada".into(),
        time_ms: TIME_MS,
        lifted: false,
    };
    run(Command::StopOperator(stop("nvm", 1)));
    run(Command::StopOperator(stop("bowlnet", 2)));
    run(Command::StopOperator(wire::OperatorStop { lifted: true, ..stop("bowlnet", 2) }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v8.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 8));
    let is_exclusive = |name| state.topic("acme", name).unwrap().config.exclusive;
    assert_eq!(["bowls.jobs", "bowls.features", "bowls.jobs.dead"].map(is_exclusive), [true, false, false]);
    assert!(state.operator_stops().eq([&stop("nvm", 1)]) && state.has_operator_stop(&stop("bowlnet", 2)));
}

#[test]
fn format_9_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 9 }));
    let quota = wire::Quota {
        tenant: "acme".into(),
        partitions: Some(100),
        stored_bytes: Some(1 << 40),
        publish_events_per_second: Some(1_000),
        publish_bytes_per_second: Some(1 << 20),
        connections: Some(50),
        running_jobs: Some(8),
        circuits: Some(0),
        policies: None,
    };
    run(Command::SetQuota(wire::SetQuotaRequest { quota: Some(quota.clone()), unset: Vec::new() }));
    let slo = Some(wire::Slo { success_ppm: 999_000, latency_ms: 2_000, latency_ppm: 990_000 });
    let load_test = Some(wire::LoadTest {
        topic: "a.jobs".into(),
        cluster: "staging".into(),
        time_ms: TIME_MS,
        replayed: true,
        job_count: 1_000,
        failed_count: 1,
        duration_ms: 9_000,
        worker_count: 2,
        latency_p50_us: 15_000,
        latency_p99_us: 40_000,
        latency_max_us: 90_000,
        handover_count: 0,
    });
    let change = Some(wire::ChangeOperatorVersionRequest {
        operator_type: "nvm".into(),
        version: "2".into(),
        stage: Some(wire::Stage::Staging.into()),
        slo,
        load_test: load_test.clone(),
        delete: false,
    });
    let tenant = "acme".into();
    let subject = "ada".into();
    run(Command::ChangeOperatorVersion(wire::ChangeOperatorVersionCommand {
        tenant,
        change,
        subject,
        time_ms: TIME_MS,
    }));
    let first = arqon_proto::lifecycle::SAMPLE_OFFSET_FIRST;
    let spec = Some(wire::ReplaySpec {
        tenant: "acme".into(),
        name: "load".into(),
        source: "a.jobs".into(),
        ranges: vec![wire::ReplayRange { partition: 0, first, end: first + 4 }],
        operator_type: "nvm".into(),
        version: "2".into(),
        samples: vec![Bytes::from_static(b"{}")],
        sample_schema: "acme.job.v1".into(),
        ..Default::default()
    });
    run(Command::StartReplay(wire::StartReplayCommand { spec, time_ms: TIME_MS, request_id: "request 9".into() }));
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v9.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 9));
    assert_eq!(state.quota("acme"), Some(&quota));
    let version = state.operator_version("acme", "nvm", "2").unwrap();
    assert_eq!((version.stage(), version.slo, &version.load_test), (wire::Stage::Staging, slo, &load_test));
    assert_eq!(
        arqon_spine_core::replay_state::replay_spec(state.replay("acme", "load").unwrap()).samples,
        [&b"{}"[..]]
    );
    assert!(state.topic(SYSTEM_TENANT, arqon_proto::AUDIT_TOPIC).is_some());
}

#[test]
fn format_10_matches_its_fixture() {
    let mut state = state();
    let topic_id = state.topic("acme", "a.jobs").unwrap().id;
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 10 }));
    let rate = Some(wire::Rate { count: 10, period_ms: 1_000 });
    let queue = Some(wire::QueueSettingsChange {
        key_rate: rate,
        concurrency: Some(8),
        fair: Some(true),
        ..Default::default()
    });
    let tenant = "acme".into();
    let name = "a.jobs".into();
    run(Command::AlterTopic(wire::AlterTopicCommand { tenant, name, topic_id, queue, ..Default::default() }));
    let topic = "a.jobs".into();
    let cron = "30 2 * * *".into();
    let zone = "Europe/Berlin".into();
    let schedule = wire::Schedule { topic, cron, zone, payload: "{}".into(), ..Default::default() };
    use wire::schedule_command::Change;
    for (time_ms, change) in
        (TIME_MS..).zip([Change::Set(schedule.clone()), Change::Paused(true), Change::Set(schedule.clone())])
    {
        let tenant = "acme".into();
        let name = "nightly".into();
        let topic = "a.jobs".into();
        run(Command::Schedule(wire::ScheduleCommand { tenant, name, time_ms, topic, change: Some(change) }));
    }
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v10.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 10));
    let settings = wire::QueueSettings { key_rate: rate, concurrency: 8, fair: true, ..Default::default() };
    assert_eq!(state.topic("acme", "a.jobs").unwrap().queue, settings);
    let stored = wire::Schedule { name: "nightly".into(), paused: true, since_ms: TIME_MS, ..schedule };
    assert_eq!(state.schedule("acme", "nightly"), Some(&stored));
}

#[test]
fn format_11_matches_its_fixture() {
    let mut state = state();
    let topic_id = state.topic("acme", "a.jobs").unwrap().id;
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 11 }));
    let archive = wire::ClusterArchive { id: 77, claimed: true, sources: vec!["s3://old/bus".into()], disabled: false };
    run(Command::Archive(wire::ClusterArchive { claimed: false, ..archive.clone() }));
    run(Command::Archive(archive.clone()));
    let tenant = "acme".into();
    let name = "a.jobs".into();
    let local_retention_bytes = Some(1 << 30);
    let alter = wire::AlterTopicCommand { tenant, name, topic_id, local_retention_bytes, ..Default::default() };
    run(Command::AlterTopic(alter));
    let events = wire::TopicConfig {
        name: "c".into(),
        retention_ms: 3_600_000,
        local_retention_ms: 60_000,
        ..Default::default()
    };
    run(topic(events, b"request 11"));
    // No command sets this field: a restore writes it.
    let mut restored: wire::MetadataState = prost::Message::decode(state.encode()).unwrap();
    let placement = &mut restored.topics.last_mut().unwrap().partitions[0];
    (placement.recoveries, placement.restores) = (2, 1);
    let encoded = MetadataState::decode(&prost::Message::encode_to_vec(&restored)).unwrap().encode();
    let bytes = state_fixture("metadata-state-v11.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    assert_eq!((state.encode(), state.format()), (bytes.to_vec().into(), 11));
    assert_eq!(state.archive(), Some(&archive));
    let config = |name| &state.topic("acme", name).unwrap().config;
    assert_eq!((config("a.jobs").local_retention_bytes, config("c").local_retention_ms), (1 << 30, 60_000));
    assert_eq!(state.topics().flat_map(|topic| &topic.partitions).map(|at| at.restores).sum::<u32>(), 1);
}

#[test]
fn format_14_matches_its_fixture() {
    let mut state = state();
    let mut run = |command: Command| state.apply(wire::MetadataCommand { command: Some(command) }).map(drop);
    let promotion = |version: &str| {
        let topic = "a.jobs".into();
        let operator_type = "embed".into();
        let retires = vec!["1".into()];
        Some(wire::Promotion {
            topic,
            operator_type,
            version: version.into(),
            retires,
            time_ms: TIME_MS,
            ..Default::default()
        })
    };
    let set = |version, share, retry_of| {
        let canary = wire::Canary { tenant: "acme".into(), promotion: promotion(version), share, ..Default::default() };
        Command::SetCanary(wire::SetCanaryCommand { canary: Some(canary), retry_of })
    };
    let promote = |version, undo| {
        Command::Promote(wire::PromoteCommand { tenant: "acme".into(), promotion: promotion(version), undo })
    };
    let roll_back = |id| {
        let counts = wire::AttemptCounts { jobs: 3, failures: 1, run_times: vec![0, 2], p90_ms: Some(1) };
        Command::UpdateCanary(wire::UpdateCanaryCommand {
            tenant: "acme".into(),
            id,
            pools: vec![wire::WorkerPool {
                group: "g".into(),
                canary: true,
                labels: vec!["gpu".into()],
                labels_unknown: false,
            }],
            counts: Some(wire::CanaryCounts { old: Some(counts.clone()), canary: Some(counts), outcomes: None }),
            phase: wire::CanaryPhase::RolledBack.into(),
            reason: "it hung".into(),
            hung: true,
            time_ms: TIME_MS,
        })
    };
    // Each command, with a part of its error.
    let steps = [
        (set("2", 1, 0), Some("finish-upgrade")),
        (Command::RaiseFormat(wire::RaiseFormatCommand { format: 14 }), None),
        (set("2", 1, 0), None),
        (set("3", 1, 0), Some("is running")),
        (promote("3", false), Some("is running")),
        (roll_back(1), None),
        (set("2", 1, 0), Some("it hung")),
        (promote("2", false), Some("it hung")),
        (set("2", 1, 1), None),
        (roll_back(1), Some("has ended")),
        (promote("2", false), None),
        (roll_back(2), Some("has ended")),
        (set("2", 1, 0), Some("already promoted")),
        (set("3", 1, 0), None),
        (set("3", 50_000, 0), None),
        (roll_back(3), None),
        (promote("3", true), Some("it hung")),
    ];
    for (command, expected) in steps {
        match (run(command), expected) {
            (Err(error), Some(part)) => assert!(error.message.contains(part), "{error:?}"),
            (result, _) => assert!(result.is_ok() && expected.is_none(), "{result:?}, expected {expected:?}"),
        }
    }
    let encoded = state.encode();
    let bytes = state_fixture("metadata-state-v14.bin", &encoded);
    assert_eq!(bytes, encoded);
    let state = MetadataState::decode(&bytes).unwrap();
    let canaries: Vec<_> = state.canaries().iter().map(|it| (it.phase(), it.share)).collect();
    assert_eq!(canaries, [(wire::CanaryPhase::Completed, 1_000_000), (wire::CanaryPhase::RolledBack, 50_000)]);
}

#[test]
fn format_15_matches_its_fixture() {
    use prost::Message;
    let mut state = state();
    let mut run = |command: Command| state.apply(wire::MetadataCommand { command: Some(command) }).map(drop);
    let nodes = [(1, "a"), (2, "a"), (5, "b"), (6, "c")].map(|(node, zone)| {
        let setting = |key: &str, is_set, fingerprint| wire::SharedSetting { key: key.into(), is_set, fingerprint };
        let shared = vec![
            setting("auth.require_approval", node == 2, Bytes::new()),
            setting("auth.keys", true, Bytes::from_static(b"1234")),
        ];
        wire::NodeSettings { node, zone: zone.into(), shared, ..Default::default() }
    });
    let record = Command::RecordSettings(wire::RecordSettingsCommand { nodes: nodes.into() });
    assert!(run(record.clone()).unwrap_err().message.contains("finish-upgrade"));
    let add = |node| Command::AddNode(wire::AddNodeCommand { info: Some(info(node)) });
    let ordered = wire::TopicConfig {
        name: "c".into(),
        partitions: 4,
        retention_ms: 60_000,
        keep_key_order: true,
        ..Default::default()
    };
    let alter = wire::AlterTopicCommand {
        tenant: "acme".into(),
        name: "b".into(),
        topic_id: self::state().topic("acme", "b").unwrap().id,
        strict_retention: Some(true),
        keep_key_order: Some(true),
        ..Default::default()
    };
    let compressed = wire::TopicConfig { compression: 2, keep_key_order: false, ..ordered.clone() };
    assert!(run(topic(compressed, b"")).unwrap_err().message.contains("finish-upgrade"));
    let raise = Command::RaiseFormat(wire::RaiseFormatCommand { format: 15 });
    for command in [raise, add(5), add(6), record, topic(ordered, b""), Command::AlterTopic(alter)] {
        run(command).unwrap();
    }
    // Only a restore sets the hold.
    let restore_hold = Some(wire::RestoreHold { backup_time_ms: TIME_MS, next_topic: 7 });
    let encoded = wire::MetadataState { restore_hold, ..Message::decode(state.encode()).unwrap() }.encode_to_vec();
    let bytes = state_fixture("metadata-state-v15.bin", &encoded);
    assert_eq!(bytes, encoded);
    let mut read = MetadataState::decode(&bytes).unwrap();
    assert_eq!(read.encode(), encoded);
    assert!(read.requires_approval() && read.topic("acme", "b").unwrap().config.keep_key_order);
    let release = Command::ReleaseRetention(wire::ReleaseRetentionRequest {});
    read.apply(wire::MetadataCommand { command: Some(release) }).unwrap();
    assert_eq!(read.encode(), state.encode());
}

#[test]
fn format_16_matches_its_fixture() {
    use prost::Message;
    let mut state = state();
    let nodes = vec![wire::NodeSettings { node: 1, kafka_address: "node-1:9092".into(), ..Default::default() }];
    let events = wire::TopicConfig {
        name: "db.jobs".into(),
        class: "events".into(),
        partitioner: wire::Partitioner::Murmur2.into(),
        retention_ms: 60_000,
        ..Default::default()
    };
    let raise = Command::RaiseFormat(wire::RaiseFormatCommand { format: 16 });
    for command in [raise, Command::RecordSettings(wire::RecordSettingsCommand { nodes }), topic(events, b"")] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    // Only a restore sets these.
    let mut restored = wire::MetadataState::decode(state.encode()).unwrap();
    for placement in restored.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        (placement.recoveries, placement.restores, placement.restored_end) = (1, 1, Some(17));
    }
    let encoded = restored.encode_to_vec();
    let bytes = state_fixture("metadata-state-v16.bin", &encoded);
    assert_eq!(bytes, encoded);
    let read = MetadataState::decode(&bytes).unwrap();
    assert_eq!(read.encode(), encoded);
    assert_eq!(read.node_settings(1).unwrap().kafka_address, "node-1:9092");
    let events = read.topic("acme", "db.jobs").unwrap();
    assert_eq!((events.config.class.as_str(), events.config.partitioner()), ("events", wire::Partitioner::Murmur2));
    assert_eq!(events.partitions[0].restored_end, Some(17));
}

#[test]
fn format_17_matches_its_fixture() {
    let mut state = state();
    let compaction = Some(wire::Compaction { delay_ms: 3_000, tombstone_ms: 2_000, lag_ms: 1_000 });
    let table = wire::TopicConfig { name: "table".into(), compaction, ..Default::default() };
    for command in [Command::RaiseFormat(wire::RaiseFormatCommand { format: 17 }), topic(table, b"")] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    let bytes = state_fixture("metadata-state-v17.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap().topic("acme", "table").unwrap().config.compaction, compaction);
}

#[test]
fn format_18_matches_its_fixture() {
    let mut state = state();
    let raise = Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 });
    state.apply(wire::MetadataCommand { command: Some(raise) }).unwrap();
    let bytes = state_fixture("metadata-state-v18.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap().format(), 18);
}

/// The second revocation comes after the first one's `until`.
#[test]
fn format_19_matches_its_fixture() {
    let mut state = state();
    let replicas =
        Vec::from_iter(all_replicas(&state.topic("acme", "a.jobs").unwrap().partitions[1]).map(|at| at.replica));
    let kept = Some(wire::UnsafeGroup { group: 7, kept_offset: 5, replica: replicas[0], ..Default::default() });
    let lost_voters = replicas[1..].to_vec();
    let recover = wire::RecoverPartitionCommand { kept, replicas, lost_voters, is_complete: false, time_ms: TIME_MS };
    let revoke = |id: &str, time_ms: u64| {
        let until = time_ms / 1_000 + 1;
        let tenant = "acme".to_owned();
        let revocation =
            wire::Revocation { tenant, id: id.into(), until, time_ms, open_ended: true, ..Default::default() };
        Command::RevokeTokens(wire::RevokeTokensCommand { revocation: Some(revocation) })
    };
    let raise = Command::RaiseFormat(wire::RaiseFormatCommand { format: 19 });
    for command in [raise, Command::RecoverPartition(recover), revoke("a", TIME_MS), revoke("b", 2 * TIME_MS)] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    let bytes = state_fixture("metadata-state-v19.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    let state = MetadataState::decode(&bytes).unwrap();
    let recovered = &state.topic("acme", "a.jobs").unwrap().partitions[1];
    assert_eq!((recovered.replicas.len(), recovered.survivor.is_some(), state.revocations().len()), (1, true, 2));
}

#[test]
fn format_20_matches_its_fixture() {
    let mut state = state();
    let topic_id = state.topic("acme", "a.jobs").unwrap().id;
    let mut run = |command: Command| {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    };
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 20 }));
    let compaction = Some(wire::Compaction { delay_ms: 3_000, tombstone_ms: 2_000, lag_ms: 1_000 });
    run(topic(wire::TopicConfig { name: "table".into(), compaction, ..Default::default() }, b""));
    let rig = wire::TopicConfig { name: "rig.jobs".into(), exclusive: true, retention_ms: 1, ..Default::default() };
    run(topic(rig, b""));

    let settings = Some(r#"{"concurrency":3}"#.to_owned());
    let task = wire::QueueTask { app: Some("search".into()), settings, cron: Some("@daily".into()), is_reserved: None };
    run(Command::AlterTopic(wire::AlterTopicCommand {
        tenant: "acme".into(),
        name: "a.jobs".into(),
        topic_id,
        queue: Some(wire::QueueSettingsChange { job_ids: Some(15_000_000), ..Default::default() }),
        task: Some(task.clone()),
        ..Default::default()
    }));

    for (name, pattern, mode) in [
        ("first", "*", wire::BindingMode::Add),
        ("second", "*", wire::BindingMode::Add),
        ("third", "a.*", wire::BindingMode::Add),
        ("exempt", "b", wire::BindingMode::Override),
    ] {
        let policy = wire::PolicyState {
            tenant: "acme".into(),
            name: name.into(),
            module: Bytes::from_static(b"a packed module"),
            hash: Bytes::from(vec![6; 32]),
            entrypoint: "acme/limits/deny".into(),
            ..Default::default()
        };
        run(Command::AddPolicy(wire::AddPolicyCommand { policy: Some(policy) }));
        let binding = wire::PolicyBinding {
            tenant: "acme".into(),
            pattern: pattern.into(),
            policy: name.into(),
            mode: mode.into(),
            ..Default::default()
        };
        run(Command::BindPolicy(wire::BindPolicyCommand { binding: Some(binding), append: true }));
    }

    for (edge, request_id) in [("old", "request of 16 b1"), ("renamed", "request of 16 b2")] {
        let edge = wire::EdgeSpec { name: edge.into(), from: "b".into(), to: "a.jobs".into(), ..Default::default() };
        run(Command::ApplyCircuit(wire::ApplyCircuitCommand {
            tenant: "acme".into(),
            name: "music".into(),
            edges: vec![edge],
            time_ms: TIME_MS,
            request_id: request_id.into(),
            ..Default::default()
        }));
    }

    let bytes = state_fixture("metadata-state-v20.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
    let topic = |name| state.topic("acme", name).unwrap();
    assert_eq!((&topic("a.jobs").task, topic("a.jobs").queue.job_ids), (&Some(task), 15_000_000));
    assert!(topic("table").places_keys && topic("rig.jobs").queue.require_silence);
    let enforcing = |topic| state.policies_for("acme", topic).unwrap().enforcing;
    let names = |topic| Vec::from_iter(enforcing(topic).iter().map(|policy| policy.name.clone()));
    assert_eq!(names("a.jobs"), ["first", "second", "third"]);
    assert_eq!(names("b"), ["exempt"]);
    let edge = &state.circuit("acme", "music").unwrap().edges[0];
    assert_eq!((&*edge.name, edge.edge_id), ("renamed", 1));
}

#[test]
fn the_schemas_and_rig_stops_of_format_18_match_their_fixture() {
    let mut state = state();
    let rig = wire::TopicConfig { name: "lamp.jobs".into(), exclusive: true, retention_ms: 1, ..Default::default() };
    let raise = |format| Command::RaiseFormat(wire::RaiseFormatCommand { format });
    for command in [raise(17), topic(rig, b""), raise(18)] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    let add = vec![wire::Schema { name: "lamp.job.v1".into(), definition: "{}".into() }];
    let alter = wire::AlterTopicCommand {
        tenant: "acme".into(),
        name: "lamp.jobs".into(),
        topic_id: state.topic("acme", "lamp.jobs").unwrap().id,
        queue: Some(wire::QueueSettingsChange { require_idempotence: Some(true), ..Default::default() }),
        schemas: Some(wire::SchemasChange { add, ..Default::default() }),
        ..Default::default()
    };
    let stop = wire::OperatorStop { tenant: "acme".into(), operator_type: "lamp".into(), id: 2, ..Default::default() };
    let replaced = wire::OperatorStop { id: 1, now: true, queues: vec!["lamp.jobs".into()], ..stop.clone() };
    for command in [Command::AlterTopic(alter), Command::StopOperator(replaced), Command::StopOperator(stop)] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    let bytes = state_fixture("metadata-state-v18-schemas.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
    assert!(state.operator_stops().map(|stop| stop.holds("lamp.jobs")).eq([true]));
}

#[test]
fn the_queue_placement_of_format_18_matches_its_fixture() {
    let create = |name: &str, partitions| {
        topic(wire::TopicConfig { name: name.into(), partitions, retention_ms: 1, ..Default::default() }, b"")
    };
    let mut state = MetadataState::default();
    for command in [
        Command::FormCluster(wire::FormClusterCommand { nodes: (1..=5).map(info).collect() }),
        Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 }),
        create("a.jobs", 2),
        create("b.results", 1),
        create("b.jobs", 1),
        create("c.jobs", 4),
        create("events", 2),
        Command::DrainNode(wire::DrainNodeCommand { node: 2, cancel: false }),
    ] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    assert_eq!(state_fixture("metadata-state-v18-queues.bin", &state.encode()), state.encode());
}

fn app_change(change: wire::AppChange, version: &str, replaces: &str) -> wire::ChangeAppCommand {
    let queues = vec![wire::Promotion {
        topic: "a.jobs".into(),
        operator_type: "a".into(),
        version: version.into(),
        app: "search".into(),
        groups: vec!["g".into()],
        ..Default::default()
    }];
    wire::ChangeAppCommand {
        tenant: "acme".into(),
        app: "search".into(),
        change: change.into(),
        version: Some(wire::AppVersion {
            version: version.into(),
            replaces: replaces.into(),
            queues,
            ..Default::default()
        }),
        drain_ms: 9,
        drain_grace_ms: 3,
        time_ms: 5,
        ..Default::default()
    }
}

/// Version 1 is draining, and version 2 is live.
fn state_with_app() -> MetadataState {
    let mut state = MetadataState::default();
    for command in [
        Command::FormCluster(wire::FormClusterCommand { nodes: vec![info(1)] }),
        Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 }),
        topic(wire::TopicConfig { name: "a.jobs".into(), retention_ms: 1, ..Default::default() }, b""),
        Command::ChangeApp(app_change(wire::AppChange::Promote, "1", "")),
        Command::ChangeApp(app_change(wire::AppChange::Promote, "2", "1")),
    ] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    state
}

#[test]
fn the_apps_of_format_18_match_their_fixture() {
    let state = state_with_app();
    let bytes = state_fixture("metadata-state-v18-apps.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
}

#[test]
fn the_kafka_settings_of_format_18_match_their_fixture() {
    let mut state = MetadataState::default();
    let mut run = |command| state.apply(wire::MetadataCommand { command: Some(command) });
    let kafka_settings = vec!["flush.ms=1".to_owned()];
    let create =
        topic(wire::TopicConfig { name: "a".into(), retention_ms: 1, kafka_settings, ..Default::default() }, b"");
    let reserve =
        Command::ReserveTopics(wire::ReservedTopics { tenant: "acme".into(), names: vec!["a".into(), "b".into()] });
    run(Command::FormCluster(wire::FormClusterCommand { nodes: vec![info(1)] })).unwrap();
    assert!(run(create.clone()).is_err() && run(reserve.clone()).is_err());
    run(Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })).unwrap();
    run(reserve).unwrap();
    run(create).unwrap();
    assert_eq!(state.reserved_topics("acme"), ["b"]);
    let bytes = state_fixture("metadata-state-v18-kafka.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
}

fn scored_canary(version: &str) -> Command {
    let start = app_change(wire::AppChange::Canary, version, "2");
    let canary = wire::Canary {
        tenant: "acme".into(),
        promotion: start.version.as_ref().map(|version| version.queues[0].clone()),
        share: 50_000,
        limits: Some(wire::CanaryLimits { score_loss: Some(10_000), ..Default::default() }),
        score: Some(wire::CanaryScore {
            expression: "result.loss".into(),
            lower_is_better: true,
            topic: "a.jobs".into(),
            readable: vec!["a.results".into()],
        }),
        baseline: "2".into(),
        ..Default::default()
    };
    Command::ChangeApp(wire::ChangeAppCommand { canaries: vec![canary], ..start })
}

/// Version 1 has drained, the canary of version 3 was rolled back by its score, and that of version 4 is running.
#[test]
fn the_canaries_of_format_18_match_their_fixture() {
    let mut state = state_with_app();
    state.apply(wire::MetadataCommand { command: Some(scored_canary("3")) }).unwrap();
    let side = |score_sum: u64| {
        Some(wire::OutcomeCounts { succeeded: 9, failed: 2, open: 1, unknown: 3, handovers: 7, scored: 8, score_sum })
    };
    let cursors = vec![wire::CanaryCursor { next_offset: Some(34), old_open: vec![30], canary_open: vec![31] }];
    let outcomes = Some(wire::CanaryOutcomes { old: side(1_000_000), canary: side(6_000_000), cursors, skipped: 4 });
    let rollback = wire::UpdateCanaryCommand {
        tenant: "acme".into(),
        id: state.canaries()[0].id,
        counts: Some(wire::CanaryCounts { outcomes, ..Default::default() }),
        phase: wire::CanaryPhase::RolledBack.into(),
        reason: "its score is worse".into(),
        time_ms: 6,
        ..Default::default()
    };
    let drained = wire::EndDrainCommand {
        tenant: "acme".into(),
        app: "search".into(),
        version: "1".into(),
        since_ms: 5,
        reason: "its pipelines have ended".into(),
        time_ms: 7,
    };
    for command in [Command::UpdateCanary(rollback), Command::EndDrain(drained), scored_canary("4")] {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }
    let bytes = state_fixture("metadata-state-v18-canaries.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
    let phases = Vec::from_iter(state.apps()[0].versions.iter().map(|version| version.phase().name()));
    assert_eq!(phases, ["retired", "live", "retired", "canary"]);
}
