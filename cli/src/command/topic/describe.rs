//! `arqon topic describe`.

use std::collections::BTreeSet;

use arqon_admin::settings::TopicSettings;
use arqon_proto::{kafka, wire};
use serde_json::{Value, json};

use super::{compaction, description, growth, retention, rig, unprocessed_jobs};
use crate::command::queue::settings;
use crate::connect::ConnectControl;
use crate::time::format_time;
use crate::{Failure, output};

/// Arguments of `arqon topic describe`.
#[derive(Clone, Debug, clap::Args)]
pub struct DescribeArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Empty unless a Kafka client or a manifest has set any.
fn kafka_settings(topic: &wire::TopicDescription) -> kafka::Settings {
    match topic.kafka_settings.is_empty() {
        true => kafka::Settings::default(),
        false => kafka::Settings::of(&TopicSettings::from(topic.clone()).config),
    }
}

fn kafka_document(topic: &wire::TopicDescription) -> Value {
    let settings = kafka_settings(topic);
    settings
        .iter()
        .map(|(name, value)| (name, json!({"value": value, "has_effect": settings.has_effect(name)})))
        .collect()
}

fn print_kafka_settings(topic: &wire::TopicDescription) -> Result<(), Failure> {
    let settings = kafka_settings(topic);
    for (name, value) in settings.iter() {
        let mark = if settings.has_effect(name) { "" } else { " (no effect)" };
        output::line(format_args!("Kafka setting: {name}={value}{mark}"))?;
    }
    Ok(())
}

fn print_unfinished_changes(topic: &wire::TopicDescription, leaders: &[wire::PartitionStatus]) -> Result<(), Failure> {
    growth::lines(topic).iter().try_for_each(output::line)?;
    for blocker in growth::blockers(topic, leaders) {
        output::line(format_args!("keys cannot be spread yet: {blocker}"))?;
    }
    if topic.restore_hold {
        output::line(format_args!(
            "restored from a backup: nothing expires by age until `arqon topic alter {} --release-retention`",
            topic.topic
        ))?;
    }
    Ok(())
}

/// Prints a topic, its partitions and its queues.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: args.topic });
    let status = control.client().describe_topic(request).await?.into_inner();
    let topic = status.description.clone().unwrap_or_default();
    let is_unresponsive = |partition: &u32| status.leaders.iter().all(|leader| leader.partition != *partition);
    let unresponsive: Vec<u32> = topic.partitions.iter().map(|at| at.partition).filter(is_unresponsive).collect();
    let stops = if topic.exclusive { rig::stops(&mut control).await } else { None };
    let stopped_types = stops.as_ref().map(|stops| rig::stop_names(stops, rig::is_of_type));
    let held_by = stops.as_ref().map(|stops| rig::stop_names(stops, |stop| stop.holds(&topic.topic)));
    if args.json {
        let mut document = description(&topic);
        document["kafka_settings"] = kafka_document(&topic);
        document["spread_keys_blockers"] = json!(growth::blockers(&topic, &status.leaders));
        document["replicas_here"] = status.partitions.iter().map(partition_status).collect();
        document["leaders"] = status.leaders.iter().map(partition_status).collect();
        document["partitions_without_answer"] = json!(unresponsive);
        if topic.exclusive {
            document["stopped_operator_types"] = json!(stopped_types);
            document["held_by_stops"] = json!(held_by);
        }
        return output::json(&document);
    }
    output::line(format_args!(
        "{}: {}{}, replication factor {}, retention {}",
        topic.topic,
        if topic.exclusive { "exclusive " } else { "" },
        topic.class,
        topic.replication,
        retention(&topic)
    ))?;
    if !topic.results_topic.is_empty() {
        output::line(format_args!("results topic: {}", topic.results_topic))?;
    }
    if let Some(settings) = topic.queue.as_deref().and_then(settings::text) {
        output::line(format_args!("queue settings: {settings}"))?;
    }
    print_unfinished_changes(&topic, &status.leaders)?;
    compaction::print_settings(&topic)?;
    super::print_key_order(&topic)?;
    super::print_compression(&topic)?;
    super::print_message_size(&topic)?;
    super::print_answer_schema(&topic)?;
    if topic.partitioner() != wire::Partitioner::of_new_topic(!topic.artifacts_of.is_empty()) {
        output::line(format_args!("partitioner: {}", topic.partitioner().name()))?;
    }
    print_kafka_settings(&topic)?;
    if let Some(policy) = unprocessed_jobs(&topic) {
        output::line(policy)?;
    }
    let rows: Vec<Vec<String>> = topic
        .partitions
        .iter()
        .map(|partition| {
            // Prefer the leader's status, and fall back to the replica on the node that was queried.
            let known = |statuses: &[wire::PartitionStatus]| {
                statuses.iter().find(|status| status.partition == partition.partition).cloned()
            };
            let known = known(&status.leaders).or_else(|| known(&status.partitions));
            let show = |show: fn(&wire::PartitionStatus) -> String| {
                known.as_ref().map_or_else(|| output::UNKNOWN.to_owned(), show)
            };
            vec![
                partition.partition.to_string(),
                match unresponsive.contains(&partition.partition) {
                    true => output::UNKNOWN.to_owned(),
                    false => partition.leader_node.to_string(),
                },
                partition.replica_nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
                show(|status| status.log_start.to_string()),
                show(|status| status.committed.to_string()),
                show(|status| status.size.to_string()),
                show(queues),
                show(holders),
            ]
        })
        .collect();
    output::table(&["PARTITION", "LEADER", "NODES", "START", "END", "BYTES", "GROUPS", "RETENTION HELD BY"], &rows)?;
    for leader in &status.leaders {
        leader.compaction.iter().try_for_each(|status| compaction::print_status(leader.partition, status))?;
    }
    for partition in &unresponsive {
        let is_local = status.partitions.iter().any(|replica| replica.partition == *partition);
        let stale = if is_local { "; its figures are from a replica and may be stale" } else { "" };
        output::line(format_args!("partition {partition}: no leader responded{stale}"))?;
    }
    status.leaders.iter().filter_map(|leader| leader.rig.as_ref()).flat_map(rig::lines).try_for_each(output::line)?;
    if let Some(types) = stopped_types.filter(|types| !types.is_empty()) {
        output::line(format_args!("stopped operator types, on all queues: {}", types.join(", ")))?;
    }
    for name in held_by.unwrap_or_default() {
        output::line(format_args!("the rig is stopped until `{}`", wire::OperatorStop::resume_command(name)))?;
    }
    if !topic.schemas.is_empty() {
        output::line(format_args!("schemas: {}", arqon_admin::schemas::names(&topic.schemas).join(", ")))?;
    }
    if let Some(scheduled) = scheduled(&status.leaders) {
        output::line(scheduled)?;
    }
    let paused: BTreeSet<&str> = status.leaders.iter().flat_map(|leader| &leader.paused).map(String::as_str).collect();
    if paused.contains("") {
        output::line("all groups are paused")?;
    } else if !paused.is_empty() {
        output::line(format_args!("paused groups: {}", Vec::from_iter(paused).join(", ")))?;
    }
    for status in status.leaders.iter().filter(|status| status.dropped_unworked > 0) {
        output::line(format_args!(
            "partition {}: retention dropped {} unprocessed jobs",
            status.partition, status.dropped_unworked
        ))?;
    }
    let mut refusing = status.leaders.iter().filter(|status| !status.refuses.is_empty());
    refusing.try_for_each(|status| output::line(&status.refuses))
}

