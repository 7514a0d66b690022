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
        /// The operating system's error.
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
        "data: {0}; list the cluster's other nodes as [[peers]] to copy the metadata from them, or restore the \
         data directory of a single-node cluster from a backup"
    )]
    MetadataLost(#[source] arqon_raft::OpenError),
    /// Partition logs exist but the metadata log is missing, and no peer is configured to copy it from.
    #[error(
        "data: the metadata log is missing although other data exists; list the cluster's other nodes as \
         [[peers]] to copy the metadata from them, or restore the data directory of a single-node cluster from a \
         backup"
    )]
    MetadataMissing,
    /// The data directory is empty, `bootstrap` is not set, and no peer is configured.
    #[error(
        "bootstrap: the data directory is empty and no peers are configured; list the cluster's nodes as \
         [[peers]], or set bootstrap = true to create a single-node cluster"
    )]
    NoPeers,
    /// This node was set to bootstrap, but another node already belongs to a cluster of the same name.
    #[error(
        "bootstrap: cannot bootstrap, because node {node} already belongs to a cluster with this name and secret; \
         list that cluster's nodes as [[peers]] and remove bootstrap"
    )]
    ClusterExists {
        /// The node that connected.
        node: u64,
    },
    /// Another running node has this node's id.
    #[error(
        "node: id {node} is already used by the node at {address}; give this node an unused id and add it with \
         `arqon cluster add-node`"
    )]
    NodeIdTaken {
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
    pub fn is_disk_error(&self) -> bool {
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
