//! The reports of `arqon eval run` and `arqon app release`.

use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use arqon_admin::Progress;
use arqon_compare::{Decision, PathStatus, ReasonKind, html, junit, markdown, terminal};
use arqon_replay::Diff;
use serde_json::{Value, json};

use crate::files::{file_failed, write_secret};
use crate::progress::warn;
use crate::{Failure, output};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReportArgs {
    /// Write an HTML report to FILE
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write a JUnit XML report to FILE
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Write a Markdown report to FILE
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

impl ReportArgs {
    /// Empties the files. This finds a wrong path before the run, and an earlier pass cannot outlive a run that fails.
    pub(super) fn clear(&self) -> Result<(), Failure> {
        [&self.html, &self.junit, &self.markdown].into_iter().flatten().try_for_each(|path| write(path, ""))
    }

    /// Writes the files, and without `--json` prints the reports. HTML and JUnit have one verdict: the worst.
    pub(super) fn write(&self, diffs: &[&Diff]) -> Result<(), Failure> {
        let Some(worst) = diffs.iter().max_by_key(|diff| diff.summary.verdict.decision) else { return Ok(()) };
        self.html.iter().try_for_each(|path| write(path, &html(&worst.summary, &worst.about)))?;
        self.junit.iter().try_for_each(|path| write(path, &junit(&worst.summary, &worst.about)))?;
        let all = || Vec::from_iter(diffs.iter().map(|diff| markdown(&diff.summary, &diff.about))).join("\n");
        self.markdown.iter().try_for_each(|path| write(path, &all()))?;
        for Diff { summary, about, .. } in diffs {
            if self.json {
                summary.rule_warnings.iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
            } else {
                output::ignore_closed(output::line(
                    terminal(summary, about, std::io::stdout().is_terminal()).trim_end(),
                ))?;
            }
        }
        Ok(())
    }
}

pub(super) fn document(diff: &Diff) -> Value {
    json!({ "about": diff.about, "summary": diff.summary })
}

/// Makes the verdict say what a promotion decides, so that the reports agree with the exit code.
pub(super) fn apply_decision(diff: &mut Diff, blocker: Option<String>, condition: &str) {
    let verdict = &mut diff.summary.verdict;
    match (blocker, verdict.decision) {
        (None, Decision::Pass) => {}
        (Some(blocker), Decision::Pass) => verdict.add(ReasonKind::Changed, blocker),
        (Some(blocker), _) => add_warning(diff, format!("--if does not accept this: {blocker}")),
        (None, _) => {
            let accepted: Vec<_> = verdict.reasons.drain(..).map(|reason| reason.message).collect();
            verdict.decision = Decision::Pass;
            for path in verdict.paths.iter_mut().filter(|path| path.status > PathStatus::Scored) {
                path.status = PathStatus::Ignored;
            }
            add_warning(diff, format!("accepted by --if '{condition}': {}", accepted.join("; ")));
        }
    }
}

pub(super) fn add_warning(diff: &mut Diff, warning: String) {
    warn(Progress::Warning(warning.clone()));
    diff.about.warnings.push(warning);
}

/// A report quotes payloads. It is written in place, because a CI system may have created the file.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), fs::create_dir_all).map_err(|error| file_failed(path, &error))?;
    write_secret(path, text.as_bytes())
}
