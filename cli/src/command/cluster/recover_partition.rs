//! `arqon cluster recover-partition`: continues one partition from its surviving replica.

use arqon_proto::wire;
use serde_json::json;

use super::{CommonArgs, PartitionArgs, print_change};
use crate::{Failure, confirm};

/// Arguments of `arqon cluster recover-partition`.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoverPartitionArgs {
    #[command(flatten)]
    partition: PartitionArgs,
    /// Comma-separated IDs of nodes that do not respond, and whose replicas of this partition are permanently lost
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    lost: Vec<u64>,
    /// Show what may be lost, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Shows what may be lost and, once that is confirmed, recovers the partition and waits for its leader.
///
/// # Errors
/// The user did not confirm, the partition has a quorum or no replica, or the control plane is unreachable.
pub async fn recover_partition(args: RecoverPartitionArgs) -> Result<(), Failure> {
    let PartitionArgs { topic, partition, tenant } = args.partition;
    let name = format!("{topic}/{partition}");
    let tenant = tenant.unwrap_or_default();
    let recovery = wire::RecoverPartitionRequest { tenant, topic, partition, lost: args.lost, plan: None };
    let mut control = args.common.connect.control().await?;
    let request = control.request(recovery.clone());
    let plan = control.client().recover_partition(request).await?.into_inner();
    let wire::PartitionRecovery { node, log_start, log_end, is_complete, .. } = plan;
    let risk = match is_complete {
        true => "It has every acknowledged event.".to_owned(),
        false => format!(
            "Any acknowledged events from offset {log_end} on are lost, and their offsets are reused. Jobs may run again."
        ),
    };
    let summary = format!(
        "{name} continues from its replica on node {node}, which starts at offset {log_start} and ends before \
         {log_end}.\n{risk}"
    );
    let document = json!({
        "topic": recovery.topic,
        "partition": partition,
        "node": node,
        "log_start": log_start,
        "log_end": log_end,
        "lost_from": (!is_complete).then_some(log_end),
        "dry_run": args.dry_run,
    });
    if args.dry_run {
        return print_change(&args.common, Some(false), document, "", &format!("{summary}\ndry run"));
    }
    eprintln!("{summary}");
    if !args.yes {
        confirm::confirm("Give up the other replicas?")?;
    }
    let request = control.request(wire::RecoverPartitionRequest { plan: Some(plan), ..recovery.clone() });
    control.client().recover_partition(request).await?;
    print_change(&args.common, Some(true), document, &format!("{name} has a leader again"), "")
}
