//! The configuration of a Shield: one TOML file, checked before anything starts.
//!
//! ```toml
//! listen = "127.0.0.1:7710"             # the defaults; port 0 picks a free port
//! admin = "127.0.0.1:7720"
//! admin_token_file = "admin.token"      # optional: metrics for other hosts, see docs/operating/monitoring.md
//! servers = ["127.0.0.1:7700"]          # client addresses of brokers
//!
//! [auth]
//! audience = "arqonbus"
//! allowed_origins = ["*"]               # allowed browser origins, such as "https://app.example"
//! [[auth.keys]]
//! algorithm = "EdDSA"
//! public_key_file = "token.pub.pem"     # relative to this file's directory
//!
//! [tls]                                 # all optional
//! certificate_file = "shield.pem"       # with key_file: clients connect with wss://
//! key_file = "shield.key.pem"
//! ca_file = "ca.pem"                    # enables TLS to the brokers
//!
//! [spine]
//! token_file = "shield.token"           # the Shield's own token (shield:cluster); clients share its connections
//!
//! [limits]                              # all optional
//! connections = 10000
//! ```

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_proto::{AUDIENCE_DEFAULT, TokenAlgorithm, TokenKey, Verifier, limits, quantity};
use serde::{Deserialize, Serialize};
use tokio_tungstenite::tungstenite::http::Uri;

use crate::{Tls, identity::Identity, memory::FREE_MEMORY_DIVISOR};

/// An invalid configuration. The message is one line and names the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct ConfigError {
    /// The key, for example `limits.connections`, or the file.
    pub key: String,
    /// What is wrong with it.
    pub problem: String,
}

fn invalid<T>(key: impl Into<String>, problem: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError { key: key.into(), problem: problem.into() })
}

/// The Shield's configuration. The module documentation has an example.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Where clients connect.
    #[serde(default = "listen_default")]
    pub listen: String,
    /// Address of the metrics and health endpoints. On a non-loopback address, metrics require TLS and a token.
    #[serde(default = "admin_default")]
    pub admin: String,
    /// A file with the bearer token that `/metrics` requires, or several, one per line. Reloaded when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token_file: Option<PathBuf>,
    /// Serves HTTPS on `admin` with the `[tls]` certificate. Default: `true` if there is one and `admin` is not a loopback
    /// address, except with `dev` and no `admin_token_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_tls: Option<bool>,
    /// Client addresses of brokers, `host:port`.
    pub servers: Vec<String>,
    /// Allows addresses that are exposed to the network without TLS, and brokers on other machines without TLS.
    #[serde(default)]
    pub dev: bool,
    /// Client authentication.
    #[serde(default)]
    pub auth: Auth,
    /// Certificates. Without them, connections to clients and brokers are unencrypted.
    #[serde(default)]
    pub tls: Tls,
    /// The Shield's own credentials for the brokers.
    #[serde(default)]
    pub spine: Spine,
    /// Resource limits per client, per tenant and in total.
    #[serde(default)]
    pub limits: Limits,
}

fn listen_default() -> String {
    "127.0.0.1:7710".to_owned()
}

fn admin_default() -> String {
    "127.0.0.1:7720".to_owned()
}

/// The Shield's own credentials. Without a token, it connects to brokers only on behalf of clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spine {
    /// A token with the permission `shield:cluster`, read again every second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
}

/// Which tokens are accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Auth {
    /// The audience that a token must name.
    #[serde(default = "audience_default")]
    pub audience: String,
    /// Allowed `Origin` values, as browsers send them; `*` allows any. Clients that send no origin are not checked.
    #[serde(default = "allowed_origins_default")]
    pub allowed_origins: Vec<String>,
    /// Token verification keys. A Shield with its own token also accepts the keys that the nodes know.
    #[serde(default)]
    pub keys: Vec<AuthKey>,
}

fn audience_default() -> String {
    AUDIENCE_DEFAULT.to_owned()
}

