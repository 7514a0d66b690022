//! `arqon group reset`.

use arqon_proto::wire;
use arqon_sdk::From;
use serde_json::json;
use wire::reset_consumer_group_request::To;

use crate::command::consume::parse_from;
use crate::connect::ConnectControl;
use crate::{Failure, change, output};

/// Arguments of `arqon group reset`.
#[derive(Clone, Debug, clap::Args)]
pub struct ResetArgs {
    /// Name of the topic
    topic: String,
    /// Name of the group
    group: String,
    /// New position: earliest, latest, an offset, a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000),
    /// or a duration ago (10m)
    #[arg(long, value_name = "POSITION", value_parser = parse_from)]
    to: From,
    /// Reset only this partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Resets the committed offsets of a consumer group.
///
/// # Errors
/// The group has members, or the control plane is unreachable or rejects the request.
pub async fn reset(args: ResetArgs) -> Result<(), Failure> {
    let to = match args.to {
        From::Earliest => To::Earliest(true),
        From::Latest => To::Latest(true),
        From::Offset(offset) => To::Offset(offset),
        From::Time(time_ms) => To::TimeMs(time_ms),
    };
    let mut control = args.connect.control().await?;
    let request = wire::ListConsumerGroupsRequest { topic: args.topic.clone(), group: args.group.clone() };
    let request = control.request(request);
    let listed = control.client().list_consumer_groups(request).await.ok().map(tonic::Response::into_inner);
    let before = listed.and_then(|listed| listed.groups.into_iter().next());
    let request = control.request(wire::ResetConsumerGroupRequest {
        topic: args.topic.clone(),
        group: args.group.clone(),
        partition: args.partition,
        to: Some(to),
    });
    let partitions = control.client().reset_consumer_group(request).await?.into_inner().partitions;
    let offset = |at: &wire::ConsumerPartitionStatus| at.committed.as_ref().map_or(0, |position| position.offset);
    let changed = before.map(|group| {
        let old = group.partitions.iter();
        !partitions
            .iter()
            .all(|new| old.clone().any(|old| (old.partition, &old.committed) == (new.partition, &new.committed)))
    });
    if args.json {
        let partitions = partitions
            .iter()
            .map(|at| json!({ "partition": at.partition, "committed": offset(at) }))
            .collect::<Vec<_>>();
        return change::json(json!({ "topic": args.topic, "group": args.group, "partitions": partitions }), changed);
    }
    let rows: Vec<_> = partitions.iter().map(|at| vec![at.partition.to_string(), offset(at).to_string()]).collect();
    output::table(&["PARTITION", "OFFSET"], &rows)?;
    if changed == Some(false) {
        return change::unchanged(format_args!("group {} is already at these offsets", args.group));
    }
    Ok(())
}
