//! Leaves a node or Shield that has failed without closing its connections: it is frozen, has lost power or is cut off.
//!
//! A slow node looks the same to its clients, so a delay only prompts a question to another node.
//!
//! | the node | another node, which hears from a majority | the client |
//! |---|---|---|
//! | responds, and hears from a majority | is not asked | waits |
//! | is silent or isolated | hears from it, or there is no such node | waits |
//! | is silent | does not hear from it | closes the connection |
//! | is isolated | does not hear from it | closes the connection, and again when leaders have moved or after a growing pause |
//! | is slow to connect, or isolated | names another leader | goes there |
//!
//! Shields know nothing about each other, so a silent one is probed with a new connection, which backpressure does not
//! delay. The client leaves if that gets no response while another Shield responds twice.
//!
//! Pending requests then fail as after a reset, so the usual retries and deduplication apply.

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use antidote::MutexGuard;
use arqon_proto::wire::{self, frame::Body};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use super::Router;
use crate::{
    error::Error,
    limits,
    options::Address,
    transport::{connection::Connection, link::Link, staggered::Staggered, websocket},
};

/// How often a node is checked while requests wait for it or fail. An election takes longer than this.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often other nodes are asked about a suspect one.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(100);
/// A Shield that has been silent for this long is probed. Under backpressure it sends two heartbeats in this time.
const SHIELD_SILENCE_TIME: Duration = Duration::from_secs(1);
/// The pause before each of the two probes of other Shields.
const PROBE_PAUSE: Duration = Duration::from_millis(750);
/// How long other servers are preferred to a suspect one.
const SUSPECT_TIME: Duration = Duration::from_secs(10);
/// The first pause before the connection to an isolated node is closed again. It doubles each time.
const RECLOSE_PAUSE_MIN: Duration = Duration::from_millis(500);

/// What a client knows about the cluster's nodes.
#[derive(Default)]
pub(super) struct Nodes {
    /// The address of the last handshake, and the other nodes that it named.
    discovered: Vec<Address>,
    /// When each suspect server was last silent, slow to connect or isolated.
    suspects: HashMap<Address, Instant>,
    /// For each isolated node, the last time that its connection was closed.
    closes: HashMap<u64, Close>,
}

struct Close {
    at: Instant,
    pause: Duration,
    /// How many partitions the node led, according to another node.
    led_count: u32,
}

impl Nodes {
    /// Decides whether to close the connection to an isolated node, and records a close.
    ///
    /// The node still serves partitions whose quorum is on its side, so closes must become rare. But one close is not
    /// enough: during an election, a node that has not heard of it yet sends the client back to the old leader.
    fn should_close(&mut self, node: u64, led_count: u32, now: Instant) -> bool {
        let pause = match self.closes.get(&node).filter(|last| last.led_count == led_count) {
            Some(last) if now < last.at + last.pause => return false,
            Some(last) => last.pause * 2,
            None => RECLOSE_PAUSE_MIN,
        };
        self.closes.insert(node, Close { at: now, pause, led_count });
        true
    }
}

