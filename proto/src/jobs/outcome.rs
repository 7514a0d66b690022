//! How a job ended: the one rule for the CLI, the SDKs, circuits and replays.
//!
//! | the result has | outcome |
//! |---|---|
//! | an outcome in its stamp | that outcome |
//! | the schema [`DEAD_SCHEMA`] | cancelled, expired or dead-lettered, by the prefix of its `error` |
//! | a JSON object whose `error` is a non-empty string, an object, an array or `true` | failed |
//! | anything else | succeeded |
//!
//! `fixtures/outcomes.json` has the test cases, which the browser SDK shares.

mod error_member;

use std::fmt;

use self::error_member::ErrorMember;
use crate::{DEAD_SCHEMA, wire};

/// Holds the name of an outcome where there is no stamp: in a result that a handler has just built, and in a restored result.
pub const OUTCOME_HEADER: &str = "arqonbus-outcome";

/// How a job ended, according to its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// The handler produced a result.
    Succeeded,
    /// The handler reported a permanent failure.
    Failed,
    /// A client cancelled the job.
    Cancelled,
    /// The job's time to live ended before a worker started it.
    Expired,
    /// The job used up its attempts.
    DeadLettered,
}

impl Outcome {
    /// The outcome of a result, from the outcome in its stamp (unspecified if there is none), its schema and its payload.
    #[must_use]
    pub fn of(stated: wire::Outcome, schema: &str, payload: &[u8]) -> Self {
        match stated {
            wire::Outcome::Succeeded => Self::Succeeded,
            wire::Outcome::Failed => Self::Failed,
            wire::Outcome::Cancelled => Self::Cancelled,
            wire::Outcome::Expired => Self::Expired,
            wire::Outcome::DeadLettered => Self::DeadLettered,
            wire::Outcome::Unspecified if schema == DEAD_SCHEMA => match payload_error(payload) {
                Some(error) if error.starts_with("CANCELLED") => Self::Cancelled,
                Some(error) if error.starts_with("EXPIRED") => Self::Expired,
                _ => Self::DeadLettered,
            },
            wire::Outcome::Unspecified if failure_in(payload).is_some() => Self::Failed,
            wire::Outcome::Unspecified => Self::Succeeded,
        }
    }

    /// The inverse of [`Outcome::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Succeeded, Self::Failed, Self::Cancelled, Self::Expired, Self::DeadLettered];
        all.into_iter().find(|outcome| outcome.as_str() == name)
    }

    /// Whether the job succeeded. Every other outcome counts as a failure.
    #[must_use]
    pub fn is_success(self) -> bool {
        self == Self::Succeeded
    }

    /// The name in command output: `succeeded`, `failed`, `cancelled`, `expired` or `dead-lettered`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::DeadLettered => "dead-lettered",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl From<Outcome> for wire::Outcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Succeeded => Self::Succeeded,
            Outcome::Failed => Self::Failed,
            Outcome::Cancelled => Self::Cancelled,
            Outcome::Expired => Self::Expired,
            Outcome::DeadLettered => Self::DeadLettered,
        }
    }
}

impl wire::PipelineState {
    /// The state of a pipeline whose last step has this outcome.
    #[must_use]
    pub fn of(outcome: wire::Outcome) -> Self {
        match outcome {
            wire::Outcome::Unspecified => Self::Unknown,
            wire::Outcome::Succeeded => Self::Succeeded,
            wire::Outcome::Cancelled => Self::Cancelled,
            wire::Outcome::Failed | wire::Outcome::Expired | wire::Outcome::DeadLettered => Self::Failed,
        }
    }

