//! `arqon dead show`.

use std::str::FromStr;

use arqon_admin::trace::{self, DeadLetter, find_retry};
use arqon_proto::wire;
use arqon_sdk::DeadLetters;
use serde_json::json;

use super::{DeadLetterEvent, entry};
use crate::command::consume::{event_document, printable, printable_payload};
use crate::connect::ConnectControl;
use crate::time::format_time;
use crate::{Failure, output};

/// Arguments of `arqon dead show`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShowArgs {
    /// Name of the jobs topic
    topic: String,
    /// Position of the dead letter, as shown by `arqon dead list`
    #[arg(value_name = "PARTITION/OFFSET")]
    letter: PartitionOffset,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartitionOffset {
    partition: u32,
    offset: u64,
}

impl FromStr for PartitionOffset {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let position = text.split_once('/').and_then(|(partition, offset)| {
            Some(Self { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
        });
        position.ok_or("expected PARTITION/OFFSET, such as 0/17")
    }
}

/// Prints one dead letter.
///
/// # Errors
/// There is none at this position, or the cluster is unreachable or rejects the request.
pub async fn show(args: ShowArgs) -> Result<(), Failure> {
    let PartitionOffset { partition, offset } = args.letter;
    let mut control = args.connect.control().await?;
    let wire::ListDeadLettersResponse { topic, partitions } = entry::listed(&mut control, &args.topic).await?;
    let missing = || Failure::failed(format!("{} has no dead letter {partition}/{offset}", args.topic));
    let contains_offset =
        |at: &wire::DeadLetters| at.partition == partition && (at.log_start..at.end).contains(&offset);
    let handled = partitions.into_iter().find(contains_offset).ok_or_else(missing)?.handled;
    let is_open = !handled.iter().any(|range| (range.first..range.first + u64::from(range.count)).contains(&offset));
    // Read only this offset. `handled` is empty so that a retried or dropped dead letter is shown too.
    let partitions = vec![wire::DeadLetters { partition, log_start: offset, end: offset + 1, handled: Vec::new() }];
    let client = args.connect.client().await?;
    let one = DeadLetters::new(client.clone(), wire::ListDeadLettersResponse { topic, partitions });
    let mut dead_letter = one.with_payload_references().next().await?.map(DeadLetterEvent).ok_or_else(missing)?;
    dead_letter.load_payload(&client).await;
    let retry_job = match dead_letter.job().parse::<trace::EventPosition>() {
        Ok(job) if !is_open => {
            let position = trace::EventPosition { topic: dead_letter.0.topic.to_string(), partition, offset };
            let found = find_retry(&client, &DeadLetter { position, time_ms: dead_letter.0.time_ms }, &job).await;
            found.inspect_err(|error| eprintln!("arqon: cannot find its retry: {error}")).ok().flatten()
        }
        _ => None,
    };
    if args.json {
        let mut document = event_document(&dead_letter.0);
        (document["job"], document["open"]) = (json!(dead_letter.job()), json!(is_open));
        document["retried_as"] = json!(retry_job.map(|job| job.to_string()));
        return output::json(&document);
    }
    let state = if is_open { "open" } else { "retried or dropped" };
    output::line(format_args!("{}: {state}, since {}", dead_letter.position(), format_time(dead_letter.0.time_ms)))?;
    output::line(format_args!("job: {}", dead_letter.job()))?;
    if let Some(retry_job) = retry_job {
        output::line(format_args!("retried as {retry_job}"))?;
    }
    if !dead_letter.0.key.is_empty() {
        output::line(format_args!("key: {}", printable(&dead_letter.0.key).1))?;
    }
    dead_letter.reason().split("; ").try_for_each(|reason| output::line(format_args!("reason: {reason}")))?;
    output::line(format_args!("payload: {}", printable_payload(&dead_letter.0).1))
}
