//! Node configuration: one TOML file, validated before anything starts.
//!
//! ```toml
//! node = 1                              # node id, starting at 1
//! cluster = "demo"
//! zone = "eu-west-1a"                   # optional: see docs/operating/zones.md
//! data = "data/node-1"                  # relative paths are resolved from this file's directory
//! cluster_secret_file = "cluster.secret"
//! threads = 2                           # runtime threads; default: one per core
//! bootstrap = false                     # true: form a single-node cluster if the data directory is empty
//!
//! [listen]                              # defaults shown; port 0 picks a free port
//! client = "127.0.0.1:7700"
//! peer = "127.0.0.1:7701"
//! control = "127.0.0.1:7705"
//! admin = "127.0.0.1:7720"
//!
//! [[peers]]                             # all nodes, including this one; omit for a single node with bootstrap = true
//! node = 1
//! client = "127.0.0.1:7700"             # advertised addresses
//! peer = "127.0.0.1:7701"
//! control = "127.0.0.1:7705"
//!
//! [auth]
//! strict_permissions = true             # workers need publish: on their results topic
//! require_approval = false              # true: live jobs go only to approved operator versions
//! audience = "arqonbus"
//! [[auth.keys]]
//! algorithm = "EdDSA"
//! public_key_file = "token.pub.pem"
//! [[auth.issuers]]                      # optional: identity providers, see docs/operating/identity.md
//! issuer = "https://id.example/realms/demo"
//! tenant = "demo"
//!
//! [storage]                             # defaults shown
//! backend = "auto"                      # io_uring if permitted; or "uring", "plain"
//! reserve_bytes = 536870912             # or "512MiB"; new data is rejected when less disk space is free
//! reserve_percent_max = 5               # caps the reserve at this percentage of the disk
//! scrub_bytes_per_second = 4194304      # read rate for detecting corruption; 0 disables scrubbing
//! metadata_entries_max = 10000          # above this, the older half of the metadata log is dropped
//!
//! [tls]                                 # optional: TLS on the client, peer and control ports
//! certificate_file = "node.pem"
//! key_file = "node.key.pem"
//! ca_file = "ca.pem"
//!
//! [admin]                               # optional: metrics for other hosts, see docs/operating/monitoring.md
//! token_file = "admin.token"
//!
//! [archive]                             # optional: history and backups, see docs/operating/archive.md
//! url = "s3://bucket/demo"
//!
//! [kafka]                               # optional: a listener for Kafka clients, see docs/guides/kafka.md
//! listen = "127.0.0.1:9092"
//!
//! [tracing]                             # optional: OpenTelemetry traces
//! endpoint = "http://collector:4318"
//! ```

mod admin;
mod archive;
pub mod certificates;
mod kafka;
pub mod keys;
mod tls;
mod traces;

use std::{
    collections::HashSet,
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use arqon_proto::limits::{PEER_COUNT_MAX, ZONE_SIZE_MAX};
use arqon_proto::{
    AUDIENCE_DEFAULT, Issuer, NodeId, TokenAlgorithm, TokenKey, Verifier, check_tenant, limits, planted, quantity, wire,
};
use arqon_storage::Options;
use serde::{Deserialize, Serialize};

pub use self::{admin::Admin, archive::Archive, kafka::Kafka, tls::Tls, traces::Tracing};

/// Shortest cluster secret, in bytes.
pub const CLUSTER_SECRET_SIZE_MIN: usize = 32;
/// Maximum number of runtime threads.
const THREAD_COUNT_MAX: usize = 1_024;
/// Entries in the metadata's log before its older half is dropped.
const METADATA_ENTRY_COUNT_DEFAULT: u64 = 10_000;
/// Lower bound for `metadata_entries_max`, so that a slightly lagging follower does not need a snapshot.
const METADATA_ENTRY_COUNT_MIN: u64 = 16;
/// Default cluster secret in dev mode. Rejected outside dev mode.
const DEV_SECRET: &str = "arqonbus-dev-cluster-secret-that-anybody-knows";

/// A configuration error: one line that names the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct ConfigError {
    /// The key, for example `listen.client`, or the file.
    pub key: String,
    /// What is wrong with it.
    pub problem: String,
}

/// Warns if a secret file is world-readable. The secret is still used.
pub(crate) fn warn_if_public(file: &Path) {
    if std::fs::metadata(file).is_ok_and(|of| of.permissions().mode() & 0o004 != 0) {
        tracing::warn!(file = %file.display(), "every user of this machine can read this secret; restrict it with chmod 600");
    }
}

fn reject<T>(key: impl Into<String>, problem: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError { key: key.into(), problem: problem.into() })
}

