//! Nodes with nearly full, slow or failed disks.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{collections::BTreeSet, io, time::Duration};

use arqon_proto::{limits, wire};
use arqon_storage::{DiskSpace, Operation};
use arqon_test_cluster::{Cluster, authorized, batch, fetch_from, until};
use tokio::time::{Instant, timeout};
use wire::ErrorCode;

const LARGE: u64 = 100 << 30;
/// A disk counts as slow after ten slow seconds, and by then several of its syncs are queued.
const SLOW_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for a response that must not wait for the queued syncs of a slow disk.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Below the reserve of 512 MiB, and above the quarter of it at which followers reject data.
const LOW: DiskSpace = DiskSpace { free_size: 300 << 20, total_size: LARGE };
/// Ample free space, regardless of the test machine's disk.
const ENOUGH: DiskSpace = DiskSpace { free_size: LARGE, total_size: LARGE };

async fn status(cluster: &Cluster, via: usize) -> wire::ClusterStatusResponse {
    let request = authorized(wire::ClusterStatusRequest {}, &cluster.admin());
    cluster.control(via).await.cluster_status(request).await.unwrap().into_inner()
}

/// Writes one event to the current leader. Fails if leadership moves in the meantime, as it may on a busy machine.
async fn write(cluster: &Cluster) -> Result<wire::Produced, wire::Error> {
    write_via(cluster, 0).await
}

/// Like [`write`], but asks node `via` for the leader.
async fn write_via(cluster: &Cluster, via: usize) -> Result<wire::Produced, wire::Error> {
    let leader = cluster.leader_of(via, "events", 0).await;
    cluster.connect(leader, &cluster.admin()).await.produce("events", 0, batch(&["x"])).await
}

/// Retries a write until it succeeds, and checks that it never fails with STORAGE_FULL.
async fn write_with_space(cluster: &Cluster, what: &str) {
    until(what, async || match write(cluster).await {
        Ok(_) => true,
        Err(error) => {
            assert_ne!(error.code(), ErrorCode::StorageFull, "{what}: {error:?}");
            false
        }
    })
    .await;
}

/// One follower's nearly full disk does not block writes, because the others are a quorum. With two such disks, new
/// records are rejected while reads continue. Freeing space on either disk restores writes.
#[tokio::test(flavor = "multi_thread")]
async fn records_are_accepted_while_a_quorum_has_disk_space() {
    let cluster = Cluster::start_on_faulty_disks(3).await;
    cluster.disks.iter().for_each(|disk| disk.set_space(Some(ENOUGH)));
    cluster.create(0, "events", 1).await.unwrap();
    until("writes succeed", async || write(&cluster).await.is_ok()).await;
    let leader = cluster.leader_of(0, "events", 0).await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let is_reported = async |node: usize| {
        status(&cluster, leader).await.nodes[node].problems.iter().any(|line| line.contains("of free disk space"))
    };
    cluster.disks[others[0]].set_space(Some(LOW));
    until("the first full disk is reported", async || is_reported(others[0]).await).await;
    write_with_space(&cluster, "two of three disks have space").await;
    cluster.disks[others[1]].set_space(Some(LOW));
    let mut error = None;
    until("records are rejected", async || {
        error = write(&cluster).await.err().filter(|error| error.code() == ErrorCode::StorageFull);
        error.is_some()
    })
    .await;
    let error = error.expect("the loop above waited for this error");
    let names = |[one, other]: [usize; 2]| {
        error.message.contains(&format!("the disks of nodes {}, {} are nearly full", one + 1, other + 1))
    };
    assert!(names(others) || names([others[1], others[0]]), "{error:?}");
    until("reads continue", async || {
        let leader = cluster.leader_of(0, "events", 0).await;
        let mut client = cluster.connect(leader, &cluster.admin()).await;
        client.fetch(fetch_from("events", 0)).await.is_ok_and(|events| !events.is_empty())
    })
    .await;
    // The first disk is still nearly full, and the rejection above shows that the leader knows it.
    cluster.disks[others[1]].set_space(Some(ENOUGH));
    until("records are accepted again", async || write(&cluster).await.is_ok()).await;

    // A leader with a nearly full disk must step down, or it would keep rejecting records that the others have space
    // for.
    cluster.disks[others[0]].set_space(Some(ENOUGH));
    let leader = cluster.leader_of(0, "events", 0).await;
    cluster.disks[leader].set_space(Some(LOW));
    until("another node leads", async || cluster.leader_of(0, "events", 0).await != leader).await;
    until("the new leader accepts records", async || write(&cluster).await.is_ok()).await;
    cluster.shutdown().await;
}

