//! Nodes join, leave and lose their disks while clients write.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod replication;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arqon_proto::{ProducerStamp, wire};
use arqon_test_cluster::{Client, Cluster, authorized, batch_of, fetch_from, until};
use tokio::{task::JoinHandle, time::sleep};
use wire::ErrorCode;

const TOPIC: &str = "events";

/// Writes consecutive numbers, retrying each until it is acknowledged.
struct Writer {
    stop: Arc<AtomicBool>,
    /// Numbers acknowledged so far.
    count: Arc<AtomicU64>,
    task: JoinHandle<Duration>,
}

impl Writer {
    fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicU64::new(0));
        let addresses: Vec<_> = cluster.addresses.iter().map(|at| at.client).collect();
        let token = cluster.admin();
        let task = tokio::spawn(write(addresses, token, stop.clone(), count.clone()));
        Self { stop, count, task }
    }

    /// The numbers acknowledged, and the longest pause between two.
    async fn stop(self) -> (u64, Duration) {
        self.stop.store(true, Ordering::Relaxed);
        let pause = self.task.await.unwrap();
        (self.count.load(Ordering::Relaxed), pause)
    }

    /// Waits until numbers sent after this call are acknowledged.
    async fn wait_for_progress(&self) {
        let count = self.count.load(Ordering::Relaxed);
        until("writes continue", async || self.count.load(Ordering::Relaxed) > count + 5).await;
    }
}

async fn write(
    mut addresses: Vec<std::net::SocketAddr>,
    token: String,
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
) -> Duration {
    let mut client = None;
    let mut pause = Duration::ZERO;
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let sequence = count.load(Ordering::Relaxed);
        let Some(open) = &mut client else {
            addresses.rotate_left(1);
            client = Client::try_connect(addresses[0], &token).await;
            continue;
        };
        let producer = ProducerStamp { id: [9; 16], epoch: 0, base_sequence: sequence };
        let batch = batch_of("", [sequence.to_string().into()], Some(producer));
        let request = wire::Produce { topic: TOPIC.into(), ..Default::default() };
        open.send(wire::frame::Body::Produce(request), &[batch]).await;
        match open.receive().await {
            Some((_, Ok(_))) => {}
            Some((_, Err(error))) if error.code() == ErrorCode::Duplicate => {}
            Some((_, Err(error))) if error.code() == ErrorCode::NotLeader => {
                if let Ok(leader) = error.leader_address.parse() {
                    addresses.insert(1, leader);
                    addresses.truncate(6);
                }
                client = None;
                sleep(Duration::from_millis(5)).await;
                continue;
            }
            Some((_, Err(error))) if matches!(error.code(), ErrorCode::Overloaded | ErrorCode::UnknownOutcome) => {
                continue;
            }
            Some((_, Err(error))) => panic!("{error:?}"),
            None => {
                client = None;
                continue;
            }
        }
        count.fetch_add(1, Ordering::Relaxed);
        pause = pause.max(last.elapsed());
        last = Instant::now();
    }
    pause
}

/// Checks that the leader has every number exactly once and in order.
async fn assert_all_stored(cluster: &Cluster, via: usize, count: u64) {
    let leader = cluster.leader_of(via, TOPIC, 0).await;
    assert_copy(cluster, leader, count).await;
}

/// Checks that the replica on node `index` has every number exactly once and in order.
async fn assert_copy(cluster: &Cluster, index: usize, count: u64) {
    let copy = read(cluster, index, count).await;
    let first_wrong = copy.iter().enumerate().find(|(at, number)| **number != at.to_string());
    assert_eq!((copy.len() as u64, first_wrong), (count, None), "on node {}", index + 1);
}

/// Reads `count` numbers from the replica on node `index`.
async fn read(cluster: &Cluster, index: usize, count: u64) -> Vec<String> {
    let mut client = cluster.connect(index, &cluster.admin()).await;
    let mut all = Vec::new();
    while (all.len() as u64) < count {
        let request = wire::Fetch { any_replica: true, wait_ms: 10_000, ..fetch_from(TOPIC, all.len() as u64) };
        let part = client.fetch(request).await.unwrap();
        assert!(!part.is_empty(), "{} of {count} numbers on node {}", all.len(), index + 1);
        all.extend(part);
    }
    all
}

fn operator(cluster: &Cluster) -> String {
    cluster.token("acme", &["admin:cluster"])
}

async fn status(cluster: &Cluster, via: usize) -> wire::ClusterStatusResponse {
    status_as(cluster, via, &cluster.admin()).await
}

