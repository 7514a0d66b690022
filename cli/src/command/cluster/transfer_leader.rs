//! `arqon cluster transfer-leader`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, PartitionArgs};
use crate::{Failure, change, output};

/// Arguments of `arqon cluster transfer-leader`.
#[derive(Clone, Debug, clap::Args)]
pub struct TransferLeaderArgs {
    #[command(flatten)]
    partition: PartitionArgs,
    /// New leader; it also becomes the partition's preferred leader
    #[arg(long, value_name = "NODE")]
    to: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Transfers leadership of a partition to a node.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn transfer_leader(args: TransferLeaderArgs) -> Result<(), Failure> {
    let TransferLeaderArgs { partition: PartitionArgs { topic, partition, tenant }, to, common } = args;
    let mut control = common.connect.control().await?;
    let tenant = tenant.unwrap_or_default();
    // Only the topics of the token's own tenant can be described.
    let mut changed = None;
    if tenant.is_empty() {
        let request = control.request(wire::DescribeTopic { topic: topic.clone() });
        let before =
            control.client().describe_topic(request).await.ok().and_then(|status| status.into_inner().description);
        changed = before.and_then(|before| Some(before.partitions.get(partition as usize)?.leader_node != to));
    }
    let request = control.request(wire::TransferLeaderRequest { tenant, topic: topic.clone(), partition, to });
    control.client().transfer_leader(request).await?;
    let document = json!({ "topic": topic, "partition": partition, "leader_node": to });
    match changed {
        _ if common.json => change::json(document, changed),
        Some(false) => output::line(format_args!(
            "{topic}/{partition} is already led by node {to}, which is now its preferred leader"
        )),
        _ => output::line(format_args!("{topic}/{partition} is led by node {to}")),
    }
}
