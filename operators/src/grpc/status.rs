//! Maps the gRPC status of a call to the outcome of its job.
//!
//! | status | meaning in gRPC | the job |
//! |---|---|---|
//! | `UNAVAILABLE` | transient: shutdown or lost connection | waits without using an attempt, unless it is the cause |
//! | `RESOURCE_EXHAUSTED` | quota, no free threads, message too large | the same, unless all other jobs are accepted |
//! | `DEADLINE_EXCEEDED` | the work may still have been done | is retried, and uses an attempt |
//! | `ABORTED` | retry the whole operation at a higher level | is retried, and uses an attempt |
//! | `CANCELLED` | usually by the caller; the shim did not cancel, so the worker stopped | as `UNAVAILABLE` |
//! | `UNAUTHENTICATED`, `PERMISSION_DENIED` | bad credential | waits without using an attempt, unless others succeed |
//! | all others | the request or the worker is faulty | gets a result with `error` |

use std::time::Duration;

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost::Message;
use reqwest::header::HeaderMap;

use super::wire::{RetryInfo, RichStatus};
use crate::shim::{operator::CallError, outages::TransientFailure};

/// Status names, indexed by code.
pub(crate) const NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];
const UNKNOWN: &str = NAMES[2];

/// Accepts padded and unpadded input, as gRPC requires.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The final status of a call.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Status {
    /// As in `UNAVAILABLE`.
    pub(crate) name: &'static str,
    pub(crate) message: String,
    /// The retry delay that the worker requested.
    pub(crate) retry_delay: Option<Duration>,
}

impl Status {
    /// Parses `trailers`. Returns `None` if they have no status.
    pub(crate) fn read(trailers: &HeaderMap) -> Option<Self> {
        let number = trailers.get("grpc-status")?.to_str().ok().and_then(|text| text.parse::<usize>().ok());
        let name = number.and_then(|number| NAMES.get(number).copied()).unwrap_or(UNKNOWN);
        let message = trailers.get("grpc-message").map(|text| unescape(text.as_bytes())).unwrap_or_default();
        Some(Self { name, message, retry_delay: pushback(trailers).or_else(|| retry_info(trailers)) })
    }

    /// The status for a method that does not exist.
    pub(crate) fn unimplemented() -> Self {
        Self { name: NAMES[12], message: "no such method".to_owned(), retry_delay: None }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.name == NAMES[0]
    }

    /// Whether the method has returned in order, or never ran. Proxies, transports and crashes cause the other statuses.
    pub(crate) fn is_answer(&self) -> bool {
        !matches!(self.name, "CANCELLED" | "UNKNOWN" | "DEADLINE_EXCEEDED" | "INTERNAL" | "UNAVAILABLE" | "DATA_LOSS")
    }

    pub(crate) fn reason(&self) -> String {
        let detail = if self.message.is_empty() { String::new() } else { format!(": {}", self.message) };
        format!("the worker answered {}{detail}", self.name)
    }

    /// Converts the status to the error for the job.
    pub(crate) fn into_call_error(self) -> CallError {
        let reason = self.reason();
        let failure = match (self.name, self.retry_delay) {
            // A worker that requests a retry delay is running and refuses deliberately.
            ("UNAVAILABLE", None) | ("CANCELLED", _) => TransientFailure::Down,
            ("UNAVAILABLE" | "RESOURCE_EXHAUSTED", _) => TransientFailure::Full,
            ("DEADLINE_EXCEEDED" | "ABORTED", _) => TransientFailure::OutcomeUnknown,
            ("UNAUTHENTICATED" | "PERMISSION_DENIED", _) => return CallError::Rejected(reason),
            _ => return CallError::Failed(reason),
        };
        CallError::Transient { failure, reason, retry_delay: self.retry_delay }
    }
}

/// The delay in `grpc-retry-pushback-ms`. A negative value gives `None`.
fn pushback(trailers: &HeaderMap) -> Option<Duration> {
    let text = trailers.get("grpc-retry-pushback-ms")?.to_str().ok()?;
    text.trim().parse().ok().map(Duration::from_millis)
}

/// The delay in a `google.rpc.RetryInfo` error detail.
fn retry_info(trailers: &HeaderMap) -> Option<Duration> {
    let details = BASE64.decode(trailers.get("grpc-status-details-bin")?).ok()?;
    let details = RichStatus::decode(&*details).ok()?.details;
    let info = details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    RetryInfo::decode(&*info.value).ok()?.retry_delay?.try_into().ok()
}

/// Decodes percent-encoding. Invalid escapes are left unchanged.
fn unescape(text: &[u8]) -> String {
    let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    let mut out = Vec::with_capacity(text.len());
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        match (byte, digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                out.push((high * 16 + low) as u8);
                at += 3;
            }
            _ => {
                out.push(*byte);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use prost_reflect::prost_types::{self, Any};

    use super::*;

    fn trailers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn malformed_status_trailers_are_tolerated() {
        let read = |pairs: &[_]| Status::read(&trailers(pairs)).unwrap();
        assert!(read(&[("grpc-status", "0")]).is_ok());
        assert_eq!(Status::read(&trailers(&[("grpc-message", "x")])), None);
        let bad = read(&[("grpc-status", "3"), ("grpc-message", "100%25 %C3%A4 %zz %4")]);
        assert_eq!((bad.name, bad.message.as_str()), ("INVALID_ARGUMENT", "100% ä %zz %4"));
        for odd in ["99", "-1", "x"] {
            assert_eq!(read(&[("grpc-status", odd), ("grpc-status-details-bin", "?")]).name, "UNKNOWN", "{odd}");
        }
    }

    #[test]
    fn the_requested_retry_delay_is_parsed() {
        let delay = prost_types::Duration { seconds: 7, nanos: 500_000_000 };
        let info = RetryInfo { retry_delay: Some(delay) }.encode_to_vec();
        let other = Any { type_url: "type.googleapis.com/google.rpc.Help".into(), value: vec![1] };
        let info = Any { type_url: "type.googleapis.com/google.rpc.RetryInfo".into(), value: info };
        let details = RichStatus { details: vec![other, info] }.encode_to_vec();
        let padded = BASE64.encode(details);
        for (name, value, expected) in [
            ("grpc-status-details-bin", padded.as_str(), Some(7_500)),
            ("grpc-status-details-bin", padded.trim_end_matches('='), Some(7_500)),
            ("grpc-retry-pushback-ms", "1500", Some(1_500)),
            ("grpc-retry-pushback-ms", "-1", None),
            ("grpc-retry-pushback-ms", "soon", None),
        ] {
            let status = Status::read(&trailers(&[("grpc-status", "8"), (name, value)])).unwrap();
            assert_eq!(status.retry_delay, expected.map(Duration::from_millis), "{name}: {value}");
        }
    }
}
