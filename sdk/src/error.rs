//! Client errors. Each message is one line and names what failed.

use std::time::Duration;

use arqon_proto::{DecodeError, code_name, wire};
use wire::ErrorCode;

/// Why an operation failed. Every message is one line.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A server answered with an error.
    #[error("{}: {message}{}", code_name(*.code), exact_name(.details))]
    Server {
        /// The wire's error code.
        code: ErrorCode,
        /// What happened, one line.
        message: String,
        /// The field or name at fault, or empty.
        field: String,
        /// Further details: retry delay, leader, duplicates, log start offset.
        details: Box<wire::Error>,
    },
    /// No server could be reached.
    #[error("cannot reach {servers}: {reason}")]
    Unreachable {
        /// The servers tried.
        servers: String,
        /// Why each one failed.
        reason: String,
    },
    /// The connection closed with a request in flight. The request may or may not have taken effect.
    #[error("lost the connection to {server}: {reason}")]
    Lost {
        /// Address of the server.
        server: String,
        /// Why.
        reason: String,
    },
    /// The operation did not succeed before its timeout.
    #[error("{what} timed out: {reason}")]
    TimedOut {
        /// What was tried.
        what: String,
        /// The most recent cause of failure.
        reason: String,
    },
    /// The client, producer or worker was closed.
    #[error("closed")]
    Closed,
    /// The job's lease expired or was revoked, so another worker may have the job. Also returned when an earlier ack
    /// or nack took effect but its response was lost.
    #[error("the lease of this job is lost")]
    LeaseLost,
    /// An argument or option is invalid. Nothing was sent.
    #[error("{field} {reason}")]
    Invalid {
        /// The argument or option.
        field: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The next record of a partition has an unexpected offset: records were skipped.
    #[error("{topic}/{partition}: expected offset {expected}, the server sent {found}")]
    Gap {
        /// Topic.
        topic: String,
        /// Partition.
        partition: u32,
        /// The expected offset.
        expected: u64,
        /// The offset received.
        found: u64,
    },
    /// A server sent malformed data.
    #[error("{server} sent bad data: {source}")]
    BadData {
        /// Where the bytes came from.
        server: String,
        /// What is wrong with them.
        source: DecodeError,
    },
}

