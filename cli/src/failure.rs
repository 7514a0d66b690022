//! Command failures and their exit codes.

use std::process::ExitCode;

use arqon_admin::ErrorKind;
use arqon_proto::code_name;
use arqon_sdk::wire::ErrorCode;

/// The code of an outage, which a replay retries.
const UNREACHABLE: &str = "UNREACHABLE";

/// Why a command failed: one line for standard error, and the exit code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    message: String,
    code: u8,
    missing: Option<Missing>,
    refusal: Option<Box<Refusal>>,
}

/// A refusal by the bus that depends on the tenant or the token, and not on the request's content.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Refusal {
    /// The tenant is at a quota.
    Quota,
    /// The token lacks a permission for `topic`.
    Denied { topic: String, error: String },
}

/// What a command needs that is not available yet, but may become so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// No server is reachable, or none knows the leader.
    Servers,
    /// The named resource, usually a topic, does not exist.
    Target,
}

impl Failure {
    /// The operation failed: exit code 1.
    pub fn failed(message: impl std::fmt::Display) -> Self {
        Self { message: one_line(&message.to_string()), code: 1, missing: None, refusal: None }
    }

    /// The command line is invalid: exit code 2.
    pub fn usage(message: impl std::fmt::Display) -> Self {
        Self { message: one_line(&message.to_string()), code: 2, missing: None, refusal: None }
    }

    /// Prefixes the message with the file, line or other location that it is about.
    #[must_use]
    pub fn at(mut self, location: impl std::fmt::Display) -> Self {
        self.message = format!("{location}: {}", self.message);
        self
    }

    /// Appends `text` to the message.
    #[must_use]
    pub fn followed_by(mut self, text: impl std::fmt::Display) -> Self {
        self.message = format!("{}{text}", self.message);
        self
    }

    /// Overrides the exit code.
    #[must_use]
    pub fn with_code(self, code: u8) -> Self {
        Self { code, ..self }
    }

    /// What must become available for a retry to succeed. `None` if retrying would not help.
    #[must_use]
    pub fn missing(&self) -> Option<Missing> {
        self.missing
    }

    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        self.refusal.as_deref()
    }

    /// The exit code: 1 for a failure, 2 for a usage error, or one that the command documents.
    #[must_use]
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code)
    }
}

impl From<arqon_sdk::Error> for Failure {
    fn from(error: arqon_sdk::Error) -> Self {
        let missing = match error.code() {
            Some(ErrorCode::TargetNotFound) => Some(Missing::Target),
            _ => error.is_transient().then_some(Missing::Servers),
        };
        let refusal = match &error {
            arqon_sdk::Error::Server { code: ErrorCode::AuthorizationDenied, field, .. } => {
                Some(Refusal::Denied { topic: field.clone(), error: error.to_string() })
            }
            _ => error.is_quota_exceeded().then_some(Refusal::Quota),
        };
        Self { missing, refusal: refusal.map(Box::new), ..Self::failed(error) }
    }
}

impl From<arqon_admin::Error> for Failure {
    fn from(error: arqon_admin::Error) -> Self {
        let refusal = (error.code() == code_name(ErrorCode::QuotaExceeded)).then(|| Box::new(Refusal::Quota));
        let missing = (error.code() == UNREACHABLE).then_some(Missing::Servers);
        match error.kind() {
            ErrorKind::InvalidArgument => Self::usage(error),
            ErrorKind::Cluster | ErrorKind::Failed => Self { missing, refusal, ..Self::failed(error) },
        }
    }
}

impl From<Failure> for arqon_admin::Error {
    fn from(failure: Failure) -> Self {
        match (failure.code, failure.missing) {
            (2, _) => Self::invalid_argument(failure),
            (_, Some(Missing::Servers)) => Self::failed(failure).with_code(UNREACHABLE),
            _ => Self::failed(failure),
        }
    }
}

impl From<arqon_archive::Error> for Failure {
    fn from(error: arqon_archive::Error) -> Self {
        Self::failed(error)
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        arqon_admin::Error::from(status).into()
    }
}

fn one_line(text: &str) -> String {
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_keeps_its_code() {
        let failure = Failure::from(arqon_admin::Error::failed("no response").with_code(UNREACHABLE));
        assert_eq!(arqon_admin::Error::from(failure).code(), UNREACHABLE);
    }

    #[test]
    fn a_message_is_joined_into_one_line() {
        assert_eq!(Failure::failed("a\n  b\r\n\nc").to_string(), "a; b; c");
        assert_eq!(Failure::failed("x").at("line 3").to_string(), "line 3: x");
    }
}
