//! Standard output: lines and JSON documents.

use std::io::{self, Write};

use serde_json::Value;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub use arqon_admin::counted;

use crate::Failure;

/// Printed in place of a value that could not be determined.
pub const UNKNOWN: &str = "unknown";

/// Prints one line and flushes it, so that the reader of a pipe sees it immediately.
///
/// # Errors
/// Standard output cannot be written. [`is_closed`] recognizes the error for a closed pipe.
pub fn line(text: impl std::fmt::Display) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(failed)
}

/// Writes raw bytes on a blocking thread, so that a slow reader does not stall other tasks.
///
/// # Errors
/// As [`line`].
pub async fn bytes(bytes: bytes::Bytes) -> Result<(), Failure> {
    let written = tokio::task::spawn_blocking(move || {
        let mut out = io::stdout().lock();
        out.write_all(&bytes).and_then(|()| out.flush()).map_err(failed)
    });
    written.await.map_err(Failure::failed)?
}

/// Prints one JSON document on one line.
///
/// # Errors
/// As [`line`].
pub fn json(document: &Value) -> Result<(), Failure> {
    line(document)
}

/// Prints rows below a heading, columns aligned.
///
/// # Errors
/// As [`line`].
pub fn table(heading: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    let mut widths: Vec<usize> = heading.iter().map(|name| name.len()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let draw = |cells: &mut dyn Iterator<Item = &str>| {
        let mut text = String::new();
        for (cell, width) in cells.zip(&widths) {
            text.push_str(&format!("{cell:<width$}  "));
        }
        text.trim_end().to_owned()
    };
    line(draw(&mut heading.iter().copied()))?;
    rows.iter().try_for_each(|row| line(draw(&mut row.iter().map(String::as_str))))
}

const OUTPUT_CLOSED: &str = "standard output was closed";

fn failed(error: io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Failure::failed(OUTPUT_CLOSED);
    }
    Failure::failed(format!("standard output: {error}"))
}

/// Waits until the reader of standard output closes the pipe, as `head` does. An idle command would otherwise not
/// notice until its next write. Never returns if standard output is not a pipe.
pub async fn wait_closed() -> Failure {
    #[expect(
        deprecated,
        reason = "the replacement is unsafe because the file could be closed meanwhile; standard output never is"
    )]
    let out = AsyncFd::with_interest(io::stdout(), Interest::ERROR);
    match out {
        Ok(out) if out.ready(Interest::ERROR).await.is_ok() => Failure::failed(OUTPUT_CLOSED),
        _ => std::future::pending().await,
    }
}

/// Whether the command stopped because the reader closed its output, as `head` does. That counts as success.
pub fn is_closed(failure: &Failure) -> bool {
    failure.to_string() == OUTPUT_CLOSED
}

/// Continues after a closed pipe, whose exit code 0 must not replace a verdict that is still to come.
pub(crate) fn ignore_closed(printed: Result<(), Failure>) -> Result<(), Failure> {
    printed.or_else(|failure| if is_closed(&failure) { Ok(()) } else { Err(failure) })
}

/// Reports how many jobs of a bulk action may have fired. `otherwise` is what becomes of them without `--refire`.
pub(crate) fn warn_of_fired(count: u64, refire: bool, otherwise: &str) {
    let jobs = counted(count, "job");
    match count {
        0 => {}
        _ if refire => eprintln!("arqon: warning: {jobs} may have fired, and will fire again"),
        _ => {
            eprintln!("arqon: warning: {otherwise}: {jobs} that may have fired; pass --refire to fire such jobs again")
        }
    }
}
