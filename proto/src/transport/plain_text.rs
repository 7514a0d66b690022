//! Where a client may send its token without TLS: to this machine, or where the address asks for it.

use std::net::IpAddr;

/// The prefix with which a node's address asks for a connection without TLS.
pub const PLAIN_TEXT_SCHEME: &str = "tcp://";

/// Whether `host` is `localhost` or a loopback address. Other names are not resolved.
#[must_use]
pub fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Checks a `host:port` that is about to get a token without TLS, although no address has asked for that.
///
/// # Errors
/// The reason and the remedy, if it is on another machine.
pub fn check_plain_text(address: &str) -> Result<(), String> {
    if is_loopback_host(address.rsplit_once(':').map_or(address, |(host, _)| host)) {
        return Ok(());
    }
    Err(format!(
        "would send the token to {address} unencrypted; set the CA certificate (--ca, ARQON_CA), or write \
         {PLAIN_TEXT_SCHEME}{address} for a cluster without TLS"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_gets_a_token_unencrypted() {
        for address in ["localhost:7700", "127.0.0.1:7700", "127.3.0.9:1", "[::1]:7700"] {
            assert_eq!(check_plain_text(address), Ok(()), "{address}");
        }
        for address in ["bus1:7700", "192.0.2.1:7700", "localhost.example.com:7700", "127.0.0.1.example.com:7700"] {
            assert!(check_plain_text(address).unwrap_err().contains(&format!("tcp://{address}")), "{address}");
        }
    }
}