/// The number of scheduled jobs, and when the first is due.
fn scheduled(leaders: &[wire::PartitionStatus]) -> Option<String> {
    let waiting = || leaders.iter().filter(|status| status.scheduled > 0);
    let first_ms = waiting().map(|status| status.due_ms).min()?;
    let count = waiting().map(|status| status.scheduled).sum::<u64>();
    let first = format_time(first_ms);
    Some(format!("scheduled jobs: {count}, next due at {first} (the follow-up of a join counts as due at its timeout)"))
}

fn queues(status: &wire::PartitionStatus) -> String {
    if status.queues.is_empty() {
        return "-".to_owned();
    }
    let show = |queue: &wire::QueueStatus| {
        let wire::QueueStatus { group, floor, leased, pending, .. } = queue;
        let held = if queue.held > 0 {
            format!(", waiting for an earlier job with the same key {}", queue.held)
        } else {
            String::new()
        };
        let paused = if queue.paused { ", paused" } else { "" };
        let ready =
            ready(status, group).filter(|count| *count > 0).map(|count| format!(", ready {count}")).unwrap_or_default();
        format!("{group}: settled to {floor}, leased {leased}, waiting {pending}{held}{paused}{ready}")
    };
    status.queues.iter().map(show).collect::<Vec<_>>().join("; ")
}

/// The jobs that `group` could lease now. With priorities, routing or fairness, its offsets do not show that.
fn ready(status: &wire::PartitionStatus, group: &str) -> Option<u64> {
    status.backlogs.iter().find(|backlog| backlog.group == group).map(|backlog| backlog.ready)
}

/// The retention holds on a partition, and how much data each retains.
fn holders(status: &wire::PartitionStatus) -> String {
    if status.holders.is_empty() {
        return "-".to_owned();
    }
    let show = |holder: &wire::RetentionHolder| {
        let label = format!("{} {}", holder.kind, holder.name);
        let label = label.trim_end();
        format!("{label}: {} events from offset {}, {} bytes", holder.records, holder.floor, holder.size)
    };
    status.holders.iter().map(show).collect::<Vec<_>>().join("; ")
}

fn partition_status(status: &wire::PartitionStatus) -> Value {
    let queues: Vec<Value> = status
        .queues
        .iter()
        .map(|queue| {
            json!({
                "group": queue.group,
                "floor": queue.floor,
                "next": queue.next,
                "ready": ready(status, &queue.group),
                "leased": queue.leased,
                "pending": queue.pending,
                "held": queue.held,
                "paused": queue.paused,
            })
        })
        .collect();
    let holders: Vec<Value> = status
        .holders
        .iter()
        .map(|holder| {
            json!({
                "kind": holder.kind,
                "name": holder.name,
                "floor": holder.floor,
                "events": holder.records,
                "bytes": holder.size,
            })
        })
        .collect();
    json!({
        "partition": status.partition,
        "log_start": status.log_start,
        "log_end": status.log_end,
        "committed": status.committed,
        "term": status.term,
        "leader": status.leader,
        "queues": queues,
        "bytes": status.size,
        "holders": holders,
        "dropped_unworked": status.dropped_unworked,
        "paused": status.paused,
        "scheduled": status.scheduled,
        "first_due_ms": if status.scheduled > 0 { json!(status.due_ms) } else { Value::Null },
        "compaction": status.compaction.as_ref().map(compaction::status_document),
        "rig": status.rig.as_ref().map(rig::document),
        "refuses": if status.refuses.is_empty() { Value::Null } else { json!(status.refuses) },
    })
}
