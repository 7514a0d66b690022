//! The shim's HTTP client: TLS file reloading and classification of transport errors.

use std::{
    error::Error as _,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use antidote::Mutex;
use reqwest::{Certificate, Client, ClientBuilder, Identity, redirect};

use super::{config::ShimConfig, operator::CallError};
use crate::{ConfigError, Error};

/// Idle connection timeout. It is shorter than that of servers, so a job is rarely sent on a connection that the server
/// is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// The TLS files are checked for changes at most this often.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// TLS alerts with which servers reject a client certificate or its absence (RFC 8446, section 6.2), as rustls names
/// them.
const CERTIFICATE_ALERTS: [&str; 9] = [
    "AccessDenied",
    "BadCertificate",
    "CertificateExpired",
    "CertificateRequired",
    "CertificateRevoked",
    "CertificateUnknown",
    "DecryptError",
    "UnknownCA",
    "UnsupportedCertificate",
];

/// An HTTP client that is rebuilt when its TLS files change.
pub(crate) struct ReloadingClient {
    config: ShimConfig,
    /// Adds what is specific to the shim's protocol.
    customize: fn(ClientBuilder) -> ClientBuilder,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    client: Client,
    files: TlsFiles,
    checked_at: Instant,
}

/// The contents of the TLS files, in PEM.
#[derive(PartialEq)]
struct TlsFiles {
    ca: Option<Vec<u8>>,
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
}

impl TlsFiles {
    fn read(config: &ShimConfig) -> Result<Self, ConfigError> {
        let read = |key, file: &Option<PathBuf>| {
            file.as_ref().map(fs::read).transpose().map_err(|error| bad_file(key, file, &error.to_string()))
        };
        Ok(Self {
            ca: read("worker_ca_file", &config.worker_ca_file)?,
            certificate: read("worker_cert_file", &config.worker_cert_file)?,
            key: read("worker_key_file", &config.worker_key_file)?,
        })
    }
}

fn bad_file(key: &str, file: &Option<PathBuf>, problem: &str) -> ConfigError {
    ConfigError::new(key, format!("{}: {problem}", file.clone().unwrap_or_default().display()))
}

impl ReloadingClient {
    pub(crate) fn new(config: &ShimConfig, customize: fn(ClientBuilder) -> ClientBuilder) -> Result<Self, Error> {
        let files = TlsFiles::read(config)?;
        let client = build(config, &files, customize)?;
        let loaded = Mutex::new(Loaded { client, files, checked_at: Instant::now() });
        Ok(Self { config: config.clone(), customize, loaded })
    }

    /// Rebuilds the client with other settings.
    pub(crate) fn reconfigure(&mut self, customize: fn(ClientBuilder) -> ClientBuilder) -> Result<(), Error> {
        *self = Self::new(&self.config, customize)?;
        Ok(())
    }

    /// Returns the client for the latest valid files. During rotation the files may briefly be missing or mismatched.
    pub(crate) fn get(&self) -> Client {
        let mut loaded = self.loaded.lock();
        if loaded.checked_at.elapsed() >= RELOAD_INTERVAL {
            loaded.checked_at = Instant::now();
            if let Some(files) = TlsFiles::read(&self.config).ok().filter(|files| *files != loaded.files) {
                match build(&self.config, &files, self.customize) {
                    Ok(client) => {
                        tracing::info!("reloaded the TLS files for the worker");
                        loaded.client = client;
                    }
                    Err(error) => tracing::warn!(%error, "cannot reload the TLS files; the previous ones stay in use"),
                }
                loaded.files = files;
            }
        }
        loaded.client.clone()
    }
}

fn build(
    config: &ShimConfig,
    files: &TlsFiles,
    customize: fn(ClientBuilder) -> ClientBuilder,
) -> Result<Client, Error> {
    // Another part of the process may have chosen the same provider before.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder()
        .no_proxy()
        .referer(false)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .connect_timeout((Duration::from_millis(config.timeout_ms) / 2).min(CONNECT_TIMEOUT_MAX));
    let builder = customize(match &files.ca {
        Some(pem) => {
            let config_error = |problem: &str| bad_file("worker_ca_file", &config.worker_ca_file, problem);
            let trusted = Certificate::from_pem_bundle(pem).map_err(|error| config_error(&cause(&error)))?;
            if trusted.is_empty() {
                return Err(config_error("contains no PEM certificate").into());
            }
            builder.tls_certs_only(trusted)
        }
        // Without this a machine that has no certificates could not even use plain HTTP.
        None if config.url()?.scheme() == "http" => builder.tls_certs_only([]),
        None => builder,
    });
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else {
        return builder.build().map_err(|error| Error::HttpClient { reason: cause(&error) });
    };
    let identity = Identity::from_pem(&[&certificate[..], b"\n", key].concat());
    identity.and_then(|identity| builder.identity(identity).build()).map_err(|error| {
        let problem = format!("cannot be used with worker_key_file: {}", cause(&error));
        bad_file("worker_cert_file", &config.worker_cert_file, &problem).into()
    })
}

/// The settings for an exclusive queue. Connections are not reused: a request on one that the service is closing would
/// have an unknown outcome, and a hook must not wait on a dead one.
pub(crate) fn exclusive(builder: ClientBuilder) -> ClientBuilder {
    builder.redirect(redirect::Policy::none()).pool_max_idle_per_host(0)
}

/// Classifies the error of a request that got no response.
pub(crate) fn failed_send(error: &reqwest::Error) -> CallError {
    let cause = cause(error);
    // HTTP/2 passes on only the text of an I/O error.
    let alert = cause.rsplit_once("received fatal alert: ").map(|(_, alert)| alert);
    if let Some(alert) = alert.filter(|alert| CERTIFICATE_ALERTS.contains(alert)) {
        CallError::Rejected(format!("the worker does not accept the shim's TLS client certificate ({alert})"))
    } else if error.is_connect() {
        CallError::Unreachable(cause)
    } else if error.is_builder() {
        CallError::Failed(cause)
    } else {
        CallError::Lost(cause)
    }
}

/// The root cause of an error. The outer errors only repeat the address.
pub(crate) fn cause(error: &reqwest::Error) -> String {
    let mut cause = error.source();
    while let Some(inner) = cause.and_then(|error| error.source()) {
        cause = Some(inner);
    }
    cause.map_or_else(|| "the request failed".to_owned(), |cause| cause.to_string().replace('\n', " "))
}
