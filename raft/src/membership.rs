//! Membership changes, one step at a time.
//!
//! ```text
//!   a wanted replica is not a member                -> add it as a learner
//!   a wanted learner lags or may not vote yet       -> wait
//!   voters only leave, and the rest have no quorum  -> wait
//!   the leader is leaving, a wanted voter exists    -> transfer leadership; the new leader continues
//!   the leader is leaving, no wanted voter exists   -> promote the wanted replicas alongside it
//!   voters differ from the target, or joint config  -> joint consensus change to the target
//!   a learner is not wanted                         -> remove it
//! ```
//!
//! Each step starts from the membership in the log, so a new leader resumes where the previous one stopped, even if the
//! target has changed meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use arqon_proto::{NodeId, ReplicaId};
use futures_util::future::BoxFuture;
use openraft::{
    ChangeMembers, ServerState,
    errors::{ClientWriteError, RaftError},
};
use tokio::time::timeout;

use crate::{
    copy_limit::LimitedCopy,
    group::{CAUGHT_UP_LAG_MAX, Group, ProposeError},
    types::{ReplicaAt, TypeConfig},
};

/// A step that is not committed within this time is re-evaluated.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The target membership.
#[derive(Clone, Debug)]
pub struct WantedMembers {
    /// The replicas, with their nodes.
    pub replicas: BTreeMap<ReplicaId, NodeId>,
    /// Replicas that may become voters once caught up. Existing voters stay voters; the rest are learners.
    pub eligible: BTreeSet<ReplicaId>,
    /// Currently reachable nodes. Leadership is transferred only to these.
    pub reachable: BTreeSet<NodeId>,
    /// Whether a departing replica is removed at once, without waiting for its replacement. Otherwise it stays
    /// until all new replicas have caught up, so the number of copies never drops.
    pub may_shrink: bool,
    /// Bytes per second at which new replicas get the existing log. The groups that a node leads share this rate.
    pub copy_rate: Option<u64>,
}

/// Progress of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersStep {
    /// The voters match the target, and there are no other members.
    Done,
    /// A replica that the change needs is catching up.
    CatchingUp {
        /// Lag of the slowest replica, in entries.
        behind: u64,
    },
    /// Leadership was transferred to a replica that stays.
    LeadershipTransferred,
    /// A change was committed; the next step may be taken at once.
    Changed,
}

/// The membership according to this replica's log.
struct Members {
    nodes: BTreeMap<u64, ReplicaAt>,
    voters: BTreeSet<u64>,
    is_joint: bool,
    /// Whether this membership is committed, so that no other leader can override it.
    is_committed: bool,
    /// Lag of each other replica, in entries; `None` if it has not responded.
    lags: BTreeMap<u64, Option<u64>>,
    term: u64,
    /// The indexes of the entries that retention keeps.
    retained: Range<u64>,
}

impl Members {
    fn of(group: &Group) -> Option<Self> {
        let metrics = group.raft().metrics();
        let metrics = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        if metrics.state != ServerState::Leader {
            return None;
        }
        let membership = metrics.membership_config.membership();
        let last_index = metrics.last_log_index.unwrap_or_default();
        let lag = |matching: Option<u64>| matching.map(|index| last_index.saturating_sub(index));
        let targets = metrics.replication.iter().flatten();
        Some(Self {
            nodes: membership.nodes().map(|(id, at)| (*id, *at)).collect(),
            voters: membership.voter_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            is_committed: metrics.committed_membership_config.log_id() == metrics.membership_config.log_id(),
            lags: targets.map(|(id, matching)| (*id, lag(matching.as_ref().map(|id| id.index())))).collect(),
            term: metrics.current_term,
            retained: metrics.snapshot.as_ref().map_or(0, |id| id.index() + 1)..last_index + 1,
        })
    }