async fn status_as(cluster: &Cluster, via: usize, token: &str) -> wire::ClusterStatusResponse {
    let request = authorized(wire::ClusterStatusRequest {}, token);
    cluster.control(via).await.cluster_status(request).await.unwrap().into_inner()
}

/// A node that never starts.
fn absent() -> wire::NodeInfo {
    let nowhere = || "127.0.0.1:1".to_owned();
    wire::NodeInfo {
        node: 9,
        client_address: nowhere(),
        peer_address: nowhere(),
        control_address: nowhere(),
        ..Default::default()
    }
}

async fn add(cluster: &mut Cluster) -> usize {
    let (info, starting) = cluster.start_another();
    let request = authorized(wire::AddNodeRequest { info: Some(info.clone()) }, &operator(cluster));
    cluster.control(0).await.add_node(request).await.unwrap();
    let index = info.node as usize - 1;
    cluster.nodes[index] = Some(starting.await.unwrap());
    index
}

/// The nodes of the partition's replicas, once all moves have finished.
async fn settled(cluster: &Cluster, via: usize) -> BTreeSet<u64> {
    until("no replicas move", async || status(cluster, via).await.moves.is_empty()).await;
    cluster.leader_of(via, TOPIC, 0).await;
    let mut client = cluster.connect(via, &cluster.admin()).await;
    client.describe(TOPIC).await.unwrap().partitions[0].replica_nodes.iter().copied().collect()
}

fn move_request(from: u64, to: u64, cancel: bool) -> wire::MovePartitionRequest {
    wire::MovePartitionRequest { topic: TOPIC.into(), from, to, cancel, ..Default::default() }
}

/// Under load, a node is added and receives a replica by a move; then another node is decommissioned and removed. No
/// acknowledged write is lost, duplicated or reordered.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn nodes_are_added_and_removed_under_load() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;

    let fourth = add(&mut cluster).await;
    until("the node votes in the metadata group", async || {
        status(&cluster, 0).await.nodes.iter().any(|node| node.voter && node.info.as_ref().unwrap().node == 4)
    })
    .await;
    until("the node is ready", async || cluster.nodes[fourth].as_ref().unwrap().not_ready().is_none()).await;

    let leader = cluster.leader_of(0, TOPIC, 0).await;
    let mut control = cluster.control(fourth).await;
    let request = authorized(move_request(leader as u64 + 1, 4, false), &operator(&cluster));
    control.move_partition(request).await.unwrap();
    let nodes = settled(&cluster, fourth).await;
    assert!(nodes.contains(&4) && !nodes.contains(&(leader as u64 + 1)), "{nodes:?}");
    writer.wait_for_progress().await;

    // The replica moves back to the node that had none, so each of the three remaining nodes has one.
    let drained = nodes.iter().copied().find(|node| *node != 4).unwrap();
    let request = authorized(wire::DrainNodeRequest { node: drained, cancel: false }, &operator(&cluster));
    control.drain_node(request).await.unwrap();
    let nodes = settled(&cluster, fourth).await;
    assert_eq!(nodes, (1..=4).filter(|node| *node != drained).collect());
    // Replicas of system topics move too, but only cluster administrators see those moves.
    until("nothing is left on the node", async || {
        status_as(&cluster, fourth, &operator(&cluster)).await.moves.is_empty()
    })
    .await;
    let request = authorized(wire::RemoveNodeRequest { node: drained }, &operator(&cluster));
    control.remove_node(request).await.unwrap();
    until("the metadata group has three voters", async || {
        let now = status(&cluster, fourth).await;
        now.nodes.len() == 3 && now.nodes.iter().all(|node| node.voter)
    })
    .await;
    cluster.stop(drained as usize - 1).await;
    writer.wait_for_progress().await;

    let (count, pause) = writer.stop().await;
    assert_all_stored(&cluster, fourth, count).await;
    // The moved replicas are complete.
    for node in nodes {
        assert_copy(&cluster, node as usize - 1, count).await;
    }
    println!("{count} numbers acknowledged, the longest pause was {pause:?}");
    cluster.shutdown().await;
}

