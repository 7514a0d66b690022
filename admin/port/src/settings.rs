//! The configuration of an admin port, whatever its keys are called in a role's file.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The configuration of an admin port.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address that it listens on.
    pub address: SocketAddr,
    /// The file with the accepted bearer tokens.
    pub token_file: Option<PathBuf>,
    /// The certificate, if the role has one.
    pub identity: Option<Identity>,
    /// Whether to use the certificate; `None` for the default.
    pub tls: Option<bool>,
    /// Development mode: any address is treated like loopback.
    pub dev: bool,
}

/// The PEM files of a server certificate.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The chain, leaf first.
    pub certificate_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
}

impl Settings {
    /// Whether the port serves HTTPS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        // Development configurations expose plain HTTP on purpose, also if their other ports use TLS.
        let is_plain_by_default = self.address.ip().is_loopback() || (self.dev && self.token_file.is_none());
        self.identity.is_some() && self.tls.unwrap_or(!is_plain_by_default)
    }
}

/// A file that [`Settings`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    /// [`Settings::token_file`].
    Token,
    /// [`Identity::certificate_file`].
    Certificate,
    /// [`Identity::key_file`].
    Key,
}

/// An unreadable or invalid file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// Which one, so that the caller can name its configuration key.
    pub file: File,
    /// One line that starts with the path and holds no secret.
    pub problem: String,
}

impl File {
    pub(crate) fn error(self, path: &Path, problem: impl std::fmt::Display) -> FileError {
        FileError { file: self, problem: format!("{}: {problem}", path.display()) }
    }
}
