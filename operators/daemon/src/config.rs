//! A daemon's configuration file.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_operators::{
    Access, AdminKeys, ConfigError, Metrics, ReplayMode, RunOptions, Secret, check_registration, parse_toml,
};
use arqon_proto::{quantity, wire};
use arqon_sdk::{Credentials, NewEvent};
use serde::{Deserialize, de::DeserializeOwned};

const SERVER_DEFAULT: &str = "127.0.0.1:7700";
const PROVENANCE_SIZE_MAX: usize = 200;

/// What distinguishes one daemon from the others.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// The operator type, such as `nvm`. It also gives the default id, queue and group, and the schema names.
    pub operator_type: &'static str,
    /// As in the registration: `cpu`, `audio` or `optical`.
    pub hardware_profile: &'static str,
}

impl Kind {
    /// Such as `arqonbus.nvm.job.v1`.
    #[must_use]
    pub fn job_schema(self) -> String {
        format!("arqonbus.{}.job.v1", self.operator_type)
    }

    fn result_schema(self) -> String {
        format!("arqonbus.{}.result.v1", self.operator_type)
    }
}

/// The keys of every daemon, all optional. `docs/guides/rigs.md` explains them. `S` is the table `[settings]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config<S> {
    pub(crate) servers: Vec<String>,
    ca_file: Option<PathBuf>,
    token: Option<Secret>,
    token_file: Option<PathBuf>,
    operator_id: Option<String>,
    version: String,
    app: String,
    stage: String,
    jobs_topic: Option<String>,
    group: Option<String>,
    parallelism: u32,
    #[serde(deserialize_with = "quantity::millis")]
    lease_ms: u64,
    #[serde(deserialize_with = "quantity::millis")]
    drain_ms: u64,
    pub(crate) replays: ReplayMode,
    calibration: Option<String>,
    instrument: Option<String>,
    commit: Option<String>,
    admin_listen: Option<String>,
    admin_token_file: Option<PathBuf>,
    admin_certificate_file: Option<PathBuf>,
    admin_key_file: Option<PathBuf>,
    admin_tls: Option<bool>,
    dev: bool,
    /// The daemon's own keys.
    pub settings: S,
    /// The directory of the file, against which relative paths are resolved.
    #[serde(skip)]
    pub directory: PathBuf,
}

impl<S: Default> Default for Config<S> {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            ca_file: None,
            token: None,
            token_file: None,
            operator_id: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            app: String::new(),
            stage: "staging".to_owned(),
            jobs_topic: None,
            group: None,
            parallelism: 1,
            // Short, because hardware stays idle for this long after its gateway dies.
            lease_ms: 10_000,
            drain_ms: 20_000,
            replays: ReplayMode::Also,
            calibration: None,
            instrument: None,
            commit: None,
            admin_listen: None,
            admin_token_file: None,
            admin_certificate_file: None,
            admin_key_file: None,
            admin_tls: None,
            dev: false,
            settings: S::default(),
            directory: PathBuf::new(),
        }
    }
}

