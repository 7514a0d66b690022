//! The reports of `arqon eval run`.

use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use arqon_compare::{html, junit, markdown, terminal};
use arqon_replay::Diff;
use serde_json::json;

use crate::files::file_failed;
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
    json: bool,
}

impl ReportArgs {
    /// Empties the files. This finds a wrong path before the run, and an earlier pass cannot outlive a run that fails.
    pub(super) fn clear(&self) -> Result<(), Failure> {
        [&self.html, &self.junit, &self.markdown].into_iter().flatten().try_for_each(|path| write(path, ""))
    }

    pub(super) fn write(&self, diff: &Diff) -> Result<(), Failure> {
        let Diff { summary, about, .. } = diff;
        self.html.iter().try_for_each(|path| write(path, &html(summary, about)))?;
        self.junit.iter().try_for_each(|path| write(path, &junit(summary, about)))?;
        self.markdown.iter().try_for_each(|path| write(path, &markdown(summary, about)))?;
        let printed = if self.json {
            summary.rule_warnings.iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
            output::json(&json!({ "about": about, "summary": summary }))
        } else {
            output::line(terminal(summary, about, std::io::stdout().is_terminal()).trim_end())
        };
        output::ignore_closed(printed)
    }
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created.and_then(|()| fs::write(path, text)).map_err(|error| file_failed(path, &error))
}
