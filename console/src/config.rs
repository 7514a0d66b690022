//! The configuration of a console. Messages refer to a setting by its CLI flag.

use std::{io, net::SocketAddr, path::PathBuf, str::FromStr};

use arqon_admin_port::Identity;
use url::{Host, Url};

/// The configuration of a console.
#[derive(Clone, Debug)]
pub struct Config {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// Where users open the console. Required unless `listen` is a loopback address.
    pub url: Option<PublicUrl>,
    /// If set, the console serves HTTPS.
    pub identity: Option<Identity>,
    /// Allows a `url` without TLS on another host.
    pub dev: bool,
    /// The nodes.
    pub cluster: Cluster,
}

/// How to reach the nodes.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Their client addresses, separated by commas.
    pub servers: String,
    /// Their control planes, likewise.
    pub control: String,
    /// The CA certificates to trust (PEM), if the nodes use TLS. The file is read again when it changes.
    pub ca_file: Option<PathBuf>,
}

/// Why a console did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// The address is in use, or does not belong to this host.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// [`Config::listen`].
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
}

impl Config {
    /// A console without TLS or a public address.
    #[must_use]
    pub fn new(listen: SocketAddr, cluster: Cluster) -> Self {
        Self { listen, url: None, identity: None, dev: false, cluster }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let problem = match &self.url {
            None if !self.listen.ip().is_loopback() => format!(
                "--listen {} accepts other hosts, so --url must give the address at which users open the console",
                self.listen
            ),
            Some(PublicUrl(url)) if url.scheme() == "http" && !url.host().is_some_and(is_loopback) && !self.dev => {
                format!("--url {url} would send tokens over the network unencrypted; use https://, or pass --dev")
            }
            _ => return Ok(()),
        };
        Err(StartError::Config(problem))
    }
}

pub(crate) fn is_loopback(host: Host<&str>) -> bool {
    match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(ip) => ip.is_loopback(),
        Host::Ipv6(ip) => ip.is_loopback(),
    }
}

/// An HTTP or HTTPS address, possibly with a path.
#[derive(Clone, Debug)]
pub struct PublicUrl(pub(crate) Url);

impl PublicUrl {
    /// The path without a trailing slash; empty at the root.
    pub(crate) fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }

    pub(crate) fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }
}

impl FromStr for PublicUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = |url: &Url| {
            ["http", "https"].contains(&url.scheme())
                && url.username().is_empty()
                && url.query().or(url.fragment()).or(url.password()).is_none()
                && url.path().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte))
        };
        let url = Url::parse(text).ok().filter(is_valid);
        url.map(Self).ok_or("expected an address such as https://ops.example.com/arqon, without a query")
    }
}
