//! Client options: servers, authentication, timeouts and retries.

use std::{fmt, time::Duration};

use arqon_proto::PLAIN_TEXT_SCHEME;

use crate::error::Error;

/// How a [`crate::Client`] connects and retries. Start from [`Options::new`].
#[derive(Clone)]
pub struct Options {
    /// Either brokers (`host:port`, TCP) or Shield gateways (`ws://host:port/v1/ws`, path optional), but not both.
    /// With [`Options::ca`], `wss://` and `tls://host:port` (then the same as `host:port`) are also accepted. An entry
    /// may hold several comma-separated addresses.
    pub servers: Vec<String>,
    /// The authentication token (JWT). Tokens expire, so long-running programs should use [`crate::Credentials`].
    pub token: String,
    /// Trusted CA certificates (PEM). If set, all broker connections use TLS, including those to discovered brokers,
    /// as do connections to `wss://` Shield addresses. A server's certificate must match the host in its address.
    /// If `None`, TLS is off, and the client refuses brokers on other machines unless a server is `tcp://host:port`.
    pub ca: Option<Vec<u8>>,
    /// The application's name and version, shown in server logs and metrics.
    pub client_name: String,
    /// Timeout for one operation, including retries. A long poll's wait is added to it.
    pub request_timeout: Duration,
    /// Timeout for connecting to one server, including the handshake.
    pub connect_timeout: Duration,
    /// Timeout for one response. The request is then retried if that is safe.
    pub attempt_timeout: Duration,
    /// Initial retry backoff. Doubles with each retry, with jitter. After a lost connection or leader, retries start at
    /// a tenth of it and grow more slowly.
    pub backoff_min: Duration,
    /// Maximum retry backoff. Short, because most retries wait for a leader election, which takes up to two seconds.
    pub backoff_max: Duration,
    /// An idle connection is pinged after this interval, and closed after three intervals of silence. A node that the
    /// other nodes report as failed is left sooner.
    pub keepalive: Duration,
}

impl Options {
    /// Creates options with the defaults: request timeout 30 s, connect timeout 5 s, attempt timeout 10 s, backoff
    /// 50 ms to 300 ms, keepalive 3 s.
    pub fn new<S: Into<String>>(servers: impl IntoIterator<Item = S>, token: impl Into<String>) -> Self {
        Self {
            servers: servers.into_iter().map(Into::into).collect(),
            token: token.into(),
            ca: None,
            client_name: concat!("arqon-sdk/", env!("CARGO_PKG_VERSION")).to_owned(),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(10),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(300),
            keepalive: Duration::from_secs(3),
        }
    }

    /// The servers as addresses.
    ///
    /// # Errors
    /// [`Error::Invalid`]: none given, one without a port, both kinds mixed, or TLS asked for
    /// without [`Options::ca`].
    pub(crate) fn addresses(&self) -> Result<Vec<Address>, Error> {
        let mut out: Vec<Address> = Vec::new();
        for part in self.server_parts() {
            let address = Address::parse(part, self.ca.is_some())?;
            if !out.contains(&address) {
                out.push(address);
            }
        }
        let Some(first) = out.first() else {
            return Err(Error::invalid("servers", "is empty"));
        };
        if out.iter().any(|address| address.is_websocket() != first.is_websocket()) {
            return Err(Error::invalid("servers", "mixes host:port with ws:// addresses"));
        }
        Ok(out)
    }

    /// Whether a server's address asks for plain text. That also applies to the brokers that the client discovers.
    pub(crate) fn allows_plain_text(&self) -> bool {
        self.server_parts().any(|part| part.starts_with(PLAIN_TEXT_SCHEME))
    }

