//! The flags and the confirmation of every command that can delete stored events.

use std::io::IsTerminal;

use arqon_admin::Deletions;
use serde_json::Value;

use crate::{Failure, change, confirm, output};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Safeguard {
    /// Show what would change and how many events would be deleted, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt; without a terminal, needed to delete stored events
    #[arg(long)]
    pub yes: bool,
}

impl Safeguard {
    /// Whether the user must confirm `deletions`.
    pub(crate) fn must_ask(&self, deletions: &Deletions) -> bool {
        !self.yes && !deletions.is_empty()
    }

    /// Reports `deletions`, and asks if there are any.
    ///
    /// # Errors
    /// They are not confirmed.
    pub(crate) fn check(&self, deletions: &Deletions) -> Result<(), Failure> {
        if self.must_ask(deletions) {
            return self.confirm(deletions, "Delete these events?");
        }
        warn(deletions);
        Ok(())
    }

    /// Reports `deletions`, and asks `question` even if there are none.
    ///
    /// # Errors
    /// The change is not confirmed.
    pub(crate) fn confirm(&self, deletions: &Deletions, question: &str) -> Result<(), Failure> {
        if self.yes {
            warn(deletions);
            return Ok(());
        }
        ask(deletions, || confirm::confirm(question))
    }
}

/// Runs a prompt. The count precedes it, or is part of the error if there is no terminal.
///
/// # Errors
/// Those of `prompt`.
pub(crate) fn ask(deletions: &Deletions, prompt: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    if std::io::stdin().is_terminal() || deletions.is_empty() {
        warn(deletions);
        return prompt();
    }
    prompt().map_err(|failure| failure.at(format_args!("this {}", deletions.summary())))
}

pub(crate) fn warn(deletions: &Deletions) {
    if !deletions.is_empty() {
        eprintln!("warning: this {}", deletions.summary());
    }
}

/// Prints the result of a dry run: `document` with the count if there is one, and otherwise text.
///
/// # Errors
/// As [`output::line`].
pub(crate) fn print_dry_run(deletions: &Deletions, document: Option<Value>) -> Result<(), Failure> {
    let Some(mut document) = document else {
        return output::line(format_args!("this {}\nnothing was changed", deletions.summary()));
    };
    document["dry_run"] = true.into();
    document["deletes"] = deletions.document();
    change::json(document, Some(false))
}
