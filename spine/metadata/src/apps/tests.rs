use arqon_proto::wire::{self, metadata_command::Command};

use super::*;

const QUEUES: [&str; 2] = ["a.jobs", "b.jobs"];

fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
    let before = state.clone();
    let outcome = state.apply(wire::MetadataCommand { command: Some(command) }).map(drop);
    assert!(outcome.is_ok() || *state == before, "a rejected command changes nothing");
    assert_eq!(MetadataState::decode(&state.encode()).unwrap(), *state);
    outcome
}

/// Runs a command twice, as after a lost response.
fn change(state: &mut MetadataState, command: ChangeAppCommand) -> Result<(), Error> {
    run(state, Command::ChangeApp(command.clone()))?;
    let once = state.clone();
    run(state, Command::ChangeApp(command)).unwrap();
    assert_eq!(*state, once);
    Ok(())
}

fn promotion(topic: &str, version: &str) -> Promotion {
    Promotion { topic: topic.into(), operator_type: "task".into(), version: version.into(), ..Default::default() }
}

fn command(change: AppChange, version: &str, replaces: &str, topics: &[&str]) -> ChangeAppCommand {
    let queues =
        Vec::from_iter(topics.iter().map(|topic| Promotion { app: "search".into(), ..promotion(topic, version) }));
    let canary = |queue: &Promotion| Canary {
        tenant: "acme".into(),
        promotion: Some(queue.clone()),
        share: 1,
        ..Default::default()
    };
    ChangeAppCommand {
        tenant: "acme".into(),
        app: "search".into(),
        change: change.into(),
        canaries: queues.iter().map(canary).collect(),
        version: Some(AppVersion { version: version.into(), replaces: replaces.into(), queues, ..Default::default() }),
        drain_ms: 10,
        time_ms: 5,
        ..Default::default()
    }
}

fn promote(state: &mut MetadataState, version: &str, replaces: &str) -> Result<(), Error> {
    change(state, command(AppChange::Promote, version, replaces, &QUEUES))
}

fn undo(state: &mut MetadataState, version: &str) -> Result<(), Error> {
    change(state, command(AppChange::Undo, version, "", &[]))
}

/// With version 1 live.
fn state() -> MetadataState {
    let mut state = MetadataState::default();
    let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
    run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Apps.format() })).unwrap();
    for (name, exclusive) in [("a.jobs", false), ("b.jobs", false), ("rig.jobs", true)] {
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: name.into(),
            exclusive,
            retention_ms: 1,
            ..Default::default()
        };
        run(&mut state, Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }))
            .unwrap();
    }
    promote(&mut state, "1", "").unwrap();
    state
}

fn phases(state: &MetadataState) -> String {
    let versions = state.app_or_empty("acme", "search").versions;
    Vec::from_iter(versions.iter().map(|it| format!("{} {}", it.version, it.phase().name()))).join(", ")
}

#[test]
fn a_promotion_and_its_undo_change_all_queues() {
    let mut state = state();
    promote(&mut state, "2", "1").unwrap();
    assert_eq!(phases(&state), "1 draining, 2 live");
    assert!(state.promotions().map(|(_, it)| it.version.as_str()).eq(["2", "2"]));
    assert!(promote(&mut state, "3", "1").unwrap_err().message.contains("in the meantime"));
    undo(&mut state, "2").unwrap();
    let late = EndDrainCommand {
        tenant: "acme".into(),
        app: "search".into(),
        version: "1".into(),
        since_ms: 5,
        ..Default::default()
    };
    run(&mut state, Command::EndDrain(late)).unwrap_err();
    assert_eq!(phases(&state), "1 live, 2 retired");
    assert!(state.promotions().map(|(_, it)| it.version.as_str()).eq(["1", "1"]));
}

#[test]
fn a_canary_starts_and_is_rolled_back_on_all_queues_or_none() {
    let mut state = state();
    let refusal = change(&mut state, command(AppChange::Canary, "2", "1", &["a.jobs", "rig.jobs"])).unwrap_err();
    assert!(refusal.message.contains("exclusive"));
    let start = command(AppChange::Canary, "2", "1", &QUEUES);
    change(&mut state, start.clone()).unwrap();
    promote(&mut state, "3", "1").unwrap_err();
    undo(&mut state, "1").unwrap_err();

    let id = state.canaries()[1].id;
    let phase = CanaryPhase::RolledBack.into();
    let update = wire::UpdateCanaryCommand {
        tenant: "acme".into(),
        id,
        phase,
        reason: "it failed".into(),
        ..Default::default()
    };
    run(&mut state, Command::UpdateCanary(update)).unwrap();
    undo(&mut state, "2").unwrap();
    assert_eq!(phases(&state), "1 live, 2 retired");
    assert!(promote(&mut state, "2", "1").unwrap_err().message.contains("on b.jobs, it failed"));
    change(&mut state, start.clone()).unwrap_err();

    change(&mut state, ChangeAppCommand { retry_of: id, ..start }).unwrap();
    promote(&mut state, "2", "1").unwrap();
    assert!(state.canaries().iter().map(|it| it.phase()).eq([CanaryPhase::Completed; 2]));
}

#[test]
fn a_queue_is_promoted_alone_only_after_its_app_is_forgotten() {
    let mut state = state();
    let alone = wire::PromoteCommand { tenant: "acme".into(), promotion: Some(promotion("a.jobs", "2")), undo: false };
    assert!(
        run(&mut state, Command::Promote(alone.clone())).unwrap_err().message.contains("arqon app promote search@")
    );
    change(&mut state, command(AppChange::Forget, "", "", &[])).unwrap();
    run(&mut state, Command::Promote(alone)).unwrap();
}