impl Router {
    /// A Shield's clients share what each of them finds out.
    fn shared_nodes(&self) -> MutexGuard<'_, Nodes> {
        self.parent.as_deref().unwrap_or(self).nodes.lock()
    }

    pub(super) fn is_suspect(&self, address: &Address) -> bool {
        self.shared_nodes().suspects.get(address).is_some_and(|since| since.elapsed() < SUSPECT_TIME)
    }

    pub(super) fn set_suspect(&self, address: &Address, is_suspect: bool) {
        let suspects = &mut self.shared_nodes().suspects;
        suspects.retain(|other, since| other != address && since.elapsed() < SUSPECT_TIME);
        if is_suspect {
            suspects.insert(address.clone(), Instant::now());
        }
    }

    /// The configured servers from the preferred one on, then the discovered ones, sorted by [`Router::rank`].
    pub(super) fn servers(&self) -> Vec<Address> {
        let mut servers = self.seeds.clone();
        servers.rotate_left(self.preferred.load(Ordering::Relaxed) % self.seeds.len());
        servers.extend(self.shared_nodes().discovered.iter().filter(|it| !self.seeds.contains(it)).cloned());
        servers.sort_by_cached_key(|address| self.rank(address));
        servers
    }

    /// Sorts suspect servers last, and otherwise connected ones first.
    fn rank(&self, address: &Address) -> (bool, bool) {
        let is_open = self.connections.lock().get(address).and_then(|cell| cell.get()).is_some_and(|it| it.is_alive());
        (self.is_suspect(address), !is_open)
    }

    /// Starts to watch the server behind a new connection. A shared connection is watched once, by its owner.
    pub(super) fn watch(&self, connection: &Connection) {
        let welcome = connection.welcome();
        let address = connection.address();
        self.set_suspect(address, welcome.isolated);
        let has_peers = if self.is_websocket() { self.seeds.len() > 1 } else { !welcome.peer_addresses.is_empty() };
        let Some(link) = connection.own_link().filter(|_| has_peers) else { return };
        let peers = welcome.peer_addresses.iter().take(limits::ADDRESS_COUNT_MAX).cloned().map(Address::Tcp);
        self.shared_nodes().discovered = peers.chain([address.clone()]).collect();
        link.is_isolated.store(welcome.isolated, Ordering::Relaxed);
        if !welcome.isolated {
            self.nodes.lock().closes.remove(&welcome.node);
        }
        tokio::spawn(Watch { router: self.this.clone(), link: link.clone(), node: welcome.node }.run());
    }

    /// Connects to the last known leader of a partition.
    ///
    /// # Errors
    /// Also `NOT_LEADER`, if `leader` is slow to connect or isolated and another node names its successor.
    pub(super) async fn connect_to_leader(
        &self,
        topic: &str,
        partition: u32,
        leader: &Address,
    ) -> Result<Arc<Connection>, Error> {
        let moved = async {
            loop {
                if self.is_suspect(leader)
                    && let Err(redirect) = Box::pin(self.confirm_leader(topic, partition, leader)).await
                {
                    return redirect;
                }
                sleep(INQUIRY_INTERVAL).await;
            }
        };
        let connection = tokio::select! {
            biased;
            connection = self.connect_to_required(leader) => connection?,
            redirect = moved => return Err(redirect),
        };
        if connection.is_isolated() {
            Box::pin(self.confirm_leader(topic, partition, leader)).await?;
        }
        Ok(connection)
    }

    /// Fails with a redirect if the nodes name a leader other than `leader`.
    async fn confirm_leader(&self, topic: &str, partition: u32, leader: &Address) -> Result<(), Error> {
        let Ok(description) = self.fetch_description(topic).await else { return Ok(()) };
        let named = description.partitions.iter().find(|it| it.partition == partition).map(|it| &it.leader_address);
        let Some(successor) = named.filter(|it| !it.is_empty() && it.as_str() != leader.as_str()) else {
            return Ok(());
        };
        Err(Error::from(wire::Error {
            code: wire::ErrorCode::NotLeader.into(),
            message: format!("the leader of {topic}/{partition} has moved to {successor}"),
            leader_address: successor.clone(),
            ..Default::default()
        }))
    }

    /// Why a request has timed out. Without a quorum, its `last_error` alone would blame a single node.
    pub(crate) fn timeout_reason(&self, last_error: &str) -> String {
        let connections = self.connections.lock();
        let open = Vec::from_iter(connections.values().filter_map(|cell| cell.get()).filter(|it| it.is_alive()));
        match open.iter().map(|it| it.address().as_str()).min() {
            Some(server) if open.iter().all(|it| it.is_isolated()) => format!(
                "no quorum: {server} cannot reach a majority of the nodes (see `arqon cluster status`); last error: \
                 {last_error}"
            ),
            _ => last_error.to_owned(),
        }
    }

    /// What `server` knows about `node`, if it is another node and hears from a majority.
    async fn check_at(&self, server: &Address, node: u64) -> Option<wire::NodeChecked> {
        let connection = self.connection(server).await.ok()?;
        if connection.welcome().node == node || connection.welcome().peer_addresses.is_empty() {
            return None;
        }
        let deadline = Instant::now() + self.options.attempt_timeout;
        match connection.exchange(Body::CheckNode(wire::CheckNode { node }), &[], deadline).await {
            Ok((Body::NodeChecked(checked), _)) if !checked.isolated => Some(checked),
            _ => None,
        }
    }

    /// Opens a WebSocket and closes it. Without a `Hello`, it involves no node and no connections quota.
    async fn probe(&self, shield: &Address) -> Result<(), Error> {
        let token = self.keyring.token().await?;
        let tls = self.keyring.tls();
        let (_reader, mut writer) = websocket::open(shield.as_str(), &token, tls.as_ref()).await?;
        writer.close().await.ok();
        Ok(())
    }

    /// Whether a Shield other than `silent` accepts a probe.
    async fn probe_others(&self, silent: &Address) -> bool {
        let mut others = self.servers();
        others.retain(|shield| shield != silent);
        let probes =
            others.iter().map(|shield| timeout(self.options.connect_timeout, self.probe(shield)).boxed()).collect();
        let mut probes = Staggered::new(probes);
        while let Some(outcome) = probes.next().await {
            if matches!(outcome, Ok(Ok(()))) {
                return true;
            }
        }
        false
    }
}

