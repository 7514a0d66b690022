//! `arqon replay diff`.

use std::io::IsTerminal;

use arqon_compare::{Decision, Verdict, html, junit, markdown, terminal};
use arqon_replay::Manifest;
use serde_json::json;

use super::compare::{CompareArgs, warn_about_rules};
use crate::progress::warn;
use crate::{Failure, output};

/// The exit code for a comparison that fails.
pub(crate) const EXIT_CODE_DIFFERENCES: u8 = 3;

/// Arguments of `arqon replay diff`.
#[derive(Clone, Debug, clap::Args)]
pub struct DiffArgs {
    #[command(flatten)]
    compare: CompareArgs,
    #[command(flatten)]
    format: ReportFormat,
    /// Publish the replay's manifest to the topic X.replays
    #[arg(long)]
    record: bool,
}

/// The report format. Without any of these flags, the report is formatted for a terminal.
#[derive(Clone, Debug, clap::Args)]
#[group(multiple = false)]
struct ReportFormat {
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    /// Print one line of JSON for each job, with its input and its largest difference
    #[arg(long)]
    json_lines: bool,
    /// Print a JUnit XML report for CI
    #[arg(long)]
    junit: bool,
    /// Print Markdown
    #[arg(long)]
    markdown: bool,
    /// Print an HTML report
    #[arg(long)]
    html: bool,
    /// Print the manifest, from which `arqon replay run` can repeat the replay
    #[arg(long)]
    manifest: bool,
}

/// Compares a replay and prints the report.
///
/// # Errors
/// The verdict is a fail (exit code [`EXIT_CODE_DIFFERENCES`]) or inconclusive, or the results cannot be compared.
pub async fn diff(args: DiffArgs) -> Result<(), Failure> {
    let options = args.compare.options()?;
    let mut control = args.compare.connect.control().await?;
    let client = args.compare.connect.client().await?;
    let mut compared = arqon_replay::diff(&client, &mut control, &args.compare.name, options, &warn).await?;
    // The terminal report already includes these warnings.
    let format = &args.format;
    if format.json || format.json_lines || format.junit || format.markdown || format.html || format.manifest {
        warn_about_rules(&compared);
    }
    if args.record || args.format.manifest {
        let manifest = Manifest::of(&client, &compared).await?;
        if args.record {
            let position = manifest.record(&client, &compared.replay).await?;
            eprintln!("arqon: manifest recorded at {position}");
        }
        if args.format.manifest {
            return output::json(&serde_json::to_value(&manifest).map_err(Failure::failed)?);
        }
    }
    if format.json_lines {
        let print = |job| output::line(serde_json::to_string(&job).map_err(Failure::failed)?);
        output::ignore_closed(compared.for_each_job(&client, print).await)?;
    }
    let summary = &compared.summary;
    let about = &compared.about;
    if format.json {
        output::ignore_closed(output::json(&json!({ "about": about, "summary": summary })))?;
    } else if !format.json_lines {
        let text = match (format.junit, format.markdown, format.html) {
            (true, ..) => junit(summary, about),
            (_, true, _) => markdown(summary, about),
            (_, _, true) => html(summary, about),
            _ => terminal(summary, about, std::io::stdout().is_terminal()),
        };
        output::ignore_closed(output::line(text.trim_end()))?;
    }
    exit_for(&summary.verdict)
}

/// # Errors
/// The verdict is a fail (exit code [`EXIT_CODE_DIFFERENCES`]) or inconclusive.
pub(crate) fn exit_for(verdict: &Verdict) -> Result<(), Failure> {
    match verdict.decision {
        Decision::Pass => Ok(()),
        Decision::Inconclusive => Err(Failure::failed(verdict)),
        Decision::Fail => Err(Failure::failed(verdict).with_code(EXIT_CODE_DIFFERENCES)),
    }
}
