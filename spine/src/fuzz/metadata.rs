//! The metadata state machine. Clients choose most fields of its commands, so any value may come.

use std::{collections::HashSet, mem::discriminant};

use arqon_proto::{FORMAT_NEWEST, LEASE_KEY_SIZE, QuotaKind, wire};
use arqon_spine_core::error::{Error, ErrorKind};
use arqon_spine_metadata::{MetadataState, wanted_replicas};
use wire::metadata_command::Command;

use super::{
    for_each_seed,
    random::{Random, Value},
};

const COMMAND_COUNT: usize = 400;
const KIND_COUNT_MIN: usize = 34;
const TOPICS: &[&str] = &["a.jobs", "a.jobs", "b.jobs", "a", "b", "a.results", "a.jobs.dead", "system.groups", "a..b"];

/// Values that mostly fit `state`, and now and then one at a limit.
fn hint(state: &MetadataState, random: &mut Random, message: &str, field: &str) -> Option<Value> {
    let extreme = [0, 1_001, u64::from(u32::MAX), u64::MAX];
    Some(match (message, field) {
        ("ReplaySpec", "pipeline" | "parent") if !random.one_in(8) => Value::Absent,
        // Nodes take these from a backup; no client chooses them.
        ("TopicRestore", "topics" | "partitions") => Value::Absent,
        // An enum. Every other `source` is a topic.
        ("VersionVerdict", "source") => return None,
        (_, "tenant") if random.one_in(20) => random.text(&["other", "system", "a/b"]),
        (_, "tenant") => random.text(&["acme"]),
        ("TopicConfig" | "DeleteTopicCommand" | "AlterTopicCommand", "name")
        | ("EdgeSpec", "from" | "to")
        | (_, "source" | "topic") => match random.one_in(30) {
            // Valid, but too long for the names that are derived from it.
            true => Value::Text(format!("{}.jobs", "x".repeat(170 + random.below(90) as usize))),
            false => random.text(TOPICS),
        },
        ("TopicConfig", "class") if random.one_in(8) => random.text(&["jobs", "events", "streams", "results"]),
        ("TopicConfig", "results_topic" | "artifacts_of") if random.one_in(8) => random.text(TOPICS),
        ("TopicConfig", "class" | "results_topic" | "artifacts_of" | "attempts_max" | "partitioner")
        | ("EdgeSpec", "when" | "map" | "key" | "schema" | "results" | "operator" | "job")
        | (_, "compaction" | "topic_id" | "expected_revision" | "rollback_to" | "request_id")
        | (_, "kafka_settings" | "message_size_max")
            if !random.one_in(8) =>
        {
            Value::Absent
        }
        ("UpdateGrowthCommand", "name") => random.text(TOPICS),
        ("AlterTopicCommand", "spread_keys" | "forget_job_ids" | "release_retention") if !random.one_in(8) => {
            Value::Absent
        }
        ("SetQuotaRequest", "unset") if random.one_in(2) => Value::Absent,
        ("SetQuotaRequest", "unset") => random.text(&["partitions", "circuits", "policies", "running_jobs", "a"]),
        // High enough that topics are still created after a quota is set.
        ("Quota", _) if random.one_in(25) => Value::Number(random.pick(&extreme)),
        ("Quota", "partitions") => Value::Number(random.below(60)),
        ("Quota", "publish_events_per_second" | "publish_bytes_per_second") => Value::Number(1 + random.below(9)),
        ("ChangeOperatorVersionRequest", "delete" | "slo" | "load_test") if !random.one_in(3) => Value::Absent,
        ("Slo", "success_ppm" | "latency_ppm") => Value::Number(random.pick(&[0, 900_000, 999_000, 1_000_001])),
        ("DriveReplayCommand", "number") => Value::Number(random.below(state.next_replay())),
        ("RebalanceCommand", "number") => {
            Value::Number(state.rebalance_status().map_or(1, |latest| latest.number + u64::from(!latest.running)))
        }
        ("RebalanceCommand", "advance") => Value::Number(state.running_rebalance().map_or(0, |it| it.next.into())),
        ("Rebalance", "bytes_per_second") => Value::Number(random.pick(&extreme)),
        ("RebalanceMove", "groups") => Value::Number(random.below(state.next_group() + 1)),
        (_, "pattern") => random.text(&["a", "a.*", "*", ""]),
        (_, "client_address" | "peer_address" | "control_address") => {
            Value::Text(format!("node:{}", 1 + random.below(999)))
        }
        (_, "secret") => Value::Bytes(vec![1; LEASE_KEY_SIZE]),
        (_, "key_id") => Value::Number(u64::from(state.next_lease_key_id()) - random.below(2)),
        (_, "format") => Value::Number(random.below(u64::from(FORMAT_NEWEST) + 1)),
        // The initial nodes get their ids from TOML, whose integers are signed.
        ("NodeInfo", "node") if random.one_in(25) => Value::Number(random.pick(&[0, 1_001, i64::MAX as u64])),
        ("NodeInfo", "node") | ("WorkerPool", "group") => return None,
        (_, "group") => Value::Number(random.below(state.next_group() + 1)),
        (_, "replica" | "target") => Value::Number(random.below(state.next_replica() + 1)),
        (_, "node" | "from" | "to" | "lost" | "partitions" | "replication" | "retention_ms" | "time_ms" | "until")
            if random.one_in(25) =>
        {
            Value::Number(random.pick(&extreme))
        }
        _ => return None,
    })
}

