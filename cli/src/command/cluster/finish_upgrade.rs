//! `arqon cluster finish-upgrade`.

use arqon_proto::{FORMAT_NEWEST, wire};
use serde_json::json;

use super::{CommonArgs, print_change};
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
    let request = control.request(wire::ClusterStatusRequest {});
    let changed = will_change(control.client().cluster_status(request).await?.get_ref())?;
    let request = control.request(wire::FinishUpgradeRequest {});
    control.client().finish_upgrade(request).await?;
    let unchanged = "the upgrade is finished: the cluster already uses the newest format";
    print_change(&args.common, Some(changed), json!({ "finished": true }), "the upgrade is finished", unchanged)
}

/// Whether the request will raise the format. Fails for an older node that has nothing to raise: it knows of no newer
/// format, and would report the upgrade as finished.
fn will_change(before: &wire::ClusterStatusResponse) -> Result<bool, Failure> {
    let can_raise = before.format < before.format_newest;
    if !can_raise && before.format < FORMAT_NEWEST {
        return Err(Failure::failed(
            "UPGRADE_UNFINISHED: the queried node runs an older version; `arqon cluster status` shows the version of each \
             node",
        ));
    }
    Ok(can_raise)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_node_is_no_evidence_that_the_upgrade_is_finished() {
        let outcome = |format, format_newest| {
            will_change(&wire::ClusterStatusResponse { format, format_newest, ..Default::default() }).ok()
        };
        assert_eq!(outcome(11, 11), None);
        assert_eq!(outcome(10, 11), Some(true));
        assert_eq!(outcome(11, FORMAT_NEWEST), Some(true));
        assert_eq!(outcome(FORMAT_NEWEST, FORMAT_NEWEST), Some(false));
    }
}
