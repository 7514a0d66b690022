//! `arqon cluster move`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, PartitionArgs, Wait, describe, print, watch};
use crate::Failure;

/// Arguments of `arqon cluster move`.
#[derive(Clone, Debug, clap::Args)]
pub struct MoveArgs {
    #[command(flatten)]
    partition: PartitionArgs,
    /// Node to move the replica from
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    from: Option<u64>,
    /// Node to move the replica to
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    to: Option<u64>,
    /// Cancel a move in progress
    #[arg(long, conflicts_with_all = ["from", "to"])]
    cancel: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    common: CommonArgs,
}

/// Moves a replica of a partition.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn move_partition(args: MoveArgs) -> Result<(), Failure> {
    let MoveArgs { partition: PartitionArgs { topic, partition, tenant }, from, to, cancel, wait, common } = args;
    let mut control = common.connect.control().await?;
    let request = control.request(wire::MovePartitionRequest {
        tenant: tenant.clone().unwrap_or_default(),
        topic: topic.clone(),
        partition,
        from: from.unwrap_or_default(),
        to: to.unwrap_or_default(),
        cancel,
    });
    control.client().move_partition(request).await?;
    if !wait.detach {
        let is_done = |status: &wire::ClusterStatusResponse| {
            let matches = |change: &&wire::MoveStatus| {
                change.topic == topic
                    && change.partition == partition
                    && tenant.as_ref().is_none_or(|tenant| change.tenant == *tenant)
            };
            status.moves.iter().find(matches).map(describe)
        };
        watch(&mut control, is_done).await?;
    }
    let done = if cancel { "stays on its original nodes" } else { "has moved" };
    let done = if wait.detach && !cancel { "is moving" } else { done };
    let document = json!({ "topic": topic, "partition": partition, "from": from, "to": to, "cancelled": cancel });
    print(&common, document, format!("{topic}/{partition} {done}"))
}
