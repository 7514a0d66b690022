//! Configuration common to all shims: one TOML file, validated before startup.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_proto::{check_schema, limits, provenance::REPLAY_UNSAFE_CAPABILITY, quantity, results_topic_of, wire};
use arqon_sdk::{Credentials, Replays};
use reqwest::Url;
use serde::Deserialize;

use super::{headers::Headers, statuses::FinalStatus};
use crate::config::{Keys, invalid};
use crate::{
    Access, AdminKeys, ConfigError, ExtraKeys, Metrics, RigKeys, RunOptions, Secret, admin_address, check_registration,
};

const TIMEOUT_MS_MAX: u64 = 3_600_000;
const RETRIES_MAX: u32 = 10;

/// Configuration common to all shims. `docs/guides/operators.md` explains every key. Durations are milliseconds or
/// strings such as `"10s"`. Sizes are bytes or strings such as `"1MiB"`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShimConfig {
    /// `host:port` of brokers, or `ws://host:port` of Shields; `wss://` with `ca_file`.
    pub servers: Vec<String>,
    /// CA certificate file (PEM). Enables TLS to the brokers.
    pub ca_file: Option<PathBuf>,
    /// The access token.
    pub token: Option<Secret>,
    /// File containing the access token. Surrounding whitespace is trimmed.
    pub token_file: Option<PathBuf>,
    /// Name of this shim in results and listings. Replicas may share it.
    pub operator_id: String,
    /// The worker type: any name for what it does, such as `embedder`.
    pub operator_type: String,
    /// Version of the worker, stamped on every result.
    pub version: String,
    /// `cpu`, `gpu`, `fpga`, `audio` or `optical`.
    #[serde(default = "cpu")]
    pub hardware_profile: String,
    /// `prototype`, `staging` or `production`.
    #[serde(default = "staging")]
    pub stage: String,
    /// Free-form capability tags.
    #[serde(default)]
    pub capabilities: Vec<String>,
    /// The queue of jobs.
    pub jobs_topic: String,
    /// The topic for results. Default: the results topic of `jobs_topic`.
    pub results_topic: Option<String>,
    /// The worker group. Default: the worker type.
    pub group: Option<String>,
    /// Expected job schema. A job with a different schema fails. Default: `arqonbus.TYPE.job.v1`.
    pub job_schema: Option<String>,
    /// Schema of results. Default: `arqonbus.TYPE.result.v1`.
    pub result_schema: Option<String>,
    /// The result field that holds the service's response. Default: `seed` for genesis, otherwise `result`.
    pub result_field: Option<String>,
    /// The service's address: the URL to post jobs to for HTTP, `http://host:port` for gRPC.
    pub url: String,
    /// File with the CA that signed the service's certificate (PEM). Default: the system trust store.
    pub worker_ca_file: Option<PathBuf>,
    /// A file with the certificate chain that the shim presents to the service (PEM); read again when it changes.
    pub worker_cert_file: Option<PathBuf>,
    /// A file with the private key of `worker_cert_file` (PEM).
    pub worker_key_file: Option<PathBuf>,
    /// Headers for every request.
    #[serde(default)]
    pub headers: BTreeMap<String, Secret>,
    /// Headers whose values are read from files on every request. Surrounding whitespace is trimmed.
    #[serde(default)]
    pub header_files: BTreeMap<String, PathBuf>,
    /// Names of event headers that are passed on as headers of the request.
    #[serde(default)]
    pub pass_headers: Vec<String>,
    /// Statuses that fail a job at once, although by default they mean that the service is unavailable.
    #[serde(default)]
    pub final_statuses: Vec<FinalStatus>,
    /// Timeout for the service's response, including the whole body.
    #[serde(default = "timeout_ms", deserialize_with = "quantity::millis")]
    pub timeout_ms: u64,
    /// Maximum response size. Unless the queue has large payloads, it is capped at 1 MiB.
    #[serde(default = "max_response_bytes", deserialize_with = "quantity::bytes")]
    pub max_response_bytes: usize,
    /// Connection retries before a job returns to its queue.
    #[serde(default = "retries")]
    pub retries: u32,
    /// Redelivery delay after a job's first attempt when the service is unreachable. It doubles with each further
    /// attempt, up to 32 times this value.
    #[serde(default = "down_delay_ms", deserialize_with = "quantity::millis")]
    pub down_delay_ms: u32,
    /// Number of concurrent jobs.
    #[serde(default = "parallelism")]
    pub parallelism: u32,
    /// Lease duration.
    #[serde(default = "lease_ms", deserialize_with = "quantity::millis")]
    pub lease_ms: u32,
    /// Time for running jobs to finish on shutdown.
    #[serde(default = "drain_ms", deserialize_with = "quantity::millis")]
    pub drain_ms: u64,
    /// Whether jobs of replays are taken: `no`, `also`, or `only` until this version is promoted. Default: `also` with
    /// `replay_safe`, otherwise `no`.
    pub replays: Option<ReplayMode>,
    /// Declares that the service has no side effects, so jobs of any replay may be sent to it.
    #[serde(default)]
    pub replay_safe: bool,
    /// `ip:port` for `/metrics`, `/healthz` and `/readyz`; none when absent. On a non-loopback address, metrics require TLS
    /// and a token.
    pub admin_listen: Option<String>,
    /// File with the bearer token that `/metrics` requires, or several, one per line. Read again when it changes.
    pub admin_token_file: Option<PathBuf>,
    /// File with the certificate chain of the admin port (PEM); read again when it changes.
    pub admin_certificate_file: Option<PathBuf>,
    /// File with the private key of `admin_certificate_file` (PEM).
    pub admin_key_file: Option<PathBuf>,
    /// Serves HTTPS on `admin_listen`. Default: `true` if `admin_certificate_file` is set.
    pub admin_tls: Option<bool>,
    /// Serves metrics on a non-loopback `admin_listen` without TLS or a token.
    #[serde(default)]
    pub dev: bool,
}

