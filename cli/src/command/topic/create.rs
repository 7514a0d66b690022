//! `arqon topic create`.

use std::path::PathBuf;
use std::time::Duration;

use arqon_admin::{quantity::parse_message_size, schemas::read_definition};
use arqon_proto::{Compression, limits::RETENTION_MS_DEFAULT, quantity::parse_size, wire};

use super::compaction::{self, CompactionArgs};
use super::{UnprocessedJobs, description, unprocessed_jobs};
use crate::connect::ConnectControl;
use crate::time::{millis, parse_duration};
use crate::{Failure, files, output};

/// Arguments of `arqon topic create`.
#[derive(Clone, Debug, clap::Args)]
pub struct CreateArgs {
    /// Name of the topic, e.g. demo.jobs
    topic: String,
    /// Number of partitions
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_count)]
    partitions: u32,
    /// Hash that maps a key to a partition, fixed at creation: murmur2 as in Kafka, or xxh3 [default: murmur2]
    #[arg(long, value_name = "HASH")]
    partitioner: Option<wire::Partitioner>,
    /// Replication factor [default: 3, or the number of nodes if there are fewer]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    replication: Option<u32>,
    /// Retention time, e.g. 36h or 7d [default: 7d; no limit with --compact]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    retention: Option<Duration>,
    /// Retention size per partition, e.g. 10GB or 512MiB; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = parse_size)]
    retention_bytes: u64,
    /// With an archive: how long archived events also stay on the nodes' disks, e.g. 6h [default: as configured]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    local_retention: Option<Duration>,
    /// With an archive: how much of each partition also stays on the nodes' disks, e.g. 10GB [default: as configured]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    local_retention_bytes: Option<u64>,
    /// Keep the last event of each key; this and the partition count are then fixed
    #[arg(long)]
    compact: bool,
    #[command(flatten)]
    compaction: CompactionArgs,
    /// Refuse a restore into the topic that would break a key's order; adding partitions turns this on
    #[arg(long)]
    keep_key_order: bool,
    /// Default compression of new events, which a producer may override: none, lz4 or zstd
    #[arg(long, value_name = "CODEC")]
    compression: Option<Compression>,
    /// Largest payload of an events topic, like Kafka's max.message.bytes; values above 3MiB act as 3MiB [default:
    /// 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_message_size)]
    max_message_size: Option<u32>,
    /// Maximum attempts before a job is dead-lettered
    #[arg(long, value_name = "N", value_parser = parse_count)]
    attempts_max: Option<u32>,
    /// What to do with unprocessed jobs at a retention limit: `drop` deletes them, `keep` rejects new jobs if full
    #[arg(long, value_name = "WHAT", default_value = "keep")]
    unworked_jobs: UnprocessedJobs,
    /// Use this topic to store the artifacts of TOPIC's jobs and results; the first `arqon artifact put` also creates
    /// such a topic
    #[arg(long, value_name = "TOPIC", default_value = "", hide_default_value = true)]
    artifacts_of: String,
    /// For hardware: lease one job at a time, across all groups and replays; the topic has one partition
    #[arg(long)]
    exclusive: bool,
    /// Make the jobs questions for `arqon job answer`, whose answers must fit this JSON Schema; - for standard input
    #[arg(long, value_name = "FILE")]
    answer_schema: Option<PathBuf>,
    /// Topic for the results of these jobs, ending in .results or .features [default: X.results for X.jobs]
    #[arg(long, value_name = "TOPIC", default_value = "", hide_default_value = true)]
    results: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// On the wire 0 selects a default, so it is rejected here. The server checks the upper limits.
fn parse_count(text: &str) -> Result<u32, String> {
    match text.parse::<u32>() {
        Ok(0) => Err("the minimum is 1".to_owned()),
        count => count.map_err(|error| error.to_string()),
    }
}

/// Creates a topic.
///
/// # Errors
/// An argument does not apply to the topic, or the control plane is unreachable or rejects the request.
pub async fn create(args: CreateArgs) -> Result<(), Failure> {
    if let Some(flag) = args.compaction.first().filter(|_| !args.compact) {
        return Err(Failure::usage(format!("{flag} needs --compact")));
    }
    let answer_schema = args.answer_schema.map(|file| files::read_input(&file, read_definition)).transpose()?;
    let mut control = args.connect.control().await?;
    let replication = match args.replication {
        Some(replication) => replication,
        None => {
            let request = control.request(wire::ClusterStatusRequest {});
            let status = control.client().cluster_status(request).await?.into_inner();
            u32::try_from(status.nodes.len()).unwrap_or(u32::MAX).clamp(1, 3)
        }
    };
    let config = wire::TopicConfig {
        name: args.topic,
        partitions: args.partitions,
        partitioner: args.partitioner.unwrap_or(wire::Partitioner::of_new_topic(!args.artifacts_of.is_empty())).into(),
        replication,
        retention_ms: args.retention.map_or(if args.compact { 0 } else { RETENTION_MS_DEFAULT }, millis),
        compaction: args.compact.then(|| args.compaction.applied_to(wire::Compaction::default())),
        local_retention_ms: args.local_retention.map_or(0, millis),
        local_retention_bytes: args.local_retention_bytes.unwrap_or(0),
        retention_bytes: args.retention_bytes,
        attempts_max: args.attempts_max.unwrap_or(0),
        artifacts_of: args.artifacts_of,
        exclusive: args.exclusive,
        answer_schema: answer_schema.unwrap_or_default(),
        keep_key_order: args.keep_key_order,
        compression: args.compression.map_or(0, Compression::number),
        message_size_max: args.max_message_size.unwrap_or(0),
        results_topic: args.results,
        ..Default::default()
    };
    if args.unworked_jobs == UnprocessedJobs::Drop && !config.name.ends_with(".jobs") {
        return Err(Failure::usage("--unworked-jobs applies only to jobs topics, such as demo.jobs"));
    }
    let name = config.name.clone();
    let request = control.request(wire::CreateTopicRequest { config: Some(config) });
    let mut topic = control.client().create_topic(request).await?.into_inner();
    if args.unworked_jobs == UnprocessedJobs::Drop {
        let change = wire::AlterTopicRequest { topic: name, keeps_unworked: Some(false), ..Default::default() };
        let request = control.request(change);
        topic = control.client().alter_topic(request).await?.into_inner();
    }
    if args.json {
        return output::json(&description(&topic));
    }
    output::line(format_args!(
        "created {} ({}{}, {}, replication factor {})",
        topic.topic,
        if topic.exclusive { "exclusive " } else { "" },
        topic.class,
        output::counted(topic.partitions.len(), "partition"),
        topic.replication
    ))?;
    compaction::print_settings(&topic)?;
    super::print_message_size(&topic)?;
    super::print_answer_schema(&topic)?;
    if topic.class == "jobs" && !topic.results_topic.is_empty() {
        output::line(format_args!("results go to {}, and dead letters to {}.dead", topic.results_topic, topic.topic))?;
    }
    match unprocessed_jobs(&topic) {
        Some(policy) => output::line(policy),
        None => Ok(()),
    }
}
