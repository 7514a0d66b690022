//! Configuration specific to the gRPC shim.

use std::{
    fmt,
    ops::Deref,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use crate::{
    ConfigError, ExtraKeys, RigKeys,
    config::{Keys, invalid},
    shim::config::{ShimConfig, read},
};

/// The default service, defined in `operator.proto` for workers written for the shim.
pub(crate) const DEFAULT_SERVICE: &str = "arqonbus.v1.Operator";
/// The default method.
pub(crate) const DEFAULT_METHOD: &str = "Run";

/// Configuration of the gRPC shim: the common shim keys and those of [`GrpcMethod`], in one file.
#[derive(Clone, Debug, PartialEq)]
pub struct GrpcShimConfig {
    /// Keys common to all shims.
    pub shim: ShimConfig,
    /// The method to call and its encoding.
    pub call: GrpcMethod,
}

/// The method to call and its encoding.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GrpcMethod {
    /// Full method name, such as `genesis.v1.Distiller/Distill`. Default: `arqonbus.v1.Operator/Run`.
    pub method: Option<String>,
    /// Encoding of job and result payloads when `method` is set. Default: JSON.
    pub payload: Option<GrpcPayload>,
    /// A `FileDescriptorSet` that has the method, for a service without reflection.
    pub descriptor_file: Option<PathBuf>,
}

/// See [`GrpcMethod::payload`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GrpcPayload {
    /// JSON objects in the protobuf JSON mapping.
    #[default]
    Json,
    /// Binary protobuf messages.
    Protobuf,
}

/// The names of the keys of [`GrpcMethod`].
const KEYS: [&str; 3] = ["method", "payload", "descriptor_file"];

impl GrpcShimConfig {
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
        let directory = path.parent().unwrap_or(Path::new(""));
        config.shim.resolve_paths(directory);
        config.call.descriptor_file = config.call.descriptor_file.map(|file| directory.join(file));
        Ok(config)
    }

    /// Reads and checks TOML text. No file is opened.
    ///
    /// # Errors
    /// As [`GrpcShimConfig::load`].
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::from_keys(Keys::parse(text)?)
    }

    fn from_keys(mut keys: Keys<'_>) -> Result<Self, ConfigError> {
        let config = Self { call: keys.take(&KEYS)?, shim: keys.rest()? };
        config.check()?;
        Ok(config)
    }

    /// Checks everything that can be checked without opening a file.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.shim.check()?;
        let url = self.url()?;
        if url.path() != "/" || url.query().is_some() {
            return invalid(
                "url",
                format!("{:?} must not have a path; set the method with the `method` key", self.shim.url),
            );
        }
        let headers = self.headers.keys().chain(self.header_files.keys()).chain(&self.pass_headers);
        if let Some(name) = headers.into_iter().find(|name| name.to_ascii_lowercase().starts_with("grpc-")) {
            return invalid("headers", format!("{name:?} is reserved by gRPC"));
        }
        let GrpcMethod { method, payload, descriptor_file } = &self.call;
        self.method()?;
        if method.is_none() && (payload.is_some() || descriptor_file.is_some()) {
            let key = if payload.is_some() { "payload" } else { "descriptor_file" };
            return invalid(
                key,
                format!("requires `method`; the default service {DEFAULT_SERVICE} accepts any payload"),
            );
        }
        if self.result_field.is_some() && (method.is_none() || *payload == Some(GrpcPayload::Protobuf)) {
            return invalid(
                "result_field",
                "requires `method` with JSON payloads; other responses become results unchanged",
            );
        }
        Ok(())
    }

    /// The method to call.
    pub(crate) fn method(&self) -> Result<MethodName, ConfigError> {
        let Some(text) = &self.call.method else {
            return Ok(MethodName { service: DEFAULT_SERVICE.to_owned(), method: DEFAULT_METHOD.to_owned() });
        };
        MethodName::parse("method", text)
    }
}

impl Deref for GrpcShimConfig {
    type Target = ShimConfig;

    fn deref(&self) -> &ShimConfig {
        &self.shim
    }
}

impl AsRef<ShimConfig> for GrpcShimConfig {
    fn as_ref(&self) -> &ShimConfig {
        &self.shim
    }
}

