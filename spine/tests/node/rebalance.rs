//! A rebalance gives an added node its share of the replicas and leaders.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire;
use arqon_test_cluster::{Cluster, authorized, until};

use crate::leaders::{Numbers, PARTITION_COUNT, TOPIC};

async fn plan(cluster: &Cluster) -> Result<wire::RebalancePlan, tonic::Status> {
    let request = authorized(wire::PlanRebalanceRequest {}, &cluster.operator());
    Ok(cluster.control(0).await.plan_rebalance(request).await?.into_inner())
}

async fn start(cluster: &Cluster, rebalance: wire::Rebalance) {
    let request = authorized(wire::StartRebalanceRequest { rebalance: Some(rebalance) }, &cluster.operator());
    cluster.control(0).await.start_rebalance(request).await.unwrap();
}

/// The new node is down, so a rebalance waits, and is cancelled. The next one outlives a restart of the metadata leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebalance_can_be_cancelled_and_resumes_after_a_failover() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, PARTITION_COUNT).await.unwrap();
    let mut numbers = Numbers::new();
    numbers.write(&cluster, 0).await;
    let fourth = cluster.add_another().await;
    until("the status suggests a rebalance", async || cluster.status(0).await.unbalanced).await;
    let mut planned = None;
    until("there is a plan", async || {
        planned = plan(&cluster).await.ok().and_then(|plan| plan.rebalance);
        planned.is_some()
    })
    .await;
    let planned = planned.unwrap();

    cluster.stop(fourth).await;
    let is_refused = |status: tonic::Status| status.message().contains("node 4 is unreachable");
    until("planning is refused", async || plan(&cluster).await.is_err_and(is_refused)).await;
    assert!(!cluster.status(0).await.unbalanced, "the status suggests what would be refused");
    start(&cluster, planned.clone()).await;
    until("the rebalance is cancelled", async || {
        let request = authorized(wire::CancelRebalanceRequest {}, &cluster.operator());
        cluster.control(1).await.cancel_rebalance(request).await.is_ok()
            && cluster.status(1).await.rebalance.is_some_and(|it| it.cancelled && !it.running && it.done_count == 0)
    })
    .await;

    start(&cluster, wire::Rebalance { number: 2, ..planned }).await;
    cluster.restart(fourth).await;
    let mut leader = 0;
    until("a move is done", async || {
        let status = cluster.status(0).await;
        leader = status.metadata_leader as usize;
        leader > 0 && status.rebalance.is_some_and(|it| it.done_count > 0)
    })
    .await;
    cluster.stop(leader - 1).await;
    cluster.restart(leader - 1).await;
    cluster.wait_ready().await;
    until("all moves are done", async || {
        numbers.write(&cluster, 0).await;
        cluster.status(0).await.rebalance.is_some_and(|it| it.done_count == it.move_count)
    })
    .await;
    until("replicas and leaders are even", async || {
        let status = cluster.status(0).await;
        let is_even =
            |node: &wire::NodeStatus| (11..=12).contains(&node.replica_count) && (3..=4).contains(&node.leader_count);
        !status.unbalanced && !status.rebalance.unwrap().balances_leaders && status.nodes.iter().all(is_even)
    })
    .await;
    numbers.assert_all_stored(&cluster, 0).await;
    cluster.shutdown().await;
}
