//! Metrics and health over HTTP.

use std::{fmt, future, net::SocketAddr, path::Path};

use arqon_admin_port::{Access, File, Identity, Settings};
use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
    routing::get,
};
use tokio::net::TcpListener;

use crate::{ConfigError, Error, Metrics, admin_address, config::invalid};

const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const CONNECTION_COUNT_MAX: usize = 32;

/// The configuration keys of the admin port. `docs/operating/monitoring.md` explains them.
#[derive(Clone, Copy, Debug, Default)]
pub struct AdminKeys<'a> {
    /// `admin_listen`; without it there is no admin port.
    pub listen: Option<&'a str>,
    /// `admin_token_file`.
    pub token_file: Option<&'a Path>,
    /// `admin_certificate_file`.
    pub certificate_file: Option<&'a Path>,
    /// `admin_key_file`.
    pub key_file: Option<&'a Path>,
    /// `admin_tls`.
    pub tls: Option<bool>,
    /// `dev`.
    pub dev: bool,
}

impl AdminKeys<'_> {
    /// Checks everything that can be checked without opening a file.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn check(self) -> Result<(), ConfigError> {
        self.settings().map(drop)
    }

    fn settings(self) -> Result<Option<Settings>, ConfigError> {
        let identity = match (self.certificate_file, self.key_file) {
            (Some(certificate), Some(key)) => {
                Some(Identity { certificate_file: certificate.into(), key_file: key.into() })
            }
            (Some(_), None) => return invalid("admin_certificate_file", "needs admin_key_file"),
            (None, Some(_)) => return invalid("admin_key_file", "needs admin_certificate_file"),
            (None, None) if self.tls == Some(true) => return invalid("admin_tls", "needs admin_certificate_file"),
            (None, None) => None,
        };
        // `Access` decides what an exposed address serves.
        let Some(address) = admin_address(self.listen, true)? else {
            return match self.token_file.or(self.certificate_file) {
                Some(_) => {
                    invalid("admin_listen", "is missing, so the other admin_ keys have no effect; set an ip:port")
                }
                None => Ok(None),
            };
        };
        // This certificate has no other use, so it also applies on loopback.
        let token_file = self.token_file.map(Path::to_owned);
        let tls = self.tls.or(Some(true));
        Ok(Some(Settings { address, token_file, identity, tls, dev: self.dev }))
    }

    /// Reads the files and binds the address, if one is configured.
    ///
    /// # Errors
    /// A key or its file is invalid, or the address is in use or not local.
    pub async fn bind(self, metrics: Metrics) -> Result<Option<Admin>, Error> {
        match self.settings()? {
            Some(settings) => Admin::open(settings, metrics).await.map(Some),
            None => Ok(None),
        }
    }
}

/// A listener that answers `GET /metrics`, `/healthz` and `/readyz`.
pub struct Admin {
    listener: TcpListener,
    access: Access,
    metrics: Metrics,
    /// The bound address.
    pub address: SocketAddr,
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Admin {
    /// Binds `address`, and serves every path without TLS or a token. [`AdminKeys::bind`] supports both.
    ///
    /// # Errors
    /// The address is in use or not local.
    pub async fn bind(address: SocketAddr, metrics: Metrics) -> Result<Self, Error> {
        Self::open(Settings { address, token_file: None, identity: None, tls: None, dev: true }, metrics).await
    }

    async fn open(settings: Settings, metrics: Metrics) -> Result<Self, Error> {
        let address = settings.address;
        let access = Access::open(settings).map_err(|error| {
            let key = match error.file {
                File::Token => "admin_token_file",
                File::Certificate => "admin_certificate_file",
                File::Key => "admin_key_file",
            };
            ConfigError::new(key, error.problem)
        })?;
        let to_error = |error: std::io::Error| Error::Listen { address, reason: error.to_string() };
        let listener = TcpListener::bind(address).await.map_err(to_error)?;
        let address = listener.local_addr().map_err(to_error)?;
        Ok(Self { listener, access, metrics, address })
    }

    /// Serves until dropped.
    pub async fn serve(self) {
        let router = Router::new()
            .route("/metrics", get(metrics))
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
            .with_state(self.metrics);
        arqon_admin_port::serve(self.listener, self.access, router, CONNECTION_COUNT_MAX, future::pending()).await;
    }
}

async fn metrics(State(metrics): State<Metrics>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, METRICS_TYPE)], metrics.text())
}

async fn ready(State(metrics): State<Metrics>) -> impl IntoResponse {
    match metrics.not_ready().map(str::to_owned).or_else(|| metrics.not_approved()) {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}
