//! Configuration that shims and operator daemons share: credentials, the admin address, and TOML errors.

use std::{fmt, fs, net::SocketAddr, path::Path};

use arqon_proto::{TOKEN_SIZE_MAX, tls_client};
use arqon_sdk::Credentials;
use serde::{Deserialize, de::DeserializeOwned};
use toml::{Deserializer, Spanned, de::DeTable};

use crate::ConfigError;

/// Environment variables read for the token if the file configures none. The first one that is set wins.
pub const TOKEN_VARIABLES: [&str; 2] = ["ARQON_TOKEN", "ARQONBUS_TOKEN"];

/// Text that is never printed.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The configuration keys that give access to the bus.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The access token.
    pub token: Option<&'a Secret>,
    /// A file that holds the token. Without either, it comes from [`TOKEN_VARIABLES`].
    pub token_file: Option<&'a Path>,
    /// The CA certificate (PEM), which enables TLS.
    pub ca_file: Option<&'a Path>,
}

impl Access<'_> {
    pub(crate) fn token(self) -> Result<String, ConfigError> {
        let (key, text) = match (self.token, self.token_file) {
            (Some(token), _) => ("token", token.0.clone()),
            (None, Some(file)) => {
                let read = fs::read_to_string(file);
                let problem = |error| ConfigError::new("token_file", format!("{}: {error}", file.display()));
                ("token_file", read.map_err(problem)?)
            }
            (None, None) => match TOKEN_VARIABLES.iter().find_map(|name| Some((*name, std::env::var(name).ok()?))) {
                Some((name, text)) => (name, text),
                None => return invalid("token", "is missing; set token, token_file or ARQON_TOKEN"),
            },
        };
        let token = text.trim();
        if token.is_empty() || token.len() > TOKEN_SIZE_MAX || !token.bytes().all(|b| b.is_ascii_graphic()) {
            return invalid(
                key,
                format!("is not a valid token; expected 1 to {TOKEN_SIZE_MAX} printable ASCII characters"),
            );
        }
        Ok(token.to_owned())
    }

    pub(crate) fn ca(self) -> Result<Option<Vec<u8>>, ConfigError> {
        let Some(file) = self.ca_file else { return Ok(None) };
        let problem = |error: String| ConfigError::new("ca_file", format!("{}: {error}", file.display()));
        let ca = fs::read(file).map_err(|error| problem(error.to_string()))?;
        tls_client(&ca, None).map_err(|error| problem(error.reason))?;
        Ok(Some(ca))
    }

    /// The token and the CA; their files are read again when they change.
    ///
    /// # Errors
    /// There is no token, a file cannot be read, or its content is malformed.
    pub fn credentials(self) -> Result<Credentials, ConfigError> {
        let token = self.token()?;
        self.ca()?;
        let credentials = match (self.token, self.token_file) {
            (None, Some(file)) => Credentials::token_file(file),
            _ => Credentials::token(token),
        };
        Ok(match self.ca_file {
            Some(file) => credentials.ca_file(file),
            None => credentials,
        })
    }
}

/// Parses the key `admin_listen`.
///
/// # Errors
/// Not an `ip:port`, or open to the network unless `dev` is set.
pub fn admin_address(admin_listen: Option<&str>, dev: bool) -> Result<Option<SocketAddr>, ConfigError> {
    let Some(text) = admin_listen else { return Ok(None) };
    let Ok(address) = text.parse::<SocketAddr>() else {
        return invalid("admin_listen", format!("{text:?} is not an ip:port"));
    };
    if !dev && !address.ip().is_loopback() {
        let problem =
            format!("{address} would be exposed to the network without TLS; use a loopback address or set dev = true");
        return invalid("admin_listen", problem);
    }
    Ok(Some(address))
}

pub(crate) fn invalid<T>(key: impl Into<String>, problem: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::new(key, problem))
}

/// Parses a configuration file.
///
/// # Errors
/// One line with the line number and, if known, the key.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| toml_error(text, &error))
}

/// A TOML document whose top-level keys are divided among several structs.
pub(crate) struct Keys<'a> {
    text: &'a str,
    table: Spanned<DeTable<'a>>,
    taken: Vec<&'static str>,
}

impl<'a> Keys<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, ConfigError> {
        let table = DeTable::parse(text).map_err(|error| toml_error(text, &error))?;
        Ok(Self { text, table, taken: Vec::new() })
    }

    /// Removes and reads the keys `names`.
    pub(crate) fn take<T: DeserializeOwned>(&mut self, names: &[&'static str]) -> Result<T, ConfigError> {
        let all = std::mem::take(self.table.get_mut()).into_iter();
        let (own, rest): (DeTable<'_>, DeTable<'_>) = all.partition(|(key, _)| names.contains(&key.get_ref().as_ref()));
        *self.table.get_mut() = rest;
        self.taken.extend(names);
        let own = Deserializer::from(Spanned::new(self.table.span(), own));
        T::deserialize(own).map_err(|error| toml_error(self.text, &error))
    }

    /// Reads the remaining keys. The error for an unknown one also lists those of the other structs.
    pub(crate) fn rest<T: DeserializeOwned>(self) -> Result<T, ConfigError> {
        T::deserialize(Deserializer::from(self.table)).map_err(|error| {
            let mut error = toml_error(self.text, &error);
            if error.problem.starts_with("unknown field") {
                error.problem.extend(self.taken.iter().flat_map(|name| [", `", name, "`"]));
            }
            error
        })
    }
}

/// Converts a TOML error to one line with the line number and, if known, the key.
fn toml_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let problem = error.message().replace('\n', " ");
    let Some(span) = error.span() else { return ConfigError::new("configuration", problem) };
    let before = text.get(..span.start).unwrap_or_default();
    let line_number = before.matches('\n').count() + 1;
    let line = text.lines().nth(line_number - 1).unwrap_or_default();
    let name = line.split_once('=').map_or("", |(name, _)| name).trim();
    let missing = problem.starts_with("missing field");
    if name.is_empty() || missing {
        return ConfigError::new(
            if missing { "configuration".to_owned() } else { format!("line {line_number}") },
            problem,
        );
    }
    ConfigError::new(format!("line {line_number}, {name}"), problem)
}