/// See [`ShimConfig::replays`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplayMode {
    /// Live jobs only.
    #[default]
    No,
    /// Also replay jobs, when no live jobs are waiting.
    Also,
    /// Replay jobs only, until this version is promoted.
    Only,
}

impl AsRef<Self> for ShimConfig {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl From<ReplayMode> for Replays {
    fn from(mode: ReplayMode) -> Self {
        match mode {
            ReplayMode::No => Self::No,
            ReplayMode::Also => Self::Also,
            ReplayMode::Only => Self::Only,
        }
    }
}

fn cpu() -> String {
    "cpu".to_owned()
}
fn staging() -> String {
    "staging".to_owned()
}
fn timeout_ms() -> u64 {
    10_000
}
fn max_response_bytes() -> usize {
    1 << 30
}
fn retries() -> u32 {
    3
}
fn down_delay_ms() -> u32 {
    2_000
}
fn parallelism() -> u32 {
    4
}
fn lease_ms() -> u32 {
    limits::LEASE_MS_DEFAULT
}
fn drain_ms() -> u64 {
    15_000
}

impl ShimConfig {
    /// Reads and validates the file at `path`. Relative paths in it are resolved against its directory.
    ///
    /// # Errors
    /// The file cannot be read, is not TOML, or has an unknown key or an invalid value.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_keys(Keys::parse(&read(path)?)?, path)
    }

    /// Like [`Self::load`], for a file that may also have the keys of [`RigKeys`].
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_with_rig(path: &Path) -> Result<(Self, RigKeys), ConfigError> {
        let text = read(path)?;
        let mut keys = Keys::parse(&text)?;
        let rig = keys.take(&RigKeys::NAMES)?;
        Ok((Self::load_keys(keys, path)?, rig))
    }

    /// Like [`Self::load`], for a file that may also have the keys of [`ExtraKeys`].
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_with_extra(path: &Path) -> Result<(Self, ExtraKeys), ConfigError> {
        let text = read(path)?;
        let mut keys = Keys::parse(&text)?;
        let extra = ExtraKeys::take(&mut keys)?;
        Ok((Self::load_keys(keys, path)?, extra))
    }

