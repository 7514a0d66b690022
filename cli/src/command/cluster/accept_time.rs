//! `arqon cluster accept-time`.

use arqon_admin::{Deletions, format_time};
use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, print_change, status::doubt_document, watch};
use crate::safeguard::{self, Safeguard};
use crate::{Failure, output};

/// Arguments of `arqon cluster accept-time`.
#[derive(Clone, Debug, clap::Args)]
pub struct AcceptTimeArgs {
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    common: CommonArgs,
}

/// The nodes that hold another time than the clocks show.
fn doubting_nodes(status: &wire::ClusterStatusResponse) -> Vec<String> {
    let problems = status.problems.iter().flat_map(|list| &list.problems);
    problems.filter(|problem| problem.kind == "time").map(|problem| problem.node.to_string()).collect()
}

/// Ends the doubt about the time, and waits until all reachable nodes follow the clocks.
///
/// # Errors
/// The change is not confirmed, or the control plane is unreachable or rejects the request.
pub async fn accept_time(args: AcceptTimeArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let request = control.request(wire::ClusterStatusRequest {});
    let status = control.client().cluster_status(request).await?.into_inner();
    let mut document = json!({ "time_doubt": status.time_doubt.map(doubt_document) });
    let Some(doubt) = status.time_doubt else {
        if let nodes @ [_, ..] = &*doubting_nodes(&status) {
            return Err(Failure::failed(format!(
                "the time is in doubt only on node {}, which follows the others once it reaches them and its clock is \
                 right; see `arqon cluster status`",
                nodes.join(", ")
            )));
        }
        document["deletes"] = Deletions::default().document();
        return print_change(&args.common, Some(false), document, "", "the time is not in doubt");
    };
    let deletions = Deletions::expired(&mut control, false).await?;
    let clock = format_time(doubt.clock_ms);
    let times = format!("the clocks show {clock}, and the cluster holds {}", format_time(doubt.held_ms));
    if args.safeguard.dry_run {
        if !args.common.json {
            output::line(times)?;
        }
        return safeguard::print_dry_run(&deletions, args.common.json.then_some(document));
    }
    eprintln!("{times}");
    args.safeguard.confirm(&deletions, &format!("Is it really {clock}?"))?;
    let request = control.request(wire::AcceptTimeRequest { clock_ms: doubt.clock_ms });
    control.client().accept_time(request).await?;
    watch(&mut control, |status| doubting_nodes(status).first().map(|node| format!("node {node} holds the old time")))
        .await?;
    document["deletes"] = deletions.document();
    print_change(&args.common, Some(true), document, "the cluster follows the clocks again", "")
}