    /// If a change to `voters` only removes voters: the lag of the best quorum among them, or `u64::MAX` without one.
    fn lag_after_removal(&self, voters: &BTreeSet<u64>, leader: u64, reachable: &BTreeSet<NodeId>) -> Option<u64> {
        if self.is_joint || !voters.is_subset(&self.voters) {
            return None;
        }
        let lag = |id: &u64| {
            let is_reachable = self.nodes.get(id).is_some_and(|at| reachable.contains(&NodeId(at.node)));
            self.lags.get(id).copied().flatten().filter(|_| is_reachable).unwrap_or(u64::MAX)
        };
        let mut lags: Vec<u64> = voters.iter().map(|id| if *id == leader { 0 } else { lag(id) }).collect();
        lags.sort_unstable();
        lags.get(voters.len() / 2).copied()
    }
}

impl Group {
    /// Whether, according to this replica, the members are exactly the `wanted` replicas and all are voters.
    #[must_use]
    pub fn has_members(&self, wanted: &BTreeMap<ReplicaId, NodeId>) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        let membership = metrics.membership_config.membership();
        membership.get_joint_config().len() == 1
            && membership.voter_ids().count() == wanted.len()
            && membership.nodes().count() == wanted.len()
            && membership.voter_ids().all(|id| wanted.contains_key(&ReplicaId(id)))
    }

    /// The replicas that vote, with their nodes, as far as this replica knows.
    #[must_use]
    pub fn voters(&self) -> BTreeMap<ReplicaId, NodeId> {
        let metrics = self.raft().server_metrics();
        let metrics = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        let membership = metrics.membership_config.membership();
        let node = |id: &u64| Some((ReplicaId(*id), NodeId(membership.get_node(id)?.node)));
        membership.voter_ids().filter_map(|id| node(&id)).collect()
    }

    /// Takes the next step towards making exactly the `wanted` replicas voters; see the module's table. Call it from
    /// one task at a time until it returns [`MembersStep::Done`]. Each change needs only a quorum of the old and of the
    /// new voters, so a replica that is down can be replaced. `Done` means that the last change is committed: no other
    /// replica is or can become a member without a further change.
    ///
    /// # Errors
    /// `NotLeader`, or `UnknownOutcome` if the step was not committed in time; call again.
    pub fn step_members<'a>(&'a self, wanted: &'a WantedMembers) -> BoxFuture<'a, Result<MembersStep, ProposeError>> {
        Box::pin(async move {
            let not_leader = || ProposeError::NotLeader { leader: self.leader() };
            if !self.is_ready() || wanted.replicas.is_empty() {
                return Err(not_leader());
            }
            self.liveness().record_activity();
            let Some(members) = Members::of(self) else { return Err(not_leader()) };
            let wanted_ids: BTreeSet<u64> = wanted.replicas.keys().map(|replica| replica.0).collect();
            let lag_max = self.limit_copy(&members, &wanted_ids, wanted.copy_rate);
            let mut others = wanted.replicas.iter();
            if let Some((replica, node)) = others.find(|(replica, _)| !members.nodes.contains_key(&replica.0)) {
                let at = BTreeMap::from([(replica.0, ReplicaAt { node: node.0 })]);
                return self.change(ChangeMembers::AddNodes(at)).await;
            }
            let lag = |id: &u64| members.lags.get(id).copied().flatten().unwrap_or(u64::MAX);
            let is_eligible = |id: &u64| wanted.eligible.contains(&ReplicaId(*id));
            let must_wait = |id: &&u64| lag(id) > lag_max || !is_eligible(id);
            let behind = wanted_ids.difference(&members.voters).filter(must_wait).map(lag).max();
            let mut voters = wanted_ids.clone();
            if wanted.may_shrink {
                voters.retain(|id| members.voters.contains(id) || !must_wait(&id));
            }
            if members.voters != voters || members.is_joint {
                if let Some(behind) = behind.filter(|_| !wanted.may_shrink || voters.is_empty()) {
                    return Ok(MembersStep::CatchingUp { behind });
                }
                // Without that quorum, the joint configuration would stop the group.
                let remaining_lag = members.lag_after_removal(&voters, self.replica().0, &wanted.reachable);
                if let Some(behind) = remaining_lag.filter(|lag| !wanted.may_shrink && *lag > CAUGHT_UP_LAG_MAX) {
                    return Ok(MembersStep::CatchingUp { behind });
                }
                if !voters.contains(&self.replica().0) {
                    return self.leave(&members, voters, &wanted.reachable).await;
                }
                return self.change(ChangeMembers::ReplaceAllVoters(voters)).await;
            }
            let surplus: BTreeSet<u64> = members.nodes.keys().copied().filter(|id| !wanted_ids.contains(id)).collect();
            if !surplus.is_empty() {
                return self.change(ChangeMembers::RemoveNodes(surplus)).await;
            }
            match behind {
                Some(behind) => Ok(MembersStep::CatchingUp { behind }),
                None if members.is_committed => Ok(MembersStep::Done),
                None => Ok(MembersStep::Changed),
            }
        })
    }

    /// Sets or lifts the limit on copies to the `wanted` learners. Returns the lag up to which they may become voters:
    /// a commit must never wait for a limited entry.
    fn limit_copy(&self, members: &Members, wanted: &BTreeSet<u64>, rate: Option<u64>) -> u64 {
        let learners = wanted - &members.voters;
        let Some(bytes_per_second) = rate.filter(|_| !learners.is_empty()) else {
            self.copy_limit().clear();
            return CAUGHT_UP_LAG_MAX;
        };
        let copy = LimitedCopy { term: members.term, learners, indexes: members.retained.clone(), bytes_per_second };
        let limited_end = self.copy_limit().set(copy);
        members.retained.end.saturating_sub(limited_end).min(CAUGHT_UP_LAG_MAX)
    }

    /// Handles the case where the leader itself is being removed.
    async fn leave(
        &self,
        members: &Members,
        mut wanted: BTreeSet<u64>,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<MembersStep, ProposeError> {
        let lag = |id: &u64| members.lags.get(id).copied().flatten();
        let is_reachable = |id: &u64| members.nodes.get(id).is_some_and(|at| reachable.contains(&NodeId(at.node)));
        let staying = wanted.iter().filter(|id| members.voters.contains(id) && is_reachable(id));
        let successor = staying.filter_map(|id| Some((lag(id)?, *id))).min();
        match successor {
            Some((behind, successor)) if behind <= CAUGHT_UP_LAG_MAX => {
                self.transfer_to(successor).await.map(|()| MembersStep::LeadershipTransferred)
            }
            Some((behind, _)) => Ok(MembersStep::CatchingUp { behind }),
            None => {
                wanted.insert(self.replica().0);
                self.change(ChangeMembers::ReplaceAllVoters(wanted)).await
            }
        }
    }

    async fn change(&self, change: ChangeMembers<u64, ReplicaAt>) -> Result<MembersStep, ProposeError> {
        let unknown = |reason: String| ProposeError::UnknownOutcome(reason);
        // openraft rejects the change unless a quorum has responded recently, which none has in an idle group.
        let confirmed = timeout(STEP_TIMEOUT, self.confirm_leader()).await;
        confirmed.map_err(|_| unknown("the leader has not applied its log yet".to_owned()))??;
        // Removed voters are not kept as learners, so they receive no more entries.
        match timeout(STEP_TIMEOUT, self.raft().change_membership(change, false)).await {
            Err(_) => Err(unknown("the membership change is not committed yet".to_owned())),
            Ok(Ok(_)) => Ok(MembersStep::Changed),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ProposeError::Stopped(fatal.to_string())),
            Ok(Err(RaftError::APIError(error))) => Err(propose_error(&error)),
        }
    }
}

fn propose_error(error: &ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(to) => {
            ProposeError::NotLeader { leader: to.leader_node.map(|at| NodeId(at.node)) }
        }
        other => ProposeError::UnknownOutcome(other.to_string()),
    }
}
