//! `arqon circuit rollback`.

use arqon_admin::circuit::{Plan, Refire};
use arqon_proto::wire::ApplyCircuitRequest;

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, output};

/// Arguments of `arqon circuit rollback`.
#[derive(Clone, Debug, clap::Args)]
pub struct RollbackArgs {
    /// Name of the circuit
    circuit: String,
    /// Revision to restore, as listed by `arqon circuit history`
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    /// Show the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt if an edge would drop its backlog or repeat events
    #[arg(long)]
    yes: bool,
    /// Let edges send past events to an exclusive queue, although their jobs may have fired
    #[arg(long)]
    refire: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Creates a new revision with the edges of an earlier one.
///
/// # Errors
/// That revision is no longer retained, or the control plane is unreachable or rejects the request.
pub async fn rollback(args: RollbackArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = ApplyCircuitRequest { name: args.circuit, rollback_to: args.to, ..Default::default() };
    let plan = Plan::dry_run(&mut control, request, &[]).await?;
    let refire = Refire { is_allowed: args.refire || args.dry_run, progress: &warn };
    refire.check_plans(&mut control, std::slice::from_ref(&plan)).await?;
    super::confirm_risks(&plan.risks(&mut control).await?, args.yes || args.dry_run)?;
    if !args.json {
        plan.lines().into_iter().try_for_each(output::line)?;
    }
    let revision = if args.dry_run { None } else { Some(plan.apply(&mut control).await?) };
    match revision {
        _ if args.json => output::json(&plan.document(revision)),
        Some(revision) if !plan.is_empty() => output::line(format_args!(
            "rolled {} back to revision {}; it is now at revision {revision}",
            plan.name(),
            args.to
        )),
        Some(_) => Ok(()),
        None => output::line("nothing was changed"),
    }
}
