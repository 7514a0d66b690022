//! The reports of `arqon eval run` and `arqon app release`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use arqon_admin::counted;
use arqon_compare::{About, Decision, PathStatus, Reason, Summary, html, junit, markdown, terminal};
use arqon_replay::{Diff, Finding, Judgement, task_of};
use serde::Serialize;

use crate::Failure;
use crate::files::{file_failed, write_secret};

/// The findings that the verdict of one report lists.
pub(super) const REASON_COUNT_MAX: usize = 10;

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

    /// HTML and JUnit have one verdict: that of the last report, which is the worst.
    pub(super) fn write(&self, reports: &[Report]) -> Result<(), Failure> {
        let Some(worst) = reports.last() else { return Ok(()) };
        self.html.iter().try_for_each(|path| write(path, &html(&worst.summary, &worst.about)))?;
        self.junit.iter().try_for_each(|path| write(path, &junit(&worst.summary, &worst.about)))?;
        let all = || Vec::from_iter(reports.iter().map(|it| markdown(&it.summary, &it.about))).join("\n");
        self.markdown.iter().try_for_each(|path| write(path, &all()))
    }
}

/// A comparison with the gate's verdict, so that the reports agree with the exit code.
#[derive(Serialize)]
pub(super) struct Report {
    pub about: About,
    pub summary: Summary,
}

impl Report {
    /// The worst last. That one also has the findings about the tasks at which no replay starts.
    pub(super) fn all(diffs: &[Diff], judgement: &Judgement) -> Vec<Self> {
        let mut by_task = BTreeMap::<&str, Vec<&Finding>>::new();
        judgement.findings.iter().for_each(|finding| by_task.entry(&finding.task).or_default().push(finding));
        let own = |diff: &Diff| by_task.remove(task_of(&diff.replay.spec.source)).unwrap_or_default();
        let mut all = Vec::from_iter(diffs.iter().zip(diffs.iter().map(own)));
        all.sort_by_key(|(_, findings)| findings.iter().filter(|it| it.is_open()).map(|it| it.decision).max());
        if let Some((_, findings)) = all.last_mut() {
            findings.extend(by_task.into_values().flatten());
        }
        all.into_iter().map(|(diff, findings)| Self::new(diff, findings)).collect()
    }

    pub(super) fn new<'a>(diff: &Diff, findings: impl IntoIterator<Item = &'a Finding>) -> Self {
        let (mut about, mut summary) = (diff.about.clone(), diff.summary.clone());
        let (mut open, accepted): (Vec<_>, Vec<_>) = findings.into_iter().partition(|finding| finding.is_open());
        open.sort_by_key(|finding| Reverse(finding.decision));
        let verdict = &mut summary.verdict;
        verdict.decision = open.first().map_or(Decision::Pass, |finding| finding.decision);
        let reason = |it: &&Finding| Reason { kind: it.kind, decision: it.decision, message: described(it) };
        verdict.reasons = open.iter().take(REASON_COUNT_MAX).map(reason).collect();
        if let Some(next) = open.get(REASON_COUNT_MAX) {
            let message = format!("and {}", counted(open.len() - REASON_COUNT_MAX, "more finding"));
            verdict.reasons.push(Reason { message, ..reason(next) });
        }
        for path in verdict.paths.iter_mut().filter(|path| open.is_empty() && path.status > PathStatus::Scored) {
            path.status = PathStatus::Ignored;
        }
        about.warnings.extend(accepted.iter().take(REASON_COUNT_MAX).map(|it| format!("accepted: {}", described(it))));
        Self { about, summary }
    }

    pub(super) fn terminal(&self) -> String {
        terminal(&self.summary, &self.about, std::io::stdout().is_terminal()).trim_end().to_owned()
    }
}

/// A finding with what accepts it.
pub(super) fn described(Finding { task, name, message, .. }: &Finding) -> String {
    format!("{}: {message}", name.as_ref().unwrap_or(task))
}

/// A report quotes payloads. It is written in place, because a CI system may have created the file.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), fs::create_dir_all).map_err(|error| file_failed(path, &error))?;
    write_secret(path, text.as_bytes())
}
