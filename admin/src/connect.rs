//! Finds a node whose control plane responds.

use std::time::Duration;

use arqon_proto::{PLAIN_TEXT_SCHEME, check_plain_text};
use arqon_sdk::Client;
use futures_util::future::BoxFuture;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use crate::failover::{ControlNodes, PROBE_TIMEOUT};
use crate::{Control, Error, Progress, ProgressFn};

/// By default, a node's control port is this far above its client port.
pub const CONTROL_STEP: u16 = 5;
const CONTROL_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// During a call the node is pinged, so that the call fails early when the node freezes.
const CONTROL_PING_INTERVAL: Duration = Duration::from_secs(3);
const CONTROL_PING_TIMEOUT: Duration = Duration::from_secs(9);
/// The slowest call compiles a policy, which takes many times as long in a development build.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 120 } else { 30 });

/// Opens connections to one cluster, for operations that outlast a node or a token.
pub trait Connector: Sync {
    /// Connects a client.
    fn client(&self) -> BoxFuture<'_, Result<Client, Error>>;
    /// Connects to the control plane of a node that responds now.
    fn control(&self) -> BoxFuture<'_, Result<Control, Error>>;
}

/// The control plane addresses: those that are `given`, or else derived from the client addresses `servers`.
///
/// # Errors
/// A server is not a node's `host:port`.
pub fn control_addresses(servers: &str, given: Option<&str>) -> Result<String, Error> {
    if let Some(given) = given {
        return Ok(given.to_owned());
    }
    let mut out = Vec::new();
    for server in servers.split(',').map(str::trim).filter(|server| !server.is_empty()) {
        let server = server.strip_prefix("tls://").unwrap_or(server);
        if server.contains("://") && !server.starts_with(PLAIN_TEXT_SCHEME) {
            let reason = "a Shield has no control plane; pass a node's address to --server, or use --control";
            return Err(Error::invalid_argument(format!("{server}: {reason}")));
        }
        let address = server.rsplit_once(':').and_then(|(host, port)| {
            let port = port.parse::<u16>().ok()?.checked_add(CONTROL_STEP)?;
            Some(format!("{host}:{port}"))
        });
        out.push(address.ok_or_else(|| Error::invalid_argument(format!("--server {server:?} must be host:port")))?);
    }
    Ok(out.join(","))
}

impl Control {
    /// Connects to the first of `addresses` (comma-separated `host:port`) that responds and accepts the token, with TLS
    /// if there is a `ca` to trust. Later calls fail over to the other addresses.
    ///
    /// # Errors
    /// Every address failed. The error gives the reason for each.
    pub async fn connect(
        addresses: &str,
        ca: Option<&[u8]>,
        token: &str,
        progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let authorization = format!("Bearer {token}").parse::<MetadataValue<Ascii>>();
        let authorization =
            authorization.map_err(|_| Error::invalid_argument("the token must be one line of ASCII"))?;
        let addresses = addresses.split(',').map(str::trim).filter(|address| !address.is_empty());
        let nodes = ControlNodes::new(&addresses.map(|address| endpoint(address, ca)).collect::<Result<Vec<_>, _>>()?);
        let search = nodes.search(&authorization).await;
        for (address, status) in search.rejections {
            let error = Error::from(status);
            if search.found.is_none() {
                return Err(error);
            }
            progress(Progress::Notice(format!(
                "skipping {address}, which rejects a token that other nodes accept: {error}"
            )));
        }
        if search.found.is_none() {
            let message = format!(
                "cannot reach the control plane at {}; --server takes client ports, and the control port is \
                 {CONTROL_STEP} above unless --control names it",
                search.problems.join(", ")
            );
            return Err(Error::failed(message).with_code("UNREACHABLE"));
        }
        Ok(Self::with_failover(nodes, authorization))
    }
}

/// The control plane at `address`, with TLS when there is a `ca` to trust.
///
/// # Errors
/// The address or the certificate is invalid, or tokens would cross the network unencrypted without `tcp://`.
pub fn endpoint(address: &str, ca: Option<&[u8]>) -> Result<Endpoint, Error> {
    let plain = address.strip_prefix(PLAIN_TEXT_SCHEME);
    if ca.is_none() && plain.is_none() {
        check_plain_text(address)
            .map_err(|reason| Error::invalid_argument(format!("the control connection {reason}")))?;
    }
    let address = plain.unwrap_or(address);
    let endpoint = match ca {
        // The connect timeout covers TCP only, and the kernel accepts connections for a frozen process.
        Some(ca) => Endpoint::from_shared(format!("https://{address}")).and_then(|endpoint| {
            let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
            endpoint.tls_config(tls.timeout(PROBE_TIMEOUT))
        }),
        None => Endpoint::from_shared(format!("http://{address}")),
    };
    Ok(endpoint
        .map_err(|error| Error::invalid_argument(error).at(address))?
        .connect_timeout(CONTROL_CONNECT_TIMEOUT)
        .http2_keep_alive_interval(CONTROL_PING_INTERVAL)
        .keep_alive_timeout(CONTROL_PING_TIMEOUT)
        .timeout(CONTROL_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_plane_is_five_ports_above() {
        assert_eq!(control_addresses("a:7700, tls://b:7730", None).unwrap(), "a:7705,b:7735");
        for invalid in ["ws://a:7710", "a", "a:65535", "a:x"] {
            assert!(control_addresses(invalid, None).unwrap_err().to_string().contains(invalid), "{invalid}");
        }
    }

    #[test]
    fn another_machine_needs_tls_unless_its_address_asks_for_plain_text() {
        let endpoint_of = |server| endpoint(&control_addresses(server, None).unwrap(), None);
        assert!(endpoint_of("bus1:7700").unwrap_err().to_string().contains("unencrypted"));
        assert_eq!(endpoint_of("tcp://bus1:7700").unwrap().uri(), "http://bus1:7705/");
        assert_eq!(endpoint_of("127.0.0.1:7700").unwrap().uri(), "http://127.0.0.1:7705/");
    }
}
