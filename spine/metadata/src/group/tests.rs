//! Concurrent commands at the metadata leader.

use arqon_raft::HostOptions;
use arqon_storage::{Identity, Options, Store};
use tokio::net::TcpListener;

use super::*;

/// The leader of a cluster of one node.
async fn leader(dir: &std::path::Path) -> MetadataGroup {
    let node = NodeId(1);
    let store = Store::open(dir, Identity { cluster: "test".into(), node }, Options::default()).unwrap();
    let peer_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = "test".into();
    let secret = vec![7; 32];
    let host =
        Host::start(HostOptions { node, cluster, secret, alternate_secret: None, tls: None, peer_listener }, store);
    let nodes = vec![wire::NodeInfo { node: node.0, ..Default::default() }];
    let local = LocalReplica { replica: ReplicaId(node.0), may_bootstrap: true };
    let metadata = MetadataGroup::open(&host, node, &nodes, local).await.unwrap();
    metadata.submit(Command::FormCluster(wire::FormClusterCommand { nodes })).await.unwrap();
    metadata.submit(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST })).await.unwrap();
    metadata
}

/// The administrator's pin is proposed but not yet applied, so the balancer still sees an unpinned partition and
/// submits its own choice. The runtime has one thread, so nothing is applied between the two submissions.
#[tokio::test]
async fn the_balancer_cannot_overwrite_a_pin_that_is_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let metadata = leader(dir.path()).await;
    let placement = || metadata.published().state.topics().next().unwrap().partitions[0].clone();
    let group = placement().group;
    let prefer =
        |pinned| metadata.submit_once(Command::PreferLeader(wire::PreferLeaderCommand { group, node: 1, pinned }));
    prefer(false).await.expect("the balancer may change an unpinned partition");

    let (administrator, balancer) = tokio::join!(biased; prefer(true), prefer(false));
    administrator.unwrap();
    assert!(placement().pinned, "the acknowledged pin was overwritten");
    assert_eq!(balancer.unwrap_err().kind, ErrorKind::AlreadyExists);

    prefer(true).await.expect("the administrator may replace a pin");
    metadata.host().shutdown().await;
}
