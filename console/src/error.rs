//! The error of a request, and its HTTP status.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// The nodes and the operations of `arqon_admin` name their options as CLI flags. These are the API's names for them.
const OPTION_NAMES: &[(&str, &str)] = &[
    ("--accept", "accept"),
    ("--override", "override"),
    ("--hotfix", "hotfix"),
    ("--without-replay", "without_replay"),
    ("--queue", "queue"),
    ("--remove", "remove"),
    ("--replaces", "replaces"),
    ("--drain-grace", "drain_grace"),
    ("--drain", "drain"),
    ("--canary-score-queue", "canary_score_queue"),
    ("--canary-score", "canary_score"),
    ("--canary-not-worse-by", "canary_not_worse_by"),
    ("--canary-lower-is-better", "canary_lower_is_better"),
    ("--canary-min-jobs", "canary_min_jobs"),
    ("--canary-grace", "canary_grace"),
    ("--canary", "canary_percent"),
    ("--max-extra-failures", "max_extra_failures_percent"),
    ("--max-latency-ratio", "max_latency_ratio"),
    ("--retry", "retry"),
    ("--not-worse-by", "not_worse_by"),
    ("--score", "score"),
    ("--expected", "arqon replay diff --expected"),
    ("--baseline", "baseline"),
    ("--allow-effects", "allow_effects"),
    ("--source", "source"),
    ("--if", "condition"),
    ("--min-jobs", "min_jobs"),
    ("--retire", "retire"),
    ("--rules", "rules"),
    ("--group", "group"),
    ("--operator", "operator"),
    ("--limit", "limit"),
    ("--since", "window"),
];

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub status: StatusCode,
    code: String,
    message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into() }
    }

    /// An error with one of the Spine's or the SDK's codes.
    pub(crate) fn with_code(code: &str, message: impl Into<String>) -> Self {
        let status = match code {
            "VALIDATION_ERROR" | "INVALID" => StatusCode::BAD_REQUEST,
            "AUTHENTICATION_FAILED" => StatusCode::UNAUTHORIZED,
            "AUTHORIZATION_DENIED" => StatusCode::FORBIDDEN,
            "TARGET_NOT_FOUND" | "OFFSET_OUT_OF_RANGE" => StatusCode::NOT_FOUND,
            "ALREADY_EXISTS" | "TOPIC_RECREATED" | "UPGRADE_UNFINISHED" | "VERSION_REFUSED" | "FAILED" => {
                StatusCode::CONFLICT
            }
            "POLICY_BLOCKED" => StatusCode::UNPROCESSABLE_ENTITY,
            "RATE_LIMIT_EXCEEDED" | "QUOTA_EXCEEDED" => StatusCode::TOO_MANY_REQUESTS,
            "INTERNAL_ERROR" | "DAMAGED" | "BAD_DATA" => StatusCode::BAD_GATEWAY,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, code, message)
    }

    pub(crate) fn invalid(field: &str, problem: impl std::fmt::Display) -> Self {
        Self::with_code("VALIDATION_ERROR", format!("{field}: {problem}"))
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::with_code("TARGET_NOT_FOUND", message)
    }

    /// Says what had already happened when the error occurred.
    pub(crate) fn after(self, done: impl std::fmt::Display) -> Self {
        Self { message: format!("{done}: {}", self.message), ..self }
    }

    pub(crate) fn document(&self) -> Value {
        json!({ "code": self.code, "message": self.message })
    }

    /// Parses `CODE: message`, as the Spine words its errors.
    fn parse(text: &str) -> Option<Self> {
        let is_code = |code: &str| !code.is_empty() && code.bytes().all(|it| it.is_ascii_uppercase() || it == b'_');
        text.split_once(": ").filter(|(code, _)| is_code(code)).map(|(code, message)| Self::with_code(code, message))
    }
}

/// Replaces each CLI flag in a message with the API's parameter, in backticks. Quoted values and whole commands stay as they
/// are.
pub(crate) fn without_flags(text: &str) -> String {
    let text = text.replace(", or pass --topic", "");
    let mut rest = text.as_str();
    let mut plain = String::new();
    while let Some(start) = rest.find(['"', '`', '-']) {
        let (before, from) = rest.split_at(start);
        let length = match &from[..1] {
            "-" => from.find(|it: char| it != '-' && !it.is_ascii_alphanumeric()).unwrap_or(from.len()),
            quote => from[1..].find(quote).map_or(1, |end| end + 2),
        };
        let (word, after) = from.split_at(length);
        plain.push_str(before);
        let is_flag = !plain.ends_with(char::is_alphanumeric);
        match OPTION_NAMES.iter().find(|(flag, _)| is_flag && *flag == word) {
            Some((_, name)) => plain.extend(["`", name, "`"]),
            None if word.starts_with("`--") => plain.push_str(&without_flags(word.trim_matches('`'))),
            None => plain.push_str(word),
        }
        rest = after;
    }
    plain + rest
}

impl From<arqon_sdk::Error> for Error {
    fn from(error: arqon_sdk::Error) -> Self {
        let text = error.to_string();
        match error {
            _ if error.is_quota_exceeded() => Self::with_code("QUOTA_EXCEEDED", text),
            arqon_sdk::Error::Server { ref message, .. } => Self::with_code(error.code_name(), message),
            arqon_sdk::Error::Invalid { .. } => Self::with_code("VALIDATION_ERROR", text),
            _ => Self::with_code(error.code_name(), text),
        }
    }
}

impl From<arqon_replay::PromoteError> for Error {
    fn from(refused: arqon_replay::PromoteError) -> Self {
        refused.error.into()
    }
}

impl From<arqon_admin::Error> for Error {
    fn from(error: arqon_admin::Error) -> Self {
        let text = without_flags(&error.to_string());
        match error.kind() {
            arqon_admin::ErrorKind::InvalidArgument => Self::with_code("VALIDATION_ERROR", text),
            arqon_admin::ErrorKind::Failed => Self::with_code("FAILED", text),
            arqon_admin::ErrorKind::Cluster => match error.code() {
                "COMMAND_FAILED" => Self::with_code("UNREACHABLE", text),
                code => Self::with_code(code, text.replacen(&format!("{code}: "), "", 1)),
            },
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        match status.code() {
            tonic::Code::Unauthenticated => {
                let error = Self::parse(status.message());
                let error = error.unwrap_or_else(|| Self::with_code("AUTHENTICATION_FAILED", status.message()));
                Self { status: StatusCode::UNAUTHORIZED, ..error }
            }
            _ => arqon_admin::Error::from(status).into(),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.document())).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
