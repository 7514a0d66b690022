//! Damaged and quarantined replicas, and how they are reported to the administrator.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{collections::BTreeSet, path::PathBuf};

use arqon_proto::wire;
use arqon_test_cluster::{Cluster, authorized, batch, fetch_from, until};

const TOPIC: &str = "events";
const COUNT: usize = 10;
/// Marks the start of a batch in a segment.
pub const BATCH_MAGIC: &[u8] = b"ARQB";

/// The log of the topic's replica on a node. Group 0 is the metadata, and 1 to 6 are system topics.
fn topic_log(cluster: &Cluster, node: usize) -> PathBuf {
    let mut logs = std::fs::read_dir(cluster.data(node).join("logs")).unwrap().map(|at| at.unwrap().path());
    logs.find(|log| log.file_name().unwrap().to_str().unwrap().starts_with("7-")).expect("the topic's replica")
}

/// Flips a bit in the header of the batch with that payload.
fn damage(cluster: &Cluster, node: usize, payload: &str) {
    let files = std::fs::read_dir(topic_log(cluster, node)).unwrap().map(|file| file.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "seg")) {
        let mut bytes = std::fs::read(&path).unwrap();
        let wanted = payload.as_bytes();
        let Some(found) = bytes.windows(wanted.len()).position(|part| part == wanted) else { continue };
        let header = bytes[..found].windows(BATCH_MAGIC.len()).rposition(|part| part == BATCH_MAGIC).unwrap();
        bytes[header + 20] ^= 8;
        return std::fs::write(&path, bytes).unwrap();
    }
    panic!("{payload} is in no segment");
}

/// The problems of `node` in the cluster status from node `via`; `None` if `node` does not respond.
async fn problems(cluster: &Cluster, via: usize, node: usize) -> Option<Vec<String>> {
    let nodes = cluster.status(via).await.nodes;
    let reported = nodes.into_iter().find(|reported| reported.info.as_ref().unwrap().node == node as u64 + 1)?;
    (!reported.program.is_empty()).then_some(reported.problems)
}