fn allowed_origins_default() -> Vec<String> {
    vec![ANY_ORIGIN.to_owned()]
}

impl Default for Auth {
    fn default() -> Self {
        Self { audience: audience_default(), allowed_origins: allowed_origins_default(), keys: Vec::new() }
    }
}

impl Auth {
    fn check(&self, has_token: bool) -> Result<(), ConfigError> {
        if self.keys.is_empty() && !has_token {
            return invalid("auth.keys", "is empty; add a key or set spine.token_file");
        }
        if self.audience.is_empty() {
            return invalid("auth.audience", "must not be empty");
        }
        match self.allowed_origins.iter().find(|origin| !is_origin(origin)) {
            Some(other) => invalid("auth.allowed_origins", format!("{other:?} is not an origin; {ORIGIN_RULE}")),
            None => Ok(()),
        }
    }

    /// Whether pages of `origin` may connect.
    pub(crate) fn allows(&self, origin: &str) -> bool {
        self.allowed_origins.iter().any(|allowed| allowed == ANY_ORIGIN || allowed == origin)
    }
}

const ANY_ORIGIN: &str = "*";
const ORIGIN_RULE: &str = "use scheme://host as browsers send it: lower case, without a path or a default port, \
                           for example \"https://app.example\"";

/// Whether `text` is an origin as browsers send it. Local files and sandboxed pages send `null`.
fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return [ANY_ORIGIN, "null"].contains(&text) };
    let has_default_port =
        matches!((scheme, host.rsplit_once(':')), ("https", Some((_, "443"))) | ("http", Some((_, "80"))));
    let is_plain = !host.contains(['/', '?', '#', '@', '*']) && !text.contains(char::is_uppercase);
    is_plain && !has_default_port && !host.is_empty() && text.parse::<Uri>().is_ok()
}

/// One key that tokens may be signed with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthKey {
    /// Key id; a token that names one is checked with that key only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kid: Option<String>,
    /// `EdDSA`, `ES256`, `ES384`, `RS256` to `RS512`, or `PS256` to `PS512`.
    pub algorithm: TokenAlgorithm,
    /// The public key in PEM.
    pub public_key_file: PathBuf,
}

/// Client resource limits. Sizes are bytes or strings like "64MiB". Durations are milliseconds or strings like "10s".
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum concurrent connections.
    pub connections: usize,
    /// Maximum connections per tenant. If unset, one tenant may use them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_connections: Option<usize>,
    /// Maximum message size.
    #[serde(deserialize_with = "quantity::bytes")]
    pub message_size: usize,
    /// Handshake timeout, including the first frame.
    #[serde(deserialize_with = "quantity::millis")]
    pub handshake_ms: u64,
    /// A silent client is pinged after this time and dropped after twice that.
    #[serde(deserialize_with = "quantity::millis")]
    pub ping_ms: u64,
    /// A client that reads nothing for this long is disconnected.
    #[serde(deserialize_with = "quantity::millis")]
    pub write_ms: u64,
    /// Timeout for a request to the Spine, including retries. A long poll's wait time is added to it.
    #[serde(deserialize_with = "quantity::millis")]
    pub request_ms: u64,
    /// Maximum in-flight requests per client.
    pub requests: usize,
    /// Maximum bytes of unacknowledged batches per client.
    #[serde(deserialize_with = "quantity::bytes")]
    pub receive_size: usize,
    /// Maximum bytes of requested or unsent responses per client.
    #[serde(deserialize_with = "quantity::bytes")]
    pub send_size: usize,
    /// Maximum bytes of partial messages and unacknowledged batches across all clients.
    #[serde(deserialize_with = "quantity::bytes")]
    pub total_receive_size: usize,
    /// Maximum bytes of unsent responses across all clients.
    #[serde(deserialize_with = "quantity::bytes")]
    pub total_send_size: usize,
    /// Messages per second per connection. Each frame counts as one, and each record as one more.
    pub connection_rate: u32,
    /// Burst size per connection, in messages.
    pub connection_burst: u32,
    /// Messages per second per tenant, across its connections.
    pub tenant_rate: u32,
    /// Burst size per tenant, in messages.
    pub tenant_burst: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: limits::CONNECTION_COUNT_MAX,
            tenant_connections: None,
            message_size: limits::FRAME_SIZE_MAX,
            handshake_ms: limits::HANDSHAKE_MS_MAX,
            ping_ms: 15_000,
            write_ms: 10_000,
            request_ms: 8_000,
            requests: 256,
            receive_size: 32 << 20,
            send_size: 32 << 20,
            total_receive_size: 256 << 20,
            total_send_size: 256 << 20,
            connection_rate: 100_000,
            connection_burst: 100_000,
            tenant_rate: 500_000,
            tenant_burst: 500_000,
        }
    }
}

