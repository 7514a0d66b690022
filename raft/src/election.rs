//! Decides when a follower starts an election.
//!
//! A follower suspects its leader after 1.6 s without a heartbeat, or at once when the leader's process has exited. The
//! followers then start pre-votes one after another, in an order that each computes for itself, which avoids split
//! votes. If that elects no leader, openraft's randomised timer takes over.
//!
//! A wrong suspicion cannot affect safety, because no read or write relies on the leader lease. It does not even cause
//! an election unless a quorum shares it.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use arqon_proto::NodeId;
use openraft::raft::TransferLeaderRequest;

use crate::{
    group::Group,
    liveness::mix,
    machine::Raft,
    types::{TypeConfig, Vote},
};

pub(crate) type Metrics = openraft::metrics::RaftServerMetrics<TypeConfig>;

/// Time between the pre-votes of two followers. Votes can split only if a message takes about this long.
const SLOT_MS: u64 = 150;
/// Pre-votes per follower before openraft's timer takes over.
const ATTEMPT_COUNT: u64 = 2;

/// One round for a follower or candidate. `exited` has the nodes whose process has exited, and when that was last seen.
/// Returns whether openraft's timer should run.
pub(crate) fn tick(
    group: &Group,
    metrics: &Metrics,
    exited: &BTreeMap<NodeId, u64>,
    now_ms: u64,
    may_campaign: bool,
) -> bool {
    let liveness = group.liveness();
    let membership = metrics.membership_config.membership();
    if membership.voter_ids().eq([metrics.id]) {
        return true;
    }
    let Some(leader) = metrics.current_leader.filter(|leader| *leader != metrics.id) else {
        return may_campaign && liveness.is_overdue(metrics.id, now_ms);
    };
    if let Some(at_ms) = membership.get_node(&leader).and_then(|at| exited.get(&NodeId(at.node)))
        && liveness.record_leader_exit(*at_ms)
    {
        tokio::spawn(end_lease(group.raft().clone(), metrics.vote));
    }
    let Some(start_ms) = liveness.election_start_ms() else {
        return may_campaign && liveness.is_overdue(metrics.id, now_ms);
    };
    let Some(elapsed_ms) = now_ms.checked_sub(start_ms) else { return false };
    let mut followers: Vec<u64> = membership.voter_ids().filter(|id| *id != leader).collect();
    // The order differs between groups, which spreads the new leaders over the nodes.
    followers.sort_by_key(|id| mix(id ^ mix(group.id().0)));
    let slot = elapsed_ms / SLOT_MS;
    if slot >= ATTEMPT_COUNT * followers.len() as u64 {
        return may_campaign;
    }
    if followers[slot as usize % followers.len()] == metrics.id
        && may_campaign
        && liveness.campaigned_ms.swap(now_ms, Relaxed) < start_ms + slot * SLOT_MS
    {
        let raft = group.raft().clone();
        tokio::spawn(async move { raft.trigger().elect(true).await.is_ok() });
    }
    false
}

/// Ends the lease of another replica that leads with `vote`, if this replica still follows it.
pub(crate) async fn end_lease(raft: Raft, vote: Vote) {
    // A transfer to another replica has no other effect. It fails only if this replica has stopped.
    raft.handle_transfer_leader(TransferLeaderRequest::new(vote, vote.leader_id.voted_for, None)).await.ok();
}
