//! The reasons why a node does not start.

use std::{io, net::SocketAddr};

use crate::config::ConfigError;

/// Why a node does not start: one line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address cannot be listened on.
    #[error("listen.{key}: cannot listen on {address}: {source}")]
    Listen {
        /// Which port.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("data: {0}")]
    Storage(#[from] arqon_storage::OpenError),
    /// The metadata replica cannot be opened.
    #[error("data: {0}")]
    Metadata(#[from] arqon_raft::OpenError),
    /// The metadata replica is quarantined, and no peer is configured to copy it from.
    #[error(
        "data: {0}; name the other nodes of its cluster as [[peers]] and it is copied from them; a cluster of this node alone has no other copy but a backup of the data directory"
    )]
    MetadataLost(#[source] arqon_raft::OpenError),
    /// Partition logs exist but the metadata log is missing, and no peer is configured to copy it from.
    #[error(
        "data: the log of the metadata is missing beside other data; name the other nodes of its cluster as [[peers]] and it is copied from them; a cluster of this node alone has no other copy but a backup of the data directory"
    )]
    MetadataMissing,
    /// The data directory is empty, `bootstrap` is not set, and no peer is configured.
    #[error(
        "bootstrap: the data directory is empty and the configuration names no other node: name those of its cluster as [[peers]], or set bootstrap = true to form a new cluster of this node alone"
    )]
    Alone,
    /// This node was set to bootstrap, but another node already belongs to a cluster of the same name.
    #[error(
        "bootstrap: node {node} has called under the name and secret of this cluster, so one stands or is being formed: name its nodes as [[peers]] and leave bootstrap out"
    )]
    ClusterStands {
        /// The node that connected.
        node: u64,
    },
    /// Another running node has this node's id.
    #[error(
        "node: node {node} is another one, which runs at {address}: give this one a number of its own and add it with `arqon cluster add-node`"
    )]
    NumberTaken {
        /// The node id.
        node: u64,
        /// The other node's address.
        address: String,
    },
    /// The threads that read old data cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
}

impl StartError {
    /// Whether this is a disk I/O error, in which case a retry may succeed.
    #[must_use]
    pub fn is_of_disk(&self) -> bool {
        use arqon_storage::OpenError;
        match self {
            Self::Storage(OpenError::Io { .. }) => true,
            Self::Metadata(arqon_raft::OpenError::Io { source, .. }) => {
                let opened = source.get_ref().and_then(|inner| inner.downcast_ref());
                source.raw_os_error().is_some() || matches!(opened, Some(OpenError::Io { .. }))
            }
            _ => false,
        }
    }
}
