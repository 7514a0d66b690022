//! Replicas that a panic has stopped, on this node and on the others.
//!
//! An entry that panics stops the leader, then the next leader. The last replica may never learn that the entry is
//! committed, and only sees a partition without a leader. Nodes therefore report their halted replicas in every health
//! check, and each of them can tell clients that the partition is stopped once no quorum is left.

use std::collections::{BTreeMap, BTreeSet};

use antidote::{RwLock, RwLockReadGuard};
use arqon_proto::{GroupId, NodeId, wire};

use super::Router;

/// The groups whose replica is halted, by node, as each node reported last. Nodes without any are absent.
pub struct HaltedReplicas(RwLock<BTreeMap<NodeId, BTreeSet<u64>>>);

impl Default for HaltedReplicas {
    fn default() -> Self {
        Self(RwLock::new(BTreeMap::new()))
    }
}

impl HaltedReplicas {
    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, BTreeSet<u64>>> {
        self.0.read()
    }

    pub(crate) fn note(&self, node: NodeId, groups: &[u64]) {
        let mut known = self.0.write();
        match groups {
            [] => known.remove(&node),
            groups => known.insert(node, groups.iter().copied().collect()),
        };
    }

    pub(crate) fn is_halted_on(&self, node: NodeId, group: GroupId) -> bool {
        self.read().get(&node).is_some_and(|groups| groups.contains(&group.0))
    }

    /// Whether so many replicas are halted that the partition cannot elect a leader.
    pub fn is_stopped(&self, placement: &wire::PartitionPlacement) -> bool {
        let known = self.read();
        let runs = |at: &&wire::ReplicaNode| {
            known.get(&NodeId(at.node)).is_none_or(|groups| !groups.contains(&placement.group))
        };
        !known.is_empty() && placement.replicas.iter().filter(runs).count() <= placement.replicas.len() / 2
    }
}

/// A partition whose replica here is halted, or that is stopped as a whole.
pub struct HaltedPartition {
    pub group: u64,
    pub tenant: String,
    pub topic: String,
    pub partition: usize,
    pub reason: String,
}

impl std::fmt::Display for HaltedPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { tenant, topic, partition, reason, .. } = self;
        write!(f, "partition {topic}/{partition} of tenant {tenant} is stopped on this node: {reason}")
    }
}

/// The halted partitions that have a replica here, for metrics, health endpoints and `cluster status`.
pub fn halted_partitions(router: &Router) -> Vec<HaltedPartition> {
    let own = router.replicas.halted();
    let published = router.metadata.published();
    if own.is_empty() && router.halted.read().is_empty() {
        return Vec::new();
    }
    let mut halted = Vec::new();
    for topic in published.state.topics() {
        for (partition, placement) in topic.partitions.iter().enumerate() {
            let is_here = placement.replicas.iter().any(|at| at.node == router.node.0);
            let reason = match own.get(&GroupId(placement.group)) {
                Some(reason) => reason.clone(),
                None if is_here && router.halted.is_stopped(placement) => {
                    "panics on other nodes have left it without a quorum".to_owned()
                }
                None => continue,
            };
            let tenant = topic.config.tenant.clone();
            let topic = topic.config.name.clone();
            halted.push(HaltedPartition { group: placement.group, tenant, topic, partition, reason });
        }
    }
    halted
}

/// Records the halted replicas of this node, and logs the names of new ones.
pub(crate) fn record_local_halted(router: &Router) {
    let groups: Vec<u64> = router.replicas.halted().into_keys().map(|group| group.0).collect();
    let is_new = |group: u64| groups.contains(&group) && !router.halted.is_halted_on(router.node, GroupId(group));
    if !groups.is_empty() {
        for halted in halted_partitions(router).iter().filter(|halted| is_new(halted.group)) {
            let has_diverged = halted.to_string().contains(arqon_raft::DIVERGED);
            let section = if has_diverged { "Histories differ" } else { "A partition is stopped" };
            tracing::error!(group = halted.group, "{halted}; see {section:?} in docs/operating/recovery.md");
        }
    }
    router.halted.note(router.node, &groups);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_stopped_while_no_quorum_of_its_replicas_runs() {
        let replicas = (1..=3).map(|node| wire::ReplicaNode { node, ..Default::default() }).collect();
        let placement = wire::PartitionPlacement { group: 7, replicas, ..Default::default() };
        let halted = HaltedReplicas::default();
        for (node, groups, is_stopped) in
            [(1, &[7][..], false), (4, &[7], false), (2, &[8], false), (2, &[7, 8], true), (1, &[], false)]
        {
            halted.note(NodeId(node), groups);
            assert_eq!(halted.is_stopped(&placement), is_stopped, "node {node} reports {groups:?}");
        }
    }
}
