//! A leader whose followers' replies are delayed.

use std::{net::SocketAddr, path::Path, time::Duration};

use arqon_proto::NodeId;
use arqon_raft::{Host, HostOptions, ProposeError};
use arqon_storage::{Identity, Options, Store};
use futures_util::{FutureExt, future::select_all};
use tokio::{
    io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::yield_now,
    time::{sleep, timeout},
};

use crate::support::{Node, TIMEOUT, batch, first_replica, open_node};

/// A proxy in front of a node. Each direction holds its bytes back while its value is `false`.
#[derive(Clone)]
struct Proxy {
    requests: watch::Sender<bool>,
    replies: watch::Sender<bool>,
}

impl Proxy {
    async fn run(self, listener: TcpListener, node: SocketAddr) -> io::Result<()> {
        loop {
            self.connect(listener.accept().await?.0, node).await?;
        }
    }

    async fn connect(&self, peer: TcpStream, node: SocketAddr) -> io::Result<()> {
        let (from_peer, to_peer) = peer.into_split();
        let (from_node, to_node) = TcpStream::connect(node).await?.into_split();
        tokio::spawn(forward(from_peer, to_node, self.requests.subscribe()));
        tokio::spawn(forward(from_node, to_peer, self.replies.subscribe()));
        Ok(())
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut is_open: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(4_096);
    while from.read_buf(&mut bytes).await? > 0 && is_open.wait_for(|is_open| *is_open).await.is_ok() {
        to.write_all(&bytes).await?;
        bytes.clear();
    }
    Ok(())
}

async fn start_behind_proxies(dir: &Path) -> (Vec<Node>, Vec<Proxy>) {
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    let mut proxies = Vec::new();
    let mut nodes = Vec::new();
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    for id in 1..=3 {
        let front = bind().await;
        let back = bind().await;
        let proxy = Proxy { requests: watch::Sender::new(true), replies: watch::Sender::new(true) };
        addresses.push((NodeId(id), front.local_addr().unwrap().to_string()));
        tokio::spawn(proxy.clone().run(front, back.local_addr().unwrap()));
        listeners.push(back);
        proxies.push(proxy);
    }
    for (id, listener) in (1..).zip(listeners) {
        let identity = Identity { cluster: "test".into(), node: NodeId(id) };
        let store = Store::open(&dir.join(id.to_string()), identity, Options::default()).unwrap();
        nodes.push(open_node(id, first_replica(id), &addresses, store, listener, None).await.unwrap());
    }
    (nodes, proxies)
}

/// The followers stall for longer than a heartbeat's timeout, but too briefly for an election.
#[tokio::test]
async fn a_read_outlasts_a_short_stall_of_the_followers() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, proxies) = start_behind_proxies(dir.path()).await;
    let set_open = |is_open: bool| proxies.iter().for_each(|proxy| proxy.replies.send_modify(|it| *it = is_open));
    let story = async {
        let ready =
            nodes.iter().map(|node| Box::pin(async { node.group.watch().wait_for(|it| it.ready).await.is_ok() }));
        let leader = &nodes[select_all(ready).await.1].group;
        nodes.iter().for_each(|node| node.group.set_elections_enabled(false));
        // A busy machine can prolong a stall, so one success is enough.
        loop {
            while leader.leader_silence() > Duration::from_millis(300) {
                sleep(Duration::from_millis(10)).await;
            }
            set_open(false);
            let mut read = Box::pin(leader.confirm_leader());
            let is_waiting = timeout(Duration::from_millis(1_100), &mut read).await.is_err();
            set_open(true);
            if is_waiting && read.await.is_ok() {
                return;
            }
        }
    };
    timeout(TIMEOUT, story).await.unwrap();
    for node in nodes {
        node.host.shutdown().await;
    }
}

/// Both followers acknowledge an entry, and then hear no more from the leader, so they may elect another one. Their
/// replies arrive during a read. The first commits the entry, and openraft takes the second for an answer to the commit
/// notification.
#[tokio::test]
async fn replies_from_before_a_read_do_not_confirm_it() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, mut proxies) = start_behind_proxies(dir.path()).await;
    let story = async {
        let ready = nodes.iter().map(|node| {
            Box::pin(async { node.group.watch().wait_for(|status| status.ready).await.map(|status| status.term) })
        });
        let (term, index, _) = select_all(ready).await;
        let term = term.unwrap();
        let leader = &nodes[index].group;
        nodes.iter().for_each(|node| node.group.set_elections_enabled(false));
        proxies.remove(index);
        let first = leader.propose(term, batch(vec![1])).await.unwrap().await.unwrap();
        for node in &nodes {
            node.group.readable().wait_for(|readable| readable.index >= Some(first.position.index)).await.unwrap();
        }

        // On this runtime, nothing is replicated and answered before the proposal returns.
        let proposal = leader.propose(term, batch(vec![2])).await.unwrap();
        proxies.iter().for_each(|proxy| proxy.replies.send_modify(|is_open| *is_open = false));
        while nodes.iter().any(|node| node.group.log().flushed() <= Some(first.position)) {
            yield_now().await;
        }
        proxies.iter().for_each(|proxy| proxy.requests.send_modify(|is_open| *is_open = false));
        let mut read = Box::pin(leader.confirm_leader());
        assert!(read.as_mut().now_or_never().is_none());
        proxies[0].replies.send_replace(true);
        proposal.await.unwrap();
        proxies[1].replies.send_replace(true);
        read.await
    };
    let read = timeout(TIMEOUT, story).await.unwrap();
    assert!(matches!(read, Err(ProposeError::NotLeader { .. })), "{read:?}");
    for node in nodes {
        node.host.shutdown().await;
    }
}

/// The hosts have no groups, so no append can time out and close the bulk connection.
#[tokio::test]
async fn both_connections_to_a_silent_peer_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let front = bind().await;
    let back = bind().await;
    let address = back.local_addr().unwrap();
    let hosts = [(NodeId(1), bind().await), (NodeId(2), back)].map(|(node, peer_listener)| {
        let identity = Identity { cluster: "test".into(), node };
        let store = Store::open(&dir.path().join(node.0.to_string()), identity, Options::default()).unwrap();
        let cluster = "test".into();
        let secret = vec![1; 32];
        Host::start(HostOptions { node, cluster, secret, alternate_secret: None, tls: None, peer_listener }, store)
    });
    hosts[0].set_peers(vec![(NodeId(2), front.local_addr().unwrap().to_string())]);
    let proxy = Proxy { requests: watch::Sender::new(true), replies: watch::Sender::new(true) };
    let story = async {
        for (stream, _) in [front.accept().await.unwrap(), front.accept().await.unwrap()] {
            proxy.connect(stream, address).await.unwrap();
        }
        while !hosts[0].peer_reachable(NodeId(2)) {
            yield_now().await;
        }
        // The bulk handshake runs alongside, and ends before the next few replies arrive.
        for _ in 0..3 {
            hosts[0].forward(NodeId(2), "unhandled", Default::default()).await.unwrap_err();
        }
        proxy.replies.send_replace(false);
        proxy.requests.closed().await;
    };
    timeout(TIMEOUT, story).await.unwrap();
    for host in hosts {
        host.shutdown().await;
    }
}
