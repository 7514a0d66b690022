use arqon_proto::wire::{ReplayChange, metadata_command::Command};
use arqon_test_support::state_fixture;

use super::*;

const NOW_MS: u64 = 1_700_000_000_000;

fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
    state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
}

fn create(state: &mut MetadataState, name: &str) {
    let config = wire::TopicConfig {
        tenant: "acme".into(),
        name: name.into(),
        retention_ms: 1,
        exclusive: name == "rig.jobs",
        compaction: (name == "table").then(Default::default),
        ..Default::default()
    };
    run(state, Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), request_id: Bytes::new() }))
        .unwrap();
}

fn delete(state: &mut MetadataState, name: &str) {
    let command = wire::DeleteTopicCommand { tenant: "acme".into(), name: name.into(), topic_id: 0, group: 0 };
    run(state, Command::DeleteTopic(command)).unwrap();
}

fn parent(name: &str, source: &str) -> ReplaySpec {
    ReplaySpec {
        tenant: "acme".into(),
        name: name.into(),
        source: source.into(),
        operator_type: "a".into(),
        version: "2".into(),
        pipeline: "{}".into(),
        ..Default::default()
    }
}

fn child(name: &str) -> ReplaySpec {
    ReplaySpec { pipeline: String::new(), parent: "p".into(), driver: 7, ..parent(name, "a.jobs") }
}

fn start(state: &mut MetadataState, new: ReplaySpec) -> Result<(), Error> {
    let request_id = Bytes::from(new.name.clone());
    run(state, Command::StartReplay(wire::StartReplayCommand { spec: Some(new), time_ms: NOW_MS, request_id }))
}

/// Returns whether the driver has the lease.
fn drive(state: &mut MetadataState, id: u64, time_ms: u64, done: bool) -> bool {
    let driver = Some(ReplayDriver { id, time_ms, jobs: 3, waits_for: "a@2".into(), done });
    let command = wire::DriveReplayCommand { tenant: "acme".into(), name: "p".into(), number: 1, driver };
    run(state, Command::DriveReplay(command)).unwrap();
    has_driver(state.replay("acme", "p").unwrap(), id)
}

fn change(state: &mut MetadataState, name: &str, change: ReplayChange) -> Result<(), Error> {
    let command = wire::ChangeReplayCommand {
        tenant: "acme".into(),
        name: name.into(),
        number: state.replay("acme", name)?.number,
        change: change.into(),
        time_ms: NOW_MS,
    };
    run(state, Command::ChangeReplay(command))
}

fn phases(state: &MetadataState) -> Vec<ReplayPhase> {
    state.replays_of("acme").map(|replay| replay.phase()).collect()
}

fn formed(format: u32) -> MetadataState {
    let mut state = MetadataState::default();
    let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
    run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
    ["a.jobs", "rig.jobs", "table"].into_iter().for_each(|name| create(&mut state, name));
    state
}

/// The replay `p` of a compacted topic, with the driver 7 and one child.
fn driven() -> MetadataState {
    let mut state = formed(18);
    start(&mut state, parent("p", "table")).unwrap();
    assert!(drive(&mut state, 7, NOW_MS, false));
    start(&mut state, child("c")).unwrap();
    state
}

