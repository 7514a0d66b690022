//! What a node reports about itself, for rolling restarts and for diagnosing misconfiguration.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::net::SocketAddr;

use arqon_proto::wire;
use arqon_spine::{Config, Node, StartError};
use arqon_test_cluster::{Certificates, Cluster, authorized, batch, until};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
};

/// Why a node is not ready; empty when it is.
fn reason(cluster: &Cluster, index: usize) -> String {
    cluster.nodes[index].as_ref().unwrap().not_ready().unwrap_or_default()
}

async fn wait_for_reason(cluster: &Cluster, index: usize, part: &str) {
    until(part, async || reason(cluster, index).contains(part)).await;
}

/// Writes to the leader of every partition.
async fn write_everywhere(cluster: &Cluster, via: usize, topic: &str, partitions: u32, payload: &str) {
    for partition in 0..partitions {
        until("every partition accepts records", async || {
            let leader = cluster.leader_of(via, topic, partition as usize).await;
            let mut client = cluster.connect(leader, &cluster.admin()).await;
            client.produce(topic, partition, batch(&[payload])).await.is_ok()
        })
        .await;
    }
}

/// Two of three nodes stop. A rolling restart must not see the last one as ready.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_ready_without_a_quorum() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(0).await;
    // Two of three nodes can serve all clients.
    until("two nodes are ready", async || reason(&cluster, 1).is_empty() && reason(&cluster, 2).is_empty()).await;
    cluster.stop(1).await;
    wait_for_reason(&cluster, 2, "no quorum: of 3 nodes, 1 responded").await;
    let (status, text) = cluster.get(2, "/readyz").await;
    assert!(status == 503 && text.contains(&format!("node 1 at {}", cluster.addresses[0].peer)), "{text}");
    assert_eq!(cluster.get(2, "/healthz").await.0, 200, "the node needs no restart");
    cluster.restart(0).await;
    cluster.wait_ready().await;
    cluster.shutdown().await;
}

/// Accepts connections at `from`, and forwards them to `to`. Aborting the task closes them all.
async fn forward(from: SocketAddr, to: SocketAddr) -> AbortHandle {
    let listener = TcpListener::bind(from).await.unwrap();
    let accepting = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut incoming, _) = listener.accept().await.unwrap();
            connections
                .spawn(async move { copy_bidirectional(&mut incoming, &mut TcpStream::connect(to).await?).await });
        }
    });
    accepting.abort_handle()
}

/// The node misses no entry, and its own connections work.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_no_peer_can_connect_to_is_not_ready() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.status(0).await.metadata_leader as usize - 1;
    let hidden = (leader + 1) % 3;
    cluster.stop(hidden).await;
    let listeners = cluster.bind_unused_ports();
    let advertised = cluster.addresses[hidden].peer;
    let bound = listeners.addresses().unwrap().peer;
    cluster.nodes[hidden] = Some(Node::start_on(cluster.configs[hidden].clone(), listeners).await.unwrap());
    let link = forward(advertised, bound).await;
    cluster.wait_ready().await;

    link.abort();
    wait_for_reason(&cluster, hidden, "waiting for a heartbeat from node").await;
    forward(advertised, bound).await;
    cluster.wait_ready().await;
    cluster.shutdown().await;
}

/// A disk is replaced, and the next node is stopped as soon as the first reports that it is ready.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_with_a_new_disk_is_ready_only_when_another_node_can_stop() {
    const PARTITIONS: u32 = 8;
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "events", PARTITIONS).await.unwrap();
    let payload = "x".repeat(500_000);
    for _ in 0..8 {
        write_everywhere(&cluster, 0, "events", PARTITIONS, &payload).await;
    }
    until("any node may be stopped", async || cluster.get(2, "/may-stop").await.0 == 200).await;
    cluster.stop(1).await;
    until("no other node may be stopped", async || {
        let (status, text) = cluster.get(2, "/may-stop").await;
        status == 503 && text.contains("without this node")
    })
    .await;
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.restart(1).await;
    until("the node is ready", async || reason(&cluster, 1).is_empty()).await;
    cluster.stop(2).await;
    write_everywhere(&cluster, 0, "events", PARTITIONS, "y").await;
    cluster.shutdown().await;
}

/// The configuration of node `index` on another host, with an empty disk.
fn copied(cluster: &Cluster, index: usize) -> Config {
    let mut config = cluster.configs[index].clone();
    config.data = cluster.data(9);
    let listen = &mut config.listen;
    for address in [&mut listen.client, &mut listen.peer, &mut listen.control, &mut listen.admin] {
        *address = format!("{}:0", address.rsplit_once(':').unwrap().0);
    }
    config
}

/// A fourth host gets the configuration of node 2, including its node id.
#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_running_node_cannot_be_reused() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, "events", 3).await.unwrap();
    let before = cluster.status(0).await.nodes;
    let error = Node::start(copied(&cluster, 1)).await.err().unwrap();
    assert!(matches!(error, StartError::NodeIdTaken { node: 2, .. }), "{error}");
    assert!(error.to_string().contains(&cluster.addresses[1].peer.to_string()), "{error}");
    let infos = |nodes: Vec<wire::NodeStatus>| nodes.into_iter().map(|node| node.info).collect::<Vec<_>>();
    assert_eq!(infos(cluster.status(0).await.nodes), infos(before), "the original node keeps its replicas");
    assert_eq!(reason(&cluster, 1), "");
    cluster.shutdown().await;
}

