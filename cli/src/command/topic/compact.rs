//! `arqon topic compact`.

use std::error::Error as _;
use std::time::Duration;

use arqon_admin::{Control, Deletions, event_count};
use arqon_proto::wire;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::compaction::{print_status, status_document};
use crate::connect::ConnectControl;
use crate::safeguard::{self, Safeguard};
use crate::{Failure, output};

/// How long a partition may be without a reachable leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Arguments of `arqon topic compact`.
#[derive(Clone, Debug, clap::Args)]
pub struct CompactArgs {
    /// Name of the topic
    topic: String,
    /// Compact this partition [default: all]
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs a compaction pass on each partition in turn.
///
/// # Errors
/// The control plane is unreachable or rejects a request, or a pass did not cover all earlier events.
pub async fn compact(args: CompactArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: args.topic.clone() });
    let status = control.client().describe_topic(request).await?.into_inner();
    let topic = status.description.unwrap_or_default();
    let all = || topic.partitions.iter().map(|at| at.partition).collect();
    let partitions: Vec<u32> = args.partition.map_or_else(all, |only| vec![only]);
    let mut deletions = Deletions::default();
    if topic.compaction.is_some() {
        // Which events have a later one of their key is known only after the pass.
        let count = |partition: &u32| status.leaders.iter().find(|it| it.partition == *partition).map(event_count);
        deletions.add(&args.topic, partitions.iter().map(count).sum());
    }
    if args.safeguard.dry_run {
        return safeguard::print_dry_run(&deletions, args.json.then(|| json!({ "topic": args.topic })));
    }
    args.safeguard.check(&deletions)?;
    let mut documents = Vec::new();
    let mut held = Vec::new();
    for partition in partitions {
        let wire::CompactTopicResponse { status, held_by, .. } = pass(&mut control, &args.topic, partition).await?;
        let status = status.unwrap_or_default();
        let held_by = (!held_by.is_empty()).then_some(held_by);
        if !args.json {
            print_status(partition, &status)?;
        }
        documents.push(json!({ "partition": partition, "compaction": status_document(&status), "held_by": held_by }));
        held.extend(held_by.map(|holder| format!("partition {partition} is held back by {holder}")));
    }
    if args.json {
        output::json(
            &json!({ "topic": args.topic, "complete": held.is_empty(), "partitions": documents, "deletes": deletions.document() }),
        )?;
    }
    if held.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("{} is not fully compacted: {}", args.topic, held.join("; "))))
}

/// Asks for a pass and waits for it. Repeating the request is harmless.
async fn pass(control: &mut Control, topic: &str, partition: u32) -> Result<wire::CompactTopicResponse, Failure> {
    // Only transport errors have a source.
    let is_transient = |error: &tonic::Status| error.code() == tonic::Code::Unavailable || error.source().is_some();
    let mut ticket = 0;
    let mut answered_at = Instant::now();
    loop {
        let request = control.request(wire::CompactTopicRequest { topic: topic.to_owned(), partition, ticket });
        match control.client().compact_topic(request).await.map(tonic::Response::into_inner) {
            Ok(response) if response.done => return Ok(response),
            Ok(response) => (ticket, answered_at) = (response.ticket, Instant::now()),
            Err(error) if is_transient(&error) && answered_at.elapsed() < OUTAGE_TIMEOUT => {}
            Err(error) => return Err(error.into()),
        }
        sleep(RETRY_DELAY).await;
    }
}
