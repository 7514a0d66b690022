//! The version of this binary.

use std::sync::LazyLock;

use arqon_proto::{CLIENT_VERSIONS, PEER_VERSIONS};

/// The version and commit, as nodes report them.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "-", env!("ARQON_COMMIT"));

/// What `up` and `node` say unless this is a release build.
pub const DEVELOPMENT_WARNING: Option<&str> = match cfg!(debug_assertions) {
    true => Some("this is a slow development build; for production and benchmarks, use cargo build --release"),
    false => None,
};

/// The version and commit, with the supported protocol versions. Benchmarks and packaging read the kind of build here.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let build = if DEVELOPMENT_WARNING.is_some() { ", development build" } else { "" };
        format!("{VERSION} (between nodes: protocol {PEER_VERSIONS}; to clients: protocol {CLIENT_VERSIONS}){build}")
    });
    &TEXT
}
