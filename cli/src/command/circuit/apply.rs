//! `arqon circuit apply`.

use std::path::PathBuf;

use arqon_admin::circuit::{Files, Refire, Source};

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, confirm, output};

/// Arguments of `arqon circuit apply`.
#[derive(Clone, Debug, clap::Args)]
pub struct ApplyArgs {
    /// YAML file of circuits, or - for standard input; repeatable
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Validate and show the changes without applying them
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
    /// Print one JSON document per circuit
    #[arg(long)]
    json: bool,
}

/// Creates or updates the circuits in the files.
///
/// # Errors
/// A file is invalid, in which case nothing is changed; or the control plane is unreachable or rejects the request.
pub async fn apply(args: ApplyArgs) -> Result<(), Failure> {
    let mut files = Files::default();
    for path in &args.files {
        files.add(&Source::read(path)?)?;
    }
    let mut control = args.connect.control().await?;
    let plans = files.plans(&mut control).await?;
    if !args.dry_run && !plans.iter().all(|plan| plan.is_empty()) {
        arqon_sdk::JobScope::require_effects("change a circuit")?;
    }
    let refire = Refire { is_allowed: args.refire || args.dry_run, progress: &warn };
    refire.check_plans(&mut control, &plans).await?;
    let mut risks = Vec::new();
    for plan in &plans {
        risks.extend(plan.risks(&mut control).await?);
    }
    confirm_risks(&risks, args.yes || args.dry_run)?;
    for plan in plans {
        if !args.json {
            plan.lines().into_iter().try_for_each(output::line)?;
        }
        let revision = if args.dry_run { None } else { Some(files.apply(&mut control, &plan).await?) };
        match revision {
            _ if args.json => output::json(&plan.document(revision))?,
            Some(revision) if !plan.is_empty() => {
                output::line(format_args!("applied {}, revision {revision}", plan.name()))?;
            }
            _ => {}
        }
    }
    if args.dry_run && !args.json { output::line("nothing was changed") } else { Ok(()) }
}

/// Shows which edges would skip or repeat events, and asks unless that `is_accepted`.
pub(in crate::command) fn confirm_risks(risks: &[String], is_accepted: bool) -> Result<(), Failure> {
    for risk in risks {
        eprintln!("arqon: warning: {risk}");
    }
    if is_accepted || risks.is_empty() { Ok(()) } else { confirm::confirm("Change these edges?") }
}
