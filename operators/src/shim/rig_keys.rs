//! The keys of a shim's configuration that need an exclusive queue.

use serde::Deserialize;

use super::config::ShimConfig;
use crate::{
    ConfigError,
    config::invalid,
    json::{self, Document},
};

/// The keys of a shim whose service drives hardware. They need an exclusive queue.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct RigKeys {
    /// HTTP shim: the URL to post to in order to switch the device off. It may be relative to `url`.
    pub silence_url: Option<String>,
    /// gRPC shim: the full name of the unary method that switches the device off.
    pub silence_method: Option<String>,
    /// The request of that call, as the text of a JSON object. Default: an empty object or message.
    pub silence_body: Option<String>,
    /// The most energy that one request uses, which is charged to the queue's budget. Default: 0.
    pub worst_case_joules: Option<f64>,
}

impl RigKeys {
    pub(crate) const NAMES: [&str; 4] = ["silence_url", "silence_method", "silence_body", "worst_case_joules"];

    pub(super) fn has_hook(&self) -> bool {
        self.silence_url.is_some() || self.silence_method.is_some()
    }

    pub(super) fn check(&self, config: &ShimConfig) -> Result<(), ConfigError> {
        // A line at the end of a TOML file belongs to the last table.
        let mut headers = config.headers.keys().chain(config.header_files.keys());
        if let Some(key) = headers.find(|name| Self::NAMES.contains(&name.as_str())) {
            return invalid(key, "is in a table of headers; move it above the first table");
        }
        if self.worst_case_joules.is_some_and(|joules| !joules.is_finite() || joules < 0.0) {
            return invalid("worst_case_joules", "must be finite and not negative");
        }
        match self.silence_body.as_ref().map(|body| json::parse(body.as_bytes())) {
            Some(_) if !self.has_hook() => invalid("silence_body", "needs silence_url or silence_method"),
            None | Some(Ok(Document::Object(_))) => Ok(()),
            Some(_) => invalid("silence_body", "is not a JSON object"),
        }
    }

    /// Refuses these keys for `topic`, which is not exclusive.
    pub(super) fn check_unset(&self, topic: &str) -> Result<(), ConfigError> {
        let key = match self {
            Self { silence_url: Some(_), .. } => "silence_url",
            Self { silence_method: Some(_), .. } => "silence_method",
            Self { worst_case_joules: Some(_), .. } => "worst_case_joules",
            _ => return Ok(()),
        };
        invalid(key, format!("needs an exclusive queue, and {topic} is not one"))
    }
}
