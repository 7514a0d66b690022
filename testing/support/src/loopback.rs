//! Addresses for servers that are stopped and started again.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    net::Ipv4Addr,
};

/// A loopback address that no other test uses. Outgoing connections use 127.0.0.1, so the port of a stopped node is
/// still free when the node restarts, whatever else runs on this machine.
pub fn own_loopback() -> Ipv4Addr {
    let [.., high, middle, low] = RandomState::new().build_hasher().finish().to_be_bytes();
    Ipv4Addr::new(127, high | 1, middle, low | 1)
}
