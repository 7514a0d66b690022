//! The replication factor changes while clients write.

use arqon_proto::wire;
use arqon_test_cluster::{Cluster, authorized, until};

use super::{TOPIC, Writer, assert_all_stored, assert_copy, settled};

async fn set_factor(cluster: &Cluster, via: usize, factor: u32) {
    let request = wire::AlterTopicRequest { topic: TOPIC.into(), replication: Some(factor), ..Default::default() };
    until("the factor is set", async || {
        let answer = cluster.control(via).await.alter_topic(authorized(request.clone(), &cluster.admin())).await;
        answer.inspect_err(|error| assert_ne!(error.code(), tonic::Code::InvalidArgument, "{error}")).is_ok()
    })
    .await;
}

async fn wait_for_replicas(cluster: &Cluster, via: usize, count: usize) {
    until("the partition has its factor", async || settled(cluster, via).await.len() == count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lowering_and_raising_the_factor_loses_no_write() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    set_factor(&cluster, 0, 1).await;
    wait_for_replicas(&cluster, 0, 1).await;
    let sole = cluster.leader_of(0, TOPIC, 0).await;
    writer.wait_for_progress().await;
    set_factor(&cluster, 0, 3).await;
    wait_for_replicas(&cluster, 0, 3).await;

    cluster.stop(sole).await;
    writer.wait_for_progress().await;
    let (count, _) = writer.stop().await;
    for index in (0..3).filter(|index| *index != sole) {
        assert_copy(&cluster, index, count).await;
    }
    cluster.shutdown().await;
}

/// The preferred leader's replica would otherwise be the last to go.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lowering_the_factor_drops_the_replica_of_a_dead_node_which_can_then_be_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    cluster.pin_leader(TOPIC, 0, 2).await;
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let (count, _) = writer.stop().await;
    cluster.stop(2).await;
    set_factor(&cluster, 0, 2).await;
    wait_for_replicas(&cluster, 0, 2).await;
    assert_eq!(Vec::from_iter(settled(&cluster, 0).await), [1, 2]);

    let mut control = cluster.control(0).await;
    let drain = wire::DrainNodeRequest { node: 3, cancel: false };
    control.drain_node(authorized(drain, &cluster.operator())).await.unwrap();
    until("nothing is left on the node", async || cluster.status(0).await.moves.is_empty()).await;
    control.remove_node(authorized(wire::RemoveNodeRequest { node: 3 }, &cluster.operator())).await.unwrap();
    assert_all_stored(&cluster, 0, count).await;
    cluster.shutdown().await;
}
