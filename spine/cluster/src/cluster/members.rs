//! Reconciles the membership of Raft groups with the metadata.
//!
//! ```text
//!   partition leader   the voters differ from the target: change them step by step (arqon_raft)
//!                      they match, and a move was in progress: FinishMove
//!   metadata leader    its own voters: one replica per node, added only once the node has been seen; a voter that
//!                      lost its data before then would be mistaken for a new node and vote again
//!                      a replica is quarantined: ReplaceReplica, one at a time
//!                      a partition has too few or too many replicas: ExtendPartition or ShrinkPartition
//!                      a quorum depends on one zone: MovePartition, a few at a time (balance.rs)
//!                      a rebalance is running: its next moves (balance/rebalance.rs)
//!                      otherwise, if leadership is unbalanced: PreferLeader, a few at a time (balance.rs)
//! ```
//!
//! Every decision depends only on the current metadata and the group's log, so a new leader resumes the work.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{GroupId, NodeId, ReplicaId, wire};
use arqon_raft::{Group, MembersStep, WantedMembers};
use arqon_spine_core::peer::status::{LostReplica, Progress, Report};
use arqon_spine_metadata::{MetadataState, metadata_replica, wanted_replicas};
use futures_util::{StreamExt, stream};
use tokio::{sync::watch, time::sleep};
use wire::metadata_command::Command;

use super::{Balancer, Reports};
use crate::routing::Router;

/// The phase of a change whose new replica has not responded. Scripts compare the phases in `cluster status --json`, so
/// their wording is fixed.
const PHASE_WAITING: &str = "waits for the new replica";
/// Polling intervals while a change is in progress and while idle.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent replica changes among the partitions led here; each one copies a log.
const CHANGE_COUNT_MAX: usize = 4;
/// How often the metadata leader checks for replicas to replace or add, and for leadership to rebalance.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);

/// A group led here whose members are to change.
struct Change {
    group: Group,
    wanted: WantedMembers,
    /// The command to submit to the metadata when the change is done.
    finish: Option<wire::FinishMoveCommand>,
}

/// Changes the members of the groups led here.
pub struct Membership {
    router: Arc<Router>,
    /// Progress of the replica reassignments that this node leads.
    moves: Mutex<HashMap<GroupId, Progress>>,
}

impl Membership {
    pub fn new(router: Arc<Router>) -> Self {
        Self { router, moves: Mutex::default() }
    }

    pub(super) fn moves(&self) -> Vec<Progress> {
        self.moves.lock().values().cloned().collect()
    }