    fn load_keys(keys: Keys<'_>, path: &Path) -> Result<Self, ConfigError> {
        let mut config = Self::from_keys(keys)?;
        config.resolve_paths(path.parent().unwrap_or(Path::new("")));
        Ok(config)
    }

    /// Resolves relative file paths against `directory`.
    pub(crate) fn resolve_paths(&mut self, directory: &Path) {
        let Self { token_file, ca_file, worker_ca_file, worker_cert_file, worker_key_file, header_files, .. } = self;
        let files = [token_file, ca_file, worker_ca_file, worker_cert_file, worker_key_file].into_iter().flatten();
        let admin_files = [&mut self.admin_token_file, &mut self.admin_certificate_file, &mut self.admin_key_file];
        let files = files.chain(header_files.values_mut()).chain(admin_files.into_iter().flatten());
        files.for_each(|file| *file = directory.join(&file));
    }

    /// Reads and checks TOML text. No file is opened.
    ///
    /// # Errors
    /// As [`ShimConfig::load`].
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::from_keys(Keys::parse(text)?)
    }

    fn from_keys(keys: Keys<'_>) -> Result<Self, ConfigError> {
        let config: Self = keys.rest()?;
        config.check()?;
        Ok(config)
    }

    /// Checks everything that can be checked without opening a file.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.servers.iter().all(|server| server.trim().is_empty()) {
            return invalid("servers", "is empty; list at least one host:port");
        }
        if self.token.is_some() && self.token_file.is_some() {
            return invalid("token", "set either token or token_file, not both");
        }
        for (key, schema) in [("job_schema", &self.job_schema), ("result_schema", &self.result_schema)] {
            check_schema(schema.as_deref().unwrap_or_default())
                .map_err(|error| ConfigError::new(key, format!("{:?}: {}", error.name, error.rule)))?;
        }
        check_registration(&self.registration())?;
        self.options(Metrics::new()).check()?;
        if matches!(self.result_field(), "" | "job_id" | "error") {
            return invalid(
                "result_field",
                format!("{:?} is empty or reserved; choose another field name", self.result_field()),
            );
        }
        self.url()?;
        Headers::new(self)?;
        match (&self.worker_cert_file, &self.worker_key_file) {
            (Some(_), None) => return invalid("worker_cert_file", "needs worker_key_file"),
            (None, Some(_)) => return invalid("worker_key_file", "needs worker_cert_file"),
            (Some(_), Some(_)) if self.url()?.scheme() != "https" => {
                return invalid("worker_cert_file", "needs an https url");
            }
            _ => {}
        }
        self.final_statuses.iter().try_for_each(FinalStatus::check)?;
        in_range("timeout_ms", self.timeout_ms, 1, TIMEOUT_MS_MAX)?;
        in_range("max_response_bytes", self.max_response_bytes as u64, 1, max_response_bytes() as u64)?;
        in_range("retries", u64::from(self.retries), 0, u64::from(RETRIES_MAX))?;
        in_range("down_delay_ms", u64::from(self.down_delay_ms), 0, u64::from(limits::NACK_DELAY_MS_MAX))?;
        self.admin_keys().check()
    }

    pub(crate) fn admin_keys(&self) -> AdminKeys<'_> {
        AdminKeys {
            listen: self.admin_listen.as_deref(),
            token_file: self.admin_token_file.as_deref(),
            certificate_file: self.admin_certificate_file.as_deref(),
            key_file: self.admin_key_file.as_deref(),
            tls: self.admin_tls,
            dev: self.dev,
        }
    }

    fn access(&self) -> Access<'_> {
        Access { token: self.token.as_ref(), token_file: self.token_file.as_deref(), ca_file: self.ca_file.as_deref() }
    }

    /// The access token, from `token`, `token_file` or the environment.
    ///
    /// # Errors
    /// No token is configured, the file cannot be read, or the token is malformed.
    pub fn token(&self) -> Result<String, ConfigError> {
        self.access().token()
    }

    /// The CA to trust, PEM.
    ///
    /// # Errors
    /// A file that cannot be read or holds no certificate.
    pub fn ca(&self) -> Result<Option<Vec<u8>>, ConfigError> {
        self.access().ca()
    }

    /// The token and the CA; their files are read again when they change.
    ///
    /// # Errors
    /// As [`ShimConfig::token`] and [`ShimConfig::ca`].
    pub fn credentials(&self) -> Result<Credentials, ConfigError> {
        self.access().credentials()
    }

    pub(crate) fn replays(&self) -> Replays {
        self.replays.map_or(if self.replay_safe { Replays::Also } else { Replays::No }, Replays::from)
    }

    /// The registration that this operator sends.
    #[must_use]
    pub fn registration(&self) -> wire::OperatorRegistration {
        let refuses_replays = self.replays() != Replays::No && !self.replay_safe;
        let mut capabilities = self.capabilities.clone();
        capabilities.extend(refuses_replays.then(|| REPLAY_UNSAFE_CAPABILITY.to_owned()));
        wire::OperatorRegistration {
            operator_id: self.operator_id.clone(),
            operator_type: self.operator_type.clone(),
            version: self.version.clone(),
            supported_schemas: vec![self.job_schema(), self.result_schema()],
            resource_limits: None,
            hardware_profile: self.hardware_profile.clone(),
            stage: self.stage.clone(),
            capabilities,
            ..Default::default()
        }
    }

    /// The run loop options.
    #[must_use]
    pub fn options(&self, metrics: Metrics) -> RunOptions {
        RunOptions {
            jobs_topic: self.jobs_topic.clone(),
            results_topic: self.results_topic.clone().unwrap_or_else(|| results_topic_of(&self.jobs_topic)),
            group: self.group.clone().unwrap_or_else(|| self.operator_type.clone()),
            result_schema: self.result_schema(),
            parallelism: self.parallelism,
            lease: Duration::from_millis(u64::from(self.lease_ms)),
            drain: Duration::from_millis(self.drain_ms),
            metrics,
        }
    }

    /// Expected job schema. Empty accepts any.
    #[must_use]
    pub fn job_schema(&self) -> String {
        self.job_schema.clone().unwrap_or_else(|| format!("arqonbus.{}.job.v1", self.operator_type))
    }

    /// Schema of results.
    #[must_use]
    pub fn result_schema(&self) -> String {
        self.result_schema.clone().unwrap_or_else(|| format!("arqonbus.{}.result.v1", self.operator_type))
    }

    /// The result field that holds the service's response.
    #[must_use]
    pub fn result_field(&self) -> &str {
        let default = if self.operator_type == "genesis" { "seed" } else { "result" };
        self.result_field.as_deref().unwrap_or(default)
    }

    /// Where jobs are posted.
    ///
    /// # Errors
    /// Not an `http` or `https` URL with a host, or one with a user in it.
    pub fn url(&self) -> Result<Url, ConfigError> {
        let url = Url::parse(&self.url).map_err(|error| ConfigError::new("url", format!("{:?}: {error}", self.url)))?;
        if !matches!(url.scheme(), "http" | "https") || url.host_str().is_none() {
            return invalid("url", format!("{:?} is not an http or https address", self.url));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return invalid("url", "must not contain credentials; use headers.authorization");
        }
        Ok(url)
    }

    /// Where metrics and health are served.
    ///
    /// # Errors
    /// Not an `ip:port`.
    pub fn admin_address(&self) -> Result<Option<SocketAddr>, ConfigError> {
        admin_address(self.admin_listen.as_deref(), true)
    }
}