impl Limits {
    fn check(&self) -> Result<(), ConfigError> {
        let range = |name: &str, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            invalid(format!("limits.{name}"), format!("{value} is not between {min} and {max}"))
        };
        let hour = 3_600_000;
        range("connections", self.connections as u64, 1, 1_000_000)?;
        range("tenant_connections", self.tenant_connections.unwrap_or(1) as u64, 1, 1_000_000)?;
        range("message_size", self.message_size as u64, 1 << 10, limits::FRAME_SIZE_MAX as u64)?;
        range("handshake_ms", self.handshake_ms, 1, hour)?;
        range("ping_ms", self.ping_ms, 1, hour)?;
        range("write_ms", self.write_ms, 1, hour)?;
        range("request_ms", self.request_ms, 1, hour)?;
        range("requests", self.requests as u64, 1, limits::CONNECTION_REQUEST_COUNT_MAX as u64 / 2)?;
        range("receive_size", self.receive_size as u64, limits::BATCH_SIZE_MAX as u64, 1 << 30)?;
        range("send_size", self.send_size as u64, limits::BATCH_SIZE_MAX as u64, 1 << 30)?;
        range(
            "total_receive_size",
            self.total_receive_size as u64,
            (self.message_size * FREE_MEMORY_DIVISOR) as u64,
            1 << 40,
        )?;
        range("total_send_size", self.total_send_size as u64, limits::BATCH_SIZE_MAX as u64, 1 << 40)?;
        range("connection_rate", self.connection_rate.into(), 1, u32::MAX.into())?;
        range("connection_burst", self.connection_burst.into(), 1, u32::MAX.into())?;
        range("tenant_rate", self.tenant_rate.into(), 1, u32::MAX.into())?;
        range("tenant_burst", self.tenant_burst.into(), 1, u32::MAX.into())
    }

    pub(crate) fn handshake(&self) -> Duration {
        Duration::from_millis(self.handshake_ms)
    }

    pub(crate) fn ping(&self) -> Duration {
        Duration::from_millis(self.ping_ms)
    }

    pub(crate) fn write(&self) -> Duration {
        Duration::from_millis(self.write_ms)
    }

    pub(crate) fn request(&self) -> Duration {
        Duration::from_millis(self.request_ms)
    }
}

