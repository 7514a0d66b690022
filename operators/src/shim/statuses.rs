//! Classifies HTTP statuses that indicate an outage or a rejected credential instead of a job outcome.

use std::time::{Duration, SystemTime};

use reqwest::{
    StatusCode,
    header::{DATE, HeaderMap, LOCATION, RETRY_AFTER},
};
use serde::Deserialize;

use super::{operator::CallError, outages::TransientFailure};
use crate::config::invalid;
use crate::{ConfigError, grpc::STATUS_NAMES};

/// Longest part of a redirect's target that is logged, in bytes.
const LOCATION_SIZE_MAX: usize = 200;

/// An entry of [`crate::ShimConfig::final_statuses`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged, expecting = "expected an HTTP status such as 403 or a gRPC status such as \"PERMISSION_DENIED\"")]
#[non_exhaustive]
pub enum FinalStatus {
    /// An HTTP status, such as 403.
    Http(u16),
    /// The name of a gRPC status, such as `PERMISSION_DENIED`.
    Grpc(String),
}

impl FinalStatus {
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        match self {
            Self::Http(status) if !(300..=599).contains(status) => {
                invalid("final_statuses", format!("contains {status}; an HTTP status must be 300 to 599"))
            }
            Self::Grpc(name) if !STATUS_NAMES[1..].contains(&name.as_str()) => invalid(
                "final_statuses",
                format!("{name:?} is neither a number such as 403 nor a gRPC status such as \"PERMISSION_DENIED\""),
            ),
            _ => Ok(()),
        }
    }
}

/// The outage that a response reports, if any: the worker or a proxy is unavailable, or rejects the shim's credential.
pub(crate) fn outage(status: StatusCode, headers: &HeaderMap, final_statuses: &[FinalStatus]) -> Option<CallError> {
    let status = status.as_u16();
    if final_statuses.contains(&FinalStatus::Http(status)) {
        return None;
    }
    let reason = format!("the worker answered {status}");
    let failure = match status {
        // Redirects that get here were not followed. Access proxies send them to their login page.
        301..=303 | 307 | 308 => {
            let target = headers.get(LOCATION).and_then(|location| location.to_str().ok());
            let target = target.map(|target| format!(", a redirect to {}", without_query(target)));
            return Some(CallError::Rejected(reason + &target.unwrap_or_default()));
        }
        // 495 and 496 are used by nginx for client certificates.
        401 | 403 | 407 | 495 | 496 | 511 => return Some(CallError::Rejected(reason)),
        429 | 503 => TransientFailure::Busy,
        // The proxy gave up waiting, so the worker may have run the job.
        504 | 524 => TransientFailure::OutcomeUnknown,
        // Those from 520 on are Cloudflare's.
        502 | 520..=530 => TransientFailure::Down,
        _ => return None,
    };
    Some(CallError::Transient { failure, reason, retry_delay: retry_after(headers) })
}

/// The query of a login address may hold a token, which must not be logged.
pub(crate) fn without_query(address: &str) -> &str {
    let end = address.find(['?', '#', ';']).unwrap_or(address.len());
    &address[..address.floor_char_boundary(end.min(LOCATION_SIZE_MAX))]
}

/// Parses `Retry-After`, which is either seconds or a date on the server's clock.
#[must_use]
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let value = text(RETRY_AFTER)?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let time = httpdate::parse_http_date(value).ok()?;
    let now = text(DATE).and_then(|date| httpdate::parse_http_date(date).ok()).unwrap_or_else(SystemTime::now);
    Some(time.duration_since(now).unwrap_or_default())
}
