//! The comparison arguments shared by `arqon replay diff` and `promote`.

use std::path::PathBuf;

pub(super) use arqon_admin::read_text;
use arqon_replay::{Diff, DiffOptions};

use super::score::ScoreArgs;
use crate::Failure;
use crate::connect::ConnectControl;

/// Which replay to compare, and how.
#[derive(Clone, Debug, clap::Args)]
pub struct CompareArgs {
    /// Name of the replay
    pub name: String,
    /// TOML file of comparison rules [default: every difference counts]
    #[arg(long, value_name = "FILE")]
    pub rules: Option<PathBuf>,
    /// Worker group that produced the original results [default: the group of the workers with the replay's type or ID]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    score: ScoreArgs,
    #[command(flatten)]
    pub connect: ConnectControl,
}

impl CompareArgs {
    /// # Errors
    /// The rules or the scoring arguments are invalid, or a file is unreadable.
    pub(super) fn options(&self) -> Result<DiffOptions, Failure> {
        Ok(DiffOptions {
            score: self.score.scoring()?,
            ..DiffOptions::read(self.rules.as_deref(), self.group.clone())?
        })
    }
}

/// Prints to standard error which rules had no effect.
pub(super) fn warn_about_rules(diff: &Diff) {
    diff.summary.rule_warnings.iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
}
