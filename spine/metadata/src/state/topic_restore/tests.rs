use arqon_test_support::state_fixture;
use bytes::Bytes;
use wire::metadata_command::Command;

use super::*;
use crate::ExpectedTopic;

const QUEUE: [&str; 3] = ["a.jobs", "a.results", "a.jobs.dead"];

fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
    let before = state.clone();
    let outcome = state.apply(wire::MetadataCommand { command: Some(command) });
    assert!(outcome.is_ok() || *state == before, "a refused command has changed the state");
    outcome.map(drop)
}

fn create(state: &mut MetadataState, name: &str) -> Result<(), Error> {
    let config = wire::TopicConfig {
        tenant: "acme".into(),
        name: name.into(),
        partitions: 2,
        retention_ms: 1,
        ..Default::default()
    };
    run(state, Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), request_id: "a request".into() }))
}

fn topic(state: &MetadataState, name: &str) -> Arc<Topic> {
    state.topic("acme", name).unwrap().clone()
}

fn deletion(state: &MetadataState, name: &str) -> Command {
    let topic = topic(state, name);
    let group = topic.partitions[0].group;
    Command::DeleteTopic(wire::DeleteTopicCommand {
        tenant: "acme".into(),
        name: name.into(),
        topic_id: topic.id,
        group,
    })
}

fn delete(state: &mut MetadataState, names: &[&str]) {
    for name in names {
        let command = deletion(state, name);
        run(state, command).unwrap();
    }
}

fn schedule(state: &mut MetadataState, queue: &str) {
    let change = Some(schedule_command::Change::Set(wire::Schedule { topic: queue.into(), ..Default::default() }));
    let command = wire::ScheduleCommand { tenant: "acme".into(), name: "daily".into(), change, ..Default::default() };
    run(state, Command::Schedule(command)).unwrap();
}

fn archive(claimed: bool, disabled: bool) -> Command {
    Command::Archive(wire::ClusterArchive { id: 7, claimed, disabled, ..Default::default() })
}

/// Five nodes with an archive, a queue that has a schedule, and the events topic `b`.
fn cluster() -> MetadataState {
    let mut state = MetadataState::default();
    let nodes = (1..=5).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
    run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })).unwrap();
    run(&mut state, archive(false, false)).unwrap();
    run(&mut state, archive(true, false)).unwrap();
    create(&mut state, "a.jobs").unwrap();
    create(&mut state, "b").unwrap();
    schedule(&mut state, "a.jobs");
    state
}

fn backup(state: &MetadataState, names: &[&str]) -> TopicRestore {
    let topics = names.iter().map(|name| topic(state, name).to_wire()).collect();
    TopicRestore { tenant: "acme".into(), topic: names[0].into(), backup_number: 3, topics, ..Default::default() }
}

fn change(state: &mut MetadataState, id: u8, change: Change) -> Result<(), Error> {
    let command =
        wire::TopicRestoreCommand { request_id: Bytes::from(vec![id; 16]), change: Some(change), edges: Vec::new() };
    run(state, Command::TopicRestore(command))
}

fn start(state: &mut MetadataState, id: u8, backup: &TopicRestore) -> Result<(), Error> {
    change(state, id, Change::Start(backup.clone()))
}

/// Reports all partitions of the latest restore as copied.
fn copy(state: &mut MetadataState, id: u8, end: u64) {
    let restore = state.topic_restores().last().unwrap().clone();
    for group in (restore.first_group..).take(partition_count(&restore)) {
        let checkpoint = Some(wire::ArchiveObject { name: format!("{group}"), size: 9, crc: 1 });
        change(state, id, Change::Copied(wire::RestoredPartition { group, checkpoint, end })).unwrap();
    }
}

fn restore(state: &mut MetadataState, id: u8, backup: &TopicRestore) {
    start(state, id, backup).unwrap();
    copy(state, id, 5);
    change(state, id, Change::Finish(true)).unwrap();
}

