//! `arqon cluster`: sets up, inspects and reconfigures the cluster.
//!
//! The cluster carries out changes itself. These commands request a change and, without `--detach`, wait for it to
//! finish.

mod accept_time;
mod add_node;
pub(super) mod backup;
mod decommission;
mod finish_upgrade;
mod init;
mod r#move;
mod rebalance;
mod recover;
mod recover_partition;
mod release_retention;
mod remove_node;
pub(super) mod restore;
mod status;
mod transfer_leader;

use std::io::IsTerminal;
use std::time::Duration;

use arqon_proto::wire;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::time::{Instant, sleep};

use self::add_node::AddNodeArgs;
use self::decommission::DecommissionArgs;
use self::finish_upgrade::FinishUpgradeArgs;
use self::init::InitArgs;
use self::r#move::MoveArgs;
use self::recover::RecoverArgs;
use self::remove_node::RemoveNodeArgs;
use self::status::StatusArgs;
use self::transfer_leader::TransferLeaderArgs;
use crate::connect::{ConnectControl, Control};
use crate::{Failure, change, output};

const WATCH_INTERVAL: Duration = Duration::from_millis(300);
/// How often a command without a terminal prints what it is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How many status requests in a row may fail, for example during a leader election.
const FAILURE_COUNT_MAX: u32 = 30;

/// Subcommands of `arqon cluster`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Write the certificates, secrets and configurations for a cluster with TLS
    #[command(after_help = "Examples:\n  arqon cluster init --host bus1 --host bus2 --host bus3 --out cluster\n  \
        arqon cluster init --from cluster --out renewed\n  \
        arqon cluster init --from cluster --host bus4 --out extended\n  \
        arqon cluster init --from cluster --new-ca trust --out trusted\n  \
        arqon cluster init --host localhost:7700 --host localhost:7730 --host localhost:7760 --data data --out trial\n\n\
        Writes one directory per host, to copy to /etc/arqonbus, and prints the next steps. It contacts no\n\
        host and overwrites no file.")]
    Init(InitArgs),
    /// Show the nodes, the partitions they lead, and every problem
    #[command(after_help = "Examples:\n  arqon cluster status --json\n  arqon cluster status --check")]
    Status(StatusArgs),
    /// Add a node; its configuration must list all nodes, and it waits until it is added
    #[command(
        after_help = "Example: arqon cluster add-node 4 --client d:7700 --peer d:7701 --control-address d:7705\n\n\
            Requires the admin:cluster permission, like all commands that change the cluster."
    )]
    AddNode(AddNodeArgs),
    /// Even out replicas, bytes and leaders across the nodes
    #[command(after_help = "Examples:\n  arqon cluster rebalance --dry-run\n  \
        arqon cluster rebalance --rate 100MiB --yes\n\n\
        Shows the plan, asks for confirmation, and waits until replicas and leaders have moved. If a rebalance is\n\
        already running, waits for that one. Exits with 1 if moves were skipped or it was cancelled meanwhile.")]
    Rebalance(rebalance::RebalanceArgs),
    /// Move all replicas off a node
    #[command(after_help = "Example: arqon cluster decommission 2")]
    Decommission(DecommissionArgs),
    /// Remove a node that has no replicas left
    #[command(after_help = "Example: arqon cluster remove-node 2")]
    RemoveNode(RemoveNodeArgs),
    /// Finalize an upgrade and enable the features of the new version
    #[command(after_help = "Example: arqon cluster finish-upgrade\n\n\
            Run this once every node is on the new version. After that, no node can be downgraded.")]
    FinishUpgrade(FinishUpgradeArgs),
    /// Move a replica of a partition to another node
    #[command(after_help = "Example: arqon cluster move demo.events --partition 1 --from 2 --to 4")]
    Move(MoveArgs),
    /// Transfer leadership of a partition to another of its replicas
    #[command(after_help = "Example: arqon cluster transfer-leader demo.events --partition 1 --to 3")]
    TransferLeader(TransferLeaderArgs),
    /// Recover from the permanent loss of a quorum; run on the host of a stopped surviving node
    #[command(after_help = "Example: arqon cluster recover --unsafe --config node-1.toml --lost 2,3")]
    Recover(RecoverArgs),
    /// Continue a partition that has lost its quorum from its surviving replica
    #[command(after_help = "Example: arqon cluster recover-partition demo.events --partition 1 --dry-run\n\n\
        Shows what may be lost, and asks for confirmation. The rest of the cluster keeps running.")]
    RecoverPartition(recover_partition::RecoverPartitionArgs),
    /// Confirm that the clocks are right after a jump or a long downtime, so that expiry follows them again
    #[command(after_help = "Example: arqon cluster accept-time --dry-run\n\n\
        Shows how many events will expire, and asks for confirmation. If the clocks are wrong, correct them instead.")]
    AcceptTime(accept_time::AcceptTimeArgs),
    /// Copy the whole running cluster, with all tenants' data, to a directory or a bucket
    #[command(after_help = "Example: arqon cluster backup --to s3://backups/2031-05-01 --key-file backup.key\n\n\
        The data passes through this machine. A cluster with an archive is also backed up continuously.")]
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup; run it for each new node, before any of them starts
    #[command(after_help = "Example: arqon cluster restore --from s3://bus/production --config node.toml\n\n\
        The node's data directory must be empty. The backup is read with the credentials of its [archive] section.")]
    Restore(restore::RestoreArgs),
    /// After a restore, let events expire by age again
    #[command(after_help = "Example: arqon cluster release-retention --yes\n\n\
        First raise the retention of the topics whose old events you want to keep.")]
    ReleaseRetention(release_retention::ReleaseArgs),
}

