//! `arqon topic alter`.

mod plan;
mod wait;

use std::time::Duration;

use arqon_admin::key_order::is_switch_pending;
use arqon_admin::quantity::parse_message_size;
use arqon_proto::{Compression, quantity::parse_size, wire};

use self::plan::Plan;
use super::compaction::{self, CompactionArgs};
use super::{UnprocessedJobs, companions, description, growth, print_key_order, retention, unprocessed_jobs};
use crate::connect::{ConnectControl, Control};
use crate::safeguard::{self, Safeguard};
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
    /// Number of partitions; can only be increased. If a queue has had jobs, those with a key or job id use only the
    /// old partitions until you pass --spread-keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Let the keys and job ids of a queue use the partitions that were added to it; asks for confirmation
    #[arg(long)]
    spread_keys: bool,
    /// With --spread-keys: do not wait until earlier job ids have expired, so a job that is submitted again can run twice
    #[arg(long, requires = "spread_keys")]
    forget_job_ids: bool,
    /// Replicas per partition, also of a queue's results, dead letters and artifacts; lowering asks for confirmation
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replication: Option<u32>,
    /// Let the events of a topic that `topic undelete` has restored expire by age again
    #[arg(long)]
    release_retention: bool,
    /// Make consumer groups read added partitions only after the earlier events, which keeps each key's order; the
    /// partition count can then only be multiplied [default with --partitions: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    keep_key_order: Option<bool>,
    /// Default compression of new events, which a producer may override: none, lz4 or zstd
    #[arg(long, value_name = "CODEC")]
    compression: Option<Compression>,
    /// Largest payload of an events topic, like Kafka's max.message.bytes; values above 3MiB act as 3MiB; 0 for the
    /// default
    #[arg(long, value_name = "SIZE", value_parser = parse_message_size)]
    max_message_size: Option<u32>,
    /// What to do with unprocessed jobs at a retention limit: `drop` deletes them, `keep` rejects new jobs if full
    #[arg(long, value_name = "WHAT")]
    unworked_jobs: Option<UnprocessedJobs>,
    #[command(flatten)]
    safeguard: Safeguard,
    /// Do not wait for replicas, added partitions or spread keys
    #[arg(long)]
    no_wait: bool,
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

/// The request for `args`, without the compaction settings.
fn requested(args: &AlterArgs) -> Result<wire::AlterTopicRequest, Failure> {
    let change = wire::AlterTopicRequest {
        topic: args.topic.clone(),
        retention_ms: args.retention.map(millis),
        retention_bytes: args.retention_bytes,
        local_retention_ms: args.local_retention.map(millis),
        local_retention_bytes: args.local_retention_bytes,
        attempts_max: args.attempts_max,
        strict_retention: args.strict_retention,
        partitions: args.partitions,
        keep_key_order: args.keep_key_order,
        compression: args.compression.map(Compression::number),
        message_size_max: args.max_message_size,
        keeps_unworked: args.unworked_jobs.map(|unprocessed_jobs| unprocessed_jobs == UnprocessedJobs::Keep),
        replication: args.replication,
        release_retention: args.release_retention,
        ..Default::default()
    };
    let is_empty = args.compaction.first().is_none()
        && change == (wire::AlterTopicRequest { topic: change.topic.clone(), ..Default::default() });
    match (is_empty, args.spread_keys) {
        (true, false) => Err(Failure::usage(
            "nothing to change: specify --retention, --retention-bytes, --strict-retention, --local-retention, \
             --local-retention-bytes, --release-retention, --attempts-max, --compression, --compaction-delay, \
             --compaction-lag, --tombstone-retention, --keep-key-order, --max-message-size, --partitions, \
             --spread-keys, --replication or --unworked-jobs",
        )),
        (false, true) => Err(Failure::usage("--spread-keys cannot be combined with other changes; make those first")),
        (_, spread_keys) => Ok(wire::AlterTopicRequest { spread_keys, forget_job_ids: args.forget_job_ids, ..change }),
    }
}

async fn status(control: &mut Control, topic: &str) -> Result<wire::TopicStatus, Failure> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    Ok(control.client().describe_topic(request).await?.into_inner())
}

