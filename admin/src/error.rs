//! The error type of all operations.

use std::fmt::Display;

use arqon_proto::wire::ErrorCode;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    code: String,
    exact: Option<ErrorCode>,
    message: String,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An option is invalid, or does not fit the topic or replay. The caller has to change it.
    InvalidArgument,
    /// The cluster is unreachable or rejected a request.
    Cluster,
    /// Any other failure, such as an I/O error, a corrupt backup or a blocked promotion.
    Failed,
}

impl Error {
    /// The category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The cluster's or the client's error code. Otherwise `INVALID` for bad input, and `COMMAND_FAILED` for the rest.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// The more specific code that the cluster has sent with [`Self::code`], such as `CANARY_NEEDS_JOBS`.
    #[must_use]
    pub fn exact(&self) -> Option<ErrorCode> {
        self.exact
    }

    pub fn with_code(self, code: &str) -> Self {
        Self { code: code.to_owned(), ..self }
    }

    fn cluster(message: impl Display) -> Self {
        Self { kind: ErrorKind::Cluster, ..Self::failed(message) }
    }

    /// An error of the kind [`ErrorKind::Failed`].
    pub fn failed(message: impl Display) -> Self {
        Self { kind: ErrorKind::Failed, code: "COMMAND_FAILED".to_owned(), exact: None, message: message.to_string() }
    }

    /// An error of the kind [`ErrorKind::InvalidArgument`].
    pub fn invalid_argument(message: impl Display) -> Self {
        Self { kind: ErrorKind::InvalidArgument, code: "INVALID".to_owned(), exact: None, message: message.to_string() }
    }

    /// Prefixes the message with the file, topic or partition that it is about.
    pub fn at(self, location: impl Display) -> Self {
        Self { message: format!("{location}: {}", self.message), ..self }
    }

    /// Appends what the user can do about the error.
    pub fn with_advice(self, advice: &str) -> Self {
        Self { message: format!("{}; {advice}", self.message), ..self }
    }
}

impl From<arqon_sdk::Error> for Error {
    fn from(error: arqon_sdk::Error) -> Self {
        Self::cluster(&error).with_code(error.code_name())
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        if status.code() == tonic::Code::Unimplemented {
            return Self::cluster("the node does not support this request; upgrade the cluster to this version");
        }
        let message = status.message();
        // A message from the Spine starts with its error code. Any other comes from tonic, and needs the gRPC code.
        let is_code =
            |code: &str| !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        let exact = status.metadata().get("arqonbus-code").and_then(|name| name.to_str().ok());
        let exact = exact.and_then(|name| ErrorCode::from_str_name(&format!("ERROR_CODE_{name}")));
        match message.split_once(": ") {
            Some((code, _)) if is_code(code) => Self { exact, ..Self::cluster(message).with_code(code) },
            _ => Self::cluster(format_args!("{}: {message}", status.code().description())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grpc_status_is_reported_with_one_code() {
        let status = tonic::Status::not_found("TARGET_NOT_FOUND: topic \"x\" does not exist");
        assert_eq!(Error::from(status).to_string(), "TARGET_NOT_FOUND: topic \"x\" does not exist");
        let status = tonic::Status::unavailable("broken pipe");
        assert!(Error::from(status).to_string().ends_with(": broken pipe"));
    }
}