/// Text that is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A node's configuration; see the module docs for an example.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's id: a number from 1 that is unique in the cluster. Required, unless `arqon node --node` or
    /// `ARQON_NODE` supplies it, so that all nodes can share one file.
    #[serde(default)]
    pub node: u64,
    /// Whether `node` came from the command line. Not read from the file.
    #[serde(skip)]
    pub is_node_supplied: bool,
    /// Name of the cluster, the same on all nodes. A data directory is permanently tied to one cluster. Required.
    pub cluster: String,
    /// The availability zone or rack of this node: up to 63 letters, digits, `.`, `_` and `-`. Replicas are spread over
    /// the zones. `arqon node --zone` or `ARQON_ZONE` can supply it instead. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Directory for this node's data. Like all paths, it is relative to the directory of the configuration file.
    /// Required.
    pub data: PathBuf,
    /// Development mode: allows a missing or weak cluster secret, and listening on non-loopback addresses without TLS.
    /// Do not use it in production. Default: `false`.
    #[serde(default)]
    pub dev: bool,
    /// Creates a single-node cluster if the data directory is empty. Without it, an empty node that has no peers does
    /// not start, because it might be a member of an existing cluster that has lost its disk. Not allowed if `peers`
    /// lists other nodes. Default: `false`.
    #[serde(default)]
    pub bootstrap: bool,
    /// Version of the binary, reported in the cluster status and metrics. Not read from the file.
    #[serde(skip)]
    pub program: String,
    /// Path of the config file. It is read again when the node is asked whether it is safe to stop.
    #[serde(skip)]
    pub file: Option<PathBuf>,
    /// Number of runtime threads for networking and Raft, from 1 to 1024. Fewer threads use less CPU when several nodes
    /// share a machine. Default: one per core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<usize>,
    /// Shared secret with which nodes authenticate each other: at least 32 bytes, the same on all nodes. Outside
    /// development mode, either this or `cluster_secret_file` is required; setting both is an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_secret: Option<Secret>,
    /// Path of a file that contains the cluster secret, instead of `cluster_secret`. Leading and trailing whitespace is
    /// ignored. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Path of a second secret that this node accepts from other nodes, while the cluster secret is rotated. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_secret_alternate_file: Option<PathBuf>,
    /// The addresses that this node listens on. Default: loopback only.
    #[serde(default)]
    pub listen: Listen,
    /// How clients are authenticated. Required.
    pub auth: Auth,
    /// Certificates for TLS on the client, peer and control ports. Default: none, so these ports use plain TCP and,
    /// outside development mode, may only listen on loopback addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Access to metrics from other hosts. Optional.
    #[serde(default)]
    pub admin: Admin,
    /// Export of OpenTelemetry traces. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracing: Option<Tracing>,
    /// The object store for old events and continuous backups. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Archive>,
    /// A listener for Kafka clients. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<Kafka>,
    /// Disk settings. Optional.
    #[serde(default)]
    pub storage: Storage,
    /// Logging settings. Optional.
    #[serde(default)]
    pub log: Log,
    /// The nodes of the cluster, including this one, with their advertised addresses; at most 31. Default: none, for a
    /// single node.
    #[serde(default)]
    pub peers: Vec<Peer>,
}

/// Addresses to listen on, as `ip:port`. Port 0 picks a free port. Outside development mode, a non-loopback address
/// other than `admin` requires TLS.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listen {
    /// Address for producers, consumers, workers and Shields. Default: `127.0.0.1:7700`.
    pub client: String,
    /// Address for replication and other traffic between nodes. Default: `127.0.0.1:7701`.
    pub peer: String,
    /// Address of the gRPC control plane, which serves administration requests. Default: `127.0.0.1:7705`.
    pub control: String,
    /// Address for metrics and health checks, over HTTP. On a non-loopback address, metrics require TLS and a token; see
    /// `[admin]`. Default: `127.0.0.1:7720`.
    pub admin: String,
}

impl Default for Listen {
    fn default() -> Self {
        let on = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port).to_string();
        Self { client: on(7700), peer: on(7701), control: on(7705), admin: on(7720) }
    }
}

/// A node's advertised addresses, as `host:port`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// The node's id, as in its own `node` setting. Required.
    pub node: u64,
    /// The `host:port` at which other nodes reach its peer port. Required.
    pub peer: String,
    /// The `host:port` at which clients reach its client port. Required.
    pub client: String,
    /// The `host:port` at which administrators reach its control port. Required.
    pub control: String,
    /// The `host:port` at which Kafka clients reach it. Default: its `kafka.listen`, with the host of `client` if it uses
    /// TLS or listens on all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<String>,
}