impl Config {
    /// Reads and validates the file at `path`. Relative paths in it are resolved against its directory.
    ///
    /// # Errors
    /// The file cannot be read, is not TOML, or has an unknown key or an invalid value.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|error| ConfigError {
            key: path.display().to_string(),
            problem: format!("cannot be read: {error}"),
        })?;
        let mut config = Self::parse(&text)?;
        let directory = path.parent().unwrap_or(Path::new(""));
        config.tls = config.tls.resolve_paths(directory);
        config.spine.token_file = config.spine.token_file.map(|path| directory.join(path));
        config.admin_token_file = config.admin_token_file.map(|path| directory.join(path));
        for key in &mut config.auth.keys {
            key.public_key_file = directory.join(&key.public_key_file);
        }
        Ok(config)
    }

    /// Reads and checks TOML text. Paths are left as they are and no file is opened.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let config: Self = toml::from_str(text).map_err(|error| toml_error(text, &error))?;
        config.check()?;
        Ok(config)
    }

    /// Checks everything that can be checked without opening a file.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn check(&self) -> Result<(), ConfigError> {
        let (listen, admin) = self.addresses()?;
        if listen == admin && listen.port() != 0 {
            return invalid("admin", format!("{admin} is also the listen address"));
        }
        if self.servers.is_empty() {
            return invalid("servers", "is empty; list at least one broker as host:port");
        }
        if let Some(server) = self.servers.iter().find(|server| server.contains("://")) {
            return invalid("servers", format!("{server:?} is not the host:port of a broker"));
        }
        arqon_sdk::Client::lazy(self.options("", "")).map_err(|error| ConfigError {
            key: "servers".to_owned(),
            problem: error.to_string().trim_start_matches("servers ").to_owned(),
        })?;
        self.auth.check(self.spine.token_file.is_some())?;
        self.tls.check()?;
        if self.admin_tls == Some(true) && !self.tls.is_listening() {
            return invalid("admin_tls", "is true, but there is no certificate; set tls.certificate_file");
        }
        self.limits.check()
    }

    /// The addresses to listen on: clients, admin.
    pub(crate) fn addresses(&self) -> Result<(SocketAddr, SocketAddr), ConfigError> {
        let read = |key: &str, text: &str| {
            let Ok(address) = text.parse::<SocketAddr>() else {
                return invalid(key, format!("{text:?} is not an ip:port"));
            };
            // Without TLS, the admin port serves only health checks to the network.
            let is_secure = self.tls.is_listening() || key == "admin";
            if !self.dev && !is_secure && !address.ip().is_loopback() {
                let remedy = "set tls.certificate_file";
                return invalid(key, format!("{address} would be exposed to the network without TLS; {remedy}"));
            }
            Ok(address)
        };
        Ok((read("listen", &self.listen)?, read("admin", &self.admin)?))
    }

    /// SDK options for a session's connection to the Spine.
    pub(crate) fn options(&self, token: &str, client: &str) -> arqon_sdk::Options {
        let scheme = if self.dev { arqon_proto::PLAIN_TEXT_SCHEME } else { "" };
        let mut options = arqon_sdk::Options::new(self.servers.iter().map(|server| format!("{scheme}{server}")), token);
        options.client_name = format!("arqon-shield ({client})");
        options.request_timeout = self.limits.request();
        options.attempt_timeout = self.limits.request();
        options
    }

    /// Builds the token verifier from the configured key files.
    ///
    /// # Errors
    /// A file cannot be read, or is not a public key for its algorithm.
    pub(crate) fn verifier(&self) -> Result<Identity, ConfigError> {
        let mut keys = Vec::with_capacity(self.auth.keys.len());
        for (index, key) in self.auth.keys.iter().enumerate() {
            let problem = |problem: String| ConfigError {
                key: format!("auth.keys[{index}].public_key_file"),
                problem: format!("{}: {problem}", key.public_key_file.display()),
            };
            let public_key_pem = std::fs::read(&key.public_key_file).map_err(|error| problem(error.to_string()))?;
            keys.push(TokenKey { kid: key.kid.clone(), algorithm: key.algorithm, public_key_pem });
        }
        let verifier = match keys.is_empty() {
            true => None,
            false => Some(
                Verifier::from_keys(&keys, &self.auth.audience)
                    .map_err(|error| ConfigError { key: "auth.keys".into(), problem: error.to_string() })?,
            ),
        };
        Ok(Identity::new(keys, verifier))
    }
}