/// A fully qualified method name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MethodName {
    /// The service name, including its package.
    pub(crate) service: String,
    pub(crate) method: String,
}

impl MethodName {
    /// Parses the value of `key`.
    pub(crate) fn parse(key: &str, text: &str) -> Result<Self, ConfigError> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name.split('.').all(|part| {
                    !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
                })
        };
        let path = text.strip_prefix('/').unwrap_or(text);
        match path.rsplit_once('/').or_else(|| path.rsplit_once('.')) {
            Some((service, method)) if is_name(service) && is_name(method) && !method.contains('.') => {
                Ok(MethodName { service: service.to_owned(), method: method.to_owned() })
            }
            _ => invalid(key, format!("{text:?} is not a full method name such as genesis.v1.Distiller/Distill")),
        }
    }
}

impl fmt::Display for MethodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.method)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
servers = ["127.0.0.1:7700"]
operator_id = "genesis-distiller"
operator_type = "genesis"
version = "1.2.0"
jobs_topic = "genesis.jobs"
url = "http://127.0.0.1:50051"
"#;

    #[test]
    fn all_common_method_notations_are_accepted() {
        for raw in ["a.v1.Maker/Make", "/a.v1.Maker/Make", "a.v1.Maker.Make"] {
            let config = GrpcShimConfig::parse(&format!("{MINIMAL}method = \"{raw}\"")).unwrap();
            assert_eq!(config.method().unwrap().to_string(), "a.v1.Maker/Make");
        }
        assert_eq!(GrpcShimConfig::parse(MINIMAL).unwrap().method().unwrap().to_string(), "arqonbus.v1.Operator/Run");
    }

    #[test]
    fn common_keys_parse_as_in_the_http_shim() {
        let common = format!("{MINIMAL}timeout_ms = \"5s\"\n[headers]\nauthorization = \"b\"\n");
        assert_eq!(GrpcShimConfig::parse(&common).unwrap().shim, ShimConfig::parse(&common).unwrap());
    }

    #[test]
    fn the_guide_shows_every_key() {
        let guide = include_str!("../../../docs/guides/operators.md");
        let section = guide.split("## A gRPC service behind the shim").nth(1).unwrap();
        let text = section.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
        let shown = GrpcShimConfig::parse(&format!("{MINIMAL}{text}")).unwrap();
        assert!(KEYS.iter().all(|key| text.contains(&format!("{key} = "))), "{text}");
        assert_eq!(shown.call.payload.unwrap(), GrpcPayload::default());
    }

    #[test]
    fn every_error_is_one_line_that_names_the_key() {
        let with = |line: &str| format!("{MINIMAL}{line}\n");
        let cases = [
            (with("methd = \"a.B/C\""), "methd"),
            (with("method = \"Make\""), "method"),
            (with("method = \"a..B/C\""), "method"),
            (with("method = 7"), "line 8, method"),
            (with("method = \"a.B/C\"\npayload = \"xml\""), "line 9, payload"),
            (with("payload = \"json\""), "payload"),
            (with("descriptor_file = \"a.pb\""), "descriptor_file"),
            (with("result_field = \"seed\""), "result_field"),
            (with("method = \"a.B/C\"\npayload = \"protobuf\"\nresult_field = \"seed\""), "result_field"),
            (with("headers = { Grpc-Timeout = \"1S\" }"), "headers"),
            (with("parallelism = \"four\""), "line 8, parallelism"),
            (with("retries = 11"), "retries"),
            (MINIMAL.replace("50051", "50051/distill"), "url"),
            (MINIMAL.replace("http://", ""), "url"),
            (MINIMAL.replace("jobs_topic = \"genesis.jobs\"", ""), "jobs_topic"),
        ];
        for (text, key) in cases {
            let error = GrpcShimConfig::parse(&text).unwrap_err().to_string();
            assert!(error.contains(key) && !error.contains('\n'), "{key}: {error}");
        }
        // The error for a misspelled key lists all valid keys.
        let unknown = GrpcShimConfig::parse(&with("methd = 1")).unwrap_err().to_string();
        assert!(KEYS.iter().chain(&["jobs_topic"]).all(|key| unknown.contains(&format!("`{key}`"))), "{unknown}");
    }
}