#[test]
fn the_pipeline_replays_of_format_18_match_their_fixture() {
    let mut state = driven();
    start(&mut state, parent("q", "rig.jobs")).unwrap();
    let bytes = state_fixture("metadata-state-v18-pipeline-replays.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
    for name in ["table.replays", "table.replays.1", "rig.replays", "rig.replays.3", "a.replays.results"] {
        assert!(state.topic("acme", name).unwrap().config.compaction.is_none(), "{name}");
    }
}

#[test]
fn another_driver_takes_over_only_an_expired_lease_and_gets_no_children() {
    let mut state = driven();
    assert!(drive(&mut state, 7, NOW_MS + 1, false));
    assert!(!drive(&mut state, 8, NOW_MS + ReplayDriver::LEASE_MS, true));
    assert_eq!(phases(&state), [ReplayPhase::Running; 2]);
    assert!(drive(&mut state, 8, NOW_MS + ReplayDriver::LEASE_MS + 1, false));
    assert!(!drive(&mut state, 7, NOW_MS + 2, true), "a late request of the old driver");
    assert_eq!(start(&mut state, child("d")).unwrap_err().field, "driver");
    assert_eq!(phases(&state), [ReplayPhase::Running]);
    // A wrong clock does not extend a lease.
    assert!(drive(&mut state, 8, u64::MAX, false) && drive(&mut state, 9, NOW_MS, true));
    assert!(!drive(&mut state, 10, 2 * NOW_MS, false));
    assert_eq!(phases(&state), [ReplayPhase::Done]);
}

#[test]
fn children_follow_their_parent() {
    let mut state = driven();
    change(&mut state, "c", ReplayChange::Cancel).unwrap_err();
    change(&mut state, "p", ReplayChange::Pause).unwrap();
    start(&mut state, child("d")).unwrap();
    assert_eq!(phases(&state), [ReplayPhase::Paused; 3]);
    let [one, next] = ["c", "d"].map(|name| spec(state.replay("acme", name).unwrap()).ranges[0]);
    assert!(one.end <= next.first);
    change(&mut state, "p", ReplayChange::Resume).unwrap();
    assert_eq!(phases(&state), [ReplayPhase::Running; 3]);
    change(&mut state, "p", ReplayChange::Cancel).unwrap();
    assert_eq!(start(&mut state, child("e")).unwrap_err().field, "parent");
    assert_eq!(phases(&state), [ReplayPhase::Cancelled]);
    change(&mut state, "p", ReplayChange::Delete).unwrap();
    assert!(state.topic("acme", "table.replays.1").is_none());
}

#[test]
fn deleting_the_source_deletes_its_journals_but_no_topic_of_the_user() {
    let mut state = driven();
    create(&mut state, "table.replays.3");
    start(&mut state, parent("q", "table")).unwrap();
    assert_eq!(spec(state.replay("acme", "q").unwrap()).results, "table.replays.4");
    delete(&mut state, "table.replays.4");
    create(&mut state, "table.replays.4");
    delete(&mut state, "table");
    assert!(phases(&state).is_empty());
    assert_eq!([1, 3, 4].map(|at| state.topic("acme", &format!("table.replays.{at}")).is_some()), [false, true, true]);
}

#[test]
fn pipelines_and_samples_may_have_effects_from_format_20() {
    let with_effects = |new: ReplaySpec| ReplaySpec { effects: true, ..new };
    let samples =
        |name, source| ReplaySpec { pipeline: String::new(), samples: vec![Bytes::new()], ..parent(name, source) };
    for new in [parent("p", "a.jobs"), samples("s", "a.jobs")] {
        let refusal = start(&mut formed(19), with_effects(new)).unwrap_err();
        assert_eq!(refusal.kind, arqon_spine_core::error::ErrorKind::UpgradeUnfinished);
    }
    for effects in [false, true] {
        let mut state = formed(20);
        start(&mut state, ReplaySpec { effects, ..parent("p", "a.jobs") }).unwrap();
        assert!(drive(&mut state, 7, NOW_MS, false));
        assert_eq!(start(&mut state, with_effects(child("c"))).is_ok(), effects);
    }
    let mut state = formed(20);
    start(&mut state, with_effects(samples("s", "a.jobs"))).unwrap();
    assert_eq!(start(&mut state, with_effects(samples("r", "rig.jobs"))).unwrap_err().field, "samples");
}

#[test]
fn invalid_pipeline_replays_change_nothing() {
    let mut state = driven();
    for (field, new) in [
        ("samples", ReplaySpec { samples: vec![Bytes::new()], ..child("x") }),
        ("source", ReplaySpec { source: "rig.jobs".into(), ..child("x") }),
        ("source", ReplaySpec { source: "table".into(), ..child("x") }),
        ("driver", ReplaySpec { parent: "c".into(), ..child("x") }),
        ("pipeline", ReplaySpec { pipeline: "{}".into(), ..child("x") }),
        ("pipeline", ReplaySpec { pipeline: " ".repeat(limits::REPLAY_PLAN_SIZE_MAX + 1), ..parent("x", "a.jobs") }),
    ] {
        assert_eq!(start(&mut state, new).unwrap_err().field, field);
    }
    assert_eq!(state, driven());
    let refusal = start(&mut formed(17), parent("p", "a.jobs")).unwrap_err();
    assert_eq!(refusal.kind, arqon_spine_core::error::ErrorKind::UpgradeUnfinished);
}
