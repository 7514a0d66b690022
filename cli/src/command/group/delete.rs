//! `arqon group delete`.

use arqon_proto::wire;
use serde_json::json;

use crate::connect::ConnectControl;
use crate::{Failure, confirm, output};

/// Arguments of `arqon group delete`.
#[derive(Clone, Debug, clap::Args)]
pub struct DeleteArgs {
    /// Name of the topic
    topic: String,
    /// Name of the group
    group: String,
    /// Delete the group even if it has active workers or consumers
    #[arg(long)]
    force: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Deletes a group.
///
/// # Errors
/// The user did not confirm, or the control plane is unreachable or rejects the request.
pub async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    if !args.yes {
        let prompt = format!("Type the name of the group to delete it and its offsets in {}", args.topic);
        let typed = confirm::ask(&prompt, "--yes")?;
        if typed != args.group {
            return Err(Failure::failed(format!(
                "not confirmed: {typed:?} is not the name of the group; nothing was changed"
            )));
        }
    }
    let mut control = args.connect.control().await?;
    let request = wire::DeleteGroupRequest { topic: args.topic.clone(), group: args.group.clone(), force: args.force };
    let request = control.request(request);
    let count = control.client().delete_group(request).await?.into_inner().partition_count;
    if args.json {
        return output::json(&json!({ "topic": args.topic, "group": args.group, "partitions": count }));
    }
    output::line(format_args!(
        "deleted group {} of {} in {}",
        args.group,
        args.topic,
        output::counted(count, "partition")
    ))
}
