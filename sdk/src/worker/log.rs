//! Fits the output of one attempt into its log: thins out progress bars, and keeps the head and the tail.

use std::{mem::take, time::Duration};

use arqon_proto::limits::JOB_LOG_SIZE_MAX;
use tokio::time::Instant;

/// The part of the log that is reserved for the end of the output.
const TAIL_SIZE: usize = 128 << 10;
/// The size of the line that replaces the middle of the output.
const NOTICE_SIZE: usize = 60;
/// One redraw is kept this often, for readers who follow the log.
const REDRAW_INTERVAL: Duration = Duration::from_secs(10);
/// A longer line is no progress bar.
const REDRAW_SIZE_MAX: usize = 4 << 10;

/// The output that the leader has not stored yet.
#[derive(Default)]
pub(super) struct Log {
    /// Ready to be sent.
    pub(super) pending: String,
    /// The size of the log before `pending`.
    pub(super) start: usize,
    /// The latest redraw of the current line, from its `\r` on.
    redraw: String,
    redraw_kept_at: Option<Instant>,
    /// The latest output beyond the head.
    tail: String,
    omitted_size: usize,
}

impl Log {
    pub(super) fn write(&mut self, text: &str) {
        for piece in text.split_inclusive(['\r', '\n']) {
            if self.redraw.len() > 1 && self.redraw.ends_with('\r') && !piece.starts_with(['\r', '\n']) {
                let overwritten = std::mem::replace(&mut self.redraw, "\r".to_owned());
                if self.redraw_kept_at.is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL) {
                    self.redraw_kept_at = Some(Instant::now());
                    self.append(overwritten.trim_end_matches('\r'));
                }
            }
            let plain_size = if self.redraw.is_empty() { piece.trim_end_matches('\r').len() } else { 0 };
            self.append(&piece[..plain_size]);
            self.redraw.push_str(&piece[plain_size..]);
            if piece.ends_with('\n') || self.redraw.len() > REDRAW_SIZE_MAX {
                self.keep_redraw();
            }
        }
    }

    fn keep_redraw(&mut self) {
        let redraw = take(&mut self.redraw);
        self.append(&redraw);
    }

    fn free_size(&self) -> usize {
        JOB_LOG_SIZE_MAX.saturating_sub(self.start + self.pending.len())
    }

    fn append(&mut self, text: &str) {
        let head_size = if self.tail.is_empty() { self.free_size().saturating_sub(TAIL_SIZE) } else { 0 };
        let (head, rest) = text.split_at(text.floor_char_boundary(head_size));
        self.pending.push_str(head);
        self.tail.push_str(rest);
        if self.tail.len() > 2 * TAIL_SIZE {
            self.shorten_tail(TAIL_SIZE);
        }
    }

    fn shorten_tail(&mut self, size_max: usize) {
        let start = self.tail.ceil_char_boundary(self.tail.len().saturating_sub(size_max));
        self.tail = self.tail.split_off(start);
        self.omitted_size += start;
    }

    /// Whether output waits for [`Log::finish`].
    pub(super) fn has_withheld_output(&self) -> bool {
        !self.redraw.is_empty() || !self.tail.is_empty()
    }

    /// Makes the end of the output pending.
    pub(super) fn finish(&mut self) {
        self.keep_redraw();
        let free_size = self.free_size();
        if self.omitted_size > 0 || self.tail.len() > free_size {
            self.shorten_tail(free_size.saturating_sub(NOTICE_SIZE));
            let notice = format!(" {} bytes left out ", take(&mut self.omitted_size));
            // The dashes fill the log exactly, so the leader drops the last newline and sets `log_full`.
            let width = (free_size - self.tail.len()).saturating_sub(2);
            self.tail = format!("\n{notice:-^width$}\n{}\n", self.tail);
        }
        self.pending.push_str(&take(&mut self.tail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(output: &str, write_size: usize) -> String {
        let mut log = Log::default();
        output.chars().collect::<Vec<_>>().chunks(write_size).for_each(|part| log.write(&String::from_iter(part)));
        log.finish();
        log.pending
    }

    #[test]
    fn only_redraws_are_left_out_however_the_output_is_split() {
        let output = "dos\r\n\r1%\r2%\r3%\r\nä\rb\rc\n\rd\re\r";
        for size in 1..=output.len() {
            assert_eq!(logged(output, size), "dos\r\n\r1%\r3%\r\nä\rc\n\re\r", "writes of {size}");
        }
    }

    #[test]
    fn output_is_complete_up_to_the_limit_and_keeps_its_end_beyond() {
        let fitting = "€".repeat(JOB_LOG_SIZE_MAX / 3) + "!";
        assert!(logged(&fitting, 1_000) == fitting);
        for end in ["a", "ab", "abc"] {
            assert!(logged(&format!("{fitting}{end}"), 1_000)[..JOB_LOG_SIZE_MAX].ends_with(&format!("€!{end}")));
        }
    }
}
