//! `arqon topic trim`.

use std::time::SystemTime;

use arqon_admin::Deletions;
use arqon_proto::wire;
use serde_json::json;
use wire::trim_topic_request::Before;

use crate::connect::ConnectControl;
use crate::safeguard::{self, Safeguard};
use crate::time::{millis, parse_past_time};
use crate::{Failure, change, output};

/// Arguments of `arqon topic trim`.
#[derive(Clone, Debug, clap::Args)]
pub struct TrimArgs {
    /// Name of the topic
    topic: String,
    /// Trim this partition [default: all, with --before-time]
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Delete events before this offset
    #[arg(long, value_name = "OFFSET", requires = "partition", conflicts_with = "before_time")]
    before: Option<u64>,
    /// Delete events older than a duration (36h) or a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, required_unless_present = "before")]
    before_time: Option<SystemTime>,
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Deletes old events.
///
/// # Errors
/// The user did not confirm, or the control plane is unreachable or rejects the request.
pub async fn trim(args: TrimArgs) -> Result<(), Failure> {
    let unix_ms = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, millis);
    let before = match (args.before, args.before_time) {
        (Some(offset), _) => Some(Before::BeforeOffset(offset)),
        (None, time) => time.map(|time| Before::BeforeTimeMs(unix_ms(time))),
    };
    let mut control = args.connect.control().await?;
    let trim = wire::TrimTopicRequest { topic: args.topic.clone(), partition: args.partition, before };
    let mut deletions = Deletions::default();
    deletions.add_trim(&mut control, &trim).await?;
    if args.safeguard.dry_run {
        return safeguard::print_dry_run(&deletions, args.json.then(|| json!({ "topic": args.topic })));
    }
    args.safeguard.check(&deletions)?;
    let request = control.request(wire::DescribeTopic { topic: args.topic.clone() });
    let wire::TopicStatus { leaders, description, .. } =
        control.client().describe_topic(request).await.map(tonic::Response::into_inner).unwrap_or_default();
    let request = control.request(trim);
    let partitions = control.client().trim_topic(request).await?.into_inner().partitions;
    let has_moved = |new: &wire::TrimmedPartition| {
        leaders.iter().find(|old| old.partition == new.partition).map(|old| old.log_start < new.log_start)
    };
    let changed = partitions.iter().map(has_moved).collect::<Option<Vec<_>>>().map(|moved| moved.contains(&true));
    if args.json {
        let starts = partitions.iter().map(|at| json!({ "partition": at.partition, "log_start": at.log_start }));
        let starts: Vec<_> = starts.collect();
        return change::json(
            json!({ "topic": args.topic, "partitions": starts, "deletes": deletions.document() }),
            changed,
        );
    }
    partitions.iter().try_for_each(|at| {
        output::line(format_args!("{}/{} starts at offset {}", args.topic, at.partition, at.log_start))
    })?;
    if changed == Some(false) {
        return change::unchanged(match description.as_ref().is_some_and(|topic| topic.strict_retention) {
            _ if description.is_some_and(|topic| topic.compaction.is_some()) => "no event is before that point",
            true => "only whole batches are deleted, and none ends before that point",
            false => {
                "only whole segments are deleted, and none ends before that point; see `arqon topic alter --strict-retention`"
            }
        });
    }
    Ok(())
}