/// The command that completes a move, which random numbers would hardly ever hit.
fn finish_of_a_move(state: &MetadataState) -> Option<Command> {
    let moving = state.topics().flat_map(|topic| &topic.partitions).find(|at| !at.target.is_empty())?;
    let target = moving.target.iter().map(|at| at.replica).collect();
    Some(Command::FinishMove(wire::FinishMoveCommand { group: moving.group, target }))
}

fn next_command(state: &MetadataState, random: &mut Random, step: usize) -> wire::MetadataCommand {
    let nodes = |count| (1..=count).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
    let command = match step {
        0 if !random.one_in(20) => {
            Some(Command::FormCluster(wire::FormClusterCommand { nodes: nodes(1 + random.below(4)) }))
        }
        1 if !random.one_in(4) => Some(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST })),
        _ if random.one_in(20) => finish_of_a_move(state),
        _ => None,
    };
    let hints = |random: &mut Random, message: &str, field: &str| hint(state, random, message, field);
    let create = |random: &mut Random| Command::CreateTopic(random.message("CreateTopicCommand", &hints));
    let mut next = match command.or_else(|| random.one_in(10).then(|| create(random))) {
        Some(command) => wire::MetadataCommand { command: Some(command) },
        None => random.message("MetadataCommand", &hints),
    };
    if let Some(Command::UnsafeRecovery(recovery)) = &mut next.command {
        // No client can send this command: a surviving node derives it from its state, and keeps the affected partitions.
        let node = state.nodes().first().map_or(0, |survivor| survivor.node);
        recovery.lost.retain(|lost| *lost != node);
        let is_affected = |at: &&wire::PartitionPlacement| {
            recovery.lost.iter().any(|lost| arqon_spine_metadata::replica_on(at, *lost).is_some())
        };
        let kept = |at: &wire::PartitionPlacement| {
            let empty = arqon_spine_metadata::replica_on(at, node).is_none();
            wire::UnsafeGroup { group: at.group, node, empty, ..Default::default() }
        };
        recovery.groups = state.topics().flat_map(|topic| &topic.partitions).filter(is_affected).map(kept).collect();
    }
    next
}

fn check_placements(state: &MetadataState) {
    let mut groups = HashSet::new();
    for placement in state.topics().flat_map(|topic| &topic.partitions) {
        assert!(groups.insert(placement.group) && placement.group < state.next_group(), "{placement:?}");
        let nodes: HashSet<u64> = wanted_replicas(placement).iter().map(|at| at.node).collect();
        assert_eq!(nodes.len(), wanted_replicas(placement).len(), "two replicas on one node: {placement:?}");
    }
}

/// No command raises a use above its quota.
fn check_quotas(before: &MetadataState, after: &MetadataState) {
    for quota in before.quotas() {
        let old = before.counted_usage(&quota.tenant);
        let new = after.counted_usage(&quota.tenant);
        for kind in QuotaKind::ALL {
            assert!(
                kind.used(&new) <= kind.used(&old).max(kind.limit(quota).unwrap_or(u64::MAX)),
                "{quota:?}: {new:?}"
            );
        }
    }
}

#[test]
fn random_commands_leave_metadata_replicas_equal() {
    let mut accepted_kinds = HashSet::new();
    let mut exceeded_quotas = HashSet::new();
    let is_default_run = std::env::var_os("STATE_CASES").is_none();
    for_each_seed(400, |seed| {
        // Some kinds rarely take effect, and any new field changes the seeds in which they do.
        if is_default_run && seed >= 100 && accepted_kinds.len() >= KIND_COUNT_MIN {
            return;
        }
        let mut random = Random::new(seed);
        let mut steady = MetadataState::default();
        let mut restarting = MetadataState::default();
        for step in 0..COMMAND_COUNT {
            let command = next_command(&steady, &mut random, step);
            let before = steady.clone();
            let outcome = steady.apply(command.clone());
            check_quotas(&before, &steady);
            if let Err(Error { kind: ErrorKind::QuotaExceeded { quota, .. }, .. }) = &outcome {
                assert_eq!(steady, before, "step {step}: a refused command has changed the state");
                exceeded_quotas.insert(quota.name());
            }
            assert_eq!(restarting.apply(command.clone()), outcome, "step {step}: {command:?}");
            if outcome.is_ok() {
                accepted_kinds.extend(command.command.as_ref().map(discriminant));
                check_placements(&steady);
            }
            if random.one_in(10) {
                let checkpoint = restarting.encode();
                assert!(checkpoint == steady.encode(), "step {step}: the checkpoints differ");
                restarting = MetadataState::decode(&checkpoint).unwrap();
                assert_eq!(restarting, steady, "step {step}: the state does not survive a checkpoint");
            }
        }
    });
    assert!(
        !is_default_run || accepted_kinds.len() >= KIND_COUNT_MIN,
        "only {} kinds of commands took effect",
        accepted_kinds.len()
    );
    assert!(!is_default_run || exceeded_quotas.contains("partitions"), "only {exceeded_quotas:?} were exceeded");
}
