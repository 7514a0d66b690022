//! `arqon cluster remove-node`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, WATCH_INTERVAL, print, spinner};
use crate::Failure;

/// Arguments of `arqon cluster remove-node`.
#[derive(Clone, Debug, clap::Args)]
pub struct RemoveNodeArgs {
    /// Node ID
    node: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Removes a node that has no replicas left.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn remove_node(args: RemoveNodeArgs) -> Result<(), Failure> {
    let RemoveNodeArgs { node, common } = args;
    let mut control = common.connect.control().await?;
    let request = control.request(wire::RemoveNodeRequest { node });
    let bar = spinner();
    bar.set_message(format!("removing node {node} from the metadata group"));
    bar.enable_steady_tick(WATCH_INTERVAL);
    let done = control.client().remove_node(request).await;
    bar.finish_and_clear();
    done?;
    print(&common, json!({ "node": node, "removed": true }), format!("removed node {node}; you can stop it now"))
}
