//! The audit log's effect on the changes that it records.

use std::time::Duration;

use arqon_proto::wire;
use arqon_test_cluster::{Cluster, authorized, until};

/// A pause times out while its partition has no leader. Its node must not keep retrying it, or it could take effect after
/// the caller has resumed the queue.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_ends_when_its_caller_gives_up() {
    let mut cluster = Cluster::start(3).await;
    let name = "a.jobs".to_owned();
    let admin = cluster.admin();
    let config =
        wire::TopicConfig { name: name.clone(), replication: 1, retention_ms: 3_600_000, ..Default::default() };
    let create = wire::CreateTopicRequest { config: Some(config) };
    cluster.control(0).await.create_topic(authorized(create, &admin)).await.unwrap();
    let leader = cluster.leader_of(0, &name, 0).await;
    cluster.stop(leader).await;

    let mut control = cluster.control((leader + 1) % 3).await;
    let mut pause = authorized(wire::PauseQueueRequest { topic: name, paused: true, ..Default::default() }, &admin);
    pause.set_timeout(Duration::from_secs(2));
    control.pause_queue(pause).await.unwrap_err();
    until("the pause is recorded as abandoned", async || {
        let page = control.read_audit(authorized(wire::ReadAuditRequest::default(), &admin)).await;
        page.is_ok_and(|page| page.get_ref().records.iter().any(|record| record.contains("the caller stopped waiting")))
    })
    .await;
    cluster.shutdown().await;
}
