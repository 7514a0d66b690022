//! `arqon cluster finish-upgrade`.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, print_change, status_before};
use crate::Failure;

/// Arguments of `arqon cluster finish-upgrade`.
#[derive(Clone, Debug, clap::Args)]
pub struct FinishUpgradeArgs {
    #[command(flatten)]
    common: CommonArgs,
}

/// Enables the features of the newest version.
///
/// # Errors
/// The control plane is unreachable or rejects the request. The error names the nodes that block the upgrade.
pub async fn finish_upgrade(args: FinishUpgradeArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let changed = status_before(&mut control).await.map(|before| before.format < before.format_newest);
    let request = control.request(wire::FinishUpgradeRequest {});
    control.client().finish_upgrade(request).await.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => Failure::failed(
            "UPGRADE_UNFINISHED: the queried node runs an older version; `arqon cluster status` shows the version \
             of each node",
        ),
        _ => status.into(),
    })?;
    let unchanged = "the upgrade is finished: the cluster already uses the newest format";
    print_change(&args.common, changed, json!({ "finished": true }), "the upgrade is finished", unchanged)
}
