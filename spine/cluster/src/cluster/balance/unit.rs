//! The unit of leader balancing: one partition of a queue with its results and dead letters, or any other partition.

use std::collections::BTreeSet;

use arqon_proto::wire;
use arqon_spine_metadata::{MetadataState, QueuePartition, replica_on};

use super::{Change, preferred};

/// Raft groups that one node should lead.
pub(super) struct Unit<'a> {
    pub topic: u64,
    /// A queue's jobs come first. Their leader decides `node`, so the next round completes an interrupted change.
    pub members: Vec<&'a wire::PartitionPlacement>,
    /// The node that should lead them.
    pub node: u64,
    /// The nodes that balancing may choose; just `node` if the administrator has chosen it.
    pub candidates: Vec<u64>,
}

impl<'a> Unit<'a> {
    /// The units of the queues, and those of all other topics.
    pub(super) fn all(state: &'a MetadataState) -> [Vec<Self>; 2] {
        let queues: Vec<Self> = state.queue_partitions().into_iter().filter_map(Self::of_queue).collect();
        let taken: BTreeSet<u64> = queues.iter().flat_map(|unit| &unit.members).map(|at| at.group).collect();
        let mut others = Vec::new();
        for topic in state.topics() {
            let free = topic.partitions.iter().filter(|at| !taken.contains(&at.group));
            others.extend(free.filter_map(|at| Self::new(topic.id, vec![at], possible_leaders(at))));
        }
        [queues, others]
    }

    /// Dead letters are rare, so they follow where they can and never restrict the choice.
    fn of_queue(partition: QueuePartition<'a>) -> Option<Self> {
        let mut candidates = possible_leaders(partition.jobs);
        let of_results = partition.results.map(possible_leaders).unwrap_or_default();
        if candidates.iter().any(|node| of_results.contains(node)) {
            candidates.retain(|node| of_results.contains(node));
        }
        Self::new(partition.topic, partition.members().collect(), candidates)
    }

    fn new(topic: u64, members: Vec<&'a wire::PartitionPlacement>, candidates: Vec<u64>) -> Option<Self> {
        let node = *candidates.first()?;
        Some(Self { topic, members, node, candidates })
    }

    /// The changes that make `node` the preferred leader of each member that is unpinned and has a replica there.
    pub(super) fn changes(&self) -> Vec<Change> {
        let to = self.node;
        let movable = self.members.iter().filter(|at| !at.pinned && replica_on(at, to).is_some());
        let changes = movable.filter_map(|at| Some(Change { group: at.group, from: preferred(at)?, to }));
        changes.filter(|change| change.from != to).collect()
    }
}

/// The nodes that may become the partition's preferred leader, the current one first.
fn possible_leaders(at: &wire::PartitionPlacement) -> Vec<u64> {
    let count = if at.pinned { 1 } else { at.replicas.len() };
    at.replicas.iter().take(count).map(|replica| replica.node).collect()
}
