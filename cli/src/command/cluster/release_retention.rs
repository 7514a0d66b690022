//! `arqon cluster release-retention`.

use arqon_admin::format_time;
use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, print_change};
use crate::{Failure, confirm};

/// Arguments of `arqon cluster release-retention`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReleaseArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Releases the retention hold of a restore.
///
/// # Errors
/// The change is not confirmed, or the control plane is unreachable or rejects the request.
pub async fn release_retention(args: ReleaseArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let request = control.request(wire::ClusterStatusRequest {});
    let status = control.client().cluster_status(request).await?.into_inner();
    if let Some(hold) = status.restore_hold {
        if !args.yes {
            confirm::confirm(&format!(
                "The restored topics of all tenants will lose the events that are older than their retention. The \
                 backup is from {}.",
                format_time(hold.backup_time_ms)
            ))?;
        }
        let request = control.request(wire::ReleaseRetentionRequest {});
        control.client().release_retention(request).await?;
    }
    let (changed, done) = (Some(status.restore_hold.is_some()), "the restored topics expire by age again");
    print_change(&args.common, changed, json!({ "released": true }), done, "no restore holds retention")
}
