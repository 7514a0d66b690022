//! Leadership stays balanced when nodes are added or removed and replicas move.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::{ProducerStamp, wire};
use arqon_test_cluster::{Cluster, authorized, batch_of, fetch_from, until};
use wire::ErrorCode;

pub(crate) const TOPIC: &str = "events";
pub(crate) const PARTITION_COUNT: u32 = 9;

/// The next sequence number to write to each partition.
pub(crate) struct Numbers(Vec<u64>);

impl Numbers {
    pub(crate) fn new() -> Self {
        Self(vec![0; PARTITION_COUNT as usize])
    }

    /// Writes the next number to each partition, retrying at the current leader until it is acknowledged.
    pub(crate) async fn write(&mut self, cluster: &Cluster, via: usize) {
        for (partition, next) in (0_u32..).zip(&mut self.0) {
            until("the number is acknowledged", async || {
                let leader = cluster.leader_of(via, TOPIC, partition as usize).await;
                let mut client = cluster.connect(leader, &cluster.admin()).await;
                let producer = ProducerStamp { id: [9; 16], epoch: 0, base_sequence: *next };
                let batch = batch_of("", [next.to_string().into()], Some(producer));
                match client.produce(TOPIC, partition, batch).await {
                    Ok(_) => true,
                    Err(error) => match error.code() {
                        ErrorCode::Duplicate => true,
                        ErrorCode::NotLeader | ErrorCode::UnknownOutcome | ErrorCode::Overloaded => false,
                        _ => panic!("{error:?}"),
                    },
                }
            })
            .await;
            *next += 1;
        }
    }

    /// Checks that every number is stored exactly once and in order.
    pub(crate) async fn assert_all_stored(&self, cluster: &Cluster, via: usize) {
        for (partition, count) in (0_u32..).zip(&self.0) {
            let expected: Vec<String> = (0..*count).map(|number| number.to_string()).collect();
            let mut found = Vec::new();
            until("the leader serves all numbers", async || {
                let leader = cluster.leader_of(via, TOPIC, partition as usize).await;
                let mut client = cluster.connect(leader, &cluster.admin()).await;
                let request = wire::Fetch { partition, ..fetch_from(TOPIC, found.len() as u64) };
                match client.fetch(request).await {
                    Ok(more) => found.extend(more),
                    // Leadership has just moved.
                    Err(error) => assert_eq!(error.code(), ErrorCode::NotLeader, "{error:?}"),
                }
                found.len() >= expected.len()
            })
            .await;
            assert_eq!(found, expected, "partition {partition}");
        }
    }
}

/// Number of partitions that each node leads, including system topics. Omits leaving nodes that lead nothing.
async fn led(cluster: &Cluster, via: usize) -> Vec<u32> {
    let nodes = cluster.status(via).await.nodes;
    let is_leaving = |node: &wire::NodeStatus| node.leader_count == 0 && node.info.as_ref().unwrap().leaving;
    nodes.iter().filter(|node| !is_leaving(node)).map(|node| node.leader_count).collect()
}

/// Keeps writing until no replica moves and the leader counts of `node_count` nodes differ by at most one.
async fn write_until_even(cluster: &Cluster, via: usize, node_count: usize, numbers: &mut Numbers) {
    until("no replicas move", async || {
        numbers.write(cluster, via).await;
        cluster.status(via).await.moves.is_empty()
    })
    .await;
    until("all nodes lead their share", async || {
        numbers.write(cluster, via).await;
        let led = led(cluster, via).await;
        let is_complete = led.len() == node_count && led.iter().sum::<u32>() == PARTITION_COUNT + 6;
        is_complete && led.iter().max().unwrap() - led.iter().min().unwrap() <= 1
    })
    .await;
}

async fn describe(cluster: &Cluster, via: usize, topic: &str) -> wire::TopicDescription {
    cluster.connect(via, &cluster.admin()).await.describe(topic).await.unwrap()
}

