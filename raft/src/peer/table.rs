//! The peer table: this node's credentials, and its connections to the other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Weak, atomic::AtomicU64},
};

use antidote::RwLock;
use arqon_proto::{NodeId, limits};
use tokio::sync::watch;

use super::{
    PeerTls, Secret,
    outgoing::Outgoing,
    route::{Relay, Target},
};
use crate::{clock::Clock, supervisor::Supervisor};

/// The connections to one node.
pub(crate) struct Peer {
    pub control: Outgoing,
    pub bulk: Outgoing,
    /// Carries large forwarded requests. Created on first use.
    pub large: LazyLock<Outgoing, Box<dyn FnOnce() -> Outgoing + Send>>,
    /// Dials connections that only test the handshake.
    pub probe: Target,
    /// Send time of the last heartbeats that the node acknowledged, on the host's clock.
    pub acknowledged_ms: AtomicU64,
    route: watch::Receiver<Option<Relay>>,
    /// The nodes that it last reported as directly connected.
    linked: RwLock<Vec<u64>>,
}

impl Peer {
    pub(crate) fn set_linked(&self, nodes: Vec<u64>) {
        *self.linked.write() = nodes;
    }

    fn is_direct(&self) -> bool {
        self.control.is_connected() && self.route.borrow().is_none()
    }

    fn can_relay_to(&self, node: NodeId) -> bool {
        self.is_direct() && self.linked.read().contains(&node.0)
    }
}

struct PeerEntry {
    address: watch::Sender<String>,
    peer: Arc<Peer>,
}

/// The other nodes, as seen from `node`.
pub(crate) struct PeerTable {
    node: NodeId,
    pub secret: Secret,
    pub tls: watch::Sender<Option<PeerTls>>,
    peers: RwLock<BTreeMap<NodeId, PeerEntry>>,
    diallers: RwLock<BTreeSet<NodeId>>,
    supervisor: Supervisor,
    this: Weak<Self>,
}

impl PeerTable {
    pub(crate) fn new(node: NodeId, secret: Secret, tls: Option<PeerTls>, supervisor: Supervisor) -> Arc<Self> {
        let tls = watch::Sender::new(tls);
        Arc::new_cyclic(|this| Self {
            node,
            secret,
            tls,
            peers: RwLock::new(Default::default()),
            diallers: RwLock::new(Default::default()),
            supervisor,
            this: this.clone(),
        })
    }

    /// The connections to a node, created on first use.
    pub(crate) fn get(&self, node: NodeId) -> Arc<Peer> {
        if let Some(entry) = self.peers.read().get(&node) {
            return entry.peer.clone();
        }
        let mut peers = self.peers.write();
        peers.entry(node).or_insert_with(|| self.connect(node)).peer.clone()
    }

    fn connect(&self, node: NodeId) -> PeerEntry {
        let (address, watched) = watch::channel(String::new());
        let route = watch::Sender::new(None);
        let table = self.this.clone();
        let relays = Arc::new(move || table.upgrade().map(|table| table.relays_to(node)).unwrap_or_default());
        let target = |bulk| Target {
            node,
            bulk,
            own_node: self.node,
            secret: self.secret.clone(),
            tls: self.tls.subscribe(),
            address: watched.clone(),
            route: route.clone(),
            relays: relays.clone(),
        };
        let peer = Peer {
            control: Outgoing::start(target(false), &self.supervisor),
            bulk: Outgoing::start(target(true), &self.supervisor),
            large: LazyLock::new(Box::new({
                let target = target(true);
                let supervisor = self.supervisor.clone();
                move || Outgoing::start(target, &supervisor)
            })),
            probe: target(true),
            acknowledged_ms: AtomicU64::new(0),
            route: route.subscribe(),
            linked: RwLock::new(Default::default()),
        };
        PeerEntry { address, peer: Arc::new(peer) }
    }

    /// Sets the addresses of the other nodes, and starts connecting to new ones.
    pub(crate) fn set_addresses(&self, peers: impl IntoIterator<Item = (NodeId, String)>) {
        for (node, address) in peers.into_iter().filter(|(node, _)| *node != self.node) {
            self.get(node);
            let peers = self.peers.read();
            if let Some(entry) = peers.get(&node) {
                entry.address.send_if_modified(|old| {
                    let changed = *old != address;
                    *old = address;
                    changed
                });
            }
        }
    }

    /// Whether the control connection to `node` is up. Always true for this node.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        let peers = self.peers.read();
        node == self.node || peers.get(&node).is_some_and(|entry| entry.peer.control.is_connected())
    }

    /// The nodes that are connected without a relay.
    pub(crate) fn linked(&self) -> Vec<u64> {
        let peers = self.peers.read();
        peers.iter().filter(|(_, entry)| entry.peer.is_direct()).map(|(node, _)| node.0).collect()
    }

    /// The connections to `node` and its address, if it is connected without a relay.
    pub(crate) fn direct(&self, node: NodeId) -> Option<(Arc<Peer>, String)> {
        let peers = self.peers.read();
        let entry = peers.get(&node).filter(|entry| entry.peer.is_direct())?;
        Some((entry.peer.clone(), entry.address.borrow().clone()))
    }

    pub(crate) fn relays_to(&self, target: NodeId) -> Vec<Relay> {
        let peers = self.peers.read();
        let relays = peers.iter().filter(|(_, entry)| entry.peer.can_relay_to(target));
        relays.map(|(node, entry)| Relay { node: *node, address: entry.address.borrow().clone() }).collect()
    }

    /// The nodes that are connected through a relay, each with that relay.
    pub(crate) fn relayed(&self) -> Vec<(NodeId, NodeId)> {
        let peers = self.peers.read();
        let connected = peers.iter().filter(|(_, entry)| entry.peer.control.is_connected());
        connected.filter_map(|(node, entry)| Some((*node, entry.peer.route.borrow().as_ref()?.node))).collect()
    }

    /// The nodes whose process has exited, and when that was last seen.
    pub(crate) fn exited(&self, clock: Clock) -> BTreeMap<NodeId, u64> {
        let peers = self.peers.read();
        let refused = peers.iter().filter_map(|(node, entry)| Some((*node, entry.peer.control.refused_at()?)));
        refused.map(|(node, at)| (node, clock.to_ms(at.into_std()))).collect()
    }

    /// The other nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.peers.read().keys().copied().collect()
    }

    /// Records that a node authenticated with the cluster secret on an incoming connection.
    pub(crate) fn record_dialler(&self, from: NodeId) {
        if let Some(entry) = self.peers.read().get(&from) {
            entry.peer.control.forget_refusal();
        }
        let mut diallers = self.diallers.write();
        if diallers.contains(&from) {
            return;
        }
        if diallers.len() == limits::DIALLER_COUNT_MAX {
            tracing::warn!(node = from.0, "too many distinct nodes have connected; this one is not recorded");
            return;
        }
        diallers.insert(from);
    }

    /// The nodes recorded by [`Self::record_dialler`].
    pub(crate) fn diallers(&self) -> BTreeSet<NodeId> {
        self.diallers.read().clone()
    }

    /// Forgets all peers. Their connections close once no request uses them.
    pub(crate) fn clear(&self) {
        self.peers.write().clear();
    }
}