/// The same while node 2 is down: a process that the cluster cannot reach under that id must not displace it.
#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_stopped_node_cannot_be_taken_over() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(1).await;
    let config = copied(&cluster, 1);
    let bound = cluster.bind_unused_ports();
    let other = cluster.addresses.len();
    cluster.addresses.push(bound.addresses().unwrap());
    let starting = tokio::spawn(Node::start_on(config, bound));
    until("the node reports the problem", async || {
        let (status, text) = cluster.get(other, "/readyz").await;
        status == 503 && text.contains("cannot reach this node there")
    })
    .await;
    assert_eq!(cluster.get(other, "/healthz").await.0, 200, "a waiting node is healthy");
    cluster.restart(1).await;
    until("the node is ready", async || reason(&cluster, 1).is_empty()).await;
    let error = starting.await.unwrap().err().unwrap();
    assert!(matches!(error, StartError::NodeIdTaken { node: 2, .. }), "{error}");
    assert!(cluster.data(1).join("logs/0-2").exists(), "the original node keeps its metadata replica");
    cluster.shutdown().await;
}

/// A removed node is restarted with its old data.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restarted_removed_node_explains_how_to_rejoin() {
    let mut cluster = Cluster::start(3).await;
    let fourth = cluster.add_another().await;
    cluster.wait_ready().await;
    let mut control = cluster.control(0).await;
    let request = authorized(wire::DrainNodeRequest { node: 4, cancel: false }, &cluster.operator());
    control.drain_node(request).await.unwrap();
    until("the node is drained and removed", async || {
        let request = authorized(wire::RemoveNodeRequest { node: 4 }, &cluster.operator());
        control.remove_node(request).await.is_ok()
    })
    .await;
    wait_for_reason(&cluster, fourth, "node 4 was removed from the cluster").await;
    cluster.stop(fourth).await;
    cluster.restart(fourth).await;
    wait_for_reason(&cluster, fourth, "run `arqon cluster add-node 4`").await;

    // The node is added again with its old data, and reports what else must be done.
    let address = |at: &dyn ToString| at.to_string();
    let at = cluster.addresses[fourth];
    let info = wire::NodeInfo {
        node: 4,
        client_address: address(&at.client),
        peer_address: address(&at.peer),
        control_address: address(&at.control),
        ..Default::default()
    };
    let request = authorized(wire::AddNodeRequest { info: Some(info) }, &cluster.operator());
    control.add_node(request).await.unwrap();
    wait_for_reason(&cluster, fourth, "start it with an empty one").await;
    let is_reported =
        |node: &wire::NodeStatus| node.problems.iter().any(|line| line.contains("start it with an empty one"));
    until("the cluster status reports it too", async || cluster.status(0).await.nodes.iter().any(is_reported)).await;
    cluster.stop(fourth).await;
    std::fs::remove_dir_all(cluster.data(fourth)).unwrap();
    cluster.restart(fourth).await;
    cluster.wait_ready().await;
    cluster.shutdown().await;
}

/// One host gets certificates from another CA. That node reports it, and the others keep working.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_with_certificates_from_another_ca_reports_it() {
    let ours = Certificates::generate();
    let theirs = Certificates::generate();
    let mut cluster = Cluster::start_with(3, Some(&ours)).await;
    let right = cluster.configs[2].tls.clone();
    let foreign = theirs.write(cluster.configs[0].data.parent().unwrap(), "foreign");
    cluster.stop(2).await;
    cluster.configs[2].tls = Some(foreign.clone());
    cluster.restart(2).await;
    wait_for_reason(&cluster, 2, "see tls.ca_file").await;
    assert!(reason(&cluster, 0).is_empty() && reason(&cluster, 1).is_empty());
    cluster.stop(2).await;
    // It trusts the others now, and they do not trust it.
    cluster.configs[2].tls = right.clone().map(|right| arqon_spine::Tls { ca_file: right.ca_file, ..foreign });
    cluster.restart(2).await;
    wait_for_reason(&cluster, 2, "see tls.certificate_file").await;
    cluster.stop(2).await;
    cluster.configs[2].tls = right;
    cluster.restart(2).await;
    cluster.wait_ready().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_created_during_the_bootstrap_get_the_newest_format() {
    let cluster = Cluster::begin(3).await;
    let create = async |index: usize| {
        let config = wire::TopicConfig { name: format!("t{index}.jobs"), exclusive: index == 0, ..Default::default() };
        let request = wire::CreateTopicRequest {
            config: Some(wire::TopicConfig { partitions: 1, retention_ms: 3_600_000, ..config }),
        };
        until("the topic is created", async || {
            let created =
                cluster.control(index).await.create_topic(authorized(request.clone(), &cluster.admin())).await;
            created.inspect_err(|error| assert_eq!(error.code(), tonic::Code::Unavailable, "{error}")).is_ok()
        })
        .await;
    };
    tokio::join!(create(0), create(1), create(2));
    assert_eq!(cluster.status(0).await.format, arqon_proto::FORMAT_NEWEST);
    cluster.shutdown().await;
}
