//! `arqon replay run`.

use std::io::IsTerminal;
use std::path::PathBuf;

use arqon_admin::trace::read_payload;
use arqon_compare::terminal;
use arqon_replay::{DiffOptions, Manifest, list_operators, live_versions, resolve_operator, split_operator};
use serde_json::json;

use super::compare::{read_text, warn_about_rules};
use super::diff::EXIT_CODE_DIFFERENCES;
use super::start::print_started;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, confirm, output};

/// Arguments of `arqon replay run`.
#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    /// Manifest file, or the TOPIC/PARTITION/OFFSET of a recorded manifest
    manifest: PathBuf,
    /// Replay on this worker instead, by type or ID, e.g. genesis@3
    #[arg(long, value_name = "NAME[@VERSION]")]
    operator: Option<String>,
    /// Allow external side effects, such as email, payments or hardware, whatever the manifest says
    #[arg(long)]
    allow_effects: bool,
    /// Skip the confirmation prompt when the manifest allows external side effects
    #[arg(long)]
    yes: bool,
    /// Wait for the replay to finish and compare it using the manifest's rules; exit with 3 if the digest of its
    /// results differs
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Repeats the replay that a manifest describes.
///
/// # Errors
/// The manifest is invalid, its jobs are no longer retained, or with `--wait` the results differ from the manifest's.
pub async fn run(args: RunArgs) -> Result<(), Failure> {
    let path = &args.manifest;
    let text = if path.exists() {
        read_text(path)?.into_bytes()
    } else {
        let client = args.connect.client().await?;
        read_payload(&client, &path.to_string_lossy())
            .await
            .map_err(|failure| Failure::failed(format!("{path:?} is neither a file nor an event: {failure}")))?
    };
    let mut manifest: Manifest = serde_json::from_slice(&text)
        .map_err(|error| Failure::failed(format!("not a valid replay manifest: {error}")).at(path.display()))?;
    if let Some(operator) = args.operator {
        let (name, version) = resolve_operator(&operator, &list_operators(&mut *args.connect.control().await?).await?)?;
        manifest.operator = format!("{name}@{version}");
    }
    if manifest.allow_effects && !args.allow_effects && !args.yes {
        confirm_effects(&manifest)?;
    }
    manifest.allow_effects |= args.allow_effects;
    let rules_origin = format!("the rules of {}", path.display());
    let options =
        DiffOptions { rules: manifest.rules.clone(), rules_origin, group: manifest.group.clone(), score: None };
    // Reject invalid rules before any job is replayed.
    options.parse_rules()?;
    // The old version may no longer be running. The digests do not depend on a baseline.
    let baseline = match &manifest.baseline {
        Some(version) if args.wait && is_running(&args.connect, &manifest.operator, version).await? => {
            Some(version.clone())
        }
        _ => None,
    };
    let started = |replay: &_| if args.json && args.wait { Ok(()) } else { print_started(replay, args.json) };
    let replays = arqon_replay::start(&args.connect, manifest.request()?, baseline, started, &warn).await?;
    if !args.wait {
        return Ok(());
    }
    arqon_replay::until_done(&args.connect, &replays, &warn).await?;
    let mut control = args.connect.control().await?;
    let client = args.connect.client().await?;
    let compared = arqon_replay::diff(&client, &mut control, &replays[0].spec.name, options, &warn).await?;
    let now = Manifest::of(&client, &compared).await?;
    let same_inputs = now.inputs == manifest.inputs;
    let same_outputs = now.outputs == manifest.outputs;
    if args.json {
        warn_about_rules(&compared);
        output::ignore_closed(output::json(&json!({
            "manifest": now,
            "same_inputs": same_inputs,
            "same_outputs": same_outputs,
            "rule_warnings": compared.summary.rule_warnings,
        })))?;
    } else {
        let report = terminal(&compared.summary, &compared.about, std::io::stdout().is_terminal());
        output::ignore_closed(output::line(report.trim_end()))?;
    }
    let earlier = &manifest.replay;
    match (same_inputs, same_outputs) {
        (false, _) => {
            Err(Failure::failed(format!("the jobs differ from those of {earlier}: their digest is {}", now.inputs)))
        }
        (_, false) => {
            let other = format!("the results differ from those of {earlier}: their digest is {}", now.outputs);
            Err(Failure::failed(other).with_code(EXIT_CODE_DIFFERENCES))
        }
        _ if compared.found.success_count == 0 => {
            Err(Failure::failed(format!("the results match those of {earlier}, but no job succeeded")))
        }
        _ if args.json => Ok(()),
        _ => output::line(format_args!("\njobs and results match {earlier}: {}", now.outputs)),
    }
}

fn confirm_effects(manifest: &Manifest) -> Result<(), Failure> {
    let message = format!("the manifest allows workers of {} to cause external side effects", manifest.operator);
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!("{message}; pass --allow-effects to repeat them")));
    }
    confirm::confirm(&format!("{message}."))
}

/// Whether `version` of that operator has live workers. Prints a warning if not.
async fn is_running(connect: &ConnectControl, operator: &str, version: &str) -> Result<bool, Failure> {
    let is_running =
        live_versions(&list_operators(&mut *connect.control().await?).await?, &split_operator(operator)?.0)
            .contains(version);
    if !is_running {
        eprintln!("arqon: no running worker of version {version} was found; replaying without a baseline");
    }
    Ok(is_running)
}