/// The task that watches one link until it ends.
struct Watch {
    router: Weak<Router>,
    link: Arc<Link>,
    node: u64,
}

impl Watch {
    async fn run(self) {
        tokio::select! {
            biased;
            () = self.link.ended() => {}
            Some(reason) = self.failure() => {
                tracing::info!(server = %self.link.address, reason, "failing over");
                self.link.lose(reason);
            }
        }
    }

    /// Waits until the node has failed, and returns how. `None` if the link or its client ends first.
    async fn failure(&self) -> Option<&'static str> {
        let link = &self.link;
        loop {
            if link.is_isolated.load(Ordering::Relaxed) {
                sleep(INQUIRY_INTERVAL).await;
                // Also check an idle link, to notice the recovery.
                timeout(CHECK_INTERVAL, link.needs_check()).await.ok();
            } else {
                sleep(CHECK_INTERVAL).await;
                link.needs_check().await;
            }
            let is_isolated = tokio::select! {
                biased;
                checked = link.check() => checked?.isolated,
                () = self.confirmed_silence() => {
                    self.router.upgrade()?.set_suspect(&link.address, true);
                    return Some(match link.address {
                        Address::Tcp(_) => "it does not respond, neither to this client nor to other nodes",
                        Address::WebSocket(_) => "it does not respond, and another Shield does",
                    });
                }
            };
            link.is_isolated.store(is_isolated, Ordering::Relaxed);
            let router = self.router.upgrade()?;
            router.set_suspect(&link.address, is_isolated);
            if !is_isolated {
                router.nodes.lock().closes.remove(&self.node);
            } else if link.has_pending()
                && let Some(checked) = Box::pin(self.inquire()).await
                && router.nodes.lock().should_close(self.node, checked.led_count, Instant::now())
            {
                return Some("it is cut off from the other nodes");
            }
        }
    }

    /// Waits until neither this client nor another node hears from the node, or until the Shield is found frozen.
    async fn confirmed_silence(&self) {
        if self.link.address.is_websocket() {
            loop {
                sleep(SHIELD_SILENCE_TIME).await;
                if self.link.silence() >= SHIELD_SILENCE_TIME && self.is_frozen_shield().boxed().await {
                    return;
                }
            }
        }
        let is_silent = || self.link.silence() >= limits::SLOW_SERVER_TIME;
        sleep(limits::SLOW_SERVER_TIME).await;
        // The node may respond during the inquiry.
        while !(is_silent() && Box::pin(self.inquire()).await.is_some() && is_silent()) {
            sleep(INQUIRY_INTERVAL).await;
        }
    }

    /// Whether the Shield ignores a probe and stays silent. The deadline is set by other Shields' responses, so it
    /// stretches when the network is slow or this process is starved.
    async fn is_frozen_shield(&self) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        let started = Instant::now();
        let others_respond = async {
            for _ in 0..2 {
                sleep(PROBE_PAUSE).await;
                if !router.probe_others(&self.link.address).await {
                    return false;
                }
            }
            true
        };
        tokio::select! {
            biased;
            // A rejection is a response too.
            _ = router.probe(&self.link.address) => false,
            do_respond = others_respond => do_respond && self.link.silence() >= started.elapsed(),
        }
    }

    /// The report of the first other node that hears from a majority, if it finds the node silent.
    async fn inquire(&self) -> Option<wire::NodeChecked> {
        let router = self.router.upgrade()?;
        let mut others = router.servers();
        others.retain(|server| *server != self.link.address);
        let checks = others.iter().map(|server| router.check_at(server, self.node).boxed()).collect();
        let mut checks = Staggered::new(checks);
        loop {
            if let Some(checked) = checks.next().await? {
                return checked.silent.then_some(checked);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closes_of_an_isolated_node_become_rare_until_its_leaders_move() {
        let mut nodes = Nodes::default();
        let start = Instant::now();
        let closes = |ms: &u64| nodes.should_close(1, u32::from(*ms < 9_000), start + Duration::from_millis(*ms));
        let closed_ms: Vec<_> = (0..10_000).step_by(100).filter(closes).collect();
        assert_eq!(closed_ms, [0, 500, 1_500, 3_500, 7_500, 9_000, 9_500]);
    }
}