/// Which tokens are accepted. At least one entry in `keys` or `issuers` is required.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Auth {
    /// The audience (`aud` claim) that a token must have. Default: `arqonbus`.
    #[serde(default = "audience_default")]
    pub audience: String,
    /// Requires a worker to have `publish:` on the results topic as well as `subscribe:` on the jobs topic. If off,
    /// `subscribe:` is enough to lease jobs and write their results. Default: `true`.
    #[serde(default = "strict_permissions_default")]
    pub strict_permissions: bool,
    /// Gives live jobs only to workers whose token names an approved worker version exactly (`execute:TYPE@VERSION`).
    /// All nodes enforce it as long as any node has it. Default: `false`.
    #[serde(default)]
    pub require_approval: bool,
    /// Public keys that verify token signatures. List several to rotate keys. Default: none.
    #[serde(default)]
    pub keys: Vec<AuthKey>,
    /// Identity providers whose tokens are accepted; at most 100. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub issuers: Vec<Issuer>,
}

fn strict_permissions_default() -> bool {
    true
}

fn audience_default() -> String {
    AUDIENCE_DEFAULT.to_owned()
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            audience: audience_default(),
            strict_permissions: strict_permissions_default(),
            require_approval: false,
            keys: Vec::new(),
            issuers: Vec::new(),
        }
    }
}

impl Auth {
    fn check(&self) -> Result<(), ConfigError> {
        if self.keys.is_empty() && self.issuers.is_empty() {
            return reject("auth.keys", "at least one key, or one entry in auth.issuers, is required");
        }
        if self.audience.is_empty() {
            return reject("auth.audience", "must not be empty");
        }
        if self.issuers.len() > limits::ISSUER_COUNT_MAX {
            return reject("auth.issuers", format!("too many issuers, the limit is {}", limits::ISSUER_COUNT_MAX));
        }
        let mut seen = HashSet::new();
        for (index, issuer) in self.issuers.iter().enumerate() {
            if let Err((key, problem)) = issuer.check() {
                return reject(format!("auth.issuers[{index}].{key}"), problem);
            }
            if !seen.insert(&issuer.issuer) {
                return reject(format!("auth.issuers[{index}].issuer"), format!("{} is used twice", issuer.issuer));
            }
        }
        Ok(())
    }
}

/// A public key that verifies token signatures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthKey {
    /// Key id. A token with a `kid` header is verified only with the key of that id. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kid: Option<String>,
    /// Signature algorithm: `EdDSA`, `ES256`, `ES384`, `RS256` to `RS512`, or `PS256` to `PS512`. Required.
    pub algorithm: TokenAlgorithm,
    /// Path of the public key, in PEM format. Required.
    pub public_key_file: PathBuf,
}

/// Storage settings: I/O backend, disk reserve, scrubbing and metadata log size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Storage {
    /// How the disk is written: `uring` (io_uring; the node does not start without it), `plain` (pwrite and fdatasync)
    /// or `auto` (io_uring if it is available, otherwise `plain`). Default: `auto`.
    pub backend: Backend,
    /// Free disk space below which the node rejects new records, in bytes or as a size such as `"1GiB"`. At least 64
    /// MiB. Default: 512 MiB.
    #[serde(deserialize_with = "quantity::bytes")]
    pub reserve_bytes: u64,
    /// Caps `reserve_bytes` at this percentage of the disk's size, which matters on small disks. From 1 to 100.
    /// Default: 5.
    pub reserve_percent_max: u64,
    /// Rate at which stored data is read in the background to detect corruption, across all logs, in bytes per second
    /// or as a size such as `"4MiB"`. 0 disables scrubbing. Default: 4 MiB.
    #[serde(deserialize_with = "quantity::bytes")]
    pub scrub_bytes_per_second: u64,
    /// Number of entries in the metadata log above which its older half is dropped. The metadata itself is kept. At
    /// least 16. Default: 10000.
    pub metadata_entries_max: u64,
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            backend: Backend::default(),
            reserve_bytes: limits::DISK_RESERVE_SIZE_MAX,
            reserve_percent_max: limits::DISK_RESERVE_PERCENT_MAX,
            scrub_bytes_per_second: limits::SCRUB_RATE_MAX,
            metadata_entries_max: METADATA_ENTRY_COUNT_DEFAULT,
        }
    }
}

impl Storage {
    /// Converts these settings to store options.
    #[must_use]
    pub fn options(&self) -> Options {
        let mut options = Options {
            backend: match self.backend {
                Backend::Auto => arqon_storage::Backend::Auto,
                Backend::Uring => arqon_storage::Backend::Uring,
                Backend::Plain => arqon_storage::Backend::Plain,
            },
            reserve_size_max: self.reserve_bytes,
            reserve_percent_max: self.reserve_percent_max,
            scrub_rate_max: self.scrub_bytes_per_second,
            ..Options::default()
        };
        if let Some(size) = planted::segment_size() {
            (options.segment_size_first, options.segment_size_max) = (size, size);
        }
        options
    }
}

