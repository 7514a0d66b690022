//! Reduces an error to the part that is the same in each job.

use crate::excerpt::excerpt;

const WORD_COUNT_MAX: usize = 8;
/// A small number after one of these words is a code.
const CODE_WORDS: [&str; 6] = ["answered", "code", "errno", "http", "signal", "status"];
const TRANSIENT_PARTS: [&str; 13] = [
    "timeout",
    "timed out",
    "deadline",
    "connect",
    "brokenpipe",
    "unavailable",
    "overloaded",
    "ratelimit",
    "rate limit",
    "429",
    "502",
    "503",
    "504",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Kind {
    /// The exception type, or the text before the first colon.
    pub(super) name: String,
    /// The start of the remaining text. Empty if `name` is transient.
    pub(super) message: String,
}

impl Kind {
    pub(super) fn of(error: &str) -> Self {
        let cause = cause(error);
        let (name, message) = cause.split_once(": ").unwrap_or((cause, ""));
        // A command logs its progress before its error.
        let message = message.lines().last().filter(|_| !is_exception(name)).unwrap_or(message);
        let name = if is_exception(name) { excerpt(name) } else { template(name) };
        Self { message: if is_transient(&name) { String::new() } else { template(message) }, name }
    }
}

/// Whether the text describes a fault of the network or of another service.
pub(super) fn is_transient(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    TRANSIENT_PARTS.iter().any(|part| text.contains(part))
}

fn is_exception(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_alphanumeric()) && (word.ends_with("Error") || word.ends_with("Exception"))
}

/// Skips what dead-lettering, joins and tracebacks put before the last error.
fn cause(error: &str) -> &str {
    let mut rest = error.trim();
    for (start, end) in [("; attempt ", ": "), ("the joined job ", " failed: "), ("DEAD_LETTERED", ": ")] {
        rest = rest.rsplit_once(start).and_then(|(_, after)| after.split_once(end)).map_or(rest, |(_, cause)| cause);
    }
    let exception = rest.rmatch_indices(": ").map(|(end, _)| end).find_map(|end| {
        let start = rest[..end].trim_end_matches(|character: char| character.is_ascii_alphanumeric()).len();
        is_exception(&rest[start..end]).then_some(start)
    });
    &rest[exception.unwrap_or(0)..]
}

/// The first words, without quoted parts, paths, ids and numbers other than codes.
fn template(text: &str) -> String {
    let mut words: Vec<&str> = Vec::new();
    let mut open_quote = None;
    for token in text.split_whitespace() {
        let opening = token.trim_start_matches(['(', '[', '{']).chars().next().filter(|first| "'\"`".contains(*first));
        if let Some(quote) = open_quote.or(opening) {
            let is_closed = token.matches(quote).count() > usize::from(open_quote.is_none());
            open_quote = Some(quote).filter(|_| !is_closed);
            continue;
        }
        let word = token.trim_matches(|character: char| character.is_ascii_punctuation());
        let is_code = word.parse::<u16>().is_ok_and(|code| code < 600)
            && words.last().is_some_and(|last| CODE_WORDS.iter().any(|word| last.eq_ignore_ascii_case(word)));
        let is_plain = word.chars().all(|character| character.is_alphabetic() || "_-'".contains(character));
        if (is_code || is_plain) && !word.is_empty() && words.len() < WORD_COUNT_MAX {
            words.push(word);
        }
    }
    excerpt(&words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_omit_wrappers_and_job_data() {
        for (error, name, message) in [
            ("TimeoutError: no answer from eu-west", "TimeoutError", ""),
            ("KeyError: 'first name'", "KeyError", ""),
            ("ValueError: row 17 of /tmp/a.csv has \"a b\" twice", "ValueError", "row of has twice"),
            ("BusError: the joined job a.jobs/0/7 failed: Refused: too long", "Refused", "too long"),
            ("DEAD_LETTERED: 2 attempts without an ack; attempt 1: timeout; attempt 2: no é", "no é", ""),
            ("the command failed with exit code 1: File \"a.py\"\nS3Error: no key", "S3Error", "no key"),
            ("the worker answered 422: request 9f3a is empty", "the worker answered 422", "request is empty"),
            ("", "", ""),
        ] {
            assert_eq!(Kind::of(error), Kind { name: name.into(), message: message.into() });
        }
    }
}
