//! `arqon cluster decommission`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, Wait, describe, print_change, status_before, watch};
use crate::Failure;

/// Arguments of `arqon cluster decommission`.
#[derive(Clone, Debug, clap::Args)]
pub struct DecommissionArgs {
    /// Node ID
    node: u64,
    /// Cancel the decommission; replicas that have not moved yet stay on the node
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    common: CommonArgs,
}

/// Moves all replicas off a node.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn decommission(args: DecommissionArgs) -> Result<(), Failure> {
    let DecommissionArgs { node, cancel, wait, common } = args;
    let mut control = common.connect.control().await?;
    let before = status_before(&mut control).await.unwrap_or_default().nodes;
    let info = before.into_iter().filter_map(|known| known.info).find(|info| info.node == node);
    let changed = info.map(|info| info.leaving == cancel);
    let request = control.request(wire::DrainNodeRequest { node, cancel });
    control.client().drain_node(request).await?;
    if cancel {
        let text = format!("cancelled the decommission of node {node}");
        let unchanged = format!("node {node} is not being decommissioned");
        return print_change(&common, changed, json!({ "node": node, "leaving": false }), &text, &unchanged);
    }
    if !wait.detach {
        let is_empty = |status: &wire::ClusterStatusResponse| {
            let moves: Vec<_> = status.moves.iter().filter(|change| change.from.contains(&node)).collect();
            let first = moves.first()?;
            Some(format!("{} partitions remaining; {}", moves.len(), describe(first)))
        };
        watch(&mut control, is_empty).await?;
    }
    let text = format!("node {node} has no replicas left; remove it with `arqon cluster remove-node {node}`");
    let text = if wait.detach { format!("node {node} is leaving") } else { text };
    let unchanged =
        if wait.detach { format!("node {node} is already leaving") } else { format!("{text}; it was already leaving") };
    print_change(&common, changed, json!({ "node": node, "leaving": true, "empty": !wait.detach }), &text, &unchanged)
}
