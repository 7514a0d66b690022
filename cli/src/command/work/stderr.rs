//! The standard error of a job's command: forwarded, copied to the job's log, and scanned for progress reports.

use std::io::{self, Write as _};

use arqon_sdk::Reporter;

/// Starts a line of the form `ARQON_PROGRESS DONE[/TOTAL] [MESSAGE]`.
const PROGRESS_PREFIX: &str = "ARQON_PROGRESS ";
/// A longer line is not held back as a possible progress report.
const PROGRESS_LINE_SIZE_MAX: usize = 4 << 10;
/// How much of the end of standard error is included in a failure reason, in bytes.
const TAIL_SIZE: usize = 800;

/// Receives the standard error of one command.
#[derive(Default)]
pub(super) struct Stderr {
    /// One for each job that the command runs for.
    reporters: Vec<Reporter>,
    /// The start of a character or of a progress line.
    incomplete: Vec<u8>,
    is_mid_line: bool,
    /// The end of the log.
    tail: Vec<u8>,
}

impl Stderr {
    pub(super) fn new(reporters: Vec<Reporter>) -> Self {
        Self { reporters, ..Self::default() }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        // Standard error may be closed.
        let _ = io::stderr().write_all(bytes);
        self.scan(bytes);
    }

    fn scan(&mut self, bytes: &[u8]) {
        let mut received = std::mem::take(&mut self.incomplete);
        received.extend(bytes);
        for line in received.split_inclusive(|byte| *byte == b'\n') {
            let held_size = if line.ends_with(b"\n") { 0 } else { self.incomplete_size(line) };
            let (complete, held) = line.split_at(line.len() - held_size);
            self.take(complete);
            self.incomplete = held.to_vec();
        }
    }

    /// How much of the end of an unterminated line must wait for more output.
    fn incomplete_size(&self, line: &[u8]) -> usize {
        let may_be_progress = line.iter().zip(PROGRESS_PREFIX.bytes()).all(|(byte, expected)| *byte == expected);
        if may_be_progress && !self.is_mid_line && line.len() <= PROGRESS_LINE_SIZE_MAX {
            return line.len();
        }
        line.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len())
    }

    /// Handles a line, or a part of one.
    fn take(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let text = String::from_utf8_lossy(bytes);
        if let Some((done, total, message)) = parse_progress(&text).filter(|_| !self.is_mid_line) {
            self.reporters.iter().for_each(|reporter| reporter.progress(done, total, message));
        } else {
            self.reporters.iter().for_each(|reporter| reporter.log(&text));
            self.tail.extend(bytes);
            self.tail.drain(..self.tail.len().saturating_sub(TAIL_SIZE));
        }
        self.is_mid_line = !text.ends_with('\n');
    }

    /// Ends the log, and returns its last lines as one line.
    pub(super) fn finish(mut self) -> String {
        let rest = std::mem::take(&mut self.incomplete);
        self.take(&rest);
        let text = String::from_utf8_lossy(&self.tail);
        let lines = text.lines().map(|line| line.trim().replace(char::is_control, " "));
        lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" | ")
    }
}

fn parse_progress(line: &str) -> Option<(u64, u64, &str)> {
    let report = line.strip_prefix(PROGRESS_PREFIX)?.trim();
    let (counts, message) = report.split_once(' ').unwrap_or((report, ""));
    let (done, total) = counts.split_once('/').unwrap_or((counts, "0"));
    Some((done.parse().ok()?, total.parse().ok()?, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_lines_are_left_out_however_the_output_is_split() {
        let output = "größe\nARQON_PROGRESS 1/2 half\nARQON_PROGRESS x\nnot ARQON_PROGRESS 3\nARQON_PROGRESS 2\nARQ";
        for size in 1..=output.len() {
            let mut stderr = Stderr::default();
            output.as_bytes().chunks(size).for_each(|bytes| stderr.scan(bytes));
            assert_eq!(stderr.finish(), "größe | ARQON_PROGRESS x | not ARQON_PROGRESS 3 | ARQ", "reads of {size}");
        }
    }
}