/// A move to a node that is down waits, appears in the status, and can be cancelled.
#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_stuck_move_restores_the_placement() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let fourth = add(&mut cluster).await;
    let before = settled(&cluster, 0).await;
    cluster.stop(fourth).await;
    let mut control = cluster.control(0).await;
    let from = *before.iter().next().unwrap();
    control.move_partition(authorized(move_request(from, 4, false), &operator(&cluster))).await.unwrap();
    let moves = status(&cluster, 0).await.moves;
    assert_eq!(
        (moves[0].topic.as_str(), moves[0].from.as_slice(), moves[0].to.as_slice()),
        (TOPIC, [from].as_slice(), [4].as_slice())
    );
    let again =
        control.move_partition(authorized(move_request(from, 4, false), &operator(&cluster))).await.unwrap_err();
    assert_eq!(again.code(), tonic::Code::AlreadyExists);
    let error = control.move_partition(authorized(move_request(0, 0, true), &cluster.admin())).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::PermissionDenied);
    control.move_partition(authorized(move_request(0, 0, true), &operator(&cluster))).await.unwrap();
    assert_eq!(settled(&cluster, 0).await, before);
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let (count, _) = writer.stop().await;
    assert_all_stored(&cluster, 0, count).await;
    cluster.shutdown().await;
}

/// A decommission is cancelled, both before and while the node's replicas move.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_decommission_can_be_cancelled_under_load() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let fourth = add(&mut cluster).await;
    let before = settled(&cluster, 0).await;
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let leaving = *before.iter().next().unwrap();
    let mut control = cluster.control(fourth).await;
    for begins_to_move in [false, true] {
        let drain = |cancel| wire::DrainNodeRequest { node: leaving, cancel };
        control.drain_node(authorized(drain(false), &operator(&cluster))).await.unwrap();
        if begins_to_move {
            until("the move is under way, or over", async || {
                let moves = status(&cluster, fourth).await.moves;
                moves.first().is_none_or(|change| !change.phase.is_empty())
            })
            .await;
        }
        control.drain_node(authorized(drain(true), &operator(&cluster))).await.unwrap();
        let nodes = settled(&cluster, fourth).await;
        assert_eq!(nodes.len(), 3, "{nodes:?}");
        let kept = status(&cluster, fourth).await.nodes;
        assert!(kept.iter().all(|node| !node.info.as_ref().unwrap().leaving), "{kept:?}");
        writer.wait_for_progress().await;
    }
    let nodes = settled(&cluster, fourth).await;
    let (count, _) = writer.stop().await;
    for node in nodes {
        assert_copy(&cluster, node as usize - 1, count).await;
    }
    cluster.shutdown().await;
}

/// Removing a node undoes its addition, even if it never started.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_started_can_be_removed() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let request = authorized(wire::AddNodeRequest { info: Some(absent()) }, &operator(&cluster));
    let mut control = cluster.control(0).await;
    control.add_node(request).await.unwrap();
    let drain = wire::DrainNodeRequest { node: absent().node, cancel: false };
    control.drain_node(authorized(drain, &operator(&cluster))).await.unwrap();
    until("no move involves the node", async || {
        let moves = status_as(&cluster, 0, &operator(&cluster)).await.moves;
        moves.iter().all(|change| !change.from.contains(&absent().node))
    })
    .await;
    let remove = wire::RemoveNodeRequest { node: absent().node };
    control.remove_node(authorized(remove, &operator(&cluster))).await.unwrap();
    assert_eq!(status(&cluster, 0).await.nodes.len(), 3);
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    writer.stop().await;
    cluster.shutdown().await;
}

/// Shrinking from two nodes needs both votes. Once the command returns, the removed node can be stopped.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_can_be_stopped_once_the_command_returns() {
    let mut cluster = Cluster::start(2).await;
    let mut control = cluster.control(0).await;
    let drain = wire::DrainNodeRequest { node: 2, cancel: false };
    control.drain_node(authorized(drain, &operator(&cluster))).await.unwrap();
    until("nothing is left on the node", async || status_as(&cluster, 0, &operator(&cluster)).await.moves.is_empty())
        .await;
    let remove = wire::RemoveNodeRequest { node: 2 };
    control.remove_node(authorized(remove, &operator(&cluster))).await.unwrap();
    cluster.stop(1).await;
    // A metadata change needs a quorum of the voters.
    until("the remaining node commits alone", async || cluster.create(0, TOPIC, 1).await.is_ok()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_changes_the_preferred_leader() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let leader = cluster.leader_of(0, TOPIC, 0).await;
    let to = ((leader + 1) % 3) as u64 + 1;
    let request = wire::TransferLeaderRequest { topic: TOPIC.into(), to, ..Default::default() };
    cluster.control(leader).await.transfer_leader(authorized(request, &operator(&cluster))).await.unwrap();
    assert_eq!(cluster.leader_of(to as usize - 1, TOPIC, 0).await, to as usize - 1);
    writer.wait_for_progress().await;
    let (count, _) = writer.stop().await;
    assert_all_stored(&cluster, to as usize - 1, count).await;
    let mut client = cluster.connect(0, &cluster.admin()).await;
    assert_eq!(
        client.describe(TOPIC).await.unwrap().partitions[0].replica_nodes[0],
        to,
        "the node is now the preferred leader"
    );
    cluster.shutdown().await;
}

