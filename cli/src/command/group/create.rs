//! `arqon group create`.

use arqon_proto::wire;
use serde_json::json;

use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon group create`.
#[derive(Clone, Debug, clap::Args)]
pub struct CreateArgs {
    /// Name of the queue
    topic: String,
    /// Name of the group
    group: String,
    /// Also run the retained jobs that have already ended
    #[arg(long)]
    all_jobs: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Creates a worker group, unless it exists.
///
/// # Errors
/// An existing group is to get all jobs, or the control plane is unreachable or rejects the request.
pub async fn create(args: CreateArgs) -> Result<(), Failure> {
    let CreateArgs { topic, group, all_jobs, connect, json } = args;
    let mut control = connect.control().await?;
    let request = control.request(wire::CreateGroupRequest { topic: topic.clone(), group: group.clone(), all_jobs });
    let count = control.client().create_group(request).await?.into_inner().partition_count;
    if count == 0 && all_jobs {
        return Err(Failure::failed(format!(
            "group {group} of {topic} already exists, and --all-jobs applies only to a new group; choose another name"
        )));
    }
    if json {
        return output::json(&json!({ "topic": topic, "group": group, "partitions": count }));
    }
    match count {
        0 => output::line(format_args!("group {group} of {topic} already exists")),
        _ => output::line(format_args!("created group {group} of {topic} in {}", output::counted(count, "partition"))),
    }
}
