//! What the metadata leader checks before it proposes a command.
//!
//! It applies the command to a copy of the state. A command that panics there never enters the log, where it would stop
//! the metadata on every node. A command that would give a node more replicas than it can hold is rejected, and so is
//! one with which the balancer would replace a pinned leader. None of this changes how entries are applied.

use std::{collections::BTreeMap, time::Duration};

use antidote::Mutex;
use arqon_proto::{NodeId, wire};
use arqon_raft::Host;
use arqon_spine_core::{
    capacity::ReplicaLimit,
    error::{Error, ErrorKind, error, invalid},
    panics::catch_panic_sync,
    peer::{call_all, requests::GetHealth, status::HealthReport},
};
use wire::metadata_command::Command;

use super::{MetadataState, quotas::Refusals};

/// How long a node whose capacity is unknown may take to report it.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Admission control: rejects commands that would overfill a node or overwrite a pinned leader.
#[derive(Default)]
pub struct Admission {
    /// What each node reported last.
    limits: Mutex<BTreeMap<NodeId, ReplicaLimit>>,
    /// Held from the check of a command that [`changes_placement`] until it is applied, so the next check sees its
    /// effect: two commands cannot claim the same capacity, and the balancer cannot miss a pin that is in flight.
    pub(super) placing: tokio::sync::Mutex<()>,
    pub quota_refusals: Refusals,
}

/// Whether `command` may add replicas and can be rejected for that. Replacing a lost node or replica is never rejected.
pub(super) fn adds_replicas(command: &wire::MetadataCommand) -> bool {
    matches!(
        command.command,
        Some(
            Command::CreateTopic(_)
                | Command::AlterTopic(_)
                | Command::ApplyCircuit(_)
                | Command::StartReplay(_)
                | Command::BindPolicy(_)
                | Command::MovePartition(_)
                | Command::Rebalance(_)
                | Command::DrainNode(_)
                | Command::TopicRestore(wire::TopicRestoreCommand {
                    change: Some(wire::topic_restore_command::Change::Finish(_)),
                    ..
                })
                | Command::ExtendPartition(_)
        )
    )
}

/// Whether `command` may add replicas or change a preferred leader.
pub(super) fn changes_placement(command: &wire::MetadataCommand) -> bool {
    adds_replicas(command) || matches!(command.command, Some(Command::PreferLeader(_)))
}

/// Whether `command` is the balancer's, for a partition whose leader the administrator has chosen.
fn overwrites_pin(state: &MetadataState, command: &wire::MetadataCommand) -> bool {
    let Some(Command::PreferLeader(prefer)) = &command.command else { return false };
    !prefer.pinned && state.topics().flat_map(|topic| &topic.partitions).any(|at| at.group == prefer.group && at.pinned)
}

impl Admission {
    /// Records the capacity that `node` has reported.
    pub fn note(&self, node: NodeId, report: &HealthReport) {
        let limit = ReplicaLimit { count: report.replica_count_max, cause: report.replica_limit.clone() };
        self.limits.lock().insert(node, limit);
    }

    /// Gets the current capacity of this node, and that of every node that has not reported yet.
    pub(super) async fn refresh(&self, host: &Host, own: NodeId, state: &MetadataState) {
        let nodes = state.nodes().iter().map(|info| NodeId(info.node));
        let to_poll: Vec<_> = nodes.filter(|node| *node == own || !self.limits.lock().contains_key(node)).collect();
        for (node, report) in call_all::<GetHealth>(CALL_TIMEOUT, host, to_poll, &()).await {
            self.note(node, &report);
        }
    }

    /// Accepts a command that the state rejects: the outcome is decided when it is applied, possibly to newer state.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the node that is at capacity; ALREADY_EXISTS for a pinned leader; INTERNAL_ERROR if
    /// applying the command panics.
    pub(super) fn check(&self, state: &MetadataState, command: wire::MetadataCommand) -> Result<(), Error> {
        if overwrites_pin(state, &command) {
            return Err(error(ErrorKind::AlreadyExists, "the administrator has chosen the partition's leader"));
        }
        let adds_replicas = adds_replicas(&command);
        let mut next = state.clone();
        let apply = || Ok(next.apply(command).inspect_err(|cause| self.quota_refusals.note(cause)).is_ok());
        let is_applied = catch_panic_sync(apply).map_err(|_| {
            error(
                ErrorKind::Internal,
                "the change was not made because of an internal error; see the metadata leader's log",
            )
        })?;
        if !is_applied || !adds_replicas {
            return Ok(());
        }
        self.check_capacity(state, &next)
    }

