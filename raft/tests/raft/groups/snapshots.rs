//! Replicas that catch up from a snapshot.

use std::net::SocketAddr;

use arqon_proto::{Offset, limits::SNAPSHOT_PART_SIZE};
use tokio::{
    io::{AsyncReadExt, copy},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

use super::{Cluster, listener, payloads};
use crate::support::{LARGE, TIMEOUT};

/// Makes the snapshot three chunks long.
const LARGE_PAYLOAD: usize = LARGE as usize - 32;

/// A replica that was down while the log was trimmed must end up with the same log start and all retained entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_behind_the_log_start_gets_everything_that_is_retained() {
    let mut cluster = trimmed_without_node_3(1).await;
    cluster.restart(3).await;
    assert_catches_up(cluster).await;
}

/// The snapshot is sent in chunks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_larger_than_a_frame_is_transferred() {
    let mut cluster = trimmed_without_node_3(LARGE_PAYLOAD).await;
    cluster.restart(3).await;
    assert_catches_up(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_sends_a_snapshot_whose_sender_stopped_halfway() {
    let mut cluster = trimmed_without_node_3(LARGE_PAYLOAD).await;
    let front = listener(&cluster.addresses[2].1).await;
    let back = listener((front.local_addr().unwrap().ip(), 0)).await;
    let (link, mut seen) = watch::channel(Link::Limited);
    let relay = tokio::spawn(relay(front, back.local_addr().unwrap(), link.clone()));
    cluster.nodes[2] = Some(cluster.open(3, back).await.unwrap());
    timeout(TIMEOUT, seen.wait_for(|link| *link == Link::Stalled)).await.expect("a second chunk").unwrap();

    let (sender, _) = cluster.leader().await;
    cluster.stop(sender).await;
    assert_eq!(cluster.node(3).group.log().purged(), None, "half a snapshot is not installed");
    link.send_replace(Link::Open);
    // Without node 3, the next leader has no quorum.
    cluster.leader().await;

    relay.abort();
    relay.await.unwrap_err();
    for id in (1..=3).filter(|id| *id != sender) {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    assert_catches_up(cluster).await;
}

#[derive(Clone, Copy, PartialEq)]
enum Link {
    /// Connections stall in the second chunk of a snapshot.
    Limited,
    /// At least one has.
    Stalled,
    /// Stalled connections end, and the others have no limit.
    Open,
}

async fn relay(front: TcpListener, back: SocketAddr, link: watch::Sender<Link>) {
    const LIMIT: u64 = SNAPSHOT_PART_SIZE as u64 * 5 / 4;
    let mut connections = JoinSet::new();
    loop {
        let (mut requests, mut to_sender) = front.accept().await.unwrap().0.into_split();
        let (mut replies, mut to_receiver) = TcpStream::connect(back).await.unwrap().into_split();
        let link = link.clone();
        connections.spawn(async move { copy(&mut replies, &mut to_sender).await });
        connections.spawn(async move {
            if copy(&mut (&mut requests).take(LIMIT), &mut to_receiver).await? < LIMIT || *link.borrow() == Link::Open {
                return copy(&mut requests, &mut to_receiver).await;
            }
            link.send_modify(|link| *link = if *link == Link::Open { Link::Open } else { Link::Stalled });
            link.subscribe().wait_for(|link| *link == Link::Open).await.unwrap();
            Ok(LIMIT)
        });
    }
}

/// Node 3 is down and has only the first record. The others have the records from 40 to 60.
async fn trimmed_without_node_3(first: usize) -> Cluster {
    let mut cluster = Cluster::start(3).await;
    cluster.publish(first).await;
    cluster.stop(3).await;
    let mut middle = None;
    for payload in 2..=60 {
        let applied = cluster.publish(payload).await;
        if payload == 40 {
            middle = Some(applied.position);
        }
    }
    cluster.trim(middle.unwrap()).await;
    cluster
}

async fn assert_catches_up(mut cluster: Cluster) {
    let last = cluster.publish(61).await;
    cluster.converge(last.position.index).await;
    cluster.assert_same(Offset(40), last.position.index);
    for id in 1..=3 {
        assert_eq!(payloads(&cluster.node(id).group), (41..=61).collect::<Vec<_>>(), "node {id}");
    }
    // Check again after a restart from disk.
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    let last = cluster.publish(62).await;
    assert_eq!(last.base_offset, Offset(61));
    cluster.converge(last.position.index).await;
    cluster.assert_same(Offset(40), last.position.index);
    for id in 1..=3 {
        assert_eq!(payloads(&cluster.node(id).group), (41..=62).collect::<Vec<_>>(), "node {id}");
    }
}
