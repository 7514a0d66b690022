//! `arqon topic`: creates, inspects, alters, backs up, restores and deletes topics.

mod alter;
mod backup;
mod compact;
mod compaction;
mod companions;
mod create;
mod delete;
mod describe;
mod growth;
mod list;
mod restore;
mod rig;
mod trim;
mod undelete;
mod undo;

use std::time::Duration;

use arqon_proto::{Compression, RecordLimit, TopicClass, wire};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use self::alter::AlterArgs;
use self::backup::BackupArgs;
use self::compact::CompactArgs;
use self::create::CreateArgs;
use self::delete::DeleteArgs;
use self::describe::DescribeArgs;
use self::list::ListArgs;
use self::restore::RestoreArgs;
use self::trim::TrimArgs;
use self::undelete::UndeleteArgs;
use crate::Failure;
use crate::time::format_duration;

/// Subcommands of `arqon topic`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum TopicCommand {
    /// Create a topic; creating X.jobs also creates X.results and X.jobs.dead
    #[command(after_help = "Example: arqon topic create demo.jobs --partitions 3 --retention 7d")]
    Create(CreateArgs),
    /// List the topics of the token's tenant
    #[command(after_help = "Example: arqon topic list --json")]
    List(ListArgs),
    /// Show a topic, its partitions and its queues
    #[command(after_help = "Example: arqon topic describe demo.jobs")]
    Describe(DescribeArgs),
    /// Change the settings of a topic
    #[command(after_help = "Examples:\n  arqon topic alter demo.events --retention 30d --partitions 6\n  \
        arqon topic alter demo.jobs --replication 5 --dry-run\n  arqon topic alter demo.jobs --spread-keys")]
    Alter(AlterArgs),
    /// Delete old events, in whole batches; without strict retention, in whole segments
    #[command(
        after_help = "Examples: arqon topic trim demo.events --before-time 36h\n          arqon topic trim demo.events --partition 0 --before 120000"
    )]
    Trim(TrimArgs),
    /// Compact a topic now, and wait until its replaced events are removed
    #[command(after_help = "Example: arqon topic compact demo.devices\n\n\
        Fails if a circuit or the compaction lag keeps the pass from covering all earlier events.")]
    Compact(CompactArgs),
    /// Back up a topic's events, artifacts and settings to a directory
    #[command(after_help = "Example: arqon topic backup demo.events --out ./demo.events-backup")]
    Backup(BackupArgs),
    /// Create a topic from a backup; if interrupted, run the command again
    #[command(after_help = "Example: arqon topic restore ./demo.events-backup --as demo.restored\n\n\
        Schedules and exclusive queues are restored paused. Jobs that may have fired are restored as expired.\n\
        To bring a deleted topic back from the cluster's own backups, use `arqon topic undelete`.")]
    Restore(RestoreArgs),
    /// Delete a topic and all its events
    #[command(after_help = "Example: arqon topic delete demo.jobs --all\n\n\
        Asks for confirmation when run in a terminal, and says whether `arqon topic undelete` can undo it.")]
    Delete(DeleteArgs),
    /// Bring a deleted topic or queue back from a cluster backup
    #[command(after_help = "Example: arqon topic undelete demo.jobs --before 20m\n\n\
        Needs an archive, and never overwrites a topic. A queue and its schedules return paused.\n\
        The cluster continues if this command is interrupted; run it with only the name to wait again.")]
    Undelete(UndeleteArgs),
}

/// What to do with unprocessed jobs at the size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum UnprocessedJobs {
    Keep,
    Drop,
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn topic(command: TopicCommand) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(args) => create::create(args).await,
        TopicCommand::List(args) => list::list(args).await,
        TopicCommand::Describe(args) => describe::describe(args).await,
        TopicCommand::Alter(args) => alter::alter(args).await,
        TopicCommand::Trim(args) => trim::trim(args).await,
        TopicCommand::Compact(args) => compact::compact(args).await,
        TopicCommand::Backup(args) => backup::backup(args).await,
        TopicCommand::Restore(args) => restore::restore(args).await,
        TopicCommand::Delete(args) => delete::delete(args).await,
        TopicCommand::Undelete(args) => undelete::undelete(args).await,
    }
}

fn print_compression(topic: &wire::TopicDescription) -> Result<(), Failure> {
    match Compression::of_setting(topic.compression) {
        Compression::None => Ok(()),
        codec => crate::output::line(format_args!("default compression: {}", codec.name())),
    }
}

fn print_message_size(topic: &wire::TopicDescription) -> Result<(), Failure> {
    let size = topic.message_size_max;
    if size == 0 {
        return Ok(());
    }
    let payload_size = RecordLimit::of(size).payload_size();
    let cap =
        if payload_size < size as usize { format!(" (a payload has at most {payload_size})") } else { String::new() };
    crate::output::line(format_args!("maximum message size: {size} bytes{cap}"))
}