#[test]
fn a_queue_returns_with_its_promotions_and_to_its_app() {
    let promotion = |topic: &str, operator_type: &str, app: &str, version: &str| wire::Promotion {
        topic: topic.into(),
        operator_type: operator_type.into(),
        app: app.into(),
        version: version.into(),
        ..Default::default()
    };
    for queues in [&["a.jobs"][..], &["a.jobs", "c.jobs"]] {
        let mut state = cluster();
        let format = Feature::RestoredPromotions.format();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
        create(&mut state, "c.jobs").unwrap();
        for (version, replaces) in [("1", ""), ("2", "1")] {
            let alone = Some(promotion("a.jobs", "script", "", version));
            let promote = wire::PromoteCommand { tenant: "acme".into(), promotion: alone, undo: false };
            run(&mut state, Command::Promote(promote)).unwrap();
            let release = wire::ChangeAppCommand {
                tenant: "acme".into(),
                app: "search".into(),
                change: wire::AppChange::Promote.into(),
                version: Some(wire::AppVersion {
                    version: version.into(),
                    replaces: replaces.into(),
                    queues: queues.iter().map(|queue| promotion(queue, "task", "search", version)).collect(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            run(&mut state, Command::ChangeApp(release)).unwrap();
        }
        let old = state.clone();
        let mut backup = backup(&state, &QUEUE);
        delete(&mut state, &QUEUE);
        state.plan_promotions(&old, &mut backup);
        restore(&mut state, 1, &backup);
        assert_eq!(Vec::from_iter(state.promotions()), Vec::from_iter(old.promotions()));
        assert_eq!(state.apps(), old.apps());
    }
}

#[test]
fn a_queue_returns_with_its_id_in_new_groups_although_commands_are_repeated() {
    let mut state = cluster();
    let old = state.clone();
    let backup = backup(&state, &QUEUE);
    delete(&mut state, &QUEUE);
    start(&mut state, 1, &backup).unwrap();
    assert!(change(&mut state, 1, Change::Finish(true)).is_err());
    copy(&mut state, 1, 17);
    restore(&mut state, 1, &backup);
    restore(&mut state, 1, &backup);
    assert!(change(&mut state, 1, Change::Fail("cancelled".into())).is_err());
    assert_eq!(run(&mut state, deletion(&old, "a.jobs")).unwrap_err().kind, ErrorKind::NotFound);

    let jobs = topic(&state, "a.jobs");
    assert!(jobs.schedules[0].paused);
    for name in QUEUE {
        let new = topic(&state, name);
        assert!(new.uuid() == topic(&old, name).uuid() && state.is_held_by_restore(&new));
        for (at, of_jobs) in new.partitions.iter().zip(&jobs.partitions) {
            assert!(at.group >= old.next_group && at.replicas.iter().all(|it| it.replica >= old.next_replica));
            assert!(at.replicas.iter().map(|it| it.node).eq(of_jobs.replicas.iter().map(|it| it.node)));
            assert_eq!((at.recoveries, at.restores, at.restored_end), (1, 1, Some(17)));
            assert_eq!(at.seed.as_ref().unwrap().voters, at.replicas);
        }
    }
    state.release_topic_hold(&jobs);
    assert!(state.topics().all(|topic| !topic.restore_hold));
}

#[test]
fn no_count_of_recoveries_is_used_twice_and_old_records_are_evicted() {
    let mut state = cluster();
    let backup = backup(&state, &["b"]);
    let topic_id = topic(&state, "b").uuid();
    let check = |state: &MetadataState, recoveries: u8| {
        let expected = ExpectedTopic { topic_id: &topic_id, partition: 0, recoveries: recoveries.into() };
        state.check_expected("acme", "b", expected).map_err(|cause| cause.kind)
    };
    for count in (1..40).step_by(2) {
        delete(&mut state, &["b"]);
        start(&mut state, count, &backup).unwrap();
        assert_eq!(check(&state, count), Err(ErrorKind::Overloaded), "another node may have seen it finish");
        assert_eq!(check(&state, count - 1), Err(ErrorKind::TopicRecreated));
        copy(&mut state, count, 5);
        change(&mut state, count, Change::Fail("cancelled".into())).unwrap();
        assert!(change(&mut state, count, Change::Finish(true)).is_err());
        restore(&mut state, count + 1, &backup);
        assert_eq!([check(&state, count), check(&state, count + 1)], [Err(ErrorKind::TopicRecreated), Ok(())]);
    }
    assert_eq!(state.topic_restores().len(), limits::TOPIC_RESTORE_COUNT_MAX + 1);
}

#[test]
fn conflicts_are_refused_at_the_start_and_at_the_finish() {
    let refused = |outcome: Result<(), Error>, reason: &str| {
        let message = outcome.unwrap_err().message;
        assert!(message.contains(reason), "{message}");
    };
    let mut state = cluster();
    let backup = backup(&state, &QUEUE);
    refused(start(&mut state, 1, &backup), "never overwrites");
    delete(&mut state, &QUEUE[..1]);
    refused(start(&mut state, 1, &backup), "a.results");
    delete(&mut state, &QUEUE[1..]);
    refused(start(&mut state, 1, &TopicRestore { tenant: "other".into(), ..backup.clone() }), "never had");
    for topic_id in [state.next_topic, topic(&state, "b").id] {
        let mut foreign = backup.clone();
        foreign.topics[2].topic_id = topic_id;
        refused(start(&mut state, 1, &foreign), "never had");
    }

    start(&mut state, 1, &backup).unwrap();
    refused(start(&mut state, 2, &backup), "is being restored");
    refused(create(&mut state, "a.results"), "is being restored");
    refused(run(&mut state, archive(true, true)), "is being restored");
    copy(&mut state, 1, 5);
    create(&mut state, "c.jobs").unwrap();
    schedule(&mut state, "c.jobs");
    refused(change(&mut state, 1, Change::Finish(true)), "arqon schedule delete daily");
    delete(&mut state, &["c.jobs"]);
    let quota = Some(wire::Quota { tenant: "acme".into(), partitions: Some(11), ..Default::default() });
    run(&mut state, Command::SetQuota(wire::SetQuotaRequest { quota, ..Default::default() })).unwrap();
    refused(change(&mut state, 1, Change::Finish(true)), "would add 6");
    change(&mut state, 1, Change::Fail("over the quota".into())).unwrap();
    refused(start(&mut state, 2, &backup), "would add 6");
}

#[test]
fn new_edges_of_a_restored_topic_are_paused() {
    let mut state = cluster();
    let backup = backup(&state, &["b"]);
    delete(&mut state, &["b"]);
    restore(&mut state, 1, &backup);
    create(&mut state, "c").unwrap();
    let edges = [("in", "c", "b"), ("out", "b", "a.jobs"), ("past", "c", "a.jobs")].map(|(name, from, to)| {
        wire::EdgeSpec { name: name.into(), from: from.into(), to: to.into(), ..Default::default() }
    });
    let command = wire::ApplyCircuitCommand {
        tenant: "acme".into(),
        name: "x".into(),
        edges: edges.into(),
        ..Default::default()
    };
    run(&mut state, Command::ApplyCircuit(command)).unwrap();
    assert!(state.circuit("acme", "x").unwrap().edges.iter().map(|edge| edge.paused).eq([true, true, false]));
}

/// Each edge is a name, a source and a target.
fn apply(state: &mut MetadataState, name: &str, edges: &[[&str; 3]]) {
    let edges = edges.iter().map(|edge| edge.map(str::to_owned));
    let edges = edges.map(|[name, from, to]| wire::EdgeSpec { name, from, to, ..Default::default() }).collect();
    let command = wire::ApplyCircuitCommand { tenant: "acme".into(), name: name.into(), edges, ..Default::default() };
    run(state, Command::ApplyCircuit(command)).unwrap();
}

#[test]
fn edges_that_cannot_return_are_named_and_the_others_join_the_live_circuit() {
    let mut deleted = cluster();
    ["c", "d"].iter().for_each(|name| create(&mut deleted, name).unwrap());
    apply(&mut deleted, "x", &[["in", "c", "b"], ["renamed", "b", "d"]]);
    apply(&mut deleted, "x", &[["in", "c", "b"], ["out", "b", "d"]]);
    let backup = backup(&deleted, &["b"]);
    let command = wire::DeleteCircuitCommand { tenant: "acme".into(), name: "x".into(), circuit_id: 1 };
    run(&mut deleted, Command::DeleteCircuit(command)).unwrap();
    delete(&mut deleted, &["b"]);
    let check = |prepare: fn(&mut MetadataState), report: &str, paused: &[bool]| {
        let mut state = deleted.clone();
        prepare(&mut state);
        let mut state = state.with_restored(&backup, &[5, 5]).unwrap();
        let positions = [1, 2, 3].map(|edge_id| wire::EdgePosition { edge_id, ..Default::default() });
        let reports = state.restore_edges(&backup, &positions);
        assert!(reports.len() == 2 && reports[1].contains(report), "{reports:?}");
        let edges = state.circuit("acme", "x").into_iter().flat_map(|circuit| &circuit.edges);
        assert_eq!(edges.map(|edge| edge.paused).collect::<Vec<_>>(), paused, "{reports:?}");
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
    };
    check(|state| apply(state, "x", &[["other", "c", "d"]]), "returns paused", &[false, true, true]);
    check(|state| apply(state, "x", &[["out", "c", "d"]]), "same name", &[false, true]);
    check(|state| apply(state, "y", &[["back", "d", "c"]]), "cycle", &[true]);
    check(|state| delete(state, &["d"]), "arqon topic undelete d", &[true]);
    let recreate = |state: &mut MetadataState| {
        delete(state, &["d"]);
        create(state, "d").unwrap();
    };
    check(recreate, "re-created", &[true]);
    let limit = |state: &mut MetadataState| {
        let quota = Some(wire::Quota { tenant: "acme".into(), circuits: Some(0), ..Default::default() });
        run(state, Command::SetQuota(wire::SetQuotaRequest { quota, ..Default::default() })).unwrap();
    };
    check(limit, "quota", &[]);

    let mut state = deleted.with_restored(&backup, &[5, 6]).unwrap();
    let position = wire::EdgePosition { edge_id: 1, starts: vec![2, 3], risk: "a risk".into() };
    assert!(state.restore_edges(&backup, &[position])[1].contains("not found in the backups"));
    let bytes = state_fixture("metadata-state-v18-restored-edges.bin", &state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
}

/// One restore is done, one has failed, and one is running.
#[test]
fn the_topic_restores_of_format_18_match_their_fixture() {
    let mut state = cluster();
    let queue = backup(&state, &QUEUE);
    let events = backup(&state, &["b"]);
    delete(&mut state, &QUEUE);
    delete(&mut state, &["b"]);
    restore(&mut state, 1, &queue);
    start(&mut state, 2, &events).unwrap();
    change(&mut state, 2, Change::Fail("cancelled".into())).unwrap();
    start(&mut state, 3, &events).unwrap();
    copy(&mut state, 3, 8);
    let bytes = state_fixture("metadata-state-v18-topic-restores.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
}

/// Only a running restore stores promotions and apps.
#[test]
fn the_topic_restores_of_format_20_match_their_fixture() {
    let mut state = cluster();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: 20 })).unwrap();
    let promotion = wire::Promotion { topic: "a.jobs".into(), version: "2".into(), ..Default::default() };
    let version = wire::AppVersion { version: "2".into(), queues: vec![promotion.clone()], ..Default::default() };
    let mut app = state.app_or_empty("acme", "search");
    app.versions.push(version);
    let queue = TopicRestore { promotions: vec![promotion], apps: vec![app], ..backup(&state, &QUEUE) };
    delete(&mut state, &QUEUE);
    start(&mut state, 1, &queue).unwrap();
    let bytes = state_fixture("metadata-state-v20-topic-restores.bin", &state.encode());
    assert_eq!(bytes, state.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), state);
    let running = state.topic_restores().last().unwrap();
    assert_eq!((&running.promotions, &running.apps), (&queue.promotions, &queue.apps));
}
