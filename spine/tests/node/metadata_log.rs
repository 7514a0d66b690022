//! Trimming of the metadata log.

use std::collections::BTreeSet;

use arqon_proto::wire;
use arqon_spine::UnsafeRecovery;
use arqon_test_cluster::{Cluster, authorized, until};

use crate::damage::BATCH_MAGIC;

const ENTRIES_MAX: u64 = 40;
/// Number of topic changes; more than the log retains.
const CHANGE_COUNT: u64 = 2 * ENTRIES_MAX;
const DAY_MS: u64 = 24 * 3_600_000;

/// Index of the first entry in a node's metadata log.
async fn log_start(cluster: &Cluster, node: usize) -> u64 {
    cluster.metric(node, "arqon_metadata_log_start").await
}

/// Alters the topic repeatedly and returns its final retention.
async fn change(cluster: &Cluster, via: usize, topic: &str, first: u64) -> u64 {
    let mut control = cluster.control(via).await;
    let mut retention_ms = 0;
    for number in first..first + CHANGE_COUNT {
        retention_ms = DAY_MS + number;
        let change =
            wire::AlterTopicRequest { topic: topic.into(), retention_ms: Some(retention_ms), ..Default::default() };
        until("the topic is altered", async || {
            control.alter_topic(authorized(change.clone(), &cluster.admin())).await.is_ok()
        })
        .await;
        // A node that applies many entries at once takes its checkpoint after them, and trims that much later.
        for node in (0..cluster.nodes.len()).filter(|node| cluster.nodes[*node].is_some()) {
            knows(cluster, node, topic, Some(retention_ms)).await;
        }
    }
    retention_ms
}

/// Waits until a node knows the topic, with `retention_ms` if given.
async fn knows(cluster: &Cluster, node: usize, topic: &str, retention_ms: Option<u64>) {
    until(&format!("node {} knows {topic}", node + 1), async || {
        let mut client = cluster.connect(node, &cluster.admin()).await;
        let known = client.describe(topic).await;
        known.is_ok_and(|known| retention_ms.is_none_or(|retention_ms| known.retention_ms == retention_ms))
    })
    .await;
}

/// While a node is down, the others trim the entries that it lacks. It gets a snapshot instead, as does a node added
/// later. No metadata is lost, whether across a restart or in an unsafe recovery.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn trimmed_metadata_reaches_all_nodes_through_snapshots() {
    let mut cluster = Cluster::start_tuned(3, |config| config.storage.metadata_entries_max = ENTRIES_MAX).await;
    cluster.create(0, "before", 1).await.unwrap();
    // The node may receive a few more entries while it stops.
    let end = cluster.metric(2, "arqon_metadata_log_end").await + ENTRIES_MAX / 4;
    assert_eq!(log_start(&cluster, 2).await, 0, "nothing is dropped yet");
    cluster.stop(2).await;
    cluster.create(0, "meanwhile", 1).await.unwrap();
    let retention_ms = change(&cluster, 0, "before", 0).await;
    for node in 0..2 {
        until("the entries that the stopped node lacks are trimmed", async || log_start(&cluster, node).await > end)
            .await;
        let kept = cluster.metric(node, "arqon_metadata_log_end").await - log_start(&cluster, node).await;
        assert!(kept >= ENTRIES_MAX / 2, "only {kept} entries are kept");
    }
    cluster.restart(2).await;
    knows(&cluster, 2, "before", Some(retention_ms)).await;
    knows(&cluster, 2, "meanwhile", None).await;
    until("the restarted node installs a snapshot", async || log_start(&cluster, 2).await > end).await;

    let fourth = cluster.add_another().await;
    knows(&cluster, fourth, "before", Some(retention_ms)).await;
    knows(&cluster, fourth, "meanwhile", None).await;
    until("the new node installs a snapshot", async || log_start(&cluster, fourth).await > end).await;
    until("the new node is a voter", async || {
        cluster.status(0).await.nodes.iter().filter(|node| node.voter).count() == 4
    })
    .await;

    for node in 0..4 {
        cluster.stop(node).await;
    }
    {
        let recovery = UnsafeRecovery::plan(&cluster.configs[0], BTreeSet::from([2, 3, 4]), None).unwrap();
        let topics: BTreeSet<&str> = recovery.partitions().iter().map(|lost| lost.topic.as_str()).collect();
        assert!(topics.is_superset(&BTreeSet::from(["before", "meanwhile"])), "{topics:?}");
    }
    for node in 0..4 {
        cluster.restart(node).await;
    }
    cluster.wait_ready().await;
    for node in 0..4 {
        knows(&cluster, node, "before", Some(retention_ms)).await;
        knows(&cluster, node, "meanwhile", None).await;
    }
    let start = log_start(&cluster, 0).await;
    let retention_ms = change(&cluster, 0, "before", CHANGE_COUNT).await;
    for node in 0..4 {
        knows(&cluster, node, "before", Some(retention_ms)).await;
    }
    until("trimming continues", async || log_start(&cluster, 0).await > start).await;
    cluster.create(0, "after", 1).await.unwrap();
    cluster.shutdown().await;
}

/// A node has replaced its metadata replica, so that replica has no initial membership. The start of its log is then
/// damaged, and the other nodes have trimmed those entries. The node must replace the replica again.
#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_replica_is_replaced_when_its_first_entries_are_lost_everywhere() {
    let mut cluster = Cluster::start_tuned(3, |config| config.storage.metadata_entries_max = 2 * ENTRIES_MAX).await;
    cluster.stop(2).await;
    std::fs::remove_dir_all(cluster.data(2).join("logs/0-3")).unwrap();
    cluster.restart(2).await;
    cluster.create(0, "before", 1).await.unwrap();
    knows(&cluster, 2, "before", None).await;
    assert_eq!(log_start(&cluster, 2).await, 0);
    cluster.stop(2).await;

    let retention_ms = change(&cluster, 0, "before", 0).await;
    for node in 0..2 {
        until("the first entries are trimmed", async || log_start(&cluster, node).await > 0).await;
    }
    let entries = |path| std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let mut logs = entries(cluster.data(2).join("logs"));
    let log = logs.find(|log| log.file_name().unwrap().to_str().unwrap().starts_with("0-")).unwrap();
    let segment = entries(log.clone()).filter(|file| file.extension() == Some("seg".as_ref())).min().unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let header = bytes.windows(BATCH_MAGIC.len()).position(|part| part == BATCH_MAGIC).unwrap();
    bytes[header + 20] ^= 8;
    std::fs::write(&segment, bytes).unwrap();

    cluster.restart(2).await;
    knows(&cluster, 2, "before", Some(retention_ms)).await;
    assert!(!log.exists(), "the damaged replica is deleted");
    cluster.shutdown().await;
}
