//! `arqon topic alter`.

use std::time::Duration;

use arqon_admin::key_order::{GroupsAtRisk, is_switch_pending};
use arqon_admin::quantity::parse_message_size;
use arqon_proto::{Compression, quantity::parse_size, wire};

use super::compaction::{self, CompactionArgs};
use super::{UnprocessedJobs, check_key_order, companions, description, print_key_order, retention, unprocessed_jobs};
use crate::connect::ConnectControl;
use crate::time::{millis, parse_duration};
use crate::{Failure, change, output};

/// Arguments of `arqon topic alter`.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "change", multiple = true)]
pub struct AlterArgs {
    /// Name of the topic
    topic: String,
    /// Retention time, e.g. 36h or 7d; 0s for no time limit
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    retention: Option<Duration>,
    /// Retention size per partition, e.g. 10GB or 512MiB; 0 for no size limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    retention_bytes: Option<u64>,
    /// With an archive: how long archived events also stay on the nodes' disks, e.g. 6h; 0s for the default
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    local_retention: Option<Duration>,
    /// With an archive: how much of each partition also stays on the nodes' disks, e.g. 10GB; 0 for the default
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    local_retention_bytes: Option<u64>,
    /// Make retention an upper bound too: expired events become unreadable and are erased, as in new topics
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    strict_retention: Option<bool>,
    #[command(flatten)]
    compaction: CompactionArgs,
    /// Maximum attempts before a job is dead-lettered
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempts_max: Option<u32>,
    /// Number of partitions; can only be increased, and for a jobs topic only while it is empty
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Make consumer groups read added partitions only after the earlier events, which keeps each key's order; the
    /// partition count can then only be multiplied
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    keep_key_order: Option<bool>,
    /// Default compression of new events, which a producer may override: none, lz4 or zstd
    #[arg(long, value_name = "CODEC")]
    compression: Option<Compression>,
    /// Largest payload of an events topic, which takes effect up to 3MiB; Kafka's max.message.bytes; 0 for the default
    #[arg(long, value_name = "SIZE", value_parser = parse_message_size)]
    max_message_size: Option<u32>,
    /// What to do with unprocessed jobs at a retention limit: `drop` deletes them, `keep` rejects new jobs if full
    #[arg(long, value_name = "WHAT")]
    unworked_jobs: Option<UnprocessedJobs>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// A warning if events are retained from before an increase that moved keys between existing partitions.
fn uneven_increase(leaders: &[wire::PartitionStatus]) -> Option<String> {
    let mut increases =
        leaders.iter().flat_map(|leader| leader.layouts.windows(2).filter(|pair| pair[1].offset > leader.log_start));
    let pair = increases.find(|pair| !pair[1].partition_count.is_multiple_of(pair[0].partition_count))?;
    Some(format!(
        "the earlier change from {} to {} partitions moved keys between existing partitions; groups that have yet to \
         read past it can still get those keys out of order",
        pair[0].partition_count, pair[1].partition_count
    ))
}

/// Changes the settings of a topic.
///
/// # Errors
/// No setting is given, or the control plane is unreachable or rejects the request.
pub async fn alter(args: AlterArgs) -> Result<(), Failure> {
    let mut change = wire::AlterTopicRequest {
        topic: args.topic,
        retention_ms: args.retention.map(millis),
        retention_bytes: args.retention_bytes,
        local_retention_ms: args.local_retention.map(millis),
        local_retention_bytes: args.local_retention_bytes,
        attempts_max: args.attempts_max,
        strict_retention: args.strict_retention,
        schemas: None,
        partitions: args.partitions,
        keep_key_order: args.keep_key_order,
        compression: args.compression.map(Compression::number),
        compaction: None,
        kafka_settings: None,
        message_size_max: args.max_message_size,
        keeps_unworked: args.unworked_jobs.map(|unprocessed_jobs| unprocessed_jobs == UnprocessedJobs::Keep),
    };
    let compaction_flag = args.compaction.first();
    if compaction_flag.is_none()
        && change == (wire::AlterTopicRequest { topic: change.topic.clone(), ..Default::default() })
    {
        return Err(Failure::usage(
            "nothing to change: specify --retention, --retention-bytes, --strict-retention, --local-retention, \
             --local-retention-bytes, --attempts-max, --compression, --compaction-delay, --compaction-lag, \
             --tombstone-retention, --keep-key-order, --max-message-size, --partitions or --unworked-jobs",
        ));
    }
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: change.topic.clone() });
    let before = control.client().describe_topic(request).await.map(tonic::Response::into_inner);
    let before = if compaction_flag.is_some() { before? } else { before.unwrap_or_default() };
    let (before, leaders) = (before.description, before.leaders);
    // The request replaces all compaction settings, and needs them to set a retention limit.
    let current = before.as_ref().and_then(|before| before.compaction.as_deref().copied());
    if let (Some(flag), None) = (compaction_flag, current) {
        return Err(Failure::usage(format!("{flag} applies only to a topic that was created with --compact")));
    }
    change.compaction = current.map(|current| args.compaction.applied_to(current));
    let wants_order = args.keep_key_order == Some(true);
    before.iter().try_for_each(|before| check_key_order(wants_order, before))?;
    let request = control.request(change.clone());
    let response = control.client().alter_topic(request).await?;
    let unconfirmed_nodes = arqon_admin::unconfirmed_nodes(&response);
    let topic = response.into_inner();
    // If the old settings are unknown, this only warns.
    let raised = companions::raise_retention(&mut control, before.as_ref().unwrap_or(&topic), &change).await;
    check_key_order(wants_order, &topic)?;
    super::check_compression(args.compression, &topic)?;
    super::check_message_size(args.max_message_size, &topic)?;
    let has_grown = args.partitions.is_some()
        && before.as_ref().is_none_or(|before| before.partitions.len() < topic.partitions.len());
    let mut at_risk = GroupsAtRisk(Some(Vec::new()));
    if has_grown && !topic.keep_key_order {
        at_risk = GroupsAtRisk::find(&mut control, &topic.topic, &topic.class).await;
    }
    if has_grown && is_switch_pending(&mut control, &topic.topic).await {
        eprintln!(
            "arqon: warning: to keep key order, producers of {} get backpressure until the circuits that write to it \
             have written their backlog, and a queue's earlier jobs have ended; resume paused circuits",
            topic.topic
        );
    }
    let remedy = format!("stop them and run `arqon topic alter {} --keep-key-order`", topic.topic);
    if let Some(warning) = at_risk.warning(&remedy).or_else(|| uneven_increase(&leaders).filter(|_| wants_order)) {
        eprintln!("arqon: warning: {warning}");
    }
    if args.strict_retention.is_some_and(|wanted| wanted != topic.strict_retention) {
        return Err(Failure::failed("UPGRADE_UNFINISHED: the node's version has ignored --strict-retention"));
    }
    let settings = |topic: &wire::TopicDescription| {
        let retention =
            [topic.retention_ms, topic.retention_bytes, topic.local_retention_ms, topic.local_retention_bytes];
        (
            retention,
            topic.strict_retention,
            topic.keep_key_order,
            topic.compression,
            topic.message_size_max,
            topic.compaction.as_deref().copied(),
            topic.attempts_max,
            topic.partitions.len(),
            topic.keeps_unworked,
        )
    };
    let changed = before.map(|before| settings(&before) != settings(&topic));
    if args.json {
        let mut document = description(&topic);
        document["unconfirmed_nodes"] = unconfirmed_nodes.into();
        document["groups_at_risk"] = serde_json::json!(at_risk.0);
        document["companions_raised"] = raised.iter().map(description).collect();
        return change::json(document, changed);
    }
    let attempts = match topic.attempts_max {
        0 => String::new(),
        count => format!(", at most {count} attempts per job"),
    };
    output::line(format_args!(
        "{}: {}, retention {}{attempts}",
        topic.topic,
        output::counted(topic.partitions.len(), "partition"),
        retention(&topic)
    ))?;
    for companion in &raised {
        output::line(format_args!("{}: retention also raised to {}", companion.topic, retention(companion)))?;
    }
    compaction::print_settings(&topic)?;
    print_key_order(&topic)?;
    super::print_compression(&topic)?;
    super::print_message_size(&topic)?;
    if let Some(policy) = unprocessed_jobs(&topic) {
        output::line(policy)?;
    }
    if changed == Some(false) {
        return change::unchanged(format_args!("{} already has these settings", topic.topic));
    }
    Ok(())
}