    /// The name in command output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Open => "open",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The error that a payload reports: the text of its `error` member, or compact JSON if that is not a string. `None` if the
/// payload does not read as a failure.
#[must_use]
pub fn payload_error(payload: &[u8]) -> Option<String> {
    failure_in(payload).map(|member| member.text())
}

/// Whether a payload's `error` member is data, such as `{"mean": 0.03}`: an object or array without a string value
/// or a `code` at any depth. It still reads as a failure unless the worker states the outcome.
#[must_use]
pub fn is_error_data(payload: &[u8]) -> bool {
    failure_in(payload).is_some_and(|member| member.is_data())
}

/// The payload of a failed result, changed if necessary so that it reads as a failure without a stated outcome.
///
/// A JSON object gets an `error` text and keeps its other members byte for byte. Other text becomes the `error` of a new object.
/// `None` for binary data.
#[must_use]
pub fn failure_payload(payload: &[u8]) -> Option<Vec<u8>> {
    const FAILED: &str = "the job failed";
    let Some(object) = error_member::scan(payload) else {
        let text = std::str::from_utf8(payload).ok()?.trim();
        return Some(format!(r#"{{"error":{}}}"#, quoted(if text.is_empty() { FAILED } else { text })).into_bytes());
    };
    let (range, inserted) = match object.error {
        Some(member) if member.is_failure() => return Some(payload.to_vec()),
        Some(member) => (member.range(), quoted(&format!("{FAILED} (error: {})", String::from_utf8_lossy(member.raw)))),
        None => {
            let separator = if object.is_empty { "" } else { "," };
            (object.end..object.end, format!(r#"{separator}"error":"{FAILED}""#))
        }
    };
    Some([&payload[..range.start], inserted.as_bytes(), &payload[range.end..]].concat())
}

fn failure_in(payload: &[u8]) -> Option<ErrorMember<'_>> {
    error_member::scan(payload)?.error.filter(ErrorMember::is_failure)
}

/// `text` as a JSON string.
fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            ..' ' => out.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => out.push(character),
        }
    }
    out + "\""
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn unstated(payload: &[u8]) -> Outcome {
        Outcome::of(wire::Outcome::Unspecified, "", payload)
    }

    #[test]
    fn shared_cases_have_their_outcome_and_error() {
        let cases: Vec<Value> = serde_json::from_str(include_str!("../../fixtures/outcomes.json")).unwrap();
        for case in cases {
            let stamp = wire::Stamp { outcome: case["stated"].as_i64().unwrap_or(0) as i32, ..Default::default() };
            let payload = case["payload"].as_str().unwrap().as_bytes();
            let outcome = Outcome::of(stamp.outcome(), case["schema"].as_str().unwrap_or(""), payload);
            assert_eq!(outcome.as_str(), case["outcome"], "{case}");
            let error = (!outcome.is_success()).then(|| payload_error(payload).unwrap_or(outcome.to_string()));
            assert_eq!(error.as_deref(), case["error"].as_str(), "{case}");
        }
    }

    #[test]
    fn a_failure_is_found_after_deep_nesting_and_invalid_utf8() {
        let deep = format!(r#"{{"a":{}{},"error":"x"}}"#, "[".repeat(400_000), "]".repeat(400_000));
        assert_eq!(unstated(deep.as_bytes()), Outcome::Failed);
        assert_eq!(payload_error(b"{\"error\":\"caf\xe9\"}").as_deref(), Some("caf\u{fffd}"));
    }

    #[test]
    fn a_failed_payload_gets_an_error_text_and_keeps_the_rest() {
        for (payload, expected) in [
            (r#"{"error": "x"}"#, r#"{"error": "x"}"#),
            ("{ }\n", "{ \"error\":\"the job failed\"}\n"),
            (r#"{"n": 10.0, "m": NaN}"#, r#"{"n": 10.0, "m": NaN,"error":"the job failed"}"#),
            (r#"{"error": 0.5, "n": 1}"#, r#"{"error": "the job failed (error: 0.5)", "n": 1}"#),
            (r#"{"error": ""}"#, r#"{"error": "the job failed (error: \"\")"}"#),
            ("no \"input\"\n\tfile\n", r#"{"error":"no \"input\"\n\u0009file"}"#),
            ("", r#"{"error":"the job failed"}"#),
        ] {
            assert_eq!(failure_payload(payload.as_bytes()).as_deref(), Some(expected.as_bytes()), "{payload}");
        }
        assert_eq!(failure_payload(b"\x89PNG"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(7), ..Default::default() })]

        #[test]
        fn any_text_can_become_a_failure(payload in r#"\{("error":|"a":|[\[\]{},"\\ é1]|true|\\u00e9){0,8}\}?"#) {
            let failed = failure_payload(payload.as_bytes()).unwrap();
            prop_assert!(payload_error(&failed).is_some());
        }

        #[test]
        fn error_texts_are_read_as_serde_json_writes_them(text in "(?s).+", other in "(?s).*") {
            let payload = serde_json::json!({ "a": [&other], "error": &text, "z": &other }).to_string();
            prop_assert_eq!(payload_error(payload.as_bytes()), Some(text));
        }
    }
}
