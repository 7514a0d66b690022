//! Shows the progress and warnings of `arqon_admin` operations on standard error.

use std::io::IsTerminal;

use antidote::Mutex;
use arqon_admin::Progress;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Prints warnings and notices, and ignores other progress.
pub(crate) fn warn(progress: Progress) {
    match progress {
        Progress::Warning(warning) => eprintln!("arqon: warning: {warning}"),
        Progress::Notice(notice) => eprintln!("arqon: {notice}"),
        _ => {}
    }
}

/// Shows one progress bar for each phase of an operation, and prints its warnings.
pub(crate) struct Bars(Mutex<ProgressBar>);

impl Bars {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(ProgressBar::hidden()))
    }

    pub(crate) fn show(&self, progress: Progress) {
        let mut current = self.0.lock();
        match progress {
            Progress::Verifying { bytes } => *current = bar(bytes, "bytes verified"),
            Progress::Copying { events } => *current = bar(events, "events"),
            Progress::Advanced(count) => current.inc(count),
            Progress::PhaseFinished => current.finish_and_clear(),
            Progress::Warning(_) | Progress::Notice(_) | Progress::RewritingSegment(_) => warn(progress),
        }
    }
}

/// A progress bar on standard error, which is hidden unless that is a terminal.
pub(crate) fn bar(length: u64, unit: &str) -> ProgressBar {
    let is_terminal = std::io::stderr().is_terminal();
    let target = if is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let bar = ProgressBar::with_draw_target(Some(length), target);
    let style = ProgressStyle::with_template(&format!("{{elapsed_precise}} [{{bar:40}}] {{pos}}/{{len}} {unit}"));
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> "));
    bar
}
