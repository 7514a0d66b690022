//! `arqon cluster add-node`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, Wait, print_change, status_before, watch};
use crate::Failure;

/// Arguments of `arqon cluster add-node`.
#[derive(Clone, Debug, clap::Args)]
pub struct AddNodeArgs {
    /// ID of the new node, as in its configuration
    node: u64,
    /// Address for client connections
    #[arg(long, value_name = "HOST:PORT")]
    client: String,
    /// Address for connections from other nodes
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Address of the node's control plane
    #[arg(long, value_name = "HOST:PORT")]
    control_address: String,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    common: CommonArgs,
}

/// Adds a node that is starting up.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn add_node(args: AddNodeArgs) -> Result<(), Failure> {
    let AddNodeArgs { node, client, peer, control_address, wait, common } = args;
    let mut control = common.connect.control().await?;
    let matches = |known: &wire::NodeStatus| known.info.as_ref().is_some_and(|info| info.node == node);
    let changed = status_before(&mut control).await.map(|before| !before.nodes.iter().any(matches));
    let info =
        wire::NodeInfo { node, client_address: client, peer_address: peer, control_address, ..Default::default() };
    let request = control.request(wire::AddNodeRequest { info: Some(info) });
    control.client().add_node(request).await?;
    if !wait.detach {
        let join_progress = |status: &wire::ClusterStatusResponse| {
            let known = status.nodes.iter().find(|known| matches(known));
            match known {
                Some(known) if known.voter => None,
                Some(known) if !known.reachable => Some(format!("node {node} is not reachable yet; start it")),
                // The node's own problem report says what it is waiting for and what to do.
                Some(wire::NodeStatus { problems, .. }) if !problems.is_empty() => Some(problems.join("; ")),
                _ => Some(format!("node {node} is replicating the metadata")),
            }
        };
        watch(&mut control, join_progress).await?;
    }
    let text = format!("node {node} is in the cluster");
    let unchanged = format!("node {node} is already in the cluster");
    print_change(&common, changed, json!({ "node": node, "added": true }), &text, &unchanged)?;
    if !common.json {
        eprintln!("arqon: to move existing data to new nodes, run `arqon cluster rebalance` after adding the last one");
    }
    Ok(())
}
