//! The version of this binary.

use std::sync::LazyLock;

use arqon_proto::{CLIENT_VERSIONS, PEER_VERSIONS};

/// The version and commit, as nodes report them.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "-", env!("ARQON_COMMIT"));

/// The version and commit, with the supported protocol versions.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!("{VERSION} (between nodes: protocol {PEER_VERSIONS}; to clients: protocol {CLIENT_VERSIONS})")
    });
    &TEXT
}
