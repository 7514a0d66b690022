//! `arqon archive`: the object store that keeps a cluster's history and backups.

mod status;
mod verify;

use arqon_admin::Deletions;
use arqon_proto::wire;
use serde_json::json;

use crate::connect::{ConnectControl, Control};
use crate::safeguard::{self, Safeguard};
use crate::{Failure, change, output};

/// Subcommands of `arqon archive`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ArchiveCommand {
    /// Show the newest backup, what is archived, and how far uploads are behind
    #[command(after_help = "Example: arqon archive status\n\n\
        Exits with 1 if uploads, backups or checks fail, or objects are lost.\n\
        Requires the admin:cluster permission.")]
    Status(status::StatusArgs),
    /// Read every object of the newest backup and check it against its checksum
    #[command(after_help = "Examples:\n  arqon archive verify\n  arqon archive verify s3://backups/2031-05-01\n\n\
        Reads the store from this machine. With a URL it needs no running cluster.\n\
        Without one, a lost object makes the cluster check and repair its archive.")]
    Verify(verify::VerifyArgs),
    /// Stop using the archive, and drop the events that only it has
    #[command(after_help = "Example: arqon archive disable\n\n\
        First remove the [archive] section from all nodes and restart them. The objects stay in the store,\n\
        and can still be restored.")]
    Disable(DisableArgs),
}

/// Arguments of `arqon archive disable`.
#[derive(Clone, Debug, clap::Args)]
pub struct DisableArgs {
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane or the store is unreachable or rejects the request, or the archive has a problem.
pub async fn archive(command: ArchiveCommand) -> Result<(), Failure> {
    match command {
        ArchiveCommand::Status(args) => status::status(args).await,
        ArchiveCommand::Verify(args) => verify::verify(args).await,
        ArchiveCommand::Disable(args) => disable(args).await,
    }
}

async fn fetch_status(control: &mut Control) -> Result<wire::ArchiveStatusResponse, Failure> {
    let request = control.request(wire::ArchiveStatusRequest {});
    Ok(control.client().archive_status(request).await?.into_inner())
}

async fn disable(args: DisableArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let before = fetch_status(&mut control).await?;
    let count: u64 = before.topics.iter().map(|topic| topic.remote_events).sum();
    let mut deletions = Deletions::default();
    for topic in &before.topics {
        let is_known = topic.unavailable_partitions == 0;
        deletions.add(&format!("{}/{}", topic.tenant, topic.topic), is_known.then_some(topic.remote_events));
    }
    if args.safeguard.dry_run {
        let document = json!({ "enabled": before.archive.is_some(), "dropped_events": count });
        return safeguard::print_dry_run(&deletions, args.json.then_some(document));
    }
    if before.archive.is_some() {
        args.safeguard.confirm(&deletions, "The cluster will lose the events that only the archive has.")?;
    }
    let request = control.request(wire::DisableArchiveRequest {});
    control.client().disable_archive(request).await?;
    match (args.json, before.archive) {
        (true, archive) => change::json(
            json!({ "enabled": false, "dropped_events": count, "deletes": deletions.document() }),
            Some(archive.is_some()),
        ),
        (false, Some(_)) => output::line("the cluster no longer has an archive"),
        (false, None) => change::unchanged("the cluster has no archive"),
    }
}