/// A leader's disk becomes slow. Its followers commit without it, but its partitions would still wait for anything that
/// it must flush itself, so it gives up leadership after ten seconds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_with_a_slow_disk_steps_down() {
    let cluster = Cluster::start_on_faulty_disks(3).await;
    cluster.disks.iter().for_each(|disk| disk.set_space(Some(ENOUGH)));
    cluster.create(0, "events", 1).await.unwrap();
    until("writes succeed", async || write(&cluster).await.is_ok()).await;
    let leader = cluster.leader_of(0, "events", 0).await;
    let mut metadata = 0;
    until("the metadata has a leader", async || {
        metadata = status(&cluster, 0).await.metadata_leader as usize;
        metadata > 0
    })
    .await;
    metadata -= 1;
    // The leaders of the partition and of the metadata, which may be different nodes.
    for slow in BTreeSet::from([leader, metadata]) {
        let via = (slow + 1) % 3;
        cluster.disks[slow].delay(Operation::Sync, 700);
        let begun = Instant::now();
        loop {
            // A slow disk is only detected through flushes. The outcome of a write during the leader change stays
            // unknown until the disk has worked through its queue.
            let _ = timeout(Duration::from_secs(1), write(&cluster)).await;
            let leads_metadata = status(&cluster, via).await.metadata_leader == slow as u64 + 1;
            if !leads_metadata && cluster.leader_of(via, "events", 0).await != slow {
                break;
            }
            assert!(begun.elapsed() < SLOW_TIMEOUT, "node {slow} leads with a slow disk");
        }
        // The slow node learns of the new leader only after its disk has worked through its queue.
        until("the others commit", async || write_via(&cluster, via).await.is_ok()).await;
        // The slow node returns NOT_LEADER immediately, without waiting for its disk.
        let mut client = cluster.connect(slow, &cluster.admin()).await;
        let result = timeout(PROMPT_TIMEOUT, client.produce("events", 0, batch(&["x"]))).await;
        let error = result.expect("a response before the timeout").unwrap_err();
        assert_eq!(error.code(), ErrorCode::NotLeader, "{error:?}");
        cluster.disks[slow].delay(Operation::Sync, 0);
    }
    cluster.shutdown().await;
}

/// A Kafka client keeps asking the node that it is connected to, so it would wait for that node's restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_failed_disk_reports_the_new_leader() {
    let cluster = Cluster::start_on_faulty_disks(3).await;
    cluster.disks.iter().for_each(|disk| disk.set_space(Some(ENOUGH)));
    cluster.create(0, "events", 1).await.unwrap();
    until("writes succeed", async || write(&cluster).await.is_ok()).await;
    let failed = cluster.leader_of(0, "events", 0).await;
    let healthy = (failed + 1) % 3;
    let mut client = cluster.connect(failed, &cluster.admin()).await;

    cluster.disks[failed].fail(Operation::Sync, 0, io::ErrorKind::Other);
    until("the replica has stopped", async || {
        let _ = timeout(PROMPT_TIMEOUT, write_via(&cluster, healthy)).await;
        let status = status(&cluster, healthy).await;
        status.nodes[failed].problems.iter().any(|line| line.contains("events/0 has stopped"))
    })
    .await;
    until("the failed node names its successor", async || {
        let leader = cluster.leader_of(healthy, "events", 0).await;
        leader != failed && client.describe("events").await.unwrap().partitions[0].leader_node == leader as u64 + 1
    })
    .await;
    cluster.shutdown().await;
}

/// Workers and consumers end at an error that they do not retry, although the records are intact.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_read_from_the_disk_can_be_retried() {
    let cluster = Cluster::start_on_faulty_disks(1).await;
    cluster.disks[0].set_space(Some(ENOUGH));
    cluster.create(0, "events", 1).await.unwrap();
    until("writes succeed", async || write(&cluster).await.is_ok()).await;
    // These push the first event out of the cache of recent entries.
    let mut client = cluster.connect(0, &cluster.admin()).await;
    let payload = "x".repeat(limits::PAYLOAD_SIZE_MAX);
    for _ in 0..limits::RECENT_SIZE_MAX / payload.len() + 2 {
        client.produce("events", 0, batch(&[&payload])).await.unwrap();
    }

    cluster.disks[0].fail(Operation::Read, 0, io::ErrorKind::Other);
    let error = client.fetch(fetch_from("events", 0)).await.map(drop).unwrap_err();
    assert_eq!(error.code(), ErrorCode::Overloaded, "{error:?}");
    assert!(error.message.contains("cannot read") && error.retry_after_ms > 0, "{error:?}");
    cluster.disks[0].heal();
    assert!(!client.fetch(fetch_from("events", 0)).await.unwrap().is_empty());
    cluster.shutdown().await;
}
