//! Dials a peer, directly or through a third node.
//!
//! ```text
//!   node 1 ──── cut ──── node 2
//!      '───► node 3 ───────^        copies bytes; TLS and the handshake are between 1 and 2
//! ```
//!
//! Each reply to a heartbeat lists the nodes that its sender reaches directly. The control connection uses such a
//! relay while direct dials fail, and the other connections follow its route. A route has at most one relay.

use std::{future::pending, io, sync::Arc, time::Duration};

use arqon_proto::{
    NodeId, limits,
    wire::{self, PeerFrame, peer_frame::Body as Message},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{copy_bidirectional_with_sizes, join},
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    PeerTls, Secret,
    framed::{Body, FrameReader, FrameWriter},
    tls::{self, Reader, Writer},
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
/// A relay must be available for this long before it is used, so that a direct dial has had its chance.
const RELAY_DELAY: Duration = Duration::from_millis(limits::REDIAL_MS_MAX + 100);
/// The pause between direct dials while a relay is in use.
const DIRECT_DIAL_INTERVAL: Duration = Duration::from_secs(2);
const RELAY_BUFFER_SIZE: usize = 64 << 10;

/// A node that reaches the target directly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Relay {
    pub node: NodeId,
    pub address: String,
}

/// The peer to connect to, and this node's credentials.
pub(crate) struct Target {
    pub node: NodeId,
    pub bulk: bool,
    pub own_node: NodeId,
    pub secret: Secret,
    pub tls: watch::Receiver<Option<PeerTls>>,
    pub address: watch::Receiver<String>,
    /// The relay of the last control connection.
    pub route: watch::Sender<Option<Relay>>,
    /// Lists the relays that are available now.
    pub relays: Arc<dyn Fn() -> Vec<Relay> + Send + Sync>,
}

/// An authenticated connection.
pub(crate) struct Link {
    pub version: u32,
    pub relay: Option<Relay>,
    pub reader: FrameReader<Reader>,
    pub writer: FrameWriter<Writer>,
}

impl Target {
    /// Dials a control connection directly, and any other on the control connection's route.
    pub(crate) async fn dial(&self) -> io::Result<Link> {
        let mut route = self.route.subscribe();
        loop {
            let relay = route.borrow_and_update().clone().filter(|_| self.bulk);
            tokio::select! {
                link = self.dial_through(relay) => return link,
                _ = route.changed() => {}
            }
        }
    }

    /// Tries the relays until one connects. Never returns for a connection that does not choose its route.
    pub(super) async fn dial_any_relay(&self) -> Link {
        if self.bulk {
            return pending().await;
        }
        loop {
            let available = (self.relays)();
            sleep(RELAY_DELAY).await;
            for relay in (self.relays)().into_iter().filter(|relay| available.contains(relay)) {
                match self.dial_through(Some(relay)).await {
                    Ok(link) => return link,
                    Err(error) => tracing::debug!(node = self.node.0, %error, "cannot connect through a relay"),
                }
            }
        }
    }

    /// Records the route of a new connection.
    pub(super) fn record_route(&self, relay: Option<&Relay>) {
        if self.bulk || self.route.borrow().as_ref() == relay {
            return;
        }
        match relay {
            Some(relay) => {
                tracing::warn!(node = self.node.0, relay = relay.node.0, "no direct link to a peer; using a relay")
            }
            None => tracing::info!(node = self.node.0, "the direct link to a peer works again"),
        }
        self.route.send_replace(relay.cloned());
    }

    /// Waits until a connection through `relay` should be replaced, and dials its replacement.
    pub(super) async fn reroute(&self, relay: Option<Relay>) -> io::Result<Link> {
        if self.bulk {
            self.route.subscribe().wait_for(|route| *route != relay).await.expect("self holds a sender");
            return self.dial().await;
        }
        if relay.is_none() {
            return pending().await;
        }
        loop {
            sleep(DIRECT_DIAL_INTERVAL).await;
            if let Ok(link) = self.dial().await {
                return Ok(link);
            }
        }
    }

    async fn dial_through(&self, relay: Option<Relay>) -> io::Result<Link> {
        let address = self.address.borrow().clone();
        if address.is_empty() {
            return Err(io::Error::other("peer address is unknown"));
        }
        let dialling = Box::pin(async {
            let stream = match &relay {
                Some(relay) => self.open_tunnel(relay).await?,
                None => hedged(|| tls::connect_tcp(&address)).await?,
            };
            self.handshake(stream, self.node, &address).await
        });
        let link =
            timeout(HANDSHAKE_TIMEOUT, dialling).await.map_err(|_| io::Error::other("handshake timed out"))??;
        Ok(Link { relay, ..link })
    }

    async fn open_tunnel(&self, relay: &Relay) -> io::Result<(Reader, Writer)> {
        let stream = hedged(|| tls::connect_tcp(&relay.address)).await?;
        let Link { mut reader, mut writer, .. } = self.handshake(stream, relay.node, &relay.address).await?;
        send(&mut writer, Message::Relay(wire::RelayRequest { node: self.node.0 })).await?;
        match reader.next().await?.and_then(|(frame, _)| frame.body) {
            Some(Message::Ready(_)) => Ok((reader.into_inner(), writer.into_inner())),
            _ => Err(io::Error::other(format!("node {} cannot relay to it", relay.node))),
        }
    }

    async fn handshake(&self, stream: (Reader, Writer), node: NodeId, address: &str) -> io::Result<Link> {
        let tls = self.tls.borrow().clone();
        let (reader, writer) = tls::secure(stream, address, tls.as_ref()).await?;
        let mut reader = FrameReader::new(reader);
        let mut writer = FrameWriter::new(writer);
        let version = self.secret.dial(&mut reader, &mut writer, self.own_node, node, self.bulk).await?;
        Ok(Link { version, relay: None, reader, writer })
    }
}

/// Connects an authenticated peer to the node at `address`, until either side closes.
pub(crate) async fn relay(
    reader: FrameReader<Reader>,
    mut writer: FrameWriter<Writer>,
    address: &str,
) -> io::Result<()> {
    let (from_target, to_target) = timeout(HANDSHAKE_TIMEOUT, tls::connect_tcp(address)).await??;
    send(&mut writer, Message::Ready(wire::PeerReady {})).await?;
    let mut dialler = join(reader.into_inner(), writer.into_inner());
    let mut target = join(from_target, to_target);
    copy_bidirectional_with_sizes(&mut dialler, &mut target, RELAY_BUFFER_SIZE, RELAY_BUFFER_SIZE).await.map(drop)
}

async fn send(writer: &mut FrameWriter<Writer>, message: Message) -> io::Result<()> {
    writer.push(&PeerFrame { body: Some(message), ..Default::default() }, &Body::EMPTY)?;
    writer.flush().await
}

/// Starts attempts at intervals until one ends. The kernel repeats a lost SYN only after one or two seconds, which would
/// delay the recovery from a network partition. Earlier attempts continue, so that a slow link still connects.
async fn hedged<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(outcome)) = timeout(Duration::from_millis(limits::REDIAL_MS_MAX), attempts.next()).await {
            return outcome;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_dial_is_repeated_but_not_cancelled() {
        for (durations_ms, winner_ms) in [([3_000, 10], 10), ([700, 3_000], 700)] {
            let mut attempts = durations_ms.into_iter().map(|ms| async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                ms
            });
            assert_eq!(hedged(|| attempts.next().unwrap()).await, winner_ms);
        }
    }
}