/// The disk I/O backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// io_uring if it is available, otherwise `Plain`.
    #[default]
    Auto,
    /// io_uring, or the node does not start.
    Uring,
    /// pwrite and fdatasync.
    Plain,
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// Least severe level that is logged: `error`, `warn`, `info`, `debug` or `trace`. Default: `info`.
    pub level: String,
    /// Logs one JSON object per line instead of text. Default: `false`.
    pub json: bool,
}

impl Default for Log {
    fn default() -> Self {
        Self { level: "info".to_owned(), json: false }
    }
}

/// The listen addresses of a checked configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddresses {
    /// Address for producers, consumers, workers and Shields. Default: `127.0.0.1:7700`.
    pub client: SocketAddr,
    /// Address for replication and other traffic between nodes. Default: `127.0.0.1:7701`.
    pub peer: SocketAddr,
    /// Address of the gRPC control plane, which serves administration requests. Default: `127.0.0.1:7705`.
    pub control: SocketAddr,
    /// Address for metrics and health checks, over HTTP. On a non-loopback address, metrics require TLS and a token; see
    /// `[admin]`. Default: `127.0.0.1:7720`.
    pub admin: SocketAddr,
}

impl Config {
    /// Reads and validates the file at `path`. Relative paths in it are resolved from its directory.
    ///
    /// # Errors
    /// The file is unreadable, is not TOML, or has an unknown key or an invalid value.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_as(path, None)
    }

    /// Like [`Config::load`], for a file that all nodes share: `node` supplies the id.
    ///
    /// # Errors
    /// As [`Config::load`], or the file sets a different id.
    pub fn load_as(path: &Path, node: Option<u64>) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|error| ConfigError {
            key: path.display().to_string(),
            problem: format!("cannot be read: {error}"),
        })?;
        let mut config = Self { file: Some(path.to_owned()), ..Self::parse_as(&text, node)? };
        let folder = path.parent().unwrap_or(Path::new(""));
        config.data = folder.join(&config.data);
        config.cluster_secret_file = config.cluster_secret_file.map(|file| folder.join(file));
        config.cluster_secret_alternate_file = config.cluster_secret_alternate_file.map(|file| folder.join(file));
        config.tls = config.tls.map(|tls| tls.relative_to(folder));
        config.admin.token_file = config.admin.token_file.map(|file| folder.join(file));
        config.tracing = config.tracing.map(|tracing| tracing.relative_to(folder));
        config.kafka = config.kafka.map(|kafka| kafka.relative_to(folder));
        config.archive = config.archive.map(|archive| archive.relative_to(folder));
        for key in &mut config.auth.keys {
            key.public_key_file = folder.join(&key.public_key_file);
        }
        for issuer in &mut config.auth.issuers {
            issuer.ca_file = issuer.ca_file.take().map(|file| folder.join(file));
        }
        Ok(config)
    }

    /// Reads and checks TOML text. Paths are left as they are and no file is opened.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::parse_as(text, None)
    }

    fn parse_as(text: &str, node: Option<u64>) -> Result<Self, ConfigError> {
        let mut config: Self = toml::from_str(text).map_err(|error| toml_error(text, &error))?;
        if let Some(node) = node {
            if ![0, node].contains(&config.node) {
                let problem = format!("is {}, but --node or ARQON_NODE says {node}; remove one of them", config.node);
                return reject("node", problem);
            }
            (config.node, config.is_node_supplied) = (node, true);
        }
        config.check()?;
        Ok(config)
    }

    /// The configuration as TOML, without its secrets: for the log.
    #[must_use]
    pub fn redacted(&self) -> String {
        let mut shown = self.clone();
        let archive_secret = shown.archive.iter_mut().flat_map(|archive| &mut archive.secret_access_key);
        archive_secret.chain(&mut shown.cluster_secret).for_each(|secret| *secret = Secret("(secret)".to_owned()));
        toml::to_string(&shown).unwrap_or_else(|_| format!("{shown:?}"))
    }

    /// Checks everything that can be checked without opening a file.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.node == 0 {
            return reject("node", "is missing or 0, and node ids start at 1; set it, or pass --node or ARQON_NODE");
        }
        if let Err(error) = check_tenant("cluster", &self.cluster) {
            return reject("cluster", format!("{:?} is not valid: {}", error.name, error.rule));
        }
        if self.data.as_os_str().is_empty() {
            return reject("data", "must not be empty");
        }
        if self.threads.is_some_and(|threads| !(1..=THREAD_COUNT_MAX).contains(&threads)) {
            return reject("threads", format!("must be between 1 and {THREAD_COUNT_MAX}"));
        }
        self.zone.as_deref().map_or(Ok(()), Self::check_zone)?;
        self.check_storage()?;
        self.listen_addresses()?;
        self.check_peers()?;
        self.check_secret_keys()?;
        self.auth.check()?;
        self.tracing.as_ref().map_or(Ok(()), Tracing::check)?;
        self.kafka.as_ref().map_or(Ok(()), |kafka| kafka.check(self))?;
        self.archive.as_ref().map_or(Ok(()), Archive::check)?;
        if self.admin.tls == Some(true) && self.tls.is_none() {
            return reject(
                "admin.tls",
                "is true, but there is no certificate; add a [tls] section, or remove this key",
            );
        }
        if !["error", "warn", "info", "debug", "trace"].contains(&self.log.level.as_str()) {
            return reject(
                "log.level",
                format!("{:?} is not a log level; use error, warn, info, debug or trace", self.log.level),
            );
        }
        Ok(())
    }

    /// Checks the name of a zone.
    ///
    /// # Errors
    /// It is empty or too long, or has a character that is not allowed.
    pub fn check_zone(zone: &str) -> Result<(), ConfigError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if (1..=ZONE_SIZE_MAX).contains(&zone.len()) && zone.bytes().all(is_allowed) {
            return Ok(());
        }
        reject("zone", format!("{zone:?} is not valid; use 1 to {ZONE_SIZE_MAX} letters, digits, '.', '_' and '-'"))
    }

    /// The addresses to listen on.
    ///
    /// # Errors
    /// An address is not `ip:port`, is used twice, or is exposed to the network without TLS outside dev mode.
    pub fn listen_addresses(&self) -> Result<ListenAddresses, ConfigError> {
        let mut seen = HashSet::new();
        let mut read = |key: &str, text: &str| {
            // Without TLS, the admin port serves only health checks to the network.
            let is_secure = self.tls.is_some() || key == "admin";
            let key = format!("listen.{key}");
            let Ok(address) = text.parse::<SocketAddr>() else {
                return reject(key, format!("{text:?} is not an ip:port"));
            };
            if !self.dev && !is_secure && !address.ip().is_loopback() {
                return reject(key, format!("{address} is open to the network without TLS; add a [tls] section"));
            }
            if address.port() != 0 && !seen.insert(address) {
                return reject(key, format!("{address} is used twice"));
            }
            Ok(address)
        };
        Ok(ListenAddresses {
            client: read("client", &self.listen.client)?,
            peer: read("peer", &self.listen.peer)?,
            control: read("control", &self.listen.control)?,
            admin: read("admin", &self.listen.admin)?,
        })
    }

    fn check_storage(&self) -> Result<(), ConfigError> {
        let Storage { reserve_bytes, reserve_percent_max, metadata_entries_max, .. } = self.storage;
        if reserve_bytes < limits::RESERVE_SIZE_MIN {
            let minimum = limits::RESERVE_SIZE_MIN;
            let problem = format!(
                "{reserve_bytes} is less than the minimum of {minimum} bytes, which in-flight requests may need"
            );
            return reject("storage.reserve_bytes", problem);
        }
        if !(1..=100).contains(&reserve_percent_max) {
            let problem = format!("{reserve_percent_max} is not a percentage between 1 and 100");
            return reject("storage.reserve_percent_max", problem);
        }
        if metadata_entries_max < METADATA_ENTRY_COUNT_MIN {
            let problem = format!("{metadata_entries_max} is less than the minimum of {METADATA_ENTRY_COUNT_MIN}");
            return reject("storage.metadata_entries_max", problem);
        }
        Ok(())
    }

    fn check_peers(&self) -> Result<(), ConfigError> {
        if self.peers.len() > PEER_COUNT_MAX {
            return reject("peers", format!("{} peers are listed, the limit is {PEER_COUNT_MAX}", self.peers.len()));
        }
        let mut nodes = HashSet::new();
        let mut addresses = HashSet::new();
        for (index, peer) in self.peers.iter().enumerate() {
            if peer.node == 0 || !nodes.insert(peer.node) {
                return reject(format!("peers[{index}].node"), format!("node id {} is 0 or used twice", peer.node));
            }
            let required = [("peer", &peer.peer), ("client", &peer.client), ("control", &peer.control)];
            for (name, address) in required.into_iter().chain(peer.kafka.iter().map(|address| ("kafka", address))) {
                let key = format!("peers[{index}].{name}");
                let port = address
                    .rsplit_once(':')
                    .filter(|(host, _)| !host.is_empty())
                    .and_then(|(_, p)| p.parse::<u16>().ok());
                if port.is_none_or(|port| port == 0) {
                    return reject(key, format!("{address:?} is not a host:port"));
                }
                if !addresses.insert(address) {
                    return reject(key, format!("{address} is used twice"));
                }
            }
        }
        if !self.peers.is_empty() && !nodes.contains(&self.node) {
            return reject("peers", format!("this node, {}, is not listed; add it to [[peers]]", self.node));
        }
        if self.bootstrap && nodes.iter().any(|node| *node != self.node) {
            let problem = "cannot be set when peers lists other nodes; remove it, because a multi-node cluster bootstraps \
             itself once all nodes are up";
            return reject("bootstrap", problem);
        }
        Ok(())
    }

    fn check_secret_keys(&self) -> Result<(), ConfigError> {
        match (&self.cluster_secret, &self.cluster_secret_file) {
            (Some(_), Some(_)) => {
                reject("cluster_secret", "set either cluster_secret or cluster_secret_file, not both")
            }
            (Some(secret), None) => self.check_secret("cluster_secret", &secret.0),
            (None, None) if !self.dev => reject("cluster_secret", "missing; set cluster_secret or cluster_secret_file"),
            _ => Ok(()),
        }
    }

    fn check_secret(&self, key: &str, secret: &str) -> Result<(), ConfigError> {
        if self.dev && !secret.is_empty() {
            return Ok(());
        }
        if secret.len() < CLUSTER_SECRET_SIZE_MIN {
            return reject(
                key,
                format!("the secret has {} bytes, at least {CLUSTER_SECRET_SIZE_MIN} are required", secret.len()),
            );
        }
        let repeated = secret.bytes().collect::<HashSet<u8>>().len() < 8;
        if secret == DEV_SECRET || repeated {
            return reject(key, "the secret is easy to guess; use a random one");
        }
        Ok(())
    }

    /// The cluster secret, read from `cluster_secret_file` if that is set.
    ///
    /// # Errors
    /// The file is unreadable, or the secret is too short or publicly known.
    pub fn secret(&self) -> Result<Vec<u8>, ConfigError> {
        match (&self.cluster_secret, &self.cluster_secret_file) {
            (Some(secret), _) => Ok(secret.0.clone().into_bytes()),
            (None, None) => Ok(DEV_SECRET.into()),
            (None, Some(file)) => self.read_secret("cluster_secret_file", file),
        }
    }

    fn read_secret(&self, key: &str, file: &Path) -> Result<Vec<u8>, ConfigError> {
        let text =
            std::fs::read_to_string(file).or_else(|error| reject(key, format!("{}: {error}", file.display())))?;
        self.check_secret(key, text.trim())?;
        warn_if_public(file);
        Ok(text.trim().into())
    }

    /// The verifier of client tokens, with the keys read from their files.
    ///
    /// # Errors
    /// A file that cannot be read or is not a public key of its algorithm.
    pub fn verifier(&self) -> Result<Verifier, ConfigError> {
        let mut keys = Vec::with_capacity(self.auth.keys.len());
        for (index, key) in self.auth.keys.iter().enumerate() {
            let problem = |problem: String| ConfigError {
                key: format!("auth.keys[{index}].public_key_file"),
                problem: format!("{}: {problem}", key.public_key_file.display()),
            };
            let public_key_pem = std::fs::read(&key.public_key_file).map_err(|error| problem(error.to_string()))?;
            let key = TokenKey { kid: key.kid.clone(), algorithm: key.algorithm, public_key_pem };
            // Validate each key separately first, so that the error names its file.
            Verifier::from_keys(std::slice::from_ref(&key), &self.auth.audience)
                .map_err(|error| problem(error.to_string().replace("token key 0 ", "it ")))?;
            keys.push(key);
        }
        Verifier::new(&keys, &self.auth.audience, self.auth.issuers.clone())
            .map_err(|error| ConfigError { key: "auth.keys".into(), problem: error.to_string() })
    }

    /// All configured nodes. If `peers` is empty, only this node, with the addresses `own`.
    #[must_use]
    pub fn nodes(&self, own: &ListenAddresses) -> Vec<wire::NodeInfo> {
        if self.peers.is_empty() {
            return vec![wire::NodeInfo {
                node: self.node,
                client_address: own.client.to_string(),
                peer_address: own.peer.to_string(),
                control_address: own.control.to_string(),
                ..Default::default()
            }];
        }
        let mut nodes: Vec<_> = self.peers.iter().map(Peer::to_info).collect();
        nodes.sort_by_key(|info| info.node);
        nodes
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        NodeId(self.node)
    }
}

