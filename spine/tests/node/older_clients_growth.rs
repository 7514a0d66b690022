//! Clients that keep a cached results topic while their queue grows. testing/releases runs the real ones on one node.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire::{self, ErrorCode};
use arqon_test_cluster::{Client, Cluster, authorized, fetch_from, until};

const JOBS: &str = "a.jobs";
const RESULTS: &str = "a.results";

async fn connect(cluster: &Cluster, node: usize, client_id: u64) -> Client {
    let client = format!("older-{client_id}");
    let hello = wire::Hello { version: 1, token: cluster.admin(), client, client_id, ..Default::default() };
    Client::connect_with(cluster.addresses[node].client, hello).await.unwrap()
}

/// The refusal; empty if there is none.
async fn alter(cluster: &Cluster, change: wire::AlterTopicRequest) -> String {
    let request = authorized(wire::AlterTopicRequest { topic: JOBS.into(), ..change }, &cluster.admin());
    cluster.control(0).await.alter_topic(request).await.err().map(|it| it.message().to_owned()).unwrap_or_default()
}

async fn describe(client: &mut Client, topic: &str, count: usize) {
    until("the node knows the partitions", async || {
        client.describe(topic).await.is_ok_and(|topic| topic.partitions.len() == count)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_spread_once_each_older_client_has_refreshed_on_any_node_or_left() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, JOBS, 1).await.unwrap();
    let mut staying = connect(&cluster, 1, 1).await;
    let mut leaving = connect(&cluster, 2, 2).await;
    describe(&mut staying, RESULTS, 1).await;
    describe(&mut leaving, RESULTS, 1).await;
    let grow = wire::AlterTopicRequest { partitions: Some(2), keep_keys: true, ..Default::default() };
    until("the queue grows", async || alter(&cluster, grow.clone()).await.is_empty()).await;
    let spread = async || alter(&cluster, wire::AlterTopicRequest { spread_keys: true, ..Default::default() }).await;
    until("both are named", async || spread().await.contains(r#"("older-1", "older-2")"#)).await;

    until("the client is made to refresh", async || {
        let error = staying.fetch(fetch_from(RESULTS, 0)).await.err().unwrap_or_default();
        error.code() == ErrorCode::NotLeader && error.message.contains("describe it again")
    })
    .await;
    describe(&mut connect(&cluster, 2, 1).await, RESULTS, 2).await;
    until("only the other is named", async || spread().await.contains(r#"("older-2")"#)).await;
    drop(leaving);
    until("the keys spread", async || spread().await.is_empty()).await;

    let poll = wire::Work {
        topic: JOBS.into(),
        partition: 1,
        group: "g".into(),
        worker: "w".into(),
        jobs_max: 1,
        lease_ms: 30_000,
        ..Default::default()
    };
    for node in 0..3 {
        describe(&mut connect(&cluster, node, 3).await, JOBS, 2).await;
        let error = connect(&cluster, node, 2).await.work(poll.clone()).await.unwrap_err();
        assert!(error.message.contains("restart or upgrade it"), "{error:?}");
    }
    for client_id in [1, 3] {
        until("the others may poll", async || {
            let leader = cluster.leader_of(0, JOBS, 1).await;
            connect(&cluster, leader, client_id).await.work(poll.clone()).await.is_ok()
        })
        .await;
    }
    cluster.shutdown().await;
}
