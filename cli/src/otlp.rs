//! Sends a node's spans to an OpenTelemetry collector over OTLP/HTTP.

use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_operators::retry_after;
use arqon_spine::{ConfigError, ExportError, SpanExporter, Tracing};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Certificate, Client, StatusCode, redirect::Policy};

use crate::connect::root_cause;

const PATH: &str = "/v1/traces";
const TIMEOUT: Duration = Duration::from_secs(10);
/// A response is not read beyond this many bytes.
const RESPONSE_SIZE_MAX: usize = 64 << 10;
/// The statuses after which OTLP allows a retry.
const RETRYABLE: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];

/// The collector of the `[tracing]` section.
#[derive(Clone)]
pub(crate) struct Collector {
    client: Client,
    url: String,
    /// Read for each request, so that its secrets can be rotated.
    headers_file: Option<PathBuf>,
}

impl Collector {
    /// # Errors
    /// A file that the section names is unreadable or invalid.
    pub(crate) fn new(tracing: &Tracing) -> Result<Self, ConfigError> {
        let invalid = |key: &'static str| move |problem| ConfigError { key: format!("tracing.{key}"), problem };
        let base = tracing.endpoint.trim_end_matches('/');
        let url = format!("{}{PATH}", base.strip_suffix(PATH).unwrap_or(base));
        tracing.headers_file.as_deref().map(read_headers).transpose().map_err(invalid("headers_file"))?;
        // Another part of the process may have chosen the same provider before.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = Client::builder()
            .user_agent(concat!("arqon/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .redirect(Policy::none())
            .timeout(TIMEOUT);
        let (builder, key) = match &tracing.ca_file {
            Some(file) => (builder.tls_certs_only(read_certificates(file).map_err(invalid("ca_file"))?), "ca_file"),
            // Without this, a machine without root certificates could not even use plain HTTP.
            None if url.starts_with("http://") => (builder.tls_certs_only([]), "endpoint"),
            None => (builder, "endpoint"),
        };
        let client = builder.build().map_err(|error| invalid(key)(root_cause(&error)))?;
        Ok(Self { client, url, headers_file: tracing.headers_file.clone() })
    }

    async fn post(self, request: Bytes) -> Result<Bytes, ExportError> {
        let Self { client, url, headers_file } = self;
        let headers = headers_file.as_deref().map(read_headers).transpose().map_err(ExportError::Unavailable)?;
        let mut headers = headers.unwrap_or_default();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let sent = client.post(&url).headers(headers).body(request).send().await;
        let mut response = sent.map_err(|error| ExportError::Unavailable(format!("{url}: {}", root_cause(&error))))?;
        match response.status() {
            status if status.is_success() => {}
            status if RETRYABLE.contains(&status) => {
                let problem = format!("{url}: {status}");
                return Err(match retry_after(response.headers()) {
                    Some(delay) => ExportError::Throttled(problem, delay),
                    None => ExportError::Unavailable(problem),
                });
            }
            status => return Err(ExportError::Rejected(format!("{url}: {status}"))),
        }
        let mut body = Vec::new();
        while body.len() < RESPONSE_SIZE_MAX
            && let Ok(Some(part)) = response.chunk().await
        {
            body.extend_from_slice(&part);
        }
        Ok(body.into())
    }
}

impl SpanExporter for Collector {
    fn export(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, ExportError>> {
        Box::pin(self.clone().post(request))
    }
}

/// Reads one `Name: value` per line. An error never quotes the file, which holds secrets.
fn read_headers(file: &Path) -> Result<HeaderMap, String> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let header = line.split_once(':').and_then(|(name, value)| {
            Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse::<HeaderValue>().ok()?))
        });
        if header.is_none_or(|(name, value)| headers.try_append(name, value).is_err()) {
            return Err(format!("line {number} of {} is not an HTTP header; write `Name: value`", file.display()));
        }
    }
    Ok(headers)
}

fn read_certificates(file: &Path) -> Result<Vec<Certificate>, String> {
    let pem = std::fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let trusted = Certificate::from_pem_bundle(&pem).ok().filter(|trusted| !trusted.is_empty());
    trusted.ok_or_else(|| format!("{} contains no PEM certificate; use the collector's CA certificate", file.display()))
}
