//! Starting and deleting a worker group in all partitions of a topic.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire;
use arqon_test_cluster::{Cluster, authorized, batch, until};
use wire::frame::Body;

const TOPIC: &str = "a.jobs";

async fn delete(cluster: &Cluster, via: usize, group: &str, force: bool, token: &str) -> Result<u32, tonic::Status> {
    let request = wire::DeleteGroupRequest { topic: TOPIC.into(), group: group.into(), force };
    let response = cluster.control(via).await.delete_group(authorized(request, token)).await?;
    Ok(response.into_inner().partition_count)
}

/// Number of partitions that have the group, according to their leaders.
async fn known(cluster: &Cluster, via: usize, group: &str) -> usize {
    let request = authorized(wire::DescribeTopic { topic: TOPIC.into() }, &cluster.admin());
    let leaders = cluster.control(via).await.describe_topic(request).await.unwrap().into_inner().leaders;
    leaders.iter().filter(|status| status.queues.iter().any(|queue| queue.group == group)).count()
}

/// Publishes one job to a partition and leases it.
async fn take(cluster: &Cluster, partition: u32, group: &str) -> wire::Lease {
    let leader = cluster.leader_of(0, TOPIC, partition as usize).await;
    let mut client = cluster.connect(leader, &cluster.admin()).await;
    client.produce(TOPIC, partition, batch(&["{\"job_id\":\"j\"}"])).await.unwrap();
    let work = wire::Work {
        topic: TOPIC.into(),
        partition,
        group: group.into(),
        worker: "w".into(),
        jobs_max: 1,
        wait_ms: 10_000,
        lease_ms: 60_000,
        ..Default::default()
    };
    match client.request(Body::Work(work), &[]).await.unwrap().0 {
        Body::Leased(leased) => leased.leases[0].clone(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_group_is_deleted_from_all_partitions_through_any_node() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 3).await.unwrap();
    for partition in [0, 2] {
        take(&cluster, partition, "g").await;
    }
    let admin = cluster.admin();
    until("two partitions have the group", async || known(&cluster, 1, "g").await == 2).await;
    let token = cluster.token("acme", &["execute:a.jobs", "publish:a.jobs", "subscribe:a.jobs"]);
    let error = delete(&cluster, 0, "g", true, &token).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::PermissionDenied, "{error:?}");
    let error = delete(&cluster, 1, "g", false, &admin).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::InvalidArgument, "{error:?}");
    assert!(error.message().contains("in use: 1 jobs are leased"), "{error:?}");
    assert_eq!(known(&cluster, 1, "g").await, 2, "a rejected deletion changes no partition");
    let error = delete(&cluster, 1, "other", false, &admin).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::NotFound, "{error:?}");
    for via in 0..3 {
        let error = delete(&cluster, via, "a b", true, &admin).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::InvalidArgument, "{error:?}");
    }
    assert_eq!(delete(&cluster, 1, "g", true, &admin).await.unwrap(), 2);
    assert_eq!(known(&cluster, 2, "g").await, 0);
    assert_eq!(delete(&cluster, 2, "g", true, &admin).await.unwrap_err().code(), tonic::Code::NotFound);
    assert_eq!(take(&cluster, 0, "g").await.attempt, 1, "a new group with the same name has no attempts yet");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_waits_in_all_partitions_while_another_is_busy_in_one() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 3).await.unwrap();
    take(&cluster, 0, "g").await;
    let mut client = cluster.connect(cluster.leader_of(0, TOPIC, 1).await, &cluster.admin()).await;
    client.produce(TOPIC, 1, batch(&["job"])).await.unwrap();
    let work = wire::Work {
        topic: TOPIC.into(),
        partition: 1,
        group: "new".into(),
        worker: "w".into(),
        jobs_max: 1,
        ..Default::default()
    };
    let (refused, _) = client.work(work).await.unwrap();
    assert!(refused.leases.is_empty() && refused.group_wait.contains("arqon group create a.jobs new"), "{refused:?}");
    cluster.create_group(TOPIC, "new").await;
    assert_eq!((known(&cluster, 0, "g").await, known(&cluster, 0, "new").await), (3, 3));
    assert_eq!((take(&cluster, 1, "new").await.offset, take(&cluster, 1, "g").await.offset), (0, 0));
    cluster.shutdown().await;
}