async fn wait_for_problem(cluster: &Cluster, via: usize, node: usize, part: &str) -> String {
    let mut found = None;
    until(part, async || {
        let lines = problems(cluster, via, node).await.unwrap_or_default();
        found = lines.into_iter().find(|line| line.contains(part));
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// A cluster with some events, replicated to every node.
async fn start(node_count: u32) -> Cluster {
    let cluster = Cluster::start(u64::from(node_count)).await;
    let config = wire::TopicConfig {
        name: TOPIC.to_owned(),
        retention_ms: 3_600_000,
        replication: node_count,
        ..Default::default()
    };
    let request = wire::CreateTopicRequest { config: Some(config) };
    cluster.control(0).await.create_topic(authorized(request, &cluster.admin())).await.unwrap();
    let leader = cluster.leader_of(0, TOPIC, 0).await;
    let mut client = cluster.connect(leader, &cluster.admin()).await;
    for number in 0..COUNT {
        client.produce(TOPIC, 0, batch(&[&payload(number)])).await.unwrap();
    }
    wait_for_copy(&cluster, 2).await;
    cluster
}

fn payload(number: usize) -> String {
    format!("event number {number}")
}

/// Waits until the replica on `node` serves every event.
async fn wait_for_copy(cluster: &Cluster, node: usize) {
    let expected: Vec<String> = (0..COUNT).map(payload).collect();
    until("the replica has all events", async || {
        let mut client = cluster.connect(node, &cluster.admin()).await;
        let any = wire::Fetch { any_replica: true, ..fetch_from(TOPIC, 0) };
        client.fetch(any).await.is_ok_and(|all| all == expected)
    })
    .await;
}

/// A bit of a committed entry flips while its node is down. Restarted alone, the node reports the damage. Once the
/// others are back, it repairs the entry and reports the repair.
#[tokio::test(flavor = "multi_thread")]
async fn damage_is_reported_until_it_is_repaired_and_repairs_are_counted() {
    let mut cluster = start(3).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    damage(&cluster, 2, &payload(3));
    cluster.restart(2).await;
    let line = wait_for_problem(&cluster, 2, 2, "1 damaged ranges, the first at offsets 3 to 4 in").await;
    assert!(line.contains(".seg"), "{line}");
    until("the metric counts the damage", async || cluster.metric(2, "arqon_log_damage").await == 1).await;
    assert_eq!(cluster.metric(2, "arqon_log_damage_repaired_total").await, 0);
    for node in 0..2 {
        cluster.restart(node).await;
    }
    // Other nodes report it too.
    wait_for_problem(&cluster, 0, 2, "1 damaged ranges were repaired from other nodes").await;
    assert_eq!(cluster.metric(2, "arqon_log_damage").await, 0);
    assert!(cluster.metric(2, "arqon_log_damage_found_total").await >= 1);
    assert_eq!(cluster.metric(2, "arqon_log_damage_repaired_total").await, 1);
    cluster.wait_ready().await;
    wait_for_copy(&cluster, 2).await;
    cluster.shutdown().await;
}

/// A replica's vote is corrupted while its node is down. Without a quorum the replica cannot be replaced, and the node
/// reports it until it is.
#[tokio::test(flavor = "multi_thread")]
async fn a_quarantined_replica_is_reported_until_it_is_replaced() {
    let mut cluster = start(3).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    std::fs::write(topic_log(&cluster, 2).join("vote"), b"nonsense").unwrap();
    cluster.restart(2).await;
    let line = wait_for_problem(&cluster, 2, 2, "is quarantined").await;
    assert!(line.starts_with("events/0: replica ") && line.contains("vote"), "{line}");
    assert_eq!(cluster.metric(2, "arqon_replicas_quarantined").await, 1);
    for node in 0..2 {
        cluster.restart(node).await;
    }
    until("the replica is replaced", async || {
        problems(&cluster, 0, 2).await.is_some_and(|lines| lines.is_empty()) && cluster.status(0).await.moves.is_empty()
    })
    .await;
    assert_eq!(cluster.metric(2, "arqon_replicas_quarantined").await, 0);
    cluster.wait_ready().await;
    wait_for_copy(&cluster, 2).await;
    cluster.shutdown().await;
}

/// Two of three nodes are permanently lost, and the survivor has a flipped bit. The damaged event is lost, the events
/// before it are kept, and the partition accepts new ones.
#[tokio::test(flavor = "multi_thread")]
async fn unsafe_recovery_truncates_the_only_survivor_at_its_damage() {
    let mut cluster = start(3).await;
    wait_for_copy(&cluster, 0).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    damage(&cluster, 0, &payload(3));
    let plan = || arqon_spine::UnsafeRecovery::plan(&cluster.configs[0], BTreeSet::from([2, 3]), None);
    let recovery = plan().unwrap();
    let lost = recovery.partitions().iter().find(|lost| lost.topic == TOPIC).unwrap();
    let kept = lost.kept.unwrap();
    assert_eq!((kept.certain.0, kept.end.0, kept.log_end.0), (3, 3, COUNT as u64));
    drop(recovery);
    // Planning changes nothing.
    let recovery = plan().unwrap();
    assert_eq!(recovery.partitions().iter().find(|lost| lost.topic == TOPIC).unwrap().kept, Some(kept));
    recovery.execute().await.unwrap();

    cluster.restart(0).await;
    let mut client = cluster.connect(0, &cluster.admin()).await;
    let mut after = None;
    until("the partition accepts events", async || {
        after = client.produce(TOPIC, 0, batch(&["after"])).await.ok();
        after.is_some()
    })
    .await;
    assert_eq!(after.unwrap().base_offset, 3);
    let all = [payload(0), payload(1), payload(2), "after".to_owned()];
    assert_eq!(client.fetch(fetch_from(TOPIC, 0)).await.unwrap(), all);
    cluster.stop(0).await;
    cluster.restart(0).await;
    let mut client = cluster.connect(0, &cluster.admin()).await;
    until("the events survive another restart", async || {
        client.fetch(fetch_from(TOPIC, 0)).await.is_ok_and(|found| found == all)
    })
    .await;
    cluster.shutdown().await;
}

/// Two of four nodes are permanently lost, and one survivor has a flipped bit. The other survivor has the event, so
/// recovery must not drop it.
#[tokio::test(flavor = "multi_thread")]
async fn unsafe_recovery_does_not_drop_events_that_another_survivor_has() {
    let mut cluster = start(4).await;
    for node in 0..2 {
        wait_for_copy(&cluster, node).await;
    }
    for node in 0..4 {
        cluster.stop(node).await;
    }
    damage(&cluster, 0, &payload(3));
    let plan =
        |node: usize, keep| arqon_spine::UnsafeRecovery::plan(&cluster.configs[node], BTreeSet::from([3, 4]), keep);
    let error = plan(0, None).err().unwrap().to_string();
    assert!(error.starts_with("--keep: events/0 is damaged") && error.contains("node 2 has"), "{error}");
    // With the other survivor as the keeper, the damage does not matter.
    for node in [0, 1] {
        let recovery = plan(node, Some(2)).unwrap();
        let lost = recovery.partitions().iter().find(|lost| lost.topic == TOPIC).unwrap();
        assert_eq!(lost.keeper.0, 2);
        assert_eq!(lost.kept.map(|kept| kept.end.0), (node == 1).then_some(COUNT as u64));
    }
    cluster.shutdown().await;
}