/// Says so if the topic keeps key order.
fn print_key_order(topic: &wire::TopicDescription) -> Result<(), Failure> {
    if !topic.keep_key_order {
        return Ok(());
    }
    crate::output::line("keeps key order: consumer groups read added partitions only after the earlier events")
}

/// Describes what retention does with unprocessed jobs, for a jobs topic with a limit.
fn unprocessed_jobs(topic: &wire::TopicDescription) -> Option<String> {
    if topic.class != TopicClass::Jobs.name() {
        return None;
    }
    let age = format_duration(Duration::from_millis(topic.retention_ms));
    let verb = if topic.strict_retention && topic.keeps_unworked { "kept beyond" } else { "dropped after" };
    let by_age = (topic.retention_ms > 0).then(|| format!("{verb} {age}"));
    let by_size = match (topic.retention_bytes, topic.keeps_unworked) {
        (0, _) => None,
        (bytes, true) => Some(format!("kept at the size limit of {bytes} bytes, where new jobs are rejected")),
        (bytes, false) => Some(format!("dropped at the size limit of {bytes} bytes")),
    };
    let policies: Vec<_> = by_age.into_iter().chain(by_size).collect();
    (!policies.is_empty()).then(|| format!("unprocessed jobs are {}", policies.join(", and ")))
}

fn print_answer_schema(topic: &wire::TopicDescription) -> Result<(), Failure> {
    if !topic.has_questions() {
        return Ok(());
    }
    let schema = super::job::escaped(&topic.answer_schema);
    crate::output::line(format_args!("its jobs are questions; answer schema: {schema}"))
}

fn retention(topic: &wire::TopicDescription) -> String {
    let mut total = limits(topic.retention_ms, topic.retention_bytes);
    if !topic.strict_retention && topic.class != TopicClass::System.name() {
        total.push_str(" (not strict)");
    }
    match (topic.local_retention_ms, topic.local_retention_bytes) {
        (0, 0) => total,
        (time_ms, size) => format!("{total} (local: {})", limits(time_ms, size)),
    }
}

fn limits(time_ms: u64, size: u64) -> String {
    let time = (time_ms > 0).then(|| format_duration(Duration::from_millis(time_ms)));
    match (time, HumanBytes(size)) {
        (Some(time), HumanBytes(0)) => time,
        (Some(time), size) => format!("{time} or {size}"),
        (None, HumanBytes(0)) => "unlimited".to_owned(),
        (None, size) => size.to_string(),
    }
}

fn description(topic: &wire::TopicDescription) -> Value {
    let partitions: Vec<Value> = topic
        .partitions
        .iter()
        .map(|partition| {
            json!({
                "partition": partition.partition,
                "leader_node": partition.leader_node,
                "leader_address": partition.leader_address,
                "replica_nodes": partition.replica_nodes,
            })
        })
        .collect();
    json!({
        "topic": topic.topic,
        "class": topic.class,
        "replication": topic.replication,
        "retention_ms": topic.retention_ms,
        "retention_bytes": topic.retention_bytes,
        "local_retention_ms": topic.local_retention_ms,
        "local_retention_bytes": topic.local_retention_bytes,
        "attempts_max": topic.attempts_max,
        "strict_retention": topic.strict_retention,
        "keeps_unworked": topic.keeps_unworked,
        "exclusive": topic.exclusive,
        "answer_schema": serde_json::from_str::<Value>(&topic.answer_schema).ok(),
        "keep_key_order": topic.keep_key_order,
        "compaction": topic.compaction.as_deref().map(compaction::settings_document),
        "partitioner": topic.partitioner().name(),
        "max_message_size": (topic.message_size_max > 0).then_some(topic.message_size_max),
        "compression": Compression::of_setting(topic.compression).name(),
        "queue": (topic.class == TopicClass::Jobs.name()).then(|| super::queue::settings::document(&topic.queue.as_deref().copied().unwrap_or_default())),
        "schemas": arqon_admin::schemas::names(&topic.schemas),
        "results_topic": topic.results_topic,
        "artifacts_topic": topic.artifacts_topic,
        "artifacts_of": topic.artifacts_of,
        "restore_hold": topic.restore_hold,
        "key_partitions": topic.key_partition_count(),
        "spread_partitions": topic.growth.as_ref().map_or(topic.key_partition_count(), |growth| growth.spread_partitions),
        "older_workers": topic.growth.as_ref().map(|growth| growth.older_workers),
        "partitions": partitions,
    })
}