/// A node that lost its disk must not vote or acknowledge under its old replica ids. It rejoins with new ids and copies
/// everything.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_lost_its_disk_rejoins_with_new_replicas() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    // A node that never starts must not block others from becoming voters again.
    let request = authorized(wire::AddNodeRequest { info: Some(absent()) }, &operator(&cluster));
    cluster.control(0).await.add_node(request).await.unwrap();
    cluster.stop(1).await;
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    writer.wait_for_progress().await;
    cluster.restart(1).await;
    until("the node is ready", async || cluster.nodes[1].as_ref().unwrap().not_ready().is_none()).await;
    assert_eq!(settled(&cluster, 1).await, BTreeSet::from([1, 2, 3]));
    until("the node votes in the metadata group", async || {
        status(&cluster, 0).await.nodes.iter().any(|node| node.voter && node.info.as_ref().unwrap().node == 2)
    })
    .await;
    let (count, _) = writer.stop().await;
    assert_copy(&cluster, 1, count).await;
    let logs: Vec<_> =
        std::fs::read_dir(cluster.data(1).join("logs")).unwrap().map(|at| at.unwrap().file_name()).collect();
    assert!(logs.iter().all(|name| name.to_str().unwrap().split_once('-').unwrap().1.parse::<u64>().unwrap() > 3));
    cluster.shutdown().await;
}

/// The log of the topic's replica on a node. Group 0 is the metadata, and 1 to 6 are system topics.
fn topic_log(cluster: &Cluster, index: usize) -> Option<std::path::PathBuf> {
    let mut logs = std::fs::read_dir(cluster.data(index).join("logs")).unwrap().map(|at| at.unwrap().path());
    logs.find(|log| log.file_name().unwrap().to_str().unwrap().starts_with("7-"))
}

/// A replica whose log is missing, or whose vote is unreadable, is replaced automatically.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_quarantined_replica_is_replaced_automatically() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    until("the placement watermark is persisted", async || cluster.data(2).join("placed").exists()).await;
    for damage in [
        |log: &std::path::Path| std::fs::remove_dir_all(log).unwrap(),
        |log: &std::path::Path| {
            std::fs::write(log.join("vote"), b"nonsense").unwrap();
        },
    ] {
        cluster.stop(2).await;
        let log = topic_log(&cluster, 2).expect("the topic's replica");
        damage(&log);
        cluster.restart(2).await;
        until("the node is ready", async || cluster.nodes[2].as_ref().unwrap().not_ready().is_none()).await;
        assert_eq!(settled(&cluster, 2).await, BTreeSet::from([1, 2, 3]));
        assert!(!log.exists(), "the old replica is gone");
        writer.wait_for_progress().await;
    }
    let (count, _) = writer.stop().await;
    assert_copy(&cluster, 2, count).await;
    cluster.shutdown().await;
}

/// A node loses its disk while it is being drained. Its remaining replicas must not come back empty and vote.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn replicas_lost_during_a_drain_do_not_vote_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    // The drain waits for the fourth node. That must not have started, or it would count towards the metadata quorum.
    let fourth = 3;
    let (info, _) = cluster.configure_another();
    let request = authorized(wire::AddNodeRequest { info: Some(info) }, &operator(&cluster));
    cluster.control(0).await.add_node(request).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    until("node 3 has its replica", async || topic_log(&cluster, 2).is_some()).await;
    let old = topic_log(&cluster, 2).unwrap();
    let request = authorized(wire::DrainNodeRequest { node: 3, cancel: false }, &operator(&cluster));
    cluster.control(0).await.drain_node(request).await.unwrap();
    cluster.stop(2).await;
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.restart(2).await;
    writer.wait_for_progress().await;
    cluster.restart(fourth).await;
    assert_eq!(settled(&cluster, 0).await, BTreeSet::from([1, 2, 4]));
    assert!(!old.exists(), "the lost replica's log is not re-created");
    let (count, _) = writer.stop().await;
    assert_copy(&cluster, fourth, count).await;
    cluster.shutdown().await;
}