/// The connection and output flags of these subcommands.
#[derive(Clone, Debug, clap::Args)]
pub struct CommonArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Whether to wait until a change is complete.
#[derive(Clone, Debug, clap::Args)]
pub struct Wait {
    /// Return once the change is committed; follow its progress with `arqon cluster status`
    #[arg(long)]
    detach: bool,
}

/// A partition.
#[derive(Clone, Debug, clap::Args)]
pub struct PartitionArgs {
    /// Name of the topic
    topic: String,
    /// Partition number
    #[arg(long, value_name = "N", default_value_t = 0)]
    partition: u32,
    /// Tenant that owns the topic [default: the token's tenant]
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn cluster(command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init(args) => init::init(&args),
        ClusterCommand::Status(args) => status::status(args).await,
        ClusterCommand::AddNode(args) => add_node::add_node(args).await,
        ClusterCommand::Rebalance(args) => rebalance::rebalance(args).await,
        ClusterCommand::Decommission(args) => decommission::decommission(args).await,
        ClusterCommand::RemoveNode(args) => remove_node::remove_node(args).await,
        ClusterCommand::FinishUpgrade(args) => finish_upgrade::finish_upgrade(args).await,
        ClusterCommand::Move(args) => r#move::move_partition(args).await,
        ClusterCommand::TransferLeader(args) => transfer_leader::transfer_leader(args).await,
        ClusterCommand::Backup(args) => backup::backup(args).await,
        ClusterCommand::Restore(args) => restore::restore(args).await,
        ClusterCommand::ReleaseRetention(args) => release_retention::release_retention(args).await,
        ClusterCommand::Recover(args) => recover::recover(args).await,
        ClusterCommand::RecoverPartition(args) => recover_partition::recover_partition(args).await,
        ClusterCommand::AcceptTime(args) => accept_time::accept_time(args).await,
    }
}

/// Describes a replica move in one line.
fn describe(change: &wire::MoveStatus) -> String {
    let nodes = |nodes: &[u64]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let phase = if change.phase.is_empty() { "pending" } else { &change.phase };
    let behind = if change.behind > 0 { format!(", {} entries behind", change.behind) } else { String::new() };
    let direction = match (nodes(&change.from), nodes(&change.to)) {
        (from, to) if from.is_empty() => format!("to node {to}"),
        (from, to) if to.is_empty() => format!("off node {from}"),
        (from, to) => format!("from node {from} to node {to}"),
    };
    format!("{}/{} {direction}: {phase}{behind}", change.topic, change.partition)
}

/// Polls the cluster status until `remaining` returns `None`. Its description of the remaining work is shown on a
/// terminal. Without one it is printed periodically, so that a script's log shows what it is waiting for.
async fn watch(
    control: &mut Control,
    mut remaining: impl FnMut(&wire::ClusterStatusResponse) -> Option<String>,
) -> Result<(), Failure> {
    let bar = spinner();
    let mut failure_count = 0;
    let mut reported_at = Instant::now();
    loop {
        let request = control.request(wire::ClusterStatusRequest {});
        match control.client().cluster_status(request).await {
            Ok(status) => {
                failure_count = 0;
                let Some(message) = remaining(&status.into_inner()) else { break };
                if bar.is_hidden() && reported_at.elapsed() >= REPORT_INTERVAL {
                    reported_at = Instant::now();
                    eprintln!("arqon: still waiting: {message}");
                }
                bar.set_message(format!("{message} (Ctrl-C stops waiting; the change continues)"));
                bar.tick();
            }
            Err(_) if failure_count < FAILURE_COUNT_MAX => {
                failure_count += 1;
            }
            Err(error) => return Err(error.into()),
        }
        sleep(WATCH_INTERVAL).await;
    }
    bar.finish_and_clear();
    Ok(())
}

/// Shown on a terminal only.
fn spinner() -> ProgressBar {
    let target =
        if std::io::stderr().is_terminal() { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    ProgressBar::with_draw_target(None, target).with_style(ProgressStyle::default_spinner())
}

/// The cluster status before a change, to tell whether the change has any effect. `None` if it cannot be read.
async fn status_before(control: &mut Control) -> Option<wire::ClusterStatusResponse> {
    let request = control.request(wire::ClusterStatusRequest {});
    control.client().cluster_status(request).await.ok().map(tonic::Response::into_inner)
}

/// As [`print`], for a request that may have had no effect. Prints `unchanged` instead of `text` in that case.
fn print_change(
    common: &CommonArgs,
    changed: Option<bool>,
    document: serde_json::Value,
    text: &str,
    unchanged: &str,
) -> Result<(), Failure> {
    match changed {
        _ if common.json => change::json(document, changed),
        Some(false) => change::unchanged(unchanged),
        _ => output::line(text),
    }
}

fn print(common: &CommonArgs, document: serde_json::Value, text: String) -> Result<(), Failure> {
    if common.json { output::json(&document) } else { output::line(text) }
}
