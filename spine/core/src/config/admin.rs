//! The `[admin]` section: who may read metrics from another host.

use std::path::PathBuf;

use arqon_admin_port::{Access, File, Identity, Settings};
use serde::{Deserialize, Serialize};

use super::{Config, ConfigError};

/// Access to the admin port. `/healthz` and `/readyz` are always open. On a non-loopback address, the other paths
/// require both TLS and a token, except in development mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Admin {
    /// Path of a file with the bearer token that `/metrics`, `/may-stop` and `/backlog` require: a random secret of at
    /// least 16 characters. To rotate it, list several, one per line. The file is reloaded when it changes. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Serves HTTPS with the `[tls]` certificate. Default: `true` if `listen.admin` is not a loopback address and `[tls]`
    /// is set, except in development mode without `token_file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
}

/// Reads the token and certificate of the admin port.
pub(super) fn open(config: &Config) -> Result<Access, ConfigError> {
    let identity =
        config.tls.clone().map(|tls| Identity { certificate_file: tls.certificate_file, key_file: tls.key_file });
    let Admin { token_file, tls } = config.admin.clone();
    let address = config.listen_addresses()?.admin;
    Access::open(Settings { address, token_file, identity, tls, dev: config.dev }).map_err(|error| {
        let key = match error.file {
            File::Token => "admin.token_file",
            File::Certificate => "tls.certificate_file",
            File::Key => "tls.key_file",
        };
        ConfigError { key: key.to_owned(), problem: error.problem }
    })
}