    fn server_parts(&self) -> impl Iterator<Item = &str> {
        self.servers.iter().flat_map(|entry| entry.split(',')).map(str::trim).filter(|part| !part.is_empty())
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never the token.
        f.debug_struct("Options")
            .field("servers", &self.servers)
            .field("client_name", &self.client_name)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}

/// Where one server listens.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Address {
    /// `host:port` of a broker.
    Tcp(String),
    /// `ws://host:port/path` or `wss://host:port/path` of a Shield.
    WebSocket(String),
}

impl Address {
    pub(crate) fn parse(text: &str, has_ca: bool) -> Result<Self, Error> {
        let invalid = |reason: &str| Err(Error::invalid("servers", format!("has {text:?}: {reason}")));
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        if matches!(scheme, "wss" | "tls") && !has_ca {
            return invalid("TLS needs a CA certificate; set the ca option");
        }
        if matches!(scheme, "ws" | "wss") {
            if !cfg!(feature = "websocket") {
                return invalid("arqon-sdk was built without the \"websocket\" feature");
            }
            let (host, path) = rest.split_once('/').map_or((rest, "v1/ws"), |(host, path)| (host, path));
            if !has_port(host) {
                return invalid(&format!("the port is missing, as in {scheme}://host:7710"));
            }
            let path = if path.is_empty() { "v1/ws" } else { path };
            return Ok(Self::WebSocket(format!("{scheme}://{host}/{path}")));
        }
        if text.contains("://") && !matches!(scheme, "tls" | "tcp") {
            return invalid("use host:port or ws://host:port/v1/ws");
        }
        if !has_port(rest) {
            return invalid("the port is missing, as in host:7700");
        }
        Ok(Self::Tcp(rest.to_owned()))
    }

    pub(crate) fn is_websocket(&self) -> bool {
        matches!(self, Self::WebSocket(_))
    }

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Tcp(text) | Self::WebSocket(text) => text,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

fn has_port(host: &str) -> bool {
    host.rsplit_once(':').is_some_and(|(name, port)| !name.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(servers: &[&str]) -> Result<Vec<String>, String> {
        Options::new(servers.iter().copied(), "t")
            .addresses()
            .map(|all| all.iter().map(ToString::to_string).collect())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn servers_are_split_at_commas_and_deduplicated() {
        assert_eq!(addresses(&["a:1, b:2", "a:1"]).unwrap(), ["a:1", "b:2"]);
        assert_eq!(
            addresses(&["ws://a:1", "ws://b:2/", "ws://c:3/x"]).unwrap(),
            ["ws://a:1/v1/ws", "ws://b:2/v1/ws", "ws://c:3/x"]
        );
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for (servers, part) in [
            (&["", " , "][..], "is empty"),
            (&["a"], "\"a\": the port is missing"),
            (&["a:0"], "the port is missing"),
            (&["ws://a"], "the port is missing"),
            (&["http://a:1"], "use host:port or ws://"),
            (&["wss://a:1"], "TLS needs"),
            (&["tls://a:1"], "TLS needs"),
            (&["://a:1"], "use host:port or ws://"),
            (&["a:1", "ws://b:2"], "mixes"),
        ] {
            let error = addresses(servers).unwrap_err();
            assert!(error.starts_with("servers ") && error.contains(part), "{servers:?}: {error}");
        }
    }

    #[test]
    fn tls_addresses_are_accepted_with_a_ca() {
        let with_ca =
            |servers: &[&str]| Options { ca: Some(b"x".to_vec()), ..Options::new(servers.iter().copied(), "t") };
        let addresses = |servers: &[&str]| {
            with_ca(servers).addresses().map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert_eq!(addresses(&["tls://a:1,a:1"]).unwrap(), ["a:1"]);
        assert_eq!(addresses(&["wss://a:1"]).unwrap(), ["wss://a:1/v1/ws"]);
        assert!(addresses(&["wss://a"]).unwrap_err().to_string().contains("as in wss://host:7710"));
    }

    #[test]
    fn the_token_is_not_printed() {
        assert!(!format!("{:?}", Options::new(["a:1"], "secret")).contains("secret"));
    }
}