/// A move is cancelled at various stages, including when the new replica is already the only voter.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_move_may_be_cancelled_at_any_moment() {
    let cluster = Cluster::start(3).await;
    let config = wire::TopicConfig {
        name: TOPIC.into(),
        partitions: 1,
        replication: 1,
        retention_ms: 3_600_000,
        ..Default::default()
    };
    let request = wire::CreateTopicRequest { config: Some(config) };
    cluster.control(0).await.create_topic(authorized(request, &cluster.admin())).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let mut control = cluster.control(0).await;
    for wait_ms in [0, 40, 90, 150, 220, 300, 400, 500] {
        let from = *settled(&cluster, 0).await.iter().next().unwrap();
        let to = from % 3 + 1;
        control.move_partition(authorized(move_request(from, to, false), &operator(&cluster))).await.unwrap();
        sleep(Duration::from_millis(wait_ms)).await;
        // Cancelling fails if the move has already finished.
        let cancelled = control.move_partition(authorized(move_request(0, 0, true), &operator(&cluster))).await.is_ok();
        let now = settled(&cluster, 0).await;
        assert_eq!(now, BTreeSet::from([if cancelled { from } else { to }]), "after {wait_ms} ms");
        writer.wait_for_progress().await;
    }
    let (count, _) = writer.stop().await;
    assert_all_stored(&cluster, 0, count).await;
    cluster.shutdown().await;
}

/// A metadata replica with an unreadable vote is replaced too.
#[tokio::test(flavor = "multi_thread")]
async fn a_quarantined_metadata_replica_is_copied_from_the_others() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    cluster.stop(0).await;
    std::fs::write(cluster.data(0).join("logs/0-1/vote"), b"nonsense").unwrap();
    cluster.restart(0).await;
    until("the node is ready", async || cluster.nodes[0].as_ref().unwrap().not_ready().is_none()).await;
    until("the node votes again", async || status(&cluster, 1).await.nodes.iter().all(|node| node.voter)).await;
    assert!(!cluster.data(0).join("logs/0-1").exists());
    cluster.create(0, "another", 3).await.unwrap();
    cluster.shutdown().await;
}

/// Two of three disks are lost, along with any data that only they had. The administrator runs an unsafe recovery,
/// which the cluster status records. The lost nodes rejoin empty, and the data is replicated to them again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unsafe_recovery_continues_from_one_node_of_three() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let writer = Writer::start(&cluster);
    writer.wait_for_progress().await;
    let (count, _) = writer.stop().await;
    // Followers learn of the last commit slightly later, but recovery keeps their whole log anyway.
    assert_copy(&cluster, 0, count).await;
    for index in 0..3 {
        cluster.stop(index).await;
    }
    let error = arqon_spine::UnsafeRecovery::plan(&cluster.configs[0], BTreeSet::from([2]), None);
    let error = error.err().unwrap().to_string();
    assert!(error.contains("--lost: a quorum has survived"), "{error}");
    for index in [1, 2] {
        std::fs::remove_dir_all(cluster.data(index)).unwrap();
    }
    let recovery = arqon_spine::UnsafeRecovery::plan(&cluster.configs[0], BTreeSet::from([2, 3]), None).unwrap();
    let lost = recovery.partitions().iter().find(|lost| lost.topic == TOPIC).unwrap().clone();
    assert_eq!((lost.kept.unwrap().end.0, lost.is_empty), (count, false));
    recovery.execute().await.unwrap();

    // Start all nodes at once: the empty ones must not bootstrap their own cluster.
    let empty = [1, 2].map(|index| {
        let config = cluster.configs[index].clone();
        tokio::spawn(async move { arqon_spine::Node::start(config).await.unwrap() })
    });
    cluster.restart(0).await;
    until("the node is ready", async || cluster.nodes[0].as_ref().unwrap().not_ready().is_none()).await;
    let now = status(&cluster, 0).await;
    assert_eq!((now.nodes.len(), now.unsafe_recoveries[0].lost.as_slice()), (1, [2, 3].as_slice()));
    assert_all_stored(&cluster, 0, count).await;

    for (index, starting) in [1, 2].into_iter().zip(empty) {
        let info = wire::NodeInfo {
            node: index as u64 + 1,
            client_address: cluster.addresses[index].client.to_string(),
            peer_address: cluster.addresses[index].peer.to_string(),
            control_address: cluster.addresses[index].control.to_string(),
            ..Default::default()
        };
        let request = authorized(wire::AddNodeRequest { info: Some(info) }, &operator(&cluster));
        cluster.control(0).await.add_node(request).await.unwrap();
        cluster.nodes[index] = Some(starting.await.unwrap());
    }
    until("there are three replicas again", async || settled(&cluster, 0).await == BTreeSet::from([1, 2, 3])).await;
    assert_copy(&cluster, 2, count).await;
    cluster.stop(0).await;
    assert_all_stored(&cluster, 1, count).await;
    cluster.shutdown().await;
}
