//! TLS for client and broker connections, with certificate reloading.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{TlsError, TlsIdentity, TlsValidity, tls_client, tls_server};
use arqon_sdk::{Credentials, Options, warn_if_public};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::watch,
    time::sleep,
};
use tokio_rustls::TlsAcceptor;

use crate::{ConfigError, metrics::Metrics, server::now_seconds};

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Paths of the PEM files. TLS to clients and TLS to brokers are enabled independently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tls {
    /// The certificate chain presented to clients, leaf first. Enables TLS (`wss://`) on `listen`.
    pub certificate_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// The CA that signed the brokers' certificates. Enables TLS to the brokers.
    pub ca_file: Option<PathBuf>,
}

/// The loaded contents of the files.
#[derive(Default)]
struct Loaded {
    /// The certificate and its key, as they were read.
    identity: Option<(Vec<u8>, Vec<u8>)>,
    acceptor: Option<TlsAcceptor>,
    validity: Option<TlsValidity>,
    ca: Option<Vec<u8>>,
    /// Number of reloads.
    changes: u64,
}

/// The certificates in use, reloaded when their files change. Invalid or expired replacements are ignored.
pub(crate) struct Certificates {
    tls: Tls,
    loaded: Mutex<Loaded>,
}

/// A client's connection, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

fn config_error(field: &str, path: &Path, problem: impl ToString) -> ConfigError {
    let problem = format!("{}: {}", path.display(), problem.to_string());
    ConfigError { key: format!("tls.{field}_file"), problem }
}

fn read(field: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
    std::fs::read(path).map_err(|error| config_error(field, path, error))
}

impl Tls {
    /// Whether client connections use TLS.
    pub(crate) fn is_listening(&self) -> bool {
        self.certificate_file.is_some()
    }

    /// Resolves relative paths against `directory`.
    pub(crate) fn resolve_paths(self, directory: &Path) -> Self {
        let resolve_paths = |file: Option<PathBuf>| file.map(|file| directory.join(file));
        Self {
            certificate_file: resolve_paths(self.certificate_file),
            key_file: resolve_paths(self.key_file),
            ca_file: resolve_paths(self.ca_file),
        }
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let missing = match (&self.certificate_file, &self.key_file) {
            (Some(_), None) => "tls.key_file",
            (None, Some(_)) => "tls.certificate_file",
            _ => return Ok(()),
        };
        let problem = "is missing; set both certificate_file and key_file";
        Err(ConfigError { key: missing.to_owned(), problem: problem.to_owned() })
    }

    /// Reads the files.
    ///
    /// # Errors
    /// The key whose file cannot be read or used.
    pub(crate) fn load(&self) -> Result<Certificates, ConfigError> {
        self.check()?;
        self.key_file.as_deref().inspect(|file| warn_if_public(file));
        Ok(Certificates { tls: self.clone(), loaded: Mutex::new(self.read()?) })
    }

    fn read(&self) -> Result<Loaded, ConfigError> {
        let mut loaded = Loaded::default();
        if let (Some(certificate_file), Some(key_file)) = (&self.certificate_file, &self.key_file) {
            let certificate = read("certificate", certificate_file)?;
            let key = read("key", key_file)?;
            let identity = TlsIdentity { certificate: &certificate, key: &key };
            let file = |field| if field == "key" { key_file } else { certificate_file };
            let config = tls_server(identity, None)
                .map_err(|TlsError { field, reason }| config_error(field, file(field), reason))?;
            loaded.acceptor = Some(TlsAcceptor::from(config));
            loaded.validity = TlsValidity::of(&certificate);
            loaded.identity = Some((certificate, key));
        }
        if let Some(ca_file) = &self.ca_file {
            let ca = read("ca", ca_file)?;
            tls_client(&ca, None).map_err(|error| config_error(error.field, ca_file, error.reason))?;
            loaded.ca = Some(ca);
        }
        Ok(loaded)
    }
}

impl Loaded {
    /// A warning about the certificate's validity period, if any.
    fn warning(&self) -> Option<String> {
        self.validity.and_then(|validity| validity.warning(now_seconds()))
    }

    fn has_expired(&self) -> bool {
        self.validity.is_some_and(|validity| validity.refusal(now_seconds()).is_some())
    }
}

impl Certificates {
    /// Whether client connections use TLS.
    pub(crate) fn is_listening(&self) -> bool {
        self.tls.is_listening()
    }

    /// Configures a broker client to trust the brokers' CA.
    pub(crate) fn trust(&self, options: Options, credentials: Credentials) -> (Options, Credentials) {
        match (&self.loaded.lock().ca, &self.tls.ca_file) {
            (Some(ca), Some(file)) => (Options { ca: Some(ca.clone()), ..options }, credentials.ca_file(file)),
            _ => (options, credentials),
        }
    }

    /// Fails if the certificate has expired or is not valid yet.
    pub(crate) fn check_validity(&self) -> Result<(), ConfigError> {
        let refusal = self.loaded.lock().validity.and_then(|validity| validity.refusal(now_seconds()));
        match refusal.zip(self.tls.certificate_file.as_deref()) {
            Some((reason, file)) => Err(config_error("certificate", file, reason)),
            None => Ok(()),
        }
    }

    /// Reloads the files.
    ///
    /// # Errors
    /// The reason the new contents were not applied.
    fn reload(&self) -> Result<(), ConfigError> {
        let next = self.tls.read()?;
        let mut loaded = self.loaded.lock();
        if (&next.identity, &next.ca) == (&loaded.identity, &loaded.ca) {
            return Ok(());
        }
        if next.has_expired() && !loaded.has_expired() {
            let file = self.tls.certificate_file.as_deref().unwrap_or(Path::new(""));
            return Err(config_error("certificate", file, next.warning().unwrap_or_default()));
        }
        let changes = loaded.changes + 1;
        // The counter makes each line unique. Identical log lines are suppressed and counted for a minute.
        tracing::info!(change = changes, "reloaded the certificate, key and CA");
        *loaded = Loaded { changes, ..next };
        Ok(())
    }

    /// Watches the files and warns before the certificate expires, until shutdown.
    pub(crate) async fn watch_changes(&self, metrics: &Metrics, mut stopping: watch::Receiver<bool>) {
        let mut problem = None;
        let mut reported = None;
        let mut warned = None;
        loop {
            let found = self.reload().err().map(|error| error.to_string());
            // The certificate and key are replaced one after the other, so report a problem only when it is seen twice.
            if let Some(found) = found.as_ref().filter(|_| found == problem && found != reported) {
                tracing::warn!(problem = found, "cannot reload the [tls] files; the previous ones stay in use");
                reported = Some(found.clone());
            }
            problem = found;
            let (warning, ends) = {
                let loaded = self.loaded.lock();
                (loaded.warning(), loaded.validity.map_or(0, |validity| validity.ends))
            };
            metrics.certificate_expiry.set(i64::try_from(ends).unwrap_or(i64::MAX));
            if let Some(warning) = warning.as_ref().filter(|_| warning != warned) {
                tracing::warn!("the certificate of this Shield must be renewed: {warning}");
            }
            warned = warning;
            tokio::select! {
                () = sleep(RELOAD_INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    /// Performs the TLS handshake on an accepted connection, if TLS is enabled.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
        let acceptor = self.loaded.lock().acceptor.clone();
        match acceptor {
            Some(acceptor) => Ok(Box::new(acceptor.accept(stream).await?)),
            None => Ok(Box::new(stream)),
        }
    }
}