/// Changes the settings of a topic.
///
/// # Errors
/// No setting is given, the change is not confirmed, or the control plane is unreachable or rejects the request.
pub async fn alter(args: AlterArgs) -> Result<(), Failure> {
    let mut change = requested(&args)?;
    let mut control = args.connect.control().await?;
    let compaction_flag = args.compaction.first();
    let needs_plan = args.safeguard.dry_run || args.replication.is_some() || args.spread_keys || args.release_retention;
    let before = status(&mut control, &args.topic).await;
    let before = if needs_plan || compaction_flag.is_some() { before? } else { before.unwrap_or_default() };
    // The request replaces all compaction settings, and needs them to set a retention limit.
    let current = before.description.as_ref().and_then(|before| before.compaction.as_deref().copied());
    if let (Some(flag), None) = (compaction_flag, current) {
        return Err(Failure::usage(format!("{flag} applies only to a topic that was created with --compact")));
    }
    change.compaction = current.map(|current| args.compaction.applied_to(current));
    let plan = Plan::new(&mut control, &change, &before, args.safeguard.dry_run).await?;
    if args.safeguard.dry_run {
        return print_dry_run(&args, &mut control, &before, &plan).await;
    }
    plan.lines.iter().for_each(|line| eprintln!("{line}"));
    match &plan.question {
        Some(question) => args.safeguard.confirm(&plan.deletions, question)?,
        None => args.safeguard.check(&plan.deletions)?,
    }
    let request = control.request(change.clone());
    let response = control.client().alter_topic(request).await?;
    let unconfirmed_nodes = arqon_admin::unconfirmed_nodes(&response);
    let mut topic = response.into_inner();
    // If the old settings are unknown, this only warns.
    let raised =
        companions::raise_retention(&mut control, before.description.as_ref().unwrap_or(&topic), &change).await;
    warn_of_moved_keys(&args, &mut control, &before, &topic).await;
    if args.replication.is_some() && !args.no_wait {
        topic = wait::replicas(&mut control, &topic).await?;
    }
    if args.partitions.is_some() && !args.no_wait {
        topic = wait::added_partitions(&mut control, topic).await?;
    }
    if args.spread_keys && !args.no_wait {
        wait::spread_keys(&mut control, &topic).await?;
    }
    let has_effect = !plan.topics.is_empty();
    let changed = before.description.map(|before| has_effect || settings(&before) != settings(&topic));
    if args.json {
        let mut document = description(&topic);
        document["unconfirmed_nodes"] = unconfirmed_nodes.into();
        document["deletes"] = plan.deletions.document();
        document["companions_raised"] = raised.iter().map(description).collect();
        return change::json(document, changed);
    }
    print(&args, &topic, &raised)?;
    if changed == Some(false) {
        return change::unchanged(format_args!("{} already has these settings", topic.topic));
    }
    Ok(())
}

async fn print_dry_run(
    args: &AlterArgs,
    control: &mut Control,
    before: &wire::TopicStatus,
    plan: &Plan,
) -> Result<(), Failure> {
    let topic = before.description.clone().unwrap_or_default();
    warn_of_moved_keys(args, control, before, &topic).await;
    if args.json {
        let mut document = description(&topic);
        document["plan"] = serde_json::json!(plan.lines);
        return safeguard::print_dry_run(&plan.deletions, Some(document));
    }
    plan.lines.iter().try_for_each(output::line)?;
    safeguard::print_dry_run(&plan.deletions, None)
}

async fn warn_of_moved_keys(
    args: &AlterArgs,
    control: &mut Control,
    before: &wire::TopicStatus,
    topic: &wire::TopicDescription,
) {
    let name = &topic.topic;
    let old_count = before.description.as_ref().map_or(0, |before| before.partitions.len());
    let grows = args.partitions.is_some_and(|count| count as usize > old_count && topic.growth.is_none());
    if grows && is_switch_pending(control, name).await {
        eprintln!(
            "arqon: warning: to keep key order, producers of {name} get backpressure until the circuits that write to \
             it have written their backlog, and a queue's earlier jobs have ended; resume paused circuits"
        );
    }
    if let Some(warning) = uneven_increase(&before.leaders).filter(|_| args.keep_key_order.unwrap_or(grows)) {
        eprintln!("arqon: warning: {warning}");
    }
}

/// What this command can change.
fn settings(topic: &wire::TopicDescription) -> impl PartialEq + use<> {
    (
        [topic.retention_ms, topic.retention_bytes, topic.local_retention_ms, topic.local_retention_bytes],
        [topic.strict_retention, topic.keep_key_order, topic.keeps_unworked, topic.restore_hold],
        [topic.compression, topic.message_size_max, topic.attempts_max, topic.replication, topic.key_partition_count()],
        topic.compaction.as_deref().copied(),
        topic.partitions.len(),
    )
}

fn print(args: &AlterArgs, topic: &wire::TopicDescription, raised: &[wire::TopicDescription]) -> Result<(), Failure> {
    let attempts = match topic.attempts_max {
        0 => String::new(),
        count => format!(", at most {count} attempts per job"),
    };
    output::line(format_args!(
        "{}: {}, retention {}{attempts}",
        topic.topic,
        output::counted(topic.partitions.len(), "partition"),
        retention(topic)
    ))?;
    let unawaited = if args.no_wait { " (requested; `arqon topic describe` shows the progress)" } else { "" };
    if args.replication.is_some() {
        output::line(format_args!("replication factor {}{unawaited}", topic.replication))?;
    }
    if args.spread_keys {
        output::line(format_args!("keys and job ids use all partitions{unawaited}"))?;
    }
    growth::lines(topic).iter().try_for_each(output::line)?;
    for companion in raised {
        output::line(format_args!("{}: retention also raised to {}", companion.topic, retention(companion)))?;
    }
    compaction::print_settings(topic)?;
    print_key_order(topic)?;
    super::print_compression(topic)?;
    super::print_message_size(topic)?;
    unprocessed_jobs(topic).map_or(Ok(()), output::line)
}