    /// Changes members until stopped.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let mut published = self.router.metadata.watch();
        loop {
            let mut state = published.borrow_and_update().clone();
            let mut changes = self.changes(&state.state);
            let interval = if changes.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL };
            let round = async {
                if !changes.is_empty() {
                    // Do not act on stale metadata: a replica of an earlier target may be gone.
                    if !self.router.metadata.refresh().await {
                        return sleep(interval).await;
                    }
                    state = published.borrow_and_update().clone();
                    changes = self.changes(&state.state);
                }
                self.prune_moves(&state.state);
                stream::iter(changes).for_each_concurrent(CHANGE_COUNT_MAX, |change| self.step(change)).await;
                sleep(interval).await;
            };
            tokio::select! {
                () = round => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    fn changes(&self, state: &MetadataState) -> Vec<Change> {
        if self.router.metadata.is_starting() {
            return Vec::new();
        }
        let nodes = state.nodes().iter().map(|info| NodeId(info.node));
        let reachable: BTreeSet<NodeId> = nodes.filter(|node| self.router.host.peer_reachable(*node)).collect();
        let is_reachable = |wanted: &BTreeMap<ReplicaId, NodeId>, group: &Group| {
            let voters = group.voters();
            let mut new = wanted.iter().filter(|(replica, _)| !voters.contains_key(replica));
            new.all(|(_, node)| reachable.contains(node))
        };
        let mut changes = Vec::from_iter(self.metadata_change(state, &reachable));
        let waiting: Vec<u64> = self
            .moves
            .lock()
            .values()
            .filter(|progress| progress.phase == PHASE_WAITING)
            .map(|progress| progress.group)
            .collect();
        let mut copying_count = 0;
        for placement in state.topics().flat_map(|topic| &topic.partitions) {
            let Some(partition) = self.router.replicas.get(GroupId(placement.group)) else { continue };
            let group = partition.group();
            if !group.is_ready() {
                continue;
            }
            let wanted: BTreeMap<_, _> =
                wanted_replicas(placement).iter().map(|at| (ReplicaId(at.replica), NodeId(at.node))).collect();
            let is_moving = !placement.target.is_empty();
            let copy_rate = state.copy_rate(placement.group);
            // Changes that wait for an unresponsive replica or for the throttle must not hold up repairs.
            let is_waiting = copy_rate.is_some() || waiting.contains(&placement.group);
            if (is_waiting || copying_count < CHANGE_COUNT_MAX) && (is_moving || !group.has_members(&wanted)) {
                let is_all_reachable = is_reachable(&wanted, group);
                let wanted =
                    if is_all_reachable { wanted } else { without_unreachable(&wanted, &group.voters(), &reachable) };
                if !is_all_reachable && wanted == group.voters() {
                    continue;
                }
                copying_count += usize::from(!is_waiting);
                let target = placement.target.iter().map(|at| at.replica).collect();
                let finish = wire::FinishMoveCommand { group: placement.group, target };
                let finish = (is_moving && is_all_reachable).then_some(finish);
                let eligible = wanted.keys().copied().collect();
                let wanted = WantedMembers {
                    replicas: wanted,
                    eligible,
                    reachable: reachable.clone(),
                    may_shrink: false,
                    copy_rate,
                };
                changes.push(Change { group: group.clone(), wanted, finish });
            }
        }
        changes
    }

    fn metadata_change(&self, state: &MetadataState, reachable: &BTreeSet<NodeId>) -> Option<Change> {
        let metadata = self.router.metadata.group();
        if !metadata.is_ready() {
            return None;
        }
        let voters = metadata.voters();
        let all = state.nodes().iter().map(|info| (ReplicaId(metadata_replica(info)), NodeId(info.node)));
        // An unreachable node must not block other nodes from becoming voters.
        let replicas: BTreeMap<_, _> =
            all.filter(|(replica, node)| voters.contains_key(replica) || reachable.contains(node)).collect();
        if metadata.has_members(&replicas) {
            return None;
        }
        let seen = state.nodes().iter().filter(|info| info.seen);
        let eligible = seen.map(|info| ReplicaId(metadata_replica(info))).collect();
        let wanted =
            WantedMembers { replicas, eligible, reachable: reachable.clone(), may_shrink: true, copy_rate: None };
        Some(Change { group: metadata.clone(), wanted, finish: None })
    }

    async fn step(&self, change: Change) {
        let Change { group, wanted, finish } = change;
        let id = group.id();
        let (phase, behind) = match group.step_members(&wanted).await {
            Ok(MembersStep::Done) => {
                if let Some(finish) = finish {
                    let command = Command::FinishMove(finish);
                    if let Err(error) = self.router.metadata.submit(command).await {
                        tracing::debug!(group = id.0, error = error.message, "cannot finish the replica move");
                    } else {
                        tracing::info!(group = id.0, "replica move finished");
                    }
                }
                ("ends".to_owned(), 0)
            }
            Ok(MembersStep::CatchingUp { behind: u64::MAX }) => (PHASE_WAITING.to_owned(), 0),
            Ok(MembersStep::CatchingUp { behind }) => ("copies the log".to_owned(), behind),
            Ok(MembersStep::LeadershipTransferred) => ("hands leadership over".to_owned(), 0),
            Ok(MembersStep::Changed) => ("changes the voters".to_owned(), 0),
            Err(cause) => (cause.to_string(), 0),
        };
        let progress = Progress { group: id.0, phase, behind };
        self.moves.lock().insert(id, progress);
    }

    // Stops reporting moves that have finished, or whose partition is now led elsewhere.
    fn prune_moves(&self, state: &MetadataState) {
        let mut moves = self.moves.lock();
        moves.retain(|group, _| {
            let is_moving = |at: &wire::PartitionPlacement| at.group == group.0 && !at.target.is_empty();
            let moving = state.topics().flat_map(|topic| &topic.partitions).any(is_moving);
            moving && self.router.replicas.get(*group).is_some_and(|partition| partition.group().is_ready())
        });
    }
}

/// On the metadata leader: replaces quarantined replicas, keeps partitions at their replication factor and balances
/// replicas and leadership, until stopped.
pub async fn run_upkeep(reports: Arc<Reports>, balancer: Arc<Balancer>, mut stopping: watch::Receiver<bool>) {
    let router = &reports.router;
    let mut last_refused = 0;
    loop {
        tokio::select! {
            () = sleep(UPKEEP_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        if !router.metadata.group().is_ready() || router.metadata.is_starting() {
            continue;
        }
        balancer.adjust_replication(&mut last_refused).await;
        let published = router.metadata.published();
        // A report visits every replica of its node several times.
        let is_suspected = !router.replicas.quarantined().is_empty()
            || router.others().into_iter().any(|node| reports.health.may_have_quarantined(node));
        let lost = if is_suspected { to_replace(&published.state, &reports.collect().await) } else { None };
        if let Some(lost) = lost {
            tracing::warn!(group = lost.group, replica = lost.replica, "replacing a quarantined replica");
            let command = wire::ReplaceReplicaCommand { group: lost.group, replica: lost.replica };
            if let Err(error) = router.metadata.submit(Command::ReplaceReplica(command)).await {
                tracing::debug!(error = error.message, "cannot replace a quarantined replica");
            }
        }
        if lost.is_none() {
            balancer.balance_zones().await;
            balancer.advance_rebalance().await;
            balancer.balance_leaders().await;
        }
    }
}

/// The part of `wanted` that is achievable while the nodes of some new replicas are unreachable, so that those do not
/// block the replacement of a lost replica. An existing voter stays unless another replica is on its node.
fn without_unreachable(
    wanted: &BTreeMap<ReplicaId, NodeId>,
    voters: &BTreeMap<ReplicaId, NodeId>,
    reachable: &BTreeSet<NodeId>,
) -> BTreeMap<ReplicaId, NodeId> {
    let mut achievable = wanted.clone();
    achievable.retain(|replica, node| voters.contains_key(replica) || reachable.contains(node));
    let nodes: BTreeSet<NodeId> = achievable.values().copied().collect();
    achievable.extend(voters.iter().filter(|(_, node)| !nodes.contains(node)));
    achievable
}

/// One quarantined replica that can be replaced now: its group has a leader, which needs a majority of
/// the others.
fn to_replace(state: &MetadataState, reports: &[(NodeId, Report)]) -> Option<LostReplica> {
    let is_led = |group: u64| reports.iter().any(|(_, report)| report.led.contains(&group));
    let placement =
        |lost: &LostReplica| state.topics().flat_map(|topic| &topic.partitions).find(|at| at.group == lost.group);
    let is_wanted = |lost: &LostReplica| {
        placement(lost).is_some_and(|at| wanted_replicas(at).iter().any(|at| at.replica == lost.replica))
    };
    let mut lost = reports.iter().flat_map(|(_, report)| &report.quarantined).copied();
    lost.find(|lost| is_wanted(lost) && is_led(lost.group))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = (1..=3).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: "a".into(),
            partitions: 2,
            retention_ms: 1,
            ..Default::default()
        };
        let create = wire::CreateTopicCommand { config: Some(config), ..Default::default() };
        for command in [Command::FormCluster(wire::FormClusterCommand { nodes }), Command::CreateTopic(create)] {
            state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
        }
        state
    }

    #[test]
    fn an_unreachable_node_does_not_block_replacing_a_lost_replica() {
        let on = |list: &[(u64, u64)]| list.iter().map(|(id, node)| (ReplicaId(*id), NodeId(*node))).collect();
        let reachable = BTreeSet::from([1, 2, 3].map(NodeId));
        let voters = on(&[(11, 1), (12, 2), (13, 3)]);
        let achievable = |wanted: &[(u64, u64)]| without_unreachable(&on(wanted), &voters, &reachable);
        // Node 2 has lost its disk, and node 9 has never joined.
        assert_eq!(achievable(&[(11, 1), (22, 2), (13, 3), (29, 9)]), on(&[(11, 1), (22, 2), (13, 3)]));
        assert_eq!(
            achievable(&[(11, 1), (12, 2), (29, 9)]),
            voters,
            "a replica stays until its replacement is reachable"
        );
    }

    #[test]
    fn a_quarantined_replica_is_replaced_once_and_only_if_its_group_has_a_leader() {
        let mut state = state();
        let partitions = state.topic("acme", "a").unwrap().partitions.clone();
        let lost = |at: &wire::PartitionPlacement| LostReplica { group: at.group, replica: at.replicas[0].replica };
        let report =
            |led: Vec<u64>| Report { led, quarantined: partitions.iter().map(lost).collect(), ..Report::default() };
        assert_eq!(to_replace(&state, &[(NodeId(1), report(vec![]))]), None);
        let second = lost(&partitions[1]);
        let reports = [(NodeId(1), report(vec![second.group]))];
        assert_eq!(to_replace(&state, &reports), Some(second));
        let command = wire::ReplaceReplicaCommand { group: second.group, replica: second.replica };
        state.apply(wire::MetadataCommand { command: Some(Command::ReplaceReplica(command)) }).unwrap();
        assert_eq!(to_replace(&state, &reports), None);
        let all = [(NodeId(1), report(partitions.iter().map(|at| at.group).collect()))];
        assert_eq!(to_replace(&state, &all), Some(lost(&partitions[0])));
    }
}
