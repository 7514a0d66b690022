//! Nodes that miss changes of the metadata, or lack a link to another node.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire;
use arqon_storage::DiskSpace;
use arqon_test_cluster::{Client, Cluster, authorized, batch, fetch_from, until};
use tonic::Code;
use wire::{ErrorCode, frame::Body};

/// Revokes the token with `id`, and returns the nodes that have not confirmed that.
async fn revoke(cluster: &Cluster, via: usize, id: &str) -> String {
    let request = authorized(wire::RevokeTokensRequest { id: id.into(), ..Default::default() }, &cluster.admin());
    let response = cluster.control(via).await.revoke_tokens(request).await.unwrap();
    response.metadata().get("arqonbus-unconfirmed").map_or("", |ids| ids.to_str().unwrap()).to_owned()
}

fn token(cluster: &Cluster, id: &str) -> String {
    cluster.signer.mint_with_id(&cluster.claims("acme", &["subscribe:*", "publish:*"]), id).unwrap()
}

fn replica_read() -> wire::Fetch {
    wire::Fetch { any_replica: true, ..fetch_from("events", 0) }
}

async fn has_problem(cluster: &Cluster, node: usize, text: &str) -> bool {
    cluster.status(node).await.nodes[node].problems.iter().any(|line| line.contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_without_a_link_talk_through_the_third() {
    let mut cluster = Cluster::start(3).await;
    // Nothing accepts the connections to these ports.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        cluster.stop(from).await;
        cluster.configs[from].peers[to].peer = silent.local_addr().unwrap().to_string();
        cluster.restart(from).await;
    }
    cluster.wait_ready().await;
    for (node, other) in [(0, 2), (1, 1)] {
        let problem = format!("no direct link to node {other}, so its traffic goes through node 3");
        until("the link is relayed", async || has_problem(&cluster, node, &problem).await).await;
        assert_eq!(cluster.metric(node, "arqon_peers_relayed").await, 1);
    }
    assert_eq!(revoke(&cluster, 0, "1").await, "");
    for address in &cluster.addresses {
        let error = Client::connect(address.client, &token(&cluster, "1")).await.err().unwrap();
        assert_eq!(error.exact(), ErrorCode::TokenRevoked);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_cannot_catch_up_is_named_and_serves_only_stops() {
    let cluster = Cluster::start_on_faulty_disks(3).await;
    cluster.create(0, "events", 1).await.unwrap();
    cluster.create(0, "a.jobs", 1).await.unwrap();
    let leader = cluster.status(0).await.metadata_leader as usize - 1;
    let full = (leader + 1) % 3;
    let mut revoked = cluster.connect(full, &token(&cluster, "1")).await;
    // A full disk takes no more entries.
    cluster.disks[full].set_space(Some(DiskSpace { free_size: 0, total_size: 100 << 30 }));
    until("the disk is full", async || has_problem(&cluster, full, "of free disk space").await).await;

    assert_eq!(revoke(&cluster, leader, "1").await, (full + 1).to_string());

    let mut admin = cluster.connect(full, &cluster.admin()).await;
    let work = wire::Work { topic: "a.jobs".into(), group: "g".into(), jobs_max: 1, ..Default::default() };
    let refusals = [
        revoked.fetch(replica_read()).await.unwrap_err(),
        revoked.produce("events", 0, batch(&["x"])).await.unwrap_err(),
        revoked.describe("events").await.unwrap_err(),
        admin.work(work).await.unwrap_err(),
        admin.request(Body::WatchIdentity(Default::default()), &[]).await.unwrap_err(),
    ];
    assert!(refusals.iter().all(|error| error.message.contains("has outdated metadata")), "{refusals:?}");
    assert!(admin.welcome.isolated);
    let delete = authorized(wire::DeleteTopicRequest { topic: "events".into() }, &cluster.admin());
    assert_eq!(cluster.control(full).await.delete_topic(delete).await.unwrap_err().code(), Code::Unavailable);
    assert!(has_problem(&cluster, full, "the metadata is outdated").await);
    assert_eq!(cluster.metric(full, "arqon_metadata_outdated").await, 1);
    let stop = wire::OperatorStop { operator_type: "lamp".into(), id: 1, now: true, ..Default::default() };
    admin.request(Body::StopOperator(wire::StopOperator { stop: Some(stop) }), &[]).await.unwrap();

    cluster.disks[full].set_space(None);
    assert_eq!(revoked.receive().await.unwrap().1.unwrap_err().exact(), ErrorCode::TokenRevoked);
    until("it serves again", async || admin.fetch(replica_read()).await.is_ok()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_serves_no_token_that_was_revoked_meanwhile() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(2, "events", 1).await.unwrap();
    cluster.stop(2).await;
    assert_eq!(revoke(&cluster, 0, "1").await, "3");
    cluster.restart(2).await;
    until("the token is rejected", async || {
        let Ok(mut client) = Client::connect(cluster.addresses[2].client, &token(&cluster, "1")).await else {
            return true;
        };
        client.send(Body::DescribeTopic(wire::DescribeTopic { topic: "events".into() }), &[]).await;
        assert!(client.receive().await.is_none_or(|(_, answer)| answer.is_err()));
        false
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn without_a_quorum_a_node_serves_but_deletes_nothing() {
    let mut cluster = Cluster::start(3).await;
    let config = wire::TopicConfig { name: "events".into(), replication: 1, retention_ms: 1, ..Default::default() };
    let create = authorized(wire::CreateTopicRequest { config: Some(config) }, &cluster.admin());
    cluster.control(0).await.create_topic(create).await.unwrap();
    let alone = cluster.leader_of(0, "events", 0).await;
    // Every node has then applied the whole log.
    assert_eq!(revoke(&cluster, alone, "1").await, "");
    for step in 0..3 {
        cluster.stop((alone + step) % 3).await;
    }
    cluster.restart(alone).await;
    let mut client = cluster.connect(alone, &cluster.admin()).await;
    until("it serves", async || client.produce("events", 0, batch(&["x"])).await.is_ok()).await;
    until("the pause is reported", async || has_problem(&cluster, alone, "retention and compaction are paused").await)
        .await;
    assert_eq!(client.fetch(replica_read()).await.unwrap(), ["x"]);

    cluster.restart((alone + 1) % 3).await;
    until("the event expires", async || {
        client.fetch(replica_read()).await.is_err_and(|error| error.code() == ErrorCode::OffsetOutOfRange)
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_a_sole_replica_is_reported_and_leaves_its_node_ready() {
    let mut cluster = Cluster::start(3).await;
    let config = wire::TopicConfig { name: "events".into(), replication: 1, retention_ms: 1, ..Default::default() };
    let create = authorized(wire::CreateTopicRequest { config: Some(config) }, &cluster.admin());
    cluster.control(0).await.create_topic(create).await.unwrap();
    let wiped = cluster.leader_of(0, "events", 0).await;
    cluster.stop(wiped).await;
    std::fs::remove_dir_all(cluster.data(wiped)).unwrap();
    cluster.restart(wiped).await;
    cluster.wait_ready().await;
    assert!(has_problem(&cluster, wiped, "events/0 has lost its only replica").await);
    cluster.shutdown().await;
}
