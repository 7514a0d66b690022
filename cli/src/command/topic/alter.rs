//! `arqon topic alter`.

use std::time::Duration;

use arqon_proto::{quantity::parse_size, wire};

use super::{UnprocessedJobs, description, retention, unprocessed_jobs};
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
    /// Maximum attempts before a job is dead-lettered
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempts_max: Option<u32>,
    /// Number of partitions; can only be increased, and for a jobs topic only while it is empty
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// What to do with unprocessed jobs at the size limit: `drop` deletes them, `keep` rejects new jobs instead
    #[arg(long, value_name = "WHAT")]
    unworked_jobs: Option<UnprocessedJobs>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Changes the settings of a topic.
///
/// # Errors
/// No setting is given, or the control plane is unreachable or rejects the request.
pub async fn alter(args: AlterArgs) -> Result<(), Failure> {
    let change = wire::AlterTopicRequest {
        topic: args.topic,
        retention_ms: args.retention.map(millis),
        retention_bytes: args.retention_bytes,
        local_retention_ms: args.local_retention.map(millis),
        local_retention_bytes: args.local_retention_bytes,
        attempts_max: args.attempts_max,
        partitions: args.partitions,
        keeps_unworked: args.unworked_jobs.map(|unprocessed_jobs| unprocessed_jobs == UnprocessedJobs::Keep),
    };
    if change == (wire::AlterTopicRequest { topic: change.topic.clone(), ..Default::default() }) {
        return Err(Failure::usage(
            "nothing to change: specify --retention, --retention-bytes, --local-retention, \
             --local-retention-bytes, --attempts-max, --partitions or --unworked-jobs",
        ));
    }
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: change.topic.clone() });
    let before = control.client().describe_topic(request).await.ok().and_then(|status| status.into_inner().description);
    let request = control.request(change);
    let topic = control.client().alter_topic(request).await?.into_inner();
    let settings = |topic: &wire::TopicDescription| {
        let retention =
            [topic.retention_ms, topic.retention_bytes, topic.local_retention_ms, topic.local_retention_bytes];
        (retention, topic.attempts_max, topic.partitions.len(), topic.keeps_unworked)
    };
    let changed = before.map(|before| settings(&before) != settings(&topic));
    if args.json {
        return change::json(description(&topic), changed);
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
    if let Some(policy) = unprocessed_jobs(&topic) {
        output::line(policy)?;
    }
    if changed == Some(false) {
        return change::unchanged(format_args!("{} already has these settings", topic.topic));
    }
    Ok(())
}
