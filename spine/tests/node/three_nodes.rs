//! Three nodes in one process, on real ports and disks.

use arqon_proto::{ProducerStamp, wire};
use arqon_test_cluster::{Cluster, authorized, batch, batch_of, fetch_from};
use wire::{ErrorCode, frame::Body};

/// Writes one batch with its sequence number, retrying at the current leader until it is acknowledged.
async fn write(cluster: &Cluster, via: usize, topic: &str, sequence: u64) {
    arqon_test_cluster::until("the batch is acknowledged", async || {
        let leader = cluster.leader_of(via, topic, 0).await;
        let mut client = cluster.connect(leader, &cluster.admin()).await;
        let producer = ProducerStamp { id: [9; 16], epoch: 0, base_sequence: sequence };
        match client.produce(topic, 0, batch_of("", [sequence.to_string().into()], Some(producer))).await {
            Ok(_) => true,
            Err(error) => match error.code() {
                ErrorCode::Duplicate => true,
                ErrorCode::NotLeader | ErrorCode::UnknownOutcome | ErrorCode::Overloaded => false,
                _ => panic!("{error:?}"),
            },
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_is_immediately_usable_on_all_nodes() {
    let cluster = Cluster::start(3).await;
    for via in 0..3 {
        let topic = format!("events-{via}");
        let description = cluster.create(via, &topic, 3).await.unwrap();
        let mut leaders: Vec<u64> = description.partitions.iter().map(|at| at.leader_node).collect();
        leaders.sort_unstable();
        assert_eq!(leaders, [1, 2, 3], "leaders are spread");
        for partition in description.partitions {
            // No retry: the response to the creation guarantees that this works.
            let mut client = cluster.connect(partition.leader_node as usize - 1, &cluster.admin()).await;
            client.produce(&topic, partition.partition, batch(&["x"])).await.unwrap();
            for other in 0..3 {
                let mut client = cluster.connect(other, &cluster.admin()).await;
                assert_eq!(client.describe(&topic).await.unwrap().partitions.len(), 3);
            }
        }
    }
    let mut control = cluster.control(1).await;
    let status =
        control.cluster_status(authorized(wire::ClusterStatusRequest {}, &cluster.admin())).await.unwrap().into_inner();
    assert_eq!((status.answered_by, status.leaderless_count), (2, 0));
    assert!(status.nodes.iter().all(|node| node.reachable && node.replica_count == 15), "{status:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_redirects_to_the_leader_and_serves_any_replica_reads() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, "events", 1).await.unwrap();
    let leader = cluster.leader_of(0, "events", 0).await;
    let follower = (leader + 1) % 3;
    write(&cluster, leader, "events", 0).await;
    let mut client = cluster.connect(follower, &cluster.admin()).await;
    for error in [
        client.produce("events", 0, batch(&["x"])).await.unwrap_err(),
        client.fetch(fetch_from("events", 0)).await.unwrap_err(),
    ] {
        assert_eq!(error.code(), ErrorCode::NotLeader);
        assert_eq!(error.leader_address, cluster.addresses[leader].client.to_string());
    }
    let any = wire::Fetch { any_replica: true, wait_ms: 5_000, ..fetch_from("events", 0) };
    assert_eq!(client.fetch(any).await.unwrap(), ["0"]);
    cluster.shutdown().await;
}

/// The leader shuts down during a stream of writes, the others continue, and it restarts and catches up. Nothing is
/// lost, duplicated or reordered.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_a_node_is_down_and_it_catches_up_afterwards() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "events", 1).await.unwrap();
    let gone = cluster.leader_of(0, "events", 0).await;
    for sequence in 0..10 {
        write(&cluster, gone, "events", sequence).await;
    }
    cluster.stop(gone).await;
    let via = (gone + 1) % 3;
    for sequence in 10..20 {
        write(&cluster, via, "events", sequence).await;
    }
    // The metadata changes too, and the node catches up with it after the restart.
    cluster.create(via, "later", 1).await.unwrap();
    cluster.restart(gone).await;
    cluster.wait_ready().await;
    let expected: Vec<String> = (0..20).map(|sequence| sequence.to_string()).collect();
    for node in 0..3 {
        let mut client = cluster.connect(node, &cluster.admin()).await;
        let any = wire::Fetch { any_replica: true, ..fetch_from("events", 0) };
        arqon_test_cluster::until("the replica has all events", async || {
            client.fetch(any.clone()).await.is_ok_and(|all| all == expected)
        })
        .await;
        arqon_test_cluster::until("the node knows the new topic", async || client.describe("later").await.is_ok())
            .await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_deleted_while_a_node_is_down_is_removed_from_its_disk() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "events", 1).await.unwrap();
    let logs = |config: &arqon_spine::Config| std::fs::read_dir(config.data.join("logs")).unwrap().count();
    arqon_test_cluster::until("every node has the replica", async || {
        cluster.configs.iter().all(|config| logs(config) == 8)
    })
    .await;
    cluster.stop(2).await;
    let mut control = cluster.control(0).await;
    let delete = wire::DeleteTopicRequest { topic: "events".into() };
    control.delete_topic(authorized(delete, &cluster.admin())).await.unwrap();
    cluster.restart(2).await;
    arqon_test_cluster::until("the data is gone", async || cluster.configs.iter().all(|config| logs(config) == 7))
        .await;
    cluster.wait_ready().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_forwarded_to_leaders_on_other_nodes() {
    let cluster = Cluster::start(3).await;
    let config =
        wire::TopicConfig { name: "nvm.jobs".into(), retention_ms: 3_600_000, attempts_max: 1, ..Default::default() };
    let mut control = cluster.control(0).await;
    let create = wire::CreateTopicRequest { config: Some(config) };
    control.create_topic(authorized(create, &cluster.admin())).await.unwrap();
    for (node, topic) in ["nvm.jobs", "nvm.results", "nvm.jobs.dead"].into_iter().enumerate() {
        cluster.pin_leader(topic, 0, node).await;
    }
    let leader = cluster.leader_of(0, "nvm.jobs", 0).await;
    assert_ne!(cluster.leader_of(0, "nvm.results", 0).await, leader);
    let mut client = cluster.connect(leader, &cluster.admin()).await;
    client.produce("nvm.jobs", 0, batch(&["hopeless"])).await.unwrap();
    let work = wire::Work {
        topic: "nvm.jobs".into(),
        group: "g".into(),
        worker: "w".into(),
        jobs_max: 1,
        wait_ms: 10_000,
        ..Default::default()
    };
    let (leased, _) = client.work(work).await.unwrap();
    let lease = wire::LeaseRef { offset: leased.leases[0].offset, attempt: 1 };
    let nack = wire::Nack { topic: "nvm.jobs".into(), group: "g".into(), leases: vec![lease], ..Default::default() };
    client.request(Body::Nack(nack), &[]).await.unwrap();
    for topic in ["nvm.jobs.dead", "nvm.results"] {
        let mut client = cluster.connect(cluster.leader_of(0, topic, 0).await, &cluster.admin()).await;
        let poll = wire::Fetch { wait_ms: 15_000, ..fetch_from(topic, 0) };
        let found = client.fetch(poll).await.unwrap();
        assert_eq!(found.len(), 1, "{topic}: {found:?}");
    }
    cluster.shutdown().await;
}

/// A topic is created while a node is down, and the node restarts without a quorum. It must return a retryable error,
/// not TARGET_NOT_FOUND, for topics that it does not know yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_does_not_report_existing_topics_as_missing() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(2).await;
    cluster.create(0, "nvm.jobs", 1).await.unwrap();
    for node in 0..2 {
        cluster.stop(node).await;
    }
    cluster.restart(2).await;
    let mut client = cluster.connect(2, &cluster.admin()).await;
    let work = wire::Work {
        topic: "nvm.jobs".into(),
        group: "g".into(),
        worker: "w".into(),
        jobs_max: 1,
        operator_id: "o".into(),
        ..Default::default()
    };
    for error in [
        client.describe("nvm.jobs").await.unwrap_err(),
        client.produce("nvm.jobs", 0, batch(&["x"])).await.unwrap_err(),
        client.fetch(fetch_from("nvm.jobs", 0)).await.unwrap_err(),
        client.work(work).await.unwrap_err(),
    ] {
        assert_eq!((error.code(), error.retry_after_ms), (ErrorCode::Overloaded, 200), "{error:?}");
        assert_eq!(error.message, "node 3 is starting: it does not know the cluster's topics yet");
    }
    let mut control = cluster.control(2).await;
    let describe = wire::DescribeTopic { topic: "nvm.jobs".into() };
    let list = wire::ListTopicsRequest::default();
    for error in [
        control.describe_topic(authorized(describe, &cluster.admin())).await.map(drop).unwrap_err(),
        control.list_topics(authorized(list, &cluster.admin())).await.map(drop).unwrap_err(),
    ] {
        assert_eq!(error.code(), tonic::Code::Unavailable, "{error:?}");
        assert!(error.message().contains("node 3 is starting"), "{error:?}");
    }

    cluster.restart(0).await;
    cluster.restart(1).await;
    arqon_test_cluster::until("the node knows the topic", async || match client.describe("nvm.jobs").await {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.code(), ErrorCode::Overloaded, "{error:?}");
            false
        }
    })
    .await;
    // Once it has caught up, it can report that a topic does not exist.
    arqon_test_cluster::until("the node knows all topics", async || {
        client.describe("nothing").await.unwrap_err().code() == ErrorCode::TargetNotFound
    })
    .await;
    cluster.shutdown().await;
}

/// A topic is created while a node is down. The node restarts with its old data, which lacks the topic.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_does_not_report_newer_topics_as_missing() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "early", 1).await.unwrap();
    cluster.stop(2).await;
    cluster.create(0, "late", 1).await.unwrap();
    cluster.stop(0).await;
    cluster.stop(1).await;
    cluster.restart(2).await;
    let mut client = cluster.connect(2, &cluster.admin()).await;
    arqon_test_cluster::until("the node serves the topic that it already knew", async || {
        client.describe("early").await.is_ok()
    })
    .await;
    assert_eq!(client.describe("late").await.unwrap_err().code(), ErrorCode::Overloaded);
    cluster.restart(0).await;
    cluster.restart(1).await;
    arqon_test_cluster::until("the node knows the topic", async || match client.describe("late").await {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.code(), ErrorCode::Overloaded, "{error:?}");
            false
        }
    })
    .await;
    cluster.shutdown().await;
}