/// Converts a TOML error to one that names the line and key.
fn toml_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let problem = error.message().replace('\n', " ");
    let Some(span) = error.span() else {
        return ConfigError { key: "configuration".into(), problem };
    };
    let start = span.start.min(text.len());
    let number = text.bytes().take(start).filter(|byte| *byte == b'\n').count();
    let line = text.lines().nth(number).unwrap_or_default();
    let name = line.split('=').next().unwrap_or_default().trim();
    ConfigError { key: format!("line {}, {name}", number + 1).trim_end_matches([',', ' ']).to_owned(), problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "servers = [\"127.0.0.1:7700\"]\n[auth]\n[[auth.keys]]\nalgorithm = \"EdDSA\"\n\
                        public_key_file = \"k.pem\"\n";

    #[test]
    fn defaults_match_the_documentation() {
        let config = Config::parse(GOOD).unwrap();
        assert_eq!((config.listen.as_str(), config.admin.as_str()), ("127.0.0.1:7710", "127.0.0.1:7720"));
        assert_eq!(config.auth.audience, "arqonbus");
    }

    #[test]
    fn every_error_names_its_key() {
        for (text, key) in [
            (format!("lisden = \"x\"\n{GOOD}"), "line 1, lisden"),
            (format!("listen = \"x\"\n{GOOD}"), "listen"),
            (format!("listen = \"0.0.0.0:1\"\n{GOOD}"), "listen"),
            (format!("admin_tls = true\n{GOOD}"), "admin_tls"),
            (format!("listen = \"127.0.0.1:7720\"\n{GOOD}"), "admin"),
            (GOOD.replace("127.0.0.1:7700", "nowhere"), "servers"),
            (GOOD.replace("127.0.0.1:7700", "ws://a:1"), "servers"),
            (GOOD.replace("[\"127.0.0.1:7700\"]", "[]"), "servers"),
            (GOOD.replace("EdDSA", "HS256"), "line 4, algorithm"),
            (format!("listen = \"0.0.0.0:1\"\n{GOOD}[tls]\nca_file = \"c\""), "listen"),
            (format!("{GOOD}[tls]\ncertificate_file = \"c\""), "tls.key_file"),
            (format!("{GOOD}[tls]\nkey_file = \"k\""), "tls.certificate_file"),
            (format!("{GOOD}[limits]\nconnections = 0"), "limits.connections"),
            (format!("{GOOD}[limits]\ntenant_rate = 0"), "limits.tenant_rate"),
            (format!("{GOOD}[limits]\ntenant_connections = 0"), "limits.tenant_connections"),
            (format!("{GOOD}[limits]\nnope = 0"), "line 7, nope"),
            (GOOD.replace("[auth]", "[auth]\nallowed_origins = [\"https://app.example/\"]"), "auth.allowed_origins"),
            ("servers = [".to_owned(), "line 1, servers"),
        ] {
            let error = Config::parse(&text).unwrap_err();
            assert_eq!(error.key, key, "{error}");
            assert!(!error.to_string().contains('\n'));
        }
        assert!(Config::parse(&format!("dev = true\nlisten = \"0.0.0.0:1\"\n{GOOD}")).is_ok());
        let tls = "[tls]\ncertificate_file = \"c\"\nkey_file = \"k\"\n";
        assert!(Config::parse(&format!("listen = \"0.0.0.0:1\"\n{GOOD}{tls}")).is_ok());
        assert_eq!(
            Config::parse(&format!("{GOOD}{tls}")).unwrap().tls.load().err().unwrap().key,
            "tls.certificate_file"
        );
        let config = Config::parse(GOOD).unwrap();
        assert_eq!(config.verifier().err().unwrap().key, "auth.keys[0].public_key_file");
    }
    #[test]
    fn origins_must_be_in_the_form_that_browsers_send() {
        for origin in
            ["https://app.example", "http://localhost:5173", "http://[::1]:80", "tauri://localhost", "null", "*"]
        {
            assert_eq!(is_origin(origin), !origin.ends_with(":80"), "{origin}");
        }
        let others =
            ["", "app.example", "https://App.example", "https://app.example/", "https://*.example", "https://"];
        for text in others {
            assert!(!is_origin(text), "{text}");
        }
    }
}
