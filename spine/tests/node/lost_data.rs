//! How a node determines its replicas when its data is missing or damaged.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::PathBuf;

use arqon_proto::wire;
use arqon_spine::{Config, Node, StartError};
use arqon_test_cluster::{Cluster, authorized, until};

/// The error with which a node fails to start.
async fn error_of(config: Config) -> StartError {
    Node::start(config).await.err().expect("the node does not start")
}

/// A node lost its disk and was set up again without its peers. Under its old id, it would be both a voter of the
/// existing cluster that has forgotten its votes, and a second cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_disk_and_peer_list_does_not_bootstrap_a_second_cluster() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(0).await;
    std::fs::remove_dir_all(cluster.data(0)).unwrap();
    let mut alone = cluster.configs[0].clone();
    alone.peers.clear();
    let error = error_of(alone.clone()).await;
    assert!(matches!(error, StartError::NoPeers), "{error}");
    assert!(error.to_string().starts_with("bootstrap: the data directory is empty"), "{error}");
    // It does not start with `bootstrap` either.
    alone.bootstrap = true;
    let error = error_of(alone).await;
    assert!(matches!(error, StartError::ClusterExists { node: 2 | 3 }), "{error}");
    cluster.restart(0).await;
    until("the node is ready", async || cluster.nodes[0].as_ref().unwrap().not_ready().is_none()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_damaged_metadata_and_no_peers_explains_how_to_recover() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(0).await;
    std::fs::write(cluster.data(0).join("logs/0-1/vote"), b"nonsense").unwrap();
    let mut alone = cluster.configs[0].clone();
    alone.peers.clear();
    let error = error_of(alone).await.to_string();
    assert!(error.contains("quarantined") && error.contains("as [[peers]]"), "{error}");
    cluster.restart(0).await;
    until("the node is ready", async || cluster.nodes[0].as_ref().unwrap().not_ready().is_none()).await;
    cluster.shutdown().await;
}

/// The log of a replica of one of `groups` on a node.
fn log_of(cluster: &Cluster, index: usize, groups: &[u64]) -> Option<PathBuf> {
    let mut logs = std::fs::read_dir(cluster.data(index).join("logs")).unwrap().map(|at| at.unwrap().path());
    logs.find(|log| {
        let (group, _) = log.file_name().unwrap().to_str().unwrap().split_once('-').unwrap();
        groups.iter().any(|known| known.to_string() == group)
    })
}

/// The only replica of a partition is lost and cannot be replaced. The placement watermark must still advance, so that
/// a replica that is placed and lost later does not come back empty and vote.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_log_is_detected_while_another_replica_is_irreplaceable() {
    let mut cluster = Cluster::start(3).await;
    let config = wire::TopicConfig {
        name: "one.copy".into(),
        partitions: 3,
        replication: 1,
        retention_ms: 3_600_000,
        ..Default::default()
    };
    let request = wire::CreateTopicRequest { config: Some(config) };
    cluster.control(0).await.create_topic(authorized(request, &cluster.admin())).await.unwrap();
    // Group 0 is the metadata, and 1 to 6 are system topics.
    let only = |cluster: &Cluster| log_of(cluster, 2, &[7, 8, 9]);
    until("the replica exists", async || only(&cluster).is_some()).await;
    let bound = cluster.data(2).join("placed");
    until("the placement watermark is persisted", async || bound.exists()).await;
    cluster.stop(2).await;
    std::fs::remove_dir_all(only(&cluster).unwrap()).unwrap();
    cluster.restart(2).await;
    let before = std::fs::read(&bound).unwrap();

    cluster.create(0, "three.copies", 1).await.unwrap();
    until("the placement watermark advances", async || std::fs::read(&bound).unwrap() != before).await;
    cluster.stop(2).await;
    let later = log_of(&cluster, 2, &[10]).unwrap();
    std::fs::remove_dir_all(&later).unwrap();
    cluster.restart(2).await;
    until("the lost replica is replaced", async || log_of(&cluster, 2, &[10]).is_some_and(|log| log != later)).await;
    assert!(!later.exists() && only(&cluster).is_none());
    cluster.shutdown().await;
}