#[test]
fn the_record_is_bounded_and_ends_with_its_last_queue() {
    let mut state = state();
    for version in 2..30 {
        promote(&mut state, &version.to_string(), &(version - 1).to_string()).unwrap();
    }
    assert_eq!(state.apps()[0].versions.len(), APP_VERSION_COUNT_MAX);
    assert_eq!(phases(&state).matches("draining").count(), DRAINING_COUNT_MAX);
    for (name, count) in [("a.jobs", 1), ("b.jobs", 0)] {
        let delete = wire::DeleteTopicCommand { tenant: "acme".into(), name: name.into(), ..Default::default() };
        run(&mut state, Command::DeleteTopic(delete)).unwrap();
        assert_eq!([state.promotions().count(), state.apps().len()], [count; 2]);
    }
}

fn declare(state: &mut MetadataState, name: &str, app: &str) -> Result<(), Error> {
    let topic_id = state.topic("acme", name).unwrap().id;
    let cron = Some("@daily".into());
    let task = Some(wire::QueueTask { app: Some(app.into()), settings: None, cron, is_reserved: Some(true) });
    let command = AlterTopicCommand { tenant: "acme".into(), name: name.into(), topic_id, task, ..Default::default() };
    run(state, Command::AlterTopic(command))
}

#[test]
fn a_queue_belongs_to_its_first_app_until_that_removes_the_task_or_is_forgotten() {
    let mut state = state();
    declare(&mut state, "a.jobs", "search").unwrap_err();
    let format = Feature::QueueTasks.format();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
    for (queue, app) in [("a.jobs", "search"), ("b.jobs", "search"), ("a.jobs", "other")] {
        declare(&mut state, queue, app).unwrap();
    }
    assert_eq!(state.claimed_queues("acme", "search"), QUEUES);
    let is_reserved = |state: &MetadataState| state.topic("acme", "a.jobs").unwrap().task.as_ref().unwrap().is_reserved;
    assert_eq!(is_reserved(&state), Some(true));
    assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);

    let daily = Schedule { topic: "b.jobs".into(), cron: "@daily".into(), ..Default::default() };
    let set = Some(schedule_command::Change::Set(daily));
    let set = ScheduleCommand { tenant: "acme".into(), name: "task".into(), change: set, ..Default::default() };
    run(&mut state, Command::Schedule(set)).unwrap();
    change(&mut state, command(AppChange::Promote, "2", "1", &["a.jobs"])).unwrap();
    assert_eq!(state.claimed_queues("acme", "search"), ["a.jobs"]);
    assert!(state.schedule("acme", "task").is_none());

    change(&mut state, command(AppChange::Forget, "", "", &[])).unwrap();
    declare(&mut state, "a.jobs", "other").unwrap();
    assert_eq!(state.claimed_queues("acme", "other"), ["a.jobs"]);
    assert_eq!(is_reserved(&state), Some(false));
}

/// With version 1 live, at a format that keeps verdicts.
fn state_with_verdicts() -> MetadataState {
    let mut state = state();
    run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Verdicts.format() })).unwrap();
    state
}

fn verdict(version: &str, outcome: VerdictOutcome) -> wire::VersionVerdict {
    let about = wire::VersionVerdict::of_app("search", version);
    wire::VersionVerdict { tenant: "acme".into(), topic: "a.jobs".into(), outcome: outcome.into(), ..about }
}

#[test]
fn a_refused_version_gets_no_promotion_or_canary_until_its_app_is_forgotten() {
    let mut state = state_with_verdicts();
    run(&mut state, Command::RecordVerdict(verdict("2", VerdictOutcome::Refused))).unwrap();
    let delete = wire::DeleteTopicCommand { tenant: "acme".into(), name: "a.jobs".into(), ..Default::default() };
    run(&mut state, Command::DeleteTopic(delete)).unwrap();
    for kind in [AppChange::Promote, AppChange::Canary] {
        let refusal = change(&mut state, command(kind, "2", "1", &["b.jobs"])).unwrap_err();
        assert!(refusal.message.starts_with("search@2 was refused"), "{}", refusal.message);
    }
    change(&mut state, command(AppChange::Forget, "", "", &[])).unwrap();
    assert!(state.verdicts_of("acme").is_empty());
}

#[test]
fn a_rollback_ends_an_override() {
    let mut state = state_with_verdicts();
    let verdict = Some(verdict("2", VerdictOutcome::Overridden));
    change(&mut state, ChangeAppCommand { verdict, ..command(AppChange::Canary, "2", "1", &QUEUES) }).unwrap();
    let (id, phase) = (state.canaries()[0].id, CanaryPhase::RolledBack.into());
    let rollback = wire::UpdateCanaryCommand { tenant: "acme".into(), id, phase, ..Default::default() };
    run(&mut state, Command::UpdateCanary(rollback)).unwrap();
    assert!(state.verdicts_of("acme")[0].is_refusal());
}

#[test]
fn a_hotfix_ends_every_drain() {
    let mut state = state_with_verdicts();
    promote(&mut state, "2", "1").unwrap();
    let verdict = Some(verdict("3", VerdictOutcome::Hotfix));
    change(&mut state, ChangeAppCommand { verdict, ..command(AppChange::Promote, "3", "2", &QUEUES) }).unwrap();
    assert_eq!(phases(&state), "1 retired, 2 retired, 3 live");
}

#[test]
fn the_undo_of_a_first_version_keeps_the_app() {
    let mut state = state_with_verdicts();
    undo(&mut state, "1").unwrap();
    assert!(state.apps()[0].versions[0].left_none_live);
    promote(&mut state, "2", "").unwrap();
    assert_eq!(phases(&state), "1 retired, 2 live");
}
