//! Throttled copies, and the removal of voters.

use arqon_proto::{NodeId, ReplicaId};
use arqon_raft::{MembersStep, WantedMembers};
use tokio::time::timeout;

use super::{Cluster, payloads};
use crate::support::TIMEOUT;

const PAYLOAD_SIZE: usize = 10_000;

/// Three nodes whose leader cannot change, and their ids, the leader's first.
async fn with_fixed_leader() -> (Cluster, [u64; 3]) {
    let cluster = Cluster::start(3).await;
    cluster.converge(cluster.publish(PAYLOAD_SIZE).await.position.index).await;
    cluster.running().for_each(|node| node.group.set_elections_enabled(false));
    let leader = cluster.leader().await.0;
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Starts a copy that would take a quarter of an hour. Returns the learner's node, too.
async fn slow_copy() -> (Cluster, WantedMembers, u64) {
    let (mut cluster, [leader, follower, learner]) = with_fixed_leader().await;
    cluster.stop(learner).await;
    std::fs::remove_dir_all(cluster.data(learner)).unwrap();
    finish(&cluster, &cluster.wanted(&[leader, follower], &[])).await;
    cluster.replicas[learner as usize - 1] = ReplicaId(200);
    cluster.restart(learner).await;
    let wanted = WantedMembers { may_shrink: false, copy_rate: Some(10), ..cluster.wanted(&[1, 2, 3], &[1, 2, 3]) };
    step_until(&cluster, &wanted, |step| step != MembersStep::CatchingUp { behind: u64::MAX }).await;
    (cluster, wanted, learner)
}

async fn step_until(cluster: &Cluster, wanted: &WantedMembers, is_reached: impl Fn(MembersStep) -> bool) {
    let steps = async {
        while !is_reached(cluster.step_members(wanted).await) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, steps).await.expect("the change proceeds in time");
}

async fn finish(cluster: &Cluster, wanted: &WantedMembers) {
    step_until(cluster, wanted, |step| step == MembersStep::Done).await;
}

/// The learner lags by only a few entries. If it voted, commits could wait for the throttle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_learner_delays_no_write_and_votes_only_once_it_has_the_log() {
    let (cluster, wanted, learner) = slow_copy().await;
    let last = cluster.publish(PAYLOAD_SIZE).await;
    assert!(matches!(cluster.step_members(&wanted).await, MembersStep::CatchingUp { behind: 1.. }));
    finish(&cluster, &WantedMembers { copy_rate: None, ..wanted }).await;
    cluster.converge(last.position.index).await;
    assert_eq!(payloads(&cluster.node(learner).group), [PAYLOAD_SIZE; 2]);
}

/// A leader keeps the entries that it has yet to send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_learner_does_not_hold_up_retention() {
    let (cluster, wanted, _) = slow_copy().await;
    let last = cluster.publish(PAYLOAD_SIZE).await.position;
    let leader = &cluster.leader().await.1.group;
    leader.confirm_leader().await.unwrap();
    leader.trim(last).await.unwrap();
    finish(&cluster, &wanted).await;
    timeout(TIMEOUT, leader.trimmed(last)).await.expect("trimmed in time");
}

/// A joint configuration that needs the stopped node could neither commit nor be undone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_are_removed_only_if_the_remaining_ones_have_a_quorum() {
    let (mut cluster, [leader, follower, stopped]) = with_fixed_leader().await;
    cluster.stop(stopped).await;
    let only = |nodes: &[u64]| WantedMembers {
        may_shrink: false,
        reachable: [leader, follower].map(NodeId).into(),
        ..cluster.wanted(nodes, nodes)
    };
    for nodes in [&[leader, stopped][..], &[follower, stopped], &[stopped]] {
        let step = timeout(TIMEOUT, cluster.step_members(&only(nodes))).await.unwrap();
        assert_eq!(step, MembersStep::CatchingUp { behind: u64::MAX });
        cluster.publish(1).await;
    }
    finish(&cluster, &only(&[leader, follower])).await;
    cluster.publish(2).await;
}

/// Only a probe, every two seconds, renews openraft's lease of one second in an idle group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_changes_members_at_the_first_attempt() {
    let (cluster, [leader, ..]) = with_fixed_leader().await;
    let mut wanted = cluster.wanted(&[1, 2, 3], &[1, 2, 3]);
    for learner in 200..203 {
        tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
        wanted.replicas.insert(ReplicaId(learner), NodeId(learner));
        assert_eq!(cluster.node(leader).group.step_members(&wanted).await, Ok(MembersStep::Changed));
    }
}
