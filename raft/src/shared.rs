//! The state that the host shares with its tasks: the peer server, heartbeats, repair and openraft's network.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use antidote::RwLock;
use arqon_proto::{GroupId, NodeId};
use arqon_storage::Store;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::{clock::Clock, copy_limit::CopyBudget, damage::Repairs, group_table::GroupTable, peer::table::PeerTable};

/// Handles requests that other nodes forward: (from, kind, body).
pub type ForwardHandler = Arc<dyn Fn(NodeId, String, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

pub(crate) struct Shared {
    pub node: NodeId,
    pub clock: Clock,
    pub store: Store,
    pub peers: Arc<PeerTable>,
    pub groups: GroupTable,
    pub repairs: Arc<Repairs>,
    pub copy_budget: CopyBudget,
    pub stopping: watch::Sender<bool>,
    pub abstains: AtomicBool,
    forward: RwLock<Option<ForwardHandler>>,
}

impl Shared {
    pub(crate) fn new(node: NodeId, store: Store, peers: Arc<PeerTable>) -> Self {
        Self {
            node,
            clock: Clock::start(),
            store,
            peers,
            groups: GroupTable::new(node),
            repairs: Arc::default(),
            copy_budget: CopyBudget::default(),
            stopping: watch::Sender::new(false),
            abstains: AtomicBool::new(false),
            forward: RwLock::new(None),
        }
    }

    /// See [`Host::set_abstaining`](crate::Host::set_abstaining).
    pub(crate) fn abstains_in(&self, group: GroupId) -> bool {
        group != GroupId::METADATA && self.abstains.load(Relaxed)
    }

    pub(crate) fn set_forward_handler(&self, handler: Option<ForwardHandler>) {
        *self.forward.write() = handler;
    }

    pub(crate) async fn handle_forward(&self, from: NodeId, kind: String, body: Bytes) -> Result<Bytes, String> {
        let handler = self.forward.read().clone();
        match handler {
            Some(handler) => handler(from, kind, body).await,
            None => Err("node is starting".into()),
        }
    }
}
