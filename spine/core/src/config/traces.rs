//! The `[tracing]` section: where OpenTelemetry traces are sent.

use std::path::{Path, PathBuf};

use axum::http::Uri;
use serde::{Deserialize, Serialize};

use super::{ConfigError, reject};

/// Export of OpenTelemetry traces over OTLP/HTTP.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tracing {
    /// Base URL of the collector's OTLP/HTTP receiver, such as `http://collector:4318`. Required.
    pub endpoint: String,
    /// Fraction of the events without a `traceparent` that start a trace, from 0 to 1. Other events follow the sampled
    /// flag in their `traceparent`. Default: 1.
    #[serde(default = "sample_ratio_default")]
    pub sample_ratio: f64,
    /// Path of a file with HTTP headers for the collector, such as an API key: one `Name: value` per line. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers_file: Option<PathBuf>,
    /// Path of the CA certificates (PEM) that an `https://` endpoint is verified against. Default: the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

fn sample_ratio_default() -> f64 {
    1.0
}

impl Tracing {
    /// Resolves relative paths against `folder`.
    pub(super) fn relative_to(self, folder: &Path) -> Self {
        let resolve = |file: Option<PathBuf>| file.map(|file| folder.join(file));
        Self { headers_file: resolve(self.headers_file), ca_file: resolve(self.ca_file), ..self }
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let Self { endpoint, sample_ratio, ca_file, .. } = self;
        // The value is not shown: it may contain a password or an API key.
        if endpoint.contains(['@', '?', '#']) {
            let problem = "must not contain credentials, a query or a fragment; put secrets in tracing.headers_file";
            return reject("tracing.endpoint", problem);
        }
        let url = endpoint.parse::<Uri>().ok().filter(|url| url.host().is_some_and(|host| !host.is_empty()));
        let Some(scheme @ ("http" | "https")) = url.as_ref().and_then(Uri::scheme_str) else {
            let problem = format!(
                "{endpoint:?} is not an http:// or https:// URL; use the collector's OTLP/HTTP address, such as \
                 \"http://collector:4318\""
            );
            return reject("tracing.endpoint", problem);
        };
        if !(0.0..=1.0).contains(sample_ratio) {
            return reject("tracing.sample_ratio", format!("{sample_ratio} is not between 0 and 1; use 0.1 for 10%"));
        }
        if ca_file.is_some() && scheme == "http" {
            return reject("tracing.ca_file", format!("has no effect on {endpoint}; use https://, or remove this key"));
        }
        Ok(())
    }
}