/// Replicas are moved to a new node. None of them is a preferred leader, so without balancing it would lead nothing.
/// Then another node is drained, and its leaderships fall to the nodes that receive its replicas.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn leadership_is_rebalanced_after_adding_and_draining_nodes() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, PARTITION_COUNT).await.unwrap();
    let mut numbers = Numbers::new();
    numbers.write(&cluster, 0).await;
    let fourth = cluster.add_another().await;
    cluster.wait_ready().await;
    let description = describe(&cluster, 0, TOPIC).await;
    let mut control = cluster.control(0).await;
    for at in &description.partitions {
        let request = wire::MovePartitionRequest {
            topic: TOPIC.into(),
            partition: at.partition,
            from: *at.replica_nodes.last().unwrap(),
            to: fourth as u64 + 1,
            ..Default::default()
        };
        control.move_partition(authorized(request, &cluster.operator())).await.unwrap();
    }
    write_until_even(&cluster, fourth, 4, &mut numbers).await;

    let request = authorized(wire::DrainNodeRequest { node: 2, cancel: false }, &cluster.operator());
    control.drain_node(request).await.unwrap();
    write_until_even(&cluster, fourth, 3, &mut numbers).await;
    numbers.assert_all_stored(&cluster, fourth).await;
    cluster.shutdown().await;
}

/// The administrator transfers all partitions of a topic to one node. Balancing moves that node's other partitions
/// away, but none of the pinned ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_of_leadership_is_not_undone() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, "chosen", 6).await.unwrap();
    cluster.create(0, "free", 6).await.unwrap();
    for partition in 0..6 {
        cluster.pin_leader("chosen", partition, 0).await;
    }
    let first = |description: wire::TopicDescription| -> Vec<u64> {
        description.partitions.iter().map(|at| at.replica_nodes[0]).collect()
    };
    let leaders = |description: wire::TopicDescription| -> Vec<u64> {
        description.partitions.iter().map(|at| at.leader_node).collect()
    };
    // Once every unpinned partition has moved, the balancer has had as many chances to move the pinned ones.
    until("node 1 leads nothing of the other topic", async || {
        let leaders = leaders(describe(&cluster, 0, "free").await);
        leaders.iter().all(|leader| [2, 3].contains(leader))
    })
    .await;
    // Node 1 served the transfers, so it has applied them. The others may lag.
    assert_eq!(first(describe(&cluster, 0, "chosen").await), [1; 6]);
    for via in 1..3 {
        until("the node has applied the pins", async || first(describe(&cluster, via, "chosen").await) == [1; 6]).await;
    }
    until("node 1 leads the pinned partitions", async || leaders(describe(&cluster, 1, "chosen").await) == [1; 6])
        .await;
    assert!(
        !first(describe(&cluster, 0, "free").await).contains(&1),
        "node 1 is no longer a preferred leader of the other topic"
    );
    cluster.shutdown().await;
}

/// The leader of each partition of the queue, if the same nodes lead its results.
async fn queue_leaders(cluster: &Cluster) -> Option<Vec<u64>> {
    let both = [describe(cluster, 0, "a.jobs").await, describe(cluster, 0, "a.results").await];
    let [jobs, results] = both.map(|topic| topic.partitions.iter().map(|at| at.leader_node).collect::<Vec<_>>());
    (jobs == results).then_some(jobs)
}

/// The administrator transfers a queue's jobs to one node. That node stops, and each group gets a successor of its own.
/// Later the node returns.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn results_follow_their_jobs_through_a_transfer_an_outage_and_a_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, "a.jobs", 3).await.unwrap();
    for partition in 0..3 {
        cluster.pin_leader("a.jobs", partition, 2).await;
    }
    until("node 3 leads the queue", async || queue_leaders(&cluster).await == Some(vec![3; 3])).await;
    cluster.stop(2).await;
    until("the other nodes lead jobs and results together", async || {
        queue_leaders(&cluster).await.is_some_and(|leaders| leaders.iter().all(|leader| [1, 2].contains(leader)))
    })
    .await;
    cluster.restart(2).await;
    until("node 3 leads the queue again", async || queue_leaders(&cluster).await == Some(vec![3; 3])).await;
    cluster.shutdown().await;
}