impl Peer {
    fn to_info(&self) -> wire::NodeInfo {
        wire::NodeInfo {
            node: self.node,
            client_address: self.client.clone(),
            peer_address: self.peer.clone(),
            control_address: self.control.clone(),
            ..Default::default()
        }
    }
}

// A one-line error that names the offending key but never its value, which may be a secret.
fn toml_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let problem = error.message().replace('\n', " ");
    let Some(span) = error.span() else {
        return ConfigError { key: "configuration".into(), problem };
    };
    let before = text.get(..span.start).unwrap_or_default();
    let line_number = before.matches('\n').count() + 1;
    let line = text.lines().nth(line_number - 1).unwrap_or_default();
    let name = line.split('=').next().unwrap_or_default().trim();
    let key = if name.is_empty() { format!("line {line_number}") } else { format!("line {line_number}, {name}") };
    ConfigError { key, problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
node = 1
cluster = "demo"
data = "d"
cluster_secret = "0123456789abcdef0123456789abcdef"
[auth]
[[auth.keys]]
algorithm = "EdDSA"
public_key_file = "k.pem"
"#;

    #[test]
    fn a_minimal_configuration_has_the_documented_defaults() {
        let config = Config::parse(GOOD).unwrap();
        let addresses = config.listen_addresses().unwrap();
        assert_eq!(addresses.client.to_string(), "127.0.0.1:7700");
        assert_eq!(addresses.admin.to_string(), "127.0.0.1:7720");
        assert_eq!(config.auth.audience, "arqonbus");
        assert_eq!(config.nodes(&addresses).len(), 1);
        assert_eq!(Config::parse(&toml::to_string(&config).unwrap()).unwrap(), config);
        assert!(!config.redacted().contains("0123456789"), "{}", config.redacted());
        assert!(!format!("{config:?}").contains("0123456789"));
    }

    #[test]
    fn every_error_is_one_line_that_names_the_key() {
        let peers = |rest: &str| format!("{GOOD}\n[[peers]]\nnode = 2\npeer = \"a:1\"\nclient = \"a:2\"\n{rest}");
        let cases = [
            (GOOD.replace("node = 1", "node = 0"), "node: "),
            (GOOD.replace("node = 1", "node = \"x\""), "line 2, node: "),
            (GOOD.replace("node = 1", "node = 1\nthreads = 0"), "threads: "),
            (GOOD.replace("node = 1", "node = 1\nnoode = 2"), "noode"),
            (GOOD.replace("\"demo\"", "\"a b\""), "cluster: "),
            (GOOD.replace("data = \"d\"", "data = \"\""), "data: "),
            (GOOD.replace("data = \"d\"", ""), "data"),
            (GOOD.replace("0123456789abcdef0123456789abcdef", "short"), "cluster_secret: the secret has 5 bytes"),
            (GOOD.replace("0123456789abcdef0123456789abcdef", &"a".repeat(40)), "cluster_secret: "),
            (GOOD.replace("0123456789abcdef0123456789abcdef", DEV_SECRET), "cluster_secret: "),
            (GOOD.replace("EdDSA", "HS256"), "algorithm"),
            (format!("{GOOD}[listen]\nclient = \"0.0.0.0:7700\"\n"), "listen.client: 0.0.0.0:7700"),
            (format!("{GOOD}[listen]\nclient = \"localhost\"\n"), "listen.client: "),
            (format!("{GOOD}[listen]\nclient = \"127.0.0.1:7705\"\n"), "listen.control: 127.0.0.1:7705 is used twice"),
            (format!("{GOOD}[log]\nlevel = \"loud\"\n"), "log.level: "),
            (format!("{GOOD}[storage]\nbackend = \"fast\"\n"), "backend"),
            (format!("{GOOD}[storage]\nreserve_bytes = 1000\n"), "storage.reserve_bytes: 1000 is less"),
            (format!("{GOOD}[storage]\nreserve_bytes = -1\n"), "reserve_bytes"),
            (format!("{GOOD}[storage]\nreserve_percent_max = 0\n"), "storage.reserve_percent_max: 0"),
            (format!("{GOOD}[storage]\nreserve_percent_max = 101\n"), "storage.reserve_percent_max: 101"),
            (format!("{GOOD}[storage]\nscrub_bytes_per_second = \"fast\"\n"), "scrub_bytes_per_second"),
            (format!("{GOOD}[storage]\nmetadata_entries_max = 15\n"), "storage.metadata_entries_max: 15 is less"),
            (peers("control = \"a:3\""), "peers: this node, 1"),
            (
                peers("control = \"a:3\"\n[[peers]]\nnode = 1\npeer = \"a:4\"\nclient = \"a:5\"\ncontrol = \"a:6\"")
                    .replace("node = 1\ncluster", "node = 1\nbootstrap = true\ncluster"),
                "bootstrap: cannot be set when peers lists other nodes",
            ),
            (peers("control = \"a\""), "peers[0].control: "),
            (peers("control = \"a:2\""), "peers[0].control: a:2 is used twice"),
            (format!("{GOOD}]"), "line 10"),
            (GOOD.replace("node = 1", ""), "node: is missing"),
            (format!("{GOOD}[admin]\ntls = true\n"), "admin.tls: is true, but there is no certificate"),
            (format!("{GOOD}[tracing]\nsample_ratio = 1\n"), "endpoint"),
            (format!("{GOOD}[tracing]\nendpoint = \"c:4318\"\n"), "tracing.endpoint: \"c:4318\" is not"),
            (format!("{GOOD}[tracing]\nendpoint = \"http://a:0123456789@c\"\n"), "tracing.endpoint: must not"),
            (format!("{GOOD}[tracing]\nendpoint = \"http://c\"\nsample_ratio = nan\n"), "tracing.sample_ratio: NaN"),
            (format!("{GOOD}[tracing]\nendpoint = \"http://c\"\nca_file = \"a\"\n"), "tracing.ca_file: "),
        ];
        for (text, expected) in cases {
            let error = Config::parse(&text).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error} should name {expected}");
            assert!(!error.contains('\n'), "{error}");
            assert!(!error.contains("0123456789"), "{error}");
        }
    }

    #[test]
    fn only_dev_mode_allows_insecure_settings() {
        let open = format!("{}[listen]\nclient = \"0.0.0.0:0\"\n", GOOD.replace("node = 1", "node = 1\ndev = true"));
        let open = open.replace("cluster_secret = \"0123456789abcdef0123456789abcdef\"", "");
        assert_eq!(Config::parse(&open).unwrap().secret().unwrap(), DEV_SECRET.as_bytes());
        assert!(Config::parse(&open.replace("dev = true", "")).is_err());
    }

    #[test]
    fn public_addresses_require_tls_except_for_the_admin_port() {
        let tls = "[tls]\ncertificate_file = \"c\"\nkey_file = \"k\"\nca_file = \"ca\"\n";
        let open = "[listen]\nclient = \"0.0.0.0:1\"\npeer = \"0.0.0.0:2\"\ncontrol = \"0.0.0.0:3\"\n";
        Config::parse(&format!("{GOOD}{open}{tls}")).unwrap();
        let error = Config::parse(&format!("{GOOD}{open}")).unwrap_err().to_string();
        assert_eq!(error, "listen.client: 0.0.0.0:1 is open to the network without TLS; add a [tls] section");
        Config::parse(&format!("{GOOD}[listen]\nadmin = \"0.0.0.0:4\"\n")).unwrap();
    }

    #[test]
    fn tls_errors_name_the_key_and_file() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        let tls = "[tls]\ncertificate_file = \"c.pem\"\nkey_file = \"k.pem\"\nca_file = \"ca.pem\"\n";
        write("node.toml", &format!("{GOOD}{tls}"));
        let tls = Config::load(&folder.path().join("node.toml")).unwrap().tls.unwrap();
        let load_error =
            || tls.read().and_then(|files| tls.ports(&files)).err().map(|error| error.to_string()).unwrap_or_default();
        let names = |key: &str, file: &str| {
            let path = folder.path().join(file);
            assert!(load_error().starts_with(&format!("{key}: {}: ", path.display())), "{}", load_error());
        };
        let own = rcgen::KeyPair::generate().unwrap();
        let other = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap().self_signed(&own).unwrap();
        names("tls.certificate_file", "c.pem");
        write("c.pem", &certificate.pem());
        names("tls.key_file", "k.pem");
        write("k.pem", "no key");
        names("tls.ca_file", "ca.pem");
        write("ca.pem", "no certificate");
        names("tls.key_file", "k.pem");
        write("k.pem", &other.serialize_pem());
        names("tls.certificate_file", "c.pem");
        write("k.pem", &own.serialize_pem());
        names("tls.ca_file", "ca.pem");
        write("ca.pem", &certificate.pem());
        assert_eq!(load_error(), "");
    }

    #[test]
    fn secret_and_key_file_errors_name_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        std::fs::write(
            &path,
            GOOD.replace("cluster_secret = \"0123456789abcdef0123456789abcdef\"", "cluster_secret_file = \"s\""),
        )
        .unwrap();
        let config = Config::load(&path).unwrap();
        assert_eq!(config.data, folder.path().join("d"));
        assert!(config.secret().unwrap_err().to_string().starts_with("cluster_secret_file: "));
        std::fs::write(folder.path().join("s"), "short\n").unwrap();
        assert!(config.secret().unwrap_err().to_string().contains("the secret has 5 bytes"));
        std::fs::write(folder.path().join("s"), "0123456789abcdef0123456789abcdef\n").unwrap();
        assert_eq!(config.secret().unwrap().len(), 32);
        assert!(config.verifier().unwrap_err().to_string().starts_with("auth.keys[0].public_key_file: "));
        std::fs::write(folder.path().join("k.pem"), "hello").unwrap();
        assert!(config.verifier().unwrap_err().to_string().contains("is not a public key for EdDSA"));
        let pair = arqon_proto::TokenKeyPair::generate().unwrap();
        std::fs::write(folder.path().join("k.pem"), pair.public_key_pem).unwrap();
        config.verifier().unwrap();
        assert!(Config::load(&folder.path().join("none.toml")).unwrap_err().to_string().contains("none.toml"));
    }
}
