//! Credentials that a node loads before creating anything: cluster secret, token keys and TLS certificates.

use std::sync::Arc;

use arqon_admin_port::Access;
use arqon_proto::Verifier;

use super::{Config, ConfigError, admin, certificates::Certificates};
use crate::clock;

/// The credentials that the configuration refers to.
pub struct Keys {
    pub secret: Vec<u8>,
    pub alternate_secret: Option<Vec<u8>>,
    pub verifier: Verifier,
    pub certificates: Option<Certificates>,
    pub admin_access: Access,
}

impl Keys {
    /// Reads the files.
    ///
    /// # Errors
    /// Names the config key that is invalid, or whose file is unreadable or invalid.
    pub fn read(config: &Config) -> Result<Self, ConfigError> {
        config.check()?;
        config.archive.as_ref().map(super::Archive::key).transpose()?;
        config.kafka.as_ref().map(super::Kafka::anonymous_token).transpose()?;
        let certificates = Certificates::open(config)?;
        let secret = config.secret()?;
        let verifier = config.verifier()?;
        let alternate = config.cluster_secret_alternate_file.as_deref();
        let alternate_secret =
            alternate.map(|file| config.read_secret("cluster_secret_alternate_file", file)).transpose()?;
        Ok(Self { secret, alternate_secret, verifier, certificates, admin_access: admin::open(config)? })
    }
}

impl Config {
    /// Validates the configuration and the credentials that it names, and logs the warnings of a start. Opens neither a
    /// port nor the data directory.
    ///
    /// # Errors
    /// Names the config key that is invalid, or whose file is unreadable or invalid. That includes a certificate that has
    /// expired or that peers would reject.
    pub fn check_files(&self) -> Result<(), ConfigError> {
        let Keys { certificates, admin_access, .. } = Keys::read(self)?;
        if let Some(certificates) = certificates {
            if let Some(rejection) = certificates.rejection(clock::now_ms() / 1_000, None) {
                let (key, problem) = rejection.split_once(": ").unwrap_or(("tls", &rejection));
                return Err(ConfigError { key: key.to_owned(), problem: problem.to_owned() });
            }
            certificates.warn();
        }
        admin_access.warn();
        Ok(())
    }
}

/// The configuration and certificates that the node started with, kept to check that it could restart.
pub struct Origin {
    pub config: Config,
    pub certificates: Option<Arc<Certificates>>,
}

impl Origin {
    /// Why the node would fail to restart at `now` (Unix seconds): its files may have changed since startup, or its
    /// certificate may have expired.
    pub fn problem(&self, now: u64) -> Option<String> {
        let Config { file, node, is_node_supplied, .. } = &self.config;
        let load = |file| Config::load_as(file, is_node_supplied.then_some(*node));
        let config = file.as_deref().map_or_else(|| Ok(self.config.clone()), load);
        let problem = match config.and_then(|config| Keys::read(&config)) {
            Ok(keys) => keys.certificates.and_then(|next| next.rejection(now, self.certificates.as_deref())),
            Err(error) => Some(error.to_string()),
        };
        problem.map(|problem| format!("this node would fail to restart: {problem}"))
    }
}
