//! Clock skew.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::{Claims, wire};
use arqon_test_cluster::{Cluster, authorized, batch, now_seconds, until};

async fn status(cluster: &Cluster, via: usize) -> wire::ClusterStatusResponse {
    let request = authorized(wire::ClusterStatusRequest {}, &cluster.admin());
    cluster.control(via).await.cluster_status(request).await.unwrap().into_inner()
}

/// A leader's clock jumps a minute ahead. Its partitions move to other nodes, new records get no future timestamps, and
/// the node still checks token expiry correctly. It leads again once the clock is corrected.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_with_a_skewed_clock_gives_up_leadership_until_it_is_corrected() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, "events", 3).await.unwrap();
    let wrong = cluster.leader_of(0, "events", 0).await;
    let via = (wrong + 1) % 3;
    cluster.clocks[wrong].set_ahead_ms(60_000);
    until("the node gives up leadership and reports the skew", async || {
        let status = status(&cluster, via).await;
        let node = &status.nodes[wrong];
        let is_reported = node.problems.iter().any(|problem| problem.contains("ms ahead of the others"));
        let metadata_moved = status.metadata_leader != 0 && status.metadata_leader != wrong as u64 + 1;
        is_reported && node.leader_count == 0 && status.leaderless_count == 0 && metadata_moved
    })
    .await;
    let sound = status(&cluster, via).await;
    assert!((0..3).all(|node| node == wrong || sound.nodes[node].problems.is_empty()), "{sound:?}");
    let leader = cluster.leader_of(via, "events", 0).await;
    assert_ne!(leader, wrong);
    let mut client = cluster.connect(leader, &cluster.admin()).await;
    let produced = client.produce("events", 0, batch(&["x"])).await.unwrap();
    assert!(produced.time_ms < (now_seconds() + 30) * 1_000, "{produced:?}");
    // By the wrong clock this token would have expired half a minute ago.
    let claims = Claims { exp: now_seconds() + 30, ..cluster.claims("acme", &["subscribe:events"]) };
    cluster.connect(wrong, &cluster.signer.mint(&claims).unwrap()).await;
    let (_, metrics) = cluster.get(wrong, "/metrics").await;
    assert!(metrics.lines().any(|line| line == "arqon_clock_off 1"), "{metrics}");

    cluster.clocks[wrong].set_ahead_ms(0);
    until("the node leads again", async || {
        let status = status(&cluster, via).await;
        status.nodes[wrong].problems.is_empty() && status.nodes[wrong].leader_count > 0
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_skewed_clock_campaigns_if_no_other_can_win() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "events", 1).await.unwrap();
    let write = async |cluster: &Cluster, node| {
        cluster.connect(node, &cluster.admin()).await.produce("events", 0, batch(&["x"])).await
    };
    let wrong = 0;
    let behind = 1;
    let lost = 2;
    cluster.clocks[wrong].set_ahead_ms(60_000);
    until("the skew is detected", async || cluster.metric(wrong, "arqon_clock_off").await == 1).await;
    cluster.stop(behind).await;
    until("two nodes have a write", async || write(&cluster, lost).await.is_ok()).await;
    cluster.stop(lost).await;
    cluster.restart(behind).await;
    until("writes resume", async || write(&cluster, behind).await.is_ok()).await;
    cluster.shutdown().await;
}
