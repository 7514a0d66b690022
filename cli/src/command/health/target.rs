//! Finds the admin port that `arqon health` checks.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
};

use arqon_admin_port::{Identity, Settings};
use reqwest::Url;
use toml::{Table, Value};

/// An admin port.
pub struct Target {
    /// Scheme, host and port.
    pub url: Url,
    /// The token file of its configuration, if the token can be sent safely.
    pub token_file: Option<PathBuf>,
    /// Whether a configuration file places it on this host.
    pub is_local: bool,
}

/// What a role calls the keys of its admin port.
struct Keys {
    address: &'static str,
    token_file: &'static str,
    tls: &'static str,
    certificate_file: &'static str,
    key_file: &'static str,
}

const NODE: Keys = Keys {
    address: "listen.admin",
    token_file: "admin.token_file",
    tls: "admin.tls",
    certificate_file: "tls.certificate_file",
    key_file: "tls.key_file",
};
const SHIELD: Keys = Keys { address: "admin", token_file: "admin_token_file", tls: "admin_tls", ..NODE };
const OPERATOR: Keys =
    Keys { address: "admin_listen", certificate_file: "admin_certificate_file", key_file: "admin_key_file", ..SHIELD };

impl Target {
    /// Parses `--admin`. Without a scheme, TLS is used if a token would otherwise cross the network in plain text.
    pub fn of_address(address: &str, has_token: bool) -> Result<Self, String> {
        let scheme = if has_token && arqon_proto::check_plain_text(address).is_err() { "https" } else { "http" };
        let text = if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") };
        match Url::parse(&text) {
            Ok(url) if ["http", "https"].contains(&url.scheme()) && url.path() == "/" && address.contains(':') => {
                Ok(Self { url, token_file: None, is_local: false })
            }
            _ => Err(format!("--admin: {address:?} is not an address; use host:port or https://host:port")),
        }
    }

    /// Reads only the admin port's keys, so that a mistake elsewhere in the file does not fail a running process's probe.
    pub fn of_config(file: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(file).map_err(|error| format!("cannot be read: {error}"))?;
        let table = text.parse::<Table>().map_err(|error| format!("is not TOML: {}", error.message()))?;
        let has = |key| table.contains_key(key);
        let keys = if has("cluster") {
            NODE
        } else if has("auth") || has("spine") {
            SHIELD
        } else if has("admin_listen") {
            OPERATOR
        } else {
            return Err("configures no admin port; an operator needs admin_listen".to_owned());
        };
        let get = |key: &str| match key.split_once('.') {
            Some((section, name)) => table.get(section)?.get(name),
            None => table.get(key),
        };
        let path = |key| Some(file.parent().unwrap_or(Path::new("")).join(get(key)?.as_str()?));
        let default = Value::String(arqon_spine::Listen::default().admin);
        let address = get(keys.address).unwrap_or(&default);
        let Some(address) = address.as_str().and_then(|text| text.parse::<SocketAddr>().ok()) else {
            return Err(format!("{}: {address} is not an ip:port", keys.address));
        };
        if address.port() == 0 {
            return Err(format!("{}: the port of {address} is chosen at startup; use --admin", keys.address));
        }
        let identity = path(keys.certificate_file).zip(path(keys.key_file));
        Self::of_settings(Settings {
            address,
            token_file: path(keys.token_file),
            identity: identity.map(|(certificate_file, key_file)| Identity { certificate_file, key_file }),
            // The certificate of an operator has no other use, so it also applies on loopback.
            tls: get(keys.tls).and_then(Value::as_bool).or(has("admin_certificate_file").then_some(true)),
            dev: get("dev").and_then(Value::as_bool).unwrap_or(false),
        })
    }

    fn of_settings(settings: Settings) -> Result<Self, String> {
        let mut address = settings.address;
        let uses_tls = settings.uses_tls();
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        // Only this host's addresses can be bound.
        let is_local = address.ip().is_loopback() || UdpSocket::bind((address.ip(), 0)).is_ok();
        let scheme = if uses_tls { "https" } else { "http" };
        let target = Self::of_address(&format!("{scheme}://{address}"), false)?;
        Ok(Self { token_file: settings.token_file.filter(|_| is_local || uses_tls), is_local, ..target })
    }
}