fn variable(names: &[&str]) -> Option<String> {
    names.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

impl<S: Default + DeserializeOwned> Config<S> {
    /// Reads and checks the file; without one, all keys have their defaults. The variables that `arqon up` prints fill in
    /// the servers and credentials.
    ///
    /// # Errors
    /// The file cannot be read, is not TOML, or has an unknown key or an invalid value.
    pub fn load(kind: Kind, path: Option<&Path>) -> Result<Self, ConfigError> {
        let mut config = match path {
            None => Self::default(),
            Some(path) => {
                let invalid = |problem| ConfigError::new(path.display().to_string(), problem);
                let bytes = fs::read(path).map_err(|error| invalid(format!("cannot be read: {error}")))?;
                let config: Self = parse_toml(&arqon_proto::decode_text(&bytes).map_err(invalid)?)?;
                Self { directory: path.parent().unwrap_or(Path::new("")).to_owned(), ..config }
            }
        };
        let admin_files =
            [&mut config.admin_token_file, &mut config.admin_certificate_file, &mut config.admin_key_file];
        for file in [&mut config.ca_file, &mut config.token_file].into_iter().chain(admin_files).flatten() {
            *file = config.directory.join(&file);
        }
        if config.servers.is_empty() {
            config.servers.push(variable(&["ARQON_SERVER", "ARQONBUS_URL"]).unwrap_or(SERVER_DEFAULT.to_owned()));
        }
        config.ca_file = config.ca_file.or_else(|| variable(&["ARQON_CA"]).map(PathBuf::from));
        if config.token.is_none()
            && config.token_file.is_none()
            && variable(&arqon_operators::TOKEN_VARIABLES).is_none()
        {
            config.token_file = variable(&["ARQON_TOKEN_FILE"]).map(PathBuf::from);
        }
        config.check(kind)?;
        Ok(config)
    }
}

impl<S> Config<S> {
    fn check(&self, kind: Kind) -> Result<(), ConfigError> {
        if self.token.is_some() && self.token_file.is_some() {
            return Err(ConfigError::new("token", "set either token or token_file, not both"));
        }
        for (key, text) in
            [("calibration", &self.calibration), ("instrument", &self.instrument), ("commit", &self.commit)]
        {
            let is_bad =
                |text: &String| !(1..=PROVENANCE_SIZE_MAX).contains(&text.len()) || text.contains(char::is_control);
            if text.as_ref().is_some_and(is_bad) {
                return Err(ConfigError::new(key, format!("must be one line of 1 to {PROVENANCE_SIZE_MAX} bytes")));
            }
        }
        self.admin_keys().check()?;
        check_registration(&self.registration(kind))?;
        self.options(kind, Metrics::new()).check()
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

    pub(crate) fn credentials(&self) -> Result<Credentials, ConfigError> {
        let token_file = self.token_file.as_deref();
        let ca_file = self.ca_file.as_deref();
        Access { token: self.token.as_ref(), token_file, ca_file }.credentials()
    }

    pub(crate) fn registration(&self, kind: Kind) -> wire::OperatorRegistration {
        wire::OperatorRegistration {
            operator_id: self.operator_id.clone().unwrap_or_else(|| kind.operator_type.to_owned()),
            operator_type: kind.operator_type.to_owned(),
            version: self.version.clone(),
            app: self.app.clone(),
            supported_schemas: vec![kind.job_schema(), kind.result_schema()],
            hardware_profile: kind.hardware_profile.to_owned(),
            stage: self.stage.clone(),
            ..Default::default()
        }
    }

    pub(crate) fn options(&self, kind: Kind, metrics: Metrics) -> RunOptions {
        let jobs_topic = self.jobs_topic.clone().unwrap_or_else(|| format!("{}.jobs", kind.operator_type));
        RunOptions {
            result_schema: kind.result_schema(),
            parallelism: self.parallelism,
            lease: Duration::from_millis(self.lease_ms),
            drain: Duration::from_millis(self.drain_ms),
            metrics,
            ..RunOptions::new(jobs_topic, self.group.as_deref().unwrap_or(kind.operator_type))
        }
    }

    /// A function that adds the configured provenance to a result. Calibration and instrument are only added if
    /// `has_effects`, since a simulation used neither.
    pub(crate) fn provenance(&self) -> impl Fn(NewEvent, bool) -> NewEvent + Send + Sync + use<S> {
        let calibration = self.calibration.clone();
        let instrument = self.instrument.clone();
        let commit = self.commit.clone();
        move |result, has_effects| {
            let result = calibration.iter().filter(|_| has_effects).fold(result, NewEvent::calibration);
            let result = instrument.iter().filter(|_| has_effects).fold(result, NewEvent::instrument);
            commit.iter().fold(result, NewEvent::commit)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Kind = Kind { operator_type: "lamp", hardware_profile: "cpu" };

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Settings {
        watts: u32,
    }

    fn load(content: impl AsRef<[u8]>) -> Result<Config<Settings>, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        Config::load(KIND, Some(file.path()))
    }

    #[test]
    fn the_operator_type_gives_the_default_names() {
        let config = load("").unwrap();
        let options = config.options(KIND, Metrics::new());
        assert_eq!((&*options.jobs_topic, &*options.group), ("lamp.jobs", "lamp"));
        assert_eq!(options.result_schema, "arqonbus.lamp.result.v1");
        assert_eq!(config.registration(KIND).operator_id, "lamp");
    }

    #[test]
    fn a_byte_order_mark_and_crlf_are_accepted() {
        let config = load("\u{feff}lease_ms = \"2s\"\r\n[settings]\r\nwatts = 40\r\n").unwrap();
        assert_eq!((config.lease_ms, config.settings.watts), (2_000, 40));
    }

    #[test]
    fn relative_paths_start_at_the_file() {
        let config = load("token_file = \"token\"\nca_file = \"/etc/ca.pem\"").unwrap();
        assert_eq!(config.token_file, Some(std::env::temp_dir().join("token")));
        assert_eq!(config.ca_file, Some("/etc/ca.pem".into()));
    }

    #[test]
    fn errors_name_the_key() {
        for (text, expected) in [
            ("server = \"a:1\"", "line 1, server: unknown field `server`"),
            ("watts = 40", "line 1, watts: unknown field `watts`"),
            ("directory = \"a\"", "line 1, directory: unknown field"),
            ("[settings]\r\nwats = 40\r\n", "line 2, wats: unknown field `wats`, expected `watts`"),
            ("[settings]\nwatts = \"40\"", "line 2, watts: invalid type: string \"40\""),
            ("\u{feff}servers = \"a:1\"", "line 1, servers: invalid type: string \"a:1\""),
            ("[settings", "line 1: "),
            ("replays = \"yes\"", "line 1, replays: unknown variant `yes`"),
            ("lease_ms = \"soon\"", "line 1, lease_ms: "),
            ("lease_ms = 10", "lease_ms: is 10, must be 1000 to "),
            ("parallelism = 0", "parallelism: is 0, must be 1 to 1000"),
            ("stage = \"live\"", "stage: is \"live\", must be one of "),
            ("jobs_topic = \"a b\"", "jobs_topic: \"a b\": "),
            ("operator_id = \"\"", "operator_id: "),
            ("token = \"a\"\ntoken_file = \"b\"", "token: set either token or token_file"),
            ("calibration = \"a\\nb\"", "calibration: must be one line of 1 to 200 bytes"),
            ("instrument = \"\"", "instrument: must be one line"),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.starts_with(expected) && !error.contains('\n'), "{text:?}: {error:?}");
        }
    }

    #[test]
    fn an_unreadable_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("missing.toml");
        assert_eq!(Config::<Settings>::load(KIND, Some(&path)).unwrap_err().key, path.display().to_string());
        assert!(load(b"calibration = \"\xe4\"").unwrap_err().problem.contains("UTF-8"));
    }

    #[test]
    fn a_simulated_result_has_no_calibration_or_instrument() {
        let provenance = load("calibration = \"c\"\ninstrument = \"i\"\ncommit = \"g\"").unwrap().provenance();
        let result = || NewEvent::new("{}");
        assert_eq!(provenance(result(), true), result().calibration("c").instrument("i").commit("g"));
        assert_eq!(provenance(result(), false), result().commit("g"));
    }
}