fn in_range(key: &str, value: u64, min: u64, max: u64) -> Result<(), ConfigError> {
    if (min..=max).contains(&value) { Ok(()) } else { invalid(key, format!("is {value}, must be {min} to {max}")) }
}

/// Reads the configuration file at `path`.
pub(crate) fn read(path: &Path) -> Result<String, ConfigError> {
    let config_error = |error| ConfigError::new(path.display().to_string(), format!("cannot be read: {error}"));
    fs::read_to_string(path).map_err(config_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
servers = ["127.0.0.1:7700"]
token = "top-secret"
operator_id = "genesis-distiller"
operator_type = "genesis"
version = "1.2.0"
jobs_topic = "genesis.jobs"
url = "http://127.0.0.1:3000/distill"
"#;

    #[test]
    fn a_minimal_configuration_has_the_documented_defaults() {
        let config = ShimConfig::parse(MINIMAL).unwrap();
        let options = config.options(Metrics::new());
        assert_eq!((options.results_topic.as_str(), options.group.as_str()), ("genesis.results", "genesis"));
        assert_eq!((config.job_schema().as_str(), config.result_field()), ("arqonbus.genesis.job.v1", "seed"));
        assert_eq!((config.timeout_ms, config.parallelism, config.lease_ms), (10_000, 4, 30_000));
        assert_eq!(options.result_schema, "arqonbus.genesis.result.v1");
        assert_eq!(config.token().unwrap(), "top-secret");
        assert_eq!(config.registration().hardware_profile, "cpu");
        let nvm = ShimConfig::parse(&MINIMAL.replace("\"genesis\"", "\"nvm\"")).unwrap();
        assert_eq!(nvm.result_field(), "result");
        let free = ShimConfig::parse(&MINIMAL.replace("\"genesis\"", "\"Text-embedder_2\"")).unwrap();
        assert_eq!(free.job_schema(), "arqonbus.Text-embedder_2.job.v1");
    }

    #[test]
    fn the_guide_shows_every_key_with_its_default() {
        let guide = include_str!("../../../docs/guides/operators.md");
        let text = guide.split("### Configuration").nth(1).unwrap().split("```").nth(1).unwrap();
        let text = text.strip_prefix("toml\n").unwrap();
        let shown = ShimConfig::parse(text).unwrap();
        // Take the list of keys from the parser's error message.
        let unknown = ShimConfig::parse("unknown = 1").unwrap_err().problem;
        let keys: Vec<&str> = unknown.split('`').skip(3).step_by(2).collect();
        assert!(keys.len() > 20, "{unknown}");
        for key in keys.iter().filter(|key| **key != "token") {
            let starts = [format!("{key} = "), format!("# {key} = "), format!("[{key}]")];
            let has = |line: &str| starts.iter().any(|start| line.starts_with(start));
            assert!(text.lines().any(has), "{key}");
        }
        // The defaults in the guide match the real ones.
        let min = MINIMAL
            .replace("[\"127.0.0.1:7700\"]", "[\"127.0.0.1:7700\", \"127.0.0.1:7800\"]")
            .replace("1.2.0", "1.4.0");
        let mut min = ShimConfig::parse(&min).unwrap();
        assert_eq!(format!("{:?}", min.options(Metrics::new())), format!("{:?}", shown.options(Metrics::new())));
        assert_eq!((min.job_schema(), min.result_field()), (shown.job_schema(), shown.result_field()));
        (min.token, min.token_file) = (None, shown.token_file.clone());
        min.ca_file = shown.ca_file.clone();
        (min.worker_ca_file, min.header_files) = (shown.worker_ca_file.clone(), shown.header_files.clone());
        (min.results_topic, min.group) = (shown.results_topic.clone(), shown.group.clone());
        (min.job_schema, min.result_schema) = (shown.job_schema.clone(), shown.result_schema.clone());
        (min.result_field, min.headers) = (shown.result_field.clone(), shown.headers.clone());
        (min.pass_headers, min.admin_listen) = (shown.pass_headers.clone(), shown.admin_listen.clone());
        assert_eq!(min, shown);
    }

    #[test]
    fn secrets_are_not_printed() {
        let text = format!("{MINIMAL}\n[headers]\nauthorization = \"Bearer hidden\"\n");
        let config = ShimConfig::parse(&text).unwrap();
        let shown = format!("{config:?} {:?}", Headers::new(&config).unwrap());
        assert!(!shown.contains("top-secret") && !shown.contains("hidden"), "{shown}");
        assert!(shown.contains("authorization"));
    }

    #[test]
    fn the_token_file_is_relative_to_the_configuration_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("shim.toml");
        std::fs::write(directory.path().join("shim.token"), " abc.def \n").unwrap();
        std::fs::write(&path, MINIMAL.replace("token = \"top-secret\"", "token_file = \"shim.token\"")).unwrap();
        let config = ShimConfig::load(&path).unwrap();
        assert_eq!(config.token().unwrap(), "abc.def");
        std::fs::remove_file(directory.path().join("shim.token")).unwrap();
        assert_eq!(config.token().unwrap_err().key, "token_file");
        let missing = ShimConfig::load(&directory.path().join("none.toml")).unwrap_err().to_string();
        assert!(missing.contains("none.toml: cannot be read"), "{missing}");
    }

    #[test]
    fn every_error_is_one_line_that_names_the_key() {
        let with = |line: &str| format!("{line}\n{MINIMAL}");
        let cases = [
            (with("paralellism = 4"), "paralellism"),
            (with("parallelism = \"four\""), "parallelism"),
            (with("parallelism = 0"), "parallelism"),
            (with("timeout_ms = 0"), "timeout_ms"),
            (with("timeout_ms = -1"), "timeout_ms"),
            (with("retries = 11"), "retries"),
            (with("lease_ms = 10"), "lease_ms"),
            (with("drain_ms = 600001"), "drain_ms"),
            (with("down_delay_ms = 86400001"), "down_delay_ms"),
            (with("max_response_bytes = 2000000000"), "max_response_bytes"),
            (with("results_topic = \"genesis.jobs\""), "results_topic"),
            (with("group = \"\""), "group"),
            (with("job_schema = \"job\""), "job_schema"),
            (with("result_schema = \"a b.v1\""), "result_schema"),
            (with("result_field = \"error\""), "result_field"),
            (with("hardware_profile = \"tpu\""), "hardware_profile"),
            (with("stage = \"dev\""), "stage"),
            (with("token_file = \"x\""), "token"),
            (with("final_statuses = [200]"), "final_statuses"),
            (with("final_statuses = [\"FORBIDDEN\"]"), "final_statuses"),
            (with("final_statuses = [true]"), "final_statuses"),
            (with("worker_cert_file = \"x\""), "worker_key_file"),
            (with("worker_cert_file = \"x\"\nworker_key_file = \"y\""), "https"),
            (with("admin_listen = \"7721\""), "admin_listen"),
            (with("admin_token_file = \"t\""), "admin_listen"),
            (with("admin_tls = true"), "admin_tls"),
            (with("admin_key_file = \"k\""), "admin_key_file"),
            (with("pass_headers = [\"a b\"]"), "pass_headers"),
            (with("pass_headers = [\"Host\"]"), "pass_headers"),
            (with("pass_headers = [\"X-Arqon-Topic\"]"), "pass_headers"),
            (with("headers = { traceparent = \"x\" }"), "headers.traceparent"),
            (with("headers = { a = \"x\\ny\" }"), "headers.a"),
            (with("headers = { a = \"x\" }\npass_headers = [\"A\"]"), "pass_headers"),
            (with("headers = { a = \"x\" }\nheader_files = { A = \"x\" }"), "header_files.A"),
            (with("header_files = { te = \"x\" }"), "header_files.te"),
            (MINIMAL.replace("servers = [\"127.0.0.1:7700\"]", "servers = []"), "servers"),
            (MINIMAL.replace("\"genesis\"", "\"a b\""), "operator_type"),
            (MINIMAL.replace("genesis-distiller", "a b"), "operator_id"),
            (MINIMAL.replace("1.2.0", ""), "version"),
            (MINIMAL.replace("http://", "ftp://"), "url"),
            (MINIMAL.replace("http://", "http://user:pw@"), "url"),
            (MINIMAL.replace("http://127.0.0.1:3000/distill", "127.0.0.1:3000"), "url"),
            (MINIMAL.replace("jobs_topic = \"genesis.jobs\"", ""), "jobs_topic"),
            ("servers = [".to_owned(), "line 1"),
        ];
        for (text, key) in cases {
            let error = ShimConfig::parse(&text).unwrap_err().to_string();
            assert!(error.contains(key) && !error.contains('\n'), "{key}: {error}");
            assert!(!error.contains("top-secret"), "{error}");
        }
    }
}
