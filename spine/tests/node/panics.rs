//! An entry whose application panics stops its partition and nothing else.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::{Batch, BatchKind, GroupId, wire};
use arqon_spine::Node;
use arqon_storage::{Identity, Store};
use arqon_test_cluster::{Cluster, authorized, batch, fetch_from, until};
use futures_util::future::join_all;
use wire::ErrorCode;

/// The first topic's partition: group 0 is the metadata, and 1 to 6 are system topics.
const BROKEN_GROUP: GroupId = GroupId(7);

/// Appends a control entry that is not protobuf to the log of a stopped node. No leader writes one, so applying it panics.
async fn append_poison(cluster: &Cluster, node: usize) {
    let config = &cluster.configs[node];
    let identity = Identity { cluster: config.cluster.clone(), node: config.node_id() };
    let store = Store::open(&config.data, identity, config.storage.options()).unwrap();
    let (group, replica) = store.logs().unwrap().into_iter().find(|(group, _)| *group == BROKEN_GROUP).unwrap();
    let (log, _) = store.open_log(group, replica).unwrap();
    let last = log.last().unwrap();
    let mut poison = Batch::internal(BatchKind::Control, vec![0xff; 3].into());
    (poison.header.term, poison.header.index) = (last.term, last.index.next());
    log.append(vec![poison], Box::new(|flushed| flushed.unwrap())).unwrap();
    store.close().await;
}

async fn stop_all(cluster: &mut Cluster) {
    join_all(cluster.nodes.iter_mut().map(|node| node.take().unwrap().shutdown())).await;
}

async fn start_all(cluster: &mut Cluster) {
    let started = join_all(cluster.configs.iter().cloned().map(Node::start)).await;
    cluster.nodes = started.into_iter().map(|node| Some(node.unwrap())).collect();
}

async fn assert_only_the_partition_is_stopped(cluster: &Cluster) {
    let named = "partition broken/0 of tenant acme is stopped";
    for node in 0..cluster.nodes.len() {
        let mut client = cluster.connect(node, &cluster.admin()).await;
        until("the node returns the error to clients", async || {
            let error = client.fetch(fetch_from("broken", 0)).await.err();
            error.is_some_and(|error| error.code() == ErrorCode::InternalError)
        })
        .await;
        let error = client.produce("broken", 0, batch(&["late"])).await.unwrap_err();
        assert!(error.message.starts_with("partition broken/0 is stopped"), "{error:?}");
        let stale = wire::Fetch { any_replica: true, ..fetch_from("broken", 0) };
        assert_eq!(client.fetch(stale).await.unwrap_err().code(), ErrorCode::InternalError);
        let described = &client.describe("broken").await.unwrap().partitions[0];
        assert!(described.leader_node == 0 && !described.leader_address.is_empty(), "{described:?}");
    }
    cluster.wait_ready().await;
    for node in 0..cluster.nodes.len() {
        for path in ["/readyz", "/healthz"] {
            until(path, async || matches!(cluster.get(node, path).await, (200, text) if text.contains(named))).await;
        }
        let stopped = r#"arqon_partition_stopped{tenant="acme",topic="broken",partition="0"}"#;
        assert_eq!(cluster.metric(node, stopped).await, 1);
        until("the node may be restarted", async || cluster.get(node, "/may-stop").await.0 == 200).await;
    }
    until("the status names it on every node", async || {
        cluster.status(0).await.nodes.iter().all(|node| node.problems.iter().any(|line| line.contains(named)))
    })
    .await;
    until("the partition opened after it accepts writes", async || {
        let leader = cluster.leader_of(0, "healthy", 0).await;
        cluster.connect(leader, &cluster.admin()).await.produce("healthy", 0, batch(&["fine"])).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_apply_stops_one_partition_across_restarts_until_its_topic_is_deleted() {
    let mut cluster = Cluster::start(3).await;
    for topic in ["broken", "healthy"] {
        cluster.create(0, topic, 1).await.unwrap();
    }
    until("every replica has applied the first entries", async || cluster.get(0, "/may-stop").await.0 == 200).await;
    stop_all(&mut cluster).await;
    for node in 0..3 {
        append_poison(&cluster, node).await;
    }
    // First a new leader commits the entry. After the restart it is applied while the replica opens.
    start_all(&mut cluster).await;
    assert_only_the_partition_is_stopped(&cluster).await;
    stop_all(&mut cluster).await;
    start_all(&mut cluster).await;
    assert_only_the_partition_is_stopped(&cluster).await;

    let request = authorized(wire::DeleteTopicRequest { topic: "broken".into() }, &cluster.admin());
    cluster.control(0).await.delete_topic(request).await.unwrap();
    for node in 0..3 {
        until("the replica is removed", async || {
            let mut logs = std::fs::read_dir(cluster.data(node).join("logs")).unwrap();
            !logs.any(|log| log.unwrap().file_name().to_str().unwrap().starts_with("7-"))
        })
        .await;
        assert_eq!(cluster.metric(node, "arqon_replicas_stopped").await, 0);
    }
    cluster.create(0, "broken", 1).await.unwrap();
    cluster.shutdown().await;
}
