//! Credentials that a node loads before creating anything: cluster secret, token keys and TLS certificates.

use std::sync::Arc;

use arqon_proto::Verifier;

use super::{Config, ConfigError, certificates::Certificates};

/// The credentials that the configuration refers to.
pub(crate) struct Keys {
    pub(crate) secret: Vec<u8>,
    pub(crate) verifier: Verifier,
    pub(crate) certificates: Option<Certificates>,
}

impl Keys {
    /// Reads the files.
    ///
    /// # Errors
    /// Names the config key that is invalid, or whose file is unreadable or invalid.
    pub(crate) fn read(config: &Config) -> Result<Self, ConfigError> {
        config.check()?;
        let certificates = Certificates::open(config)?;
        Ok(Self { secret: config.secret()?, verifier: config.verifier()?, certificates })
    }
}

/// The configuration and certificates that the node started with, kept to check that it could restart.
pub(crate) struct Origin {
    pub(crate) config: Config,
    pub(crate) certificates: Option<Arc<Certificates>>,
}

impl Origin {
    /// Why the node would fail to restart at `now` (Unix seconds): its files may have changed since startup, or its
    /// certificate may have expired.
    pub(crate) fn problem(&self, now: u64) -> Option<String> {
        let config = self.config.file.as_deref().map_or_else(|| Ok(self.config.clone()), Config::load);
        let problem = match config.and_then(|config| Keys::read(&config)) {
            Ok(keys) => keys.certificates.and_then(|next| next.rejection(now, self.certificates.as_deref())),
            Err(error) => Some(error.to_string()),
        };
        problem.map(|problem| format!("this node would fail to restart: {problem}"))
    }
}
