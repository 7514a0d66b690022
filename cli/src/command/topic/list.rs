//! `arqon topic list`.

use arqon_proto::wire;
use serde_json::json;

use super::{description, retention};
use crate::connect::{ConnectControl, warn_if_stale};
use crate::{Failure, output};

/// Arguments of `arqon topic list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the topics of the token's tenant.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::ListTopicsRequest {});
    let response = control.client().list_topics(request).await?;
    warn_if_stale(&response);
    let topics = response.into_inner().topics;
    if args.json {
        return output::json(&json!({ "topics": topics.iter().map(description).collect::<Vec<_>>() }));
    }
    let rows: Vec<Vec<String>> = topics
        .iter()
        .map(|topic| {
            vec![
                topic.topic.clone(),
                if topic.exclusive {
                    format!("{},exclusive", topic.class)
                } else if topic.has_questions() {
                    format!("{},questions", topic.class)
                } else if topic.compaction.is_some() {
                    format!("{},compacted", topic.class)
                } else {
                    topic.class.clone()
                },
                topic.partitions.len().to_string(),
                topic.replication.to_string(),
                retention(topic),
            ]
        })
        .collect();
    output::table(&["TOPIC", "CLASS", "PARTITIONS", "REPLICAS", "RETENTION"], &rows)
}
