//! Partitions that have fewer replicas than they should.

use arqon_proto::{GroupId, SYSTEM_TENANT, wire};
use arqon_spine_metadata::{MetadataState, replica_on};

use crate::routing::Router;

/// A partition whose local replica is lost, and cannot be replaced because the others are no quorum.
pub(super) struct LostQuorum {
    pub group: GroupId,
    /// One line, with the remedy.
    pub problem: String,
}

/// Waiting does not help these partitions, so they must not block a rolling restart.
pub(super) fn lost_quorums(router: &Router, state: &MetadataState) -> Vec<LostQuorum> {
    let is_lost_replica = |at: &wire::PartitionPlacement, old: &wire::ReplicaNode| {
        replica_on(at, old.node) != Some(old.replica)
            || (old.node == router.node.0 && router.replicas.is_quarantined(GroupId(at.group)))
    };
    let is_lost = |at: &wire::PartitionPlacement| {
        let lost = || at.replicas.iter().filter(|old| is_lost_replica(at, old));
        state.nodes().len() > 1
            && lost().any(|old| old.node == router.node.0)
            && 2 * lost().count() >= at.replicas.len()
            // The metadata may lag behind a replacement that has already joined.
            && router.replicas.get(GroupId(at.group)).is_none_or(|it| it.group().leader().is_none())
    };
    let partitions = state.topics().flat_map(|topic| topic.partitions.iter().enumerate().map(move |at| (topic, at)));
    let lost = partitions.filter(|(_, (_, at))| is_lost(at)).map(|(topic, (index, at))| {
        let wire::TopicConfig { tenant, name, .. } = &*topic.config;
        let problem = match at.replicas.iter().all(|old| is_lost_replica(at, old)) {
            true => format!(
                "{name}/{index} has lost {}, and is unavailable; delete the topic, then create it again or restore it \
                 from a backup",
                if at.replicas.len() == 1 { "its only replica" } else { "all its replicas" }
            ),
            false => format!(
                "{name}/{index} has lost a quorum of its replicas, and is unavailable; continue from the surviving one \
                 with `arqon cluster recover-partition {name} --partition {index} --tenant {tenant}`"
            ),
        };
        LostQuorum { group: GroupId(at.group), problem }
    });
    lost.collect()
}

/// One line if topics have fewer replicas than their factor, as after a restore onto a smaller cluster.
pub(super) fn under_replication(state: &MetadataState) -> Option<String> {
    let topics = state.topics().filter(|topic| topic.config.tenant != SYSTEM_TENANT);
    let factors = Vec::from_iter(topics.filter_map(|topic| {
        let factor = topic.config.replication as usize;
        topic.partitions.iter().any(|at| at.replicas.len() < factor).then_some(factor)
    }));
    let wanted = *factors.iter().max()?;
    let node_count = state.nodes().len();
    let remedy = match wanted > node_count {
        true => format!(
            "their replication factor needs {wanted} nodes, and the cluster has {node_count}; add nodes with `arqon \
             cluster add-node`"
        ),
        false => "keep all nodes up until the missing replicas are copied".to_owned(),
    };
    Some(format!("under-replicated topics: {}; {remedy}", factors.len()))
}