impl Error {
    /// A stable, upper-case name: the wire's code for answers of servers (`NOT_LEADER`), else
    /// `UNREACHABLE`, `CONNECTION_LOST`, `TIMED_OUT`, `CLOSED`, `LEASE_LOST`, `INVALID`,
    /// `OFFSET_GAP` or `BAD_DATA`.
    #[must_use]
    pub fn code_name(&self) -> &'static str {
        match self {
            Self::Server { code, .. } => code_name(*code),
            Self::Unreachable { .. } => "UNREACHABLE",
            Self::Lost { .. } => "CONNECTION_LOST",
            Self::TimedOut { .. } => "TIMED_OUT",
            Self::Closed => "CLOSED",
            Self::LeaseLost => "LEASE_LOST",
            Self::Invalid { .. } => "INVALID",
            Self::Gap { .. } => "OFFSET_GAP",
            Self::BadData { .. } => "BAD_DATA",
        }
    }

    /// The wire's code, when a server gave one.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Server { code, .. } => Some(*code),
            Self::LeaseLost => Some(ErrorCode::LeaseLost),
            _ => None,
        }
    }

    /// Like [`Error::code`], but returns the more specific code if the server sent one. For example, `code` reports
    /// `TokenExpired`, `TokenMalformed` and `TokenMissing` all as `AuthenticationFailed`.
    #[must_use]
    pub fn exact_code(&self) -> Option<ErrorCode> {
        match self {
            Self::Server { details, .. } if details.exact() != ErrorCode::Unspecified => Some(details.exact()),
            _ => self.code(),
        }
    }

    /// Whether the error is retriable: the same request may succeed later without intervention.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Server { code, .. } => matches!(
                code,
                ErrorCode::NotLeader | ErrorCode::Overloaded | ErrorCode::RateLimitExceeded | ErrorCode::UnknownOutcome
            ),
            Self::Unreachable { .. } | Self::Lost { .. } | Self::TimedOut { .. } => true,
            _ => false,
        }
    }

    /// How long the server asked to wait before the next try.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Server { details, .. } if details.retry_after_ms > 0 => {
                Some(Duration::from_millis(u64::from(details.retry_after_ms)))
            }
            _ => None,
        }
    }

    /// Whether the tenant is at a quota. The error's `field` names the quota, and its message has the use and the limit.
    #[must_use]
    pub fn is_quota_exceeded(&self) -> bool {
        self.exact_code() == Some(ErrorCode::QuotaExceeded)
    }

    /// Whether a server refused the request for a missing permission.
    pub(crate) fn is_denied(&self) -> bool {
        self.code() == Some(ErrorCode::AuthorizationDenied)
    }

    pub(crate) fn invalid(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), reason: reason.into() }
    }

    /// Builds a server-style error locally, for cases that a wire error code describes best.
    pub(crate) fn server(code: ErrorCode, message: impl Into<String>) -> Self {
        wire::Error { code: code.into(), message: message.into(), ..Default::default() }.into()
    }

    /// The error for a token that a Shield rejected.
    #[cfg(feature = "websocket")]
    pub(crate) fn rejected_token(exact: ErrorCode, message: String) -> Self {
        let code = ErrorCode::AuthenticationFailed.into();
        wire::Error { code, exact: exact.into(), message, ..Default::default() }.into()
    }

    /// The error for an event that a policy blocked or quarantined, or a job that was refused for its id.
    pub(crate) fn blocked(event: &wire::BlockedRecord) -> Self {
        if event.code != 0 {
            let message = match event.reasons.first() {
                Some(reason) => reason.clone(),
                None if event.code() == ErrorCode::TopicFull => "the queue accepts no new job ids now".to_owned(),
                None => "the job id belongs to a job with another payload".to_owned(),
            };
            return wire::Error { code: event.code, message, field: "job_id".to_owned(), ..Default::default() }.into();
        }
        let action = if event.quarantined { "a policy quarantined the event" } else { "a policy blocked the event" };
        let reasons = event.reasons.join("; ");
        let message = match &*reasons {
            "" => action.to_owned(),
            // A topic's JSON Schemas refuse an event in the same way.
            _ if !event.quarantined && reasons.starts_with("schema ") => reasons,
            _ => format!("{action}: {reasons}"),
        };
        let code = ErrorCode::PolicyBlocked.into();
        let field = "payload".to_owned();
        wire::Error { code, message, field, blocked: vec![event.clone()], ..Default::default() }.into()
    }

    /// The error for a response whose type does not match the request.
    pub(crate) fn unexpected(server: &str) -> Self {
        Self::BadData { server: server.to_owned(), source: DecodeError::Protobuf { what: "answer" } }
    }
}

/// The specific error code, if any, as a suffix for the message.
fn exact_name(details: &wire::Error) -> String {
    match details.exact() {
        ErrorCode::Unspecified => String::new(),
        exact => format!(" ({})", code_name(exact)),
    }
}

impl From<wire::Error> for Error {
    fn from(mut error: wire::Error) -> Self {
        let message = std::mem::take(&mut error.message).replace(['\n', '\r'], " ");
        Self::Server { code: error.code(), message, field: std::mem::take(&mut error.field), details: Box::new(error) }
    }
}

pub(crate) fn invalid_name(error: arqon_proto::NameError) -> Error {
    Error::invalid(error.field, format!("{:?} is not valid: {}", error.name, error.rule))
}

pub(crate) fn timed_out(what: &str, reason: &str) -> Error {
    Error::TimedOut { what: what.to_owned(), reason: reason.to_owned() }
}