    /// Refuses a change from `state` to `next` that would overfill a node.
    pub(super) fn check_capacity(&self, state: &MetadataState, next: &MetadataState) -> Result<(), Error> {
        let before = replica_counts(state);
        let limits = self.limits.lock();
        for (node, count) in replica_counts(next) {
            let held = before.get(&node).copied().unwrap_or(0);
            if let Some(ReplicaLimit { count: limit, cause }) = limits.get(&node)
                && count > held.max(*limit)
            {
                let problem = format_args!(
                    "node {node} has {held} partition replicas and this would add {}, but it can hold {limit} under {cause}; \
                     delete unused topics, use fewer partitions, or raise that limit and restart the node",
                    count - held
                );
                return Err(invalid("partitions", problem));
            }
        }
        Ok(())
    }
}

/// Replicas by node. A replica that is being moved counts on both nodes.
fn replica_counts(state: &MetadataState) -> BTreeMap<NodeId, u64> {
    let mut counts = BTreeMap::new();
    for placement in state.topics().flat_map(|topic| &topic.partitions) {
        for info in state.nodes().iter().filter(|info| super::replica_on(placement, info.node).is_some()) {
            *counts.entry(NodeId(info.node)).or_default() += 1;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(command: Command) -> wire::MetadataCommand {
        wire::MetadataCommand { command: Some(command) }
    }

    fn create(name: &str, partitions: u32, replication: u32) -> wire::MetadataCommand {
        let tenant = "acme".into();
        let name = name.into();
        let config = wire::TopicConfig { tenant, name, partitions, replication, retention_ms: 1, ..Default::default() };
        command(Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }))
    }

    /// Three nodes with one replica each. Node 1 reports no capacity, node 2 holds 100 replicas and node 3 `smallest`.
    fn cluster(smallest: u64) -> (MetadataState, Admission) {
        let mut state = MetadataState::default();
        let admission = Admission::default();
        let nodes = (1..=3).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        state.apply(command(Command::FormCluster(wire::FormClusterCommand { nodes }))).unwrap();
        for (node, replica_count_max) in [(2, 100), (3, smallest)] {
            admission.note(
                NodeId(node),
                &HealthReport { replica_count_max, replica_limit: "a limit".into(), ..HealthReport::default() },
            );
        }
        (state, admission)
    }

    #[test]
    fn admission_uses_the_smallest_node_and_counts_companion_topics() {
        let (state, admission) = cluster(7);
        admission.check(&state, create("a.jobs", 2, 3)).unwrap();
        admission.check(&state, create("spread", 18, 1)).unwrap();
        let error = admission.check(&state, create("a.jobs", 3, 3)).unwrap_err();
        let expected = "node 3 has 1 partition replicas and this would add 9, but it can hold 7 under a limit;";
        assert!(error.message.starts_with(expected), "{}", error.message);
    }

    #[test]
    fn a_full_node_rejects_moves_but_does_not_block_other_changes() {
        let (mut state, admission) = cluster(0);
        // Placement puts the next partition on node 3, and the one after it on node 1.
        let on_full = state.apply(create("a", 1, 1)).unwrap().unwrap().partitions[0].clone();
        assert_eq!(on_full.replicas[0].node, 3);
        admission.check(&state, create("b", 1, 1)).unwrap();
        let elsewhere = state.apply(create("b", 1, 1)).unwrap().unwrap().partitions[0].group;
        let moved = |group, from, to| command(Command::MovePartition(wire::MovePartitionCommand { group, from, to }));
        admission.check(&state, moved(on_full.group, 3, 2)).unwrap();
        assert_eq!(admission.check(&state, moved(elsewhere, 1, 3)).unwrap_err().field, "partitions");
        let drain = command(Command::DrainNode(wire::DrainNodeCommand { node: 3, cancel: true }));
        admission.check(&state, drain).unwrap();
    }
}
