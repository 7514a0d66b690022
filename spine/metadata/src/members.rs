//! Commands that change cluster membership and replica placement.
//!
//! ```text
//!   replicas [1 2 3]  target []        extra []     stable
//!        │ move, drain, add, remove, replace
//!        ▼
//!   replicas [1 2 3]  target [1 2 9]   extra []     the leader adds 9 as a learner, waits, then changes the voters
//!        │                │ cancel
//!        │                ▼
//!        │            target [1 2 3]   extra [9]    9 may already be a voter, so it stays until it is removed
//!        ▼ finish
//!   replicas [1 2 9]  target []        extra []
//! ```
//!
//! A replica's data is kept while any of the lists contains it, that is, until the leader has committed its removal
//! from the Raft group. Replica ids are never reused: a replica that lost its durable state gets a new id, so Raft
//! treats it as a new member.

use std::{cmp::Reverse, sync::Arc};

use arqon_proto::limits::NODE_COUNT_MAX;
use arqon_proto::{Feature, OPERATOR_TOPIC, SYSTEM_TENANT, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};

use super::{MetadataState, Topic};

/// Upper bound on the group and replica ids that lost nodes may have allocated.
const LOST_ID_COUNT_MAX: u64 = 1 << 32;

/// The replica of the metadata group on a node.
#[must_use]
pub fn metadata_replica(info: &wire::NodeInfo) -> u64 {
    // The nodes that bootstrapped the cluster use their node id.
    if info.metadata_replica == 0 { info.node } else { info.metadata_replica }
}

/// The desired replica set of a partition.
#[must_use]
pub fn wanted_replicas(placement: &wire::PartitionPlacement) -> &[wire::ReplicaNode] {
    if placement.target.is_empty() { &placement.replicas } else { &placement.target }
}

/// The partition's replica on `node`. If a lost replica is being replaced there, returns the replacement.
#[must_use]
pub fn replica_on(placement: &wire::PartitionPlacement, node: u64) -> Option<u64> {
    replica_entry_on(placement, node).map(|at| at.replica)
}

fn replica_entry_on(placement: &wire::PartitionPlacement, node: u64) -> Option<&wire::ReplicaNode> {
    // A lost replica appears only in `replicas`.
    let mut all = placement.target.iter().chain(&placement.extra).chain(&placement.replicas);
    all.find(|at| at.node == node)
}

/// Changes the target replica set. Replicas of the old target may have joined already, so they stay tracked unless
/// they are `lost`.
fn retarget(placement: &mut wire::PartitionPlacement, target: Vec<wire::ReplicaNode>, lost: Option<u64>) {
    let before = std::mem::replace(&mut placement.target, target);
    placement.extra.extend(before);
    let is_known = |at: &wire::ReplicaNode| {
        let mut others = placement.target.iter().chain(&placement.replicas);
        others.any(|other| other.replica == at.replica) || lost == Some(at.replica)
    };
    placement.extra.retain(|at| !is_known(at));
}

impl MetadataState {
    /// The id of a node's metadata replica, or `None` if the node is not a member.
    #[must_use]
    pub fn metadata_replica_of(&self, node: u64) -> Option<u64> {
        self.nodes().iter().find(|info| info.node == node).map(metadata_replica)
    }

    /// The next replica id; all lower ids have been allocated.
    #[must_use]
    pub fn next_replica(&self) -> u64 {
        self.next_replica
    }

    fn node(&self, field: &str, node: u64) -> Result<&wire::NodeInfo, Error> {
        let known = self.nodes.iter().find(|info| info.node == node);
        known.ok_or_else(|| not_found("node", &node.to_string()).about(field))
    }

    pub(super) fn placement(&mut self, group: u64) -> Result<&mut wire::PartitionPlacement, Error> {
        let topics = self.topics.values_mut().flat_map(|topics| topics.values_mut());
        let topic = topics.into_iter().find(|topic| topic.partitions.iter().any(|at| at.group == group));
        let topic = topic.ok_or_else(|| not_found("partition", &format!("of group {group}")))?;
        let mut partitions = Arc::make_mut(topic).partitions.iter_mut();
        Ok(partitions.find(|at| at.group == group).expect("the topic was selected because it has this group"))
    }

    fn placements(&mut self) -> impl Iterator<Item = &mut wire::PartitionPlacement> {
        let topics = self.topics.values_mut().flat_map(|topics| topics.values_mut());
        topics.flat_map(|topic| &mut Arc::make_mut(topic).partitions)
    }

    pub(super) fn add_node(&mut self, info: Option<wire::NodeInfo>) -> Result<(), Error> {
        let info = info.ok_or_else(|| invalid("node", "the node's id and addresses are missing"))?;
        if info.node == 0 {
            return Err(invalid("node", "node ids start at 1"));
        }
        let addresses = [
            ("client_address", &info.client_address),
            ("peer_address", &info.peer_address),
            ("control_address", &info.control_address),
        ];
        if let Some((field, address)) = addresses.into_iter().find(|(_, address)| !is_address(address)) {
            return Err(invalid(field, format!("{field}: {address:?} is not HOST:PORT")));
        }
        if self.nodes.is_empty() {
            return Err(error(ErrorKind::Overloaded, "the cluster is not bootstrapped yet"));
        }
        if let Some(known) = self.nodes.iter().find(|known| known.node == info.node) {
            let own = [&known.client_address, &known.peer_address, &known.control_address];
            // A retry after a lost response.
            if own.into_iter().eq(addresses.into_iter().map(|(_, address)| address)) {
                return Ok(());
            }
            let message = format!("node {} is already in the cluster, with different addresses", info.node);
            return Err(error(ErrorKind::AlreadyExists, message).about("node"));
        }
        if self.nodes.len() >= NODE_COUNT_MAX {
            return Err(invalid("node", format!("the cluster has reached the limit of {NODE_COUNT_MAX} nodes")));
        }
        self.unpin();
        let metadata_replica = self.allocate_metadata_replica(info.node);
        let at = wire::ReplicaNode {
            replica: self.allocate_replica(),
            node: info.node,
            peer_address: info.peer_address.clone(),
        };
        self.nodes.push(wire::NodeInfo { metadata_replica, leaving: false, seen: false, ..info });
        self.nodes.sort_by_key(|info| info.node);
        for placement in self.fully_replicated() {
            let mut target = wanted_replicas(placement).to_vec();
            target.push(at.clone());
            retarget(placement, target, None);
        }
        Ok(())
    }

    /// Partitions of which every node has a replica.
    fn fully_replicated(&mut self) -> impl Iterator<Item = &mut wire::PartitionPlacement> {
        let topic = self.topics.get_mut(SYSTEM_TENANT).and_then(|topics| topics.get_mut(OPERATOR_TOPIC));
        topic.into_iter().flat_map(|topic| &mut Arc::make_mut(topic).partitions)
    }

    /// Clears the administrator's pins, which no longer apply once nodes are added or removed.
    fn unpin(&mut self) {
        self.placements().for_each(|placement| placement.pinned = false);
    }

    fn allocate_replica(&mut self) -> u64 {
        self.next_replica += 1;
        self.next_replica - 1
    }

    /// Allocates an id for the node's metadata replica. It must differ from the node id, because equal ids mark the
    /// replicas that bootstrap a cluster.
    fn allocate_metadata_replica(&mut self, node: u64) -> u64 {
        match self.allocate_replica() {
            replica if replica == node => self.allocate_replica(),
            replica => replica,
        }
    }

    pub(super) fn remove_node(&mut self, node: u64) -> Result<(), Error> {
        self.node("node", node)?;
        let all = self.topics().flat_map(|topic| &topic.partitions);
        let count = all.filter(|at| replica_entry_on(at, node).is_some()).count();
        if count > 0 {
            return Err(invalid("node", format!("node {node} has {count} replicas; decommission it first")));
        }
        if self.nodes.len() == 1 {
            return Err(invalid("node", format!("node {node} is the only node and cannot be removed")));
        }
        self.nodes.retain(|info| info.node != node);
        self.forget_removed_nodes();
        Ok(())
    }

    pub(super) fn drain_node(&mut self, command: &wire::DrainNodeCommand) -> Result<(), Error> {
        let node = command.node;
        self.node("node", node)?;
        if command.cancel {
            self.set_leaving(node, false);
            for placement in self.placements() {
                let has = |list: &[wire::ReplicaNode]| list.iter().any(|at| at.node == node);
                if has(&placement.replicas) && !placement.target.is_empty() && !has(&placement.target) {
                    revert_move(placement);
                }
            }
            self.extend_fully_replicated(node);
            return Ok(());
        }
        let remaining_nodes: Vec<u64> =
            self.nodes.iter().filter(|info| !info.leaving && info.node != node).map(|info| info.node).collect();
        let settled = |topic: &&Arc<Topic>| topic.config.tenant != SYSTEM_TENANT;
        let needs_more_nodes = |topic: &&Arc<Topic>| {
            let has_replica_on_node =
                |at: &wire::PartitionPlacement| wanted_replicas(at).iter().any(|at| at.node == node);
            let replica_count =
                topic.partitions.iter().filter(|at| has_replica_on_node(at)).map(|at| wanted_replicas(at).len()).max();
            replica_count.is_some_and(|replica_count| replica_count > remaining_nodes.len())
        };
        if let Some(topic) = self.topics().filter(settled).find(needs_more_nodes) {
            let message = format!(
                "topic {:?} has {} replicas, but only {} nodes would remain; add a node first, or lower its \
                 replication factor and wait until that is done",
                topic.config.name,
                topic.config.replication,
                remaining_nodes.len()
            );
            return Err(invalid("node", message));
        }
        if remaining_nodes.is_empty() {
            return Err(invalid(
                "node",
                format!("node {node} is the last node that is not being decommissioned; add a node first"),
            ));
        }
        self.unpin();
        self.set_leaving(node, true);
        for placement in self.fully_replicated() {
            let target: Vec<_> = wanted_replicas(placement).iter().filter(|at| at.node != node).cloned().collect();
            retarget(placement, target, None);
        }
        self.move_all_from(node);
        Ok(())
    }

    /// Adds any missing replica on `node` for the partitions that are replicated to every node.
    fn extend_fully_replicated(&mut self, node: u64) {
        let mut next_replica = self.next_replica;
        for placement in self.fully_replicated() {
            let mut target = wanted_replicas(placement).to_vec();
            if target.iter().all(|at| at.node != node) {
                target.push(replica_for(placement, node, "", &mut next_replica));
                retarget(placement, target, None);
            }
        }
        self.next_replica = next_replica;
    }

    fn set_leaving(&mut self, node: u64, leaving: bool) {
        self.nodes.iter_mut().filter(|info| info.node == node).for_each(|info| info.leaving = leaving);
    }

    /// Moves each replica on `node` to the least loaded node of the zones with the fewest replicas of its partition.
    /// Within those zones, the groups of a queue partition choose the same node.
    fn move_all_from(&mut self, node: u64) {
        let mut affinity = self.affinity();
        let mut load = self.load();
        let zones = self.zones();
        let addresses = self.nodes.clone();
        let mut next_replica = self.next_replica;
        for placement in self.placements() {
            let mut target = wanted_replicas(placement).to_vec();
            let Some(at) = target.iter().position(|at| at.node == node) else { continue };
            let free = load.iter_mut().filter(|(_, other)| target.iter().all(|at| at.node != *other));
            let rank =
                |to: u64| (zones.neighbours(to, &target, Some(node)), Reverse(affinity.count(placement.group, to)));
            let Some(least) = free.min_by_key(|load| (rank(load.1), **load)) else {
                // This is an internal topic: a node that user topics need is not allowed to leave.
                if target.len() > 1 {
                    target.remove(at);
                    retarget(placement, target, None);
                }
                continue;
            };
            least.0 += 1;
            affinity.add(placement.group, least.1);
            let info = addresses.iter().find(|info| info.node == least.1);
            let peer_address = info.map(|info| info.peer_address.clone()).unwrap_or_default();
            target[at] = replica_for(placement, least.1, &peer_address, &mut next_replica);
            retarget(placement, target, None);
        }
        self.next_replica = next_replica;
    }

    pub(super) fn rejoin_node(&mut self, command: &wire::RejoinNodeCommand) -> Result<(), Error> {
        let known = metadata_replica(self.node("node", command.node)?);
        if known != command.metadata_replica {
            let message =
                format!("the metadata replica of node {} has already been replaced by replica {known}", command.node);
            return Err(error(ErrorKind::AlreadyExists, message));
        }
        let replica = self.allocate_metadata_replica(command.node);
        self.nodes
            .iter_mut()
            .filter(|info| info.node == command.node)
            .for_each(|info| (info.metadata_replica, info.seen) = (replica, false));
        if !command.all {
            return Ok(());
        }
        let mut next_replica = self.next_replica;
        for placement in self.placements() {
            placement.extra.retain(|at| at.node != command.node);
            let mut target = wanted_replicas(placement).to_vec();
            let Some(at) = target.iter_mut().find(|at| at.node == command.node) else { continue };
            let lost = at.replica;
            at.replica = next_replica;
            next_replica += 1;
            retarget(placement, target, Some(lost));
        }
        self.next_replica = next_replica;
        Ok(())
    }

    pub(super) fn node_seen(&mut self, command: &wire::NodeSeenCommand) -> Result<(), Error> {
        let is_reported_replica = |info: &&mut wire::NodeInfo| {
            info.node == command.node && metadata_replica(info) == command.metadata_replica
        };
        self.nodes.iter_mut().filter(is_reported_replica).for_each(|info| info.seen = true);
        Ok(())
    }

    pub(super) fn move_partition(&mut self, command: &wire::MovePartitionCommand) -> Result<(), Error> {
        let to = self.node("to", command.to)?.clone();
        if to.leaving {
            return Err(invalid("to", format!("node {} is being decommissioned", command.to)));
        }
        let replica = self.next_replica;
        let zones = self.zones();
        let placement = self.placement(command.group)?;
        if !placement.target.is_empty() {
            let message = "the partition is already being moved; wait for the move or cancel it";
            return Err(error(ErrorKind::AlreadyExists, message));
        }
        let Some(at) = placement.replicas.iter().position(|at| at.node == command.from) else {
            return Err(invalid("from", format!("the partition has no replica on node {}", command.from)));
        };
        if replica_entry_on(placement, command.to).is_some() {
            return Err(invalid("to", format!("the partition already has a replica on node {}", command.to)));
        }
        zones.check_move(placement, command.from, command.to)?;
        placement.target = placement.replicas.clone();
        placement.target[at] = wire::ReplicaNode { replica, node: to.node, peer_address: to.peer_address };
        self.next_replica += 1;
        Ok(())
    }

    pub(super) fn cancel_move(&mut self, group: u64) -> Result<(), Error> {
        let placement = self.placement(group)?;
        if placement.target.is_empty() {
            return Err(invalid("cancel", "the partition is not being moved"));
        }
        revert_move(placement);
        Ok(())
    }

    pub(super) fn replace_replica(&mut self, command: &wire::ReplaceReplicaCommand) -> Result<(), Error> {
        let replica = self.next_replica;
        let placement = self.placement(command.group)?;
        let mut target = wanted_replicas(placement).to_vec();
        let Some(at) = target.iter_mut().find(|at| at.replica == command.replica) else {
            return Err(not_found("replica", &format!("{} of group {}", command.replica, command.group)));
        };
        at.replica = replica;
        retarget(placement, target, Some(command.replica));
        self.next_replica += 1;
        Ok(())
    }

    pub(super) fn finish_move(&mut self, command: &wire::FinishMoveCommand) -> Result<(), Error> {
        let placement = self.placement(command.group)?;
        if placement.target.is_empty()
            || !placement.target.iter().map(|at| at.replica).eq(command.target.iter().copied())
        {
            return Err(error(
                ErrorKind::AlreadyExists,
                "the partition's target replicas have changed in the meantime",
            ));
        }
        let before = std::mem::replace(&mut placement.replicas, std::mem::take(&mut placement.target));
        let first = |list: &[wire::ReplicaNode]| list.first().map(|at| at.node);
        placement.pinned &= first(&before) == first(&placement.replicas);
        placement.extra.clear();
        placement.changed = true;
        Ok(())
    }

    pub(super) fn extend_partition(&mut self, group: u64) -> Result<(), Error> {
        let topic = self.topics().find(|topic| topic.partitions.iter().any(|at| at.group == group));
        let wanted = topic.map_or(0, |topic| topic.config.replication as usize);
        let load = self.load();
        let zones = self.zones();
        let affinity = self.affinity();
        let nodes = self.nodes.clone();
        let replica = self.next_replica;
        let placement = self.placement(group)?;
        if !placement.target.is_empty() || placement.replicas.len() >= wanted {
            return Err(error(
                ErrorKind::AlreadyExists,
                "the partition is fully replicated, or its replicas are already changing",
            ));
        }
        let is_free = |node: &u64| placement.replicas.iter().all(|at| at.node != *node);
        let free = load.iter().filter(|(_, node)| is_free(node));
        let rank = |to: u64| (zones.neighbours(to, &placement.replicas, None), Reverse(affinity.count(group, to)));
        let least = free.min_by_key(|load| (rank(load.1), **load));
        let Some(info) = least.and_then(|(_, node)| nodes.iter().find(|info| info.node == *node)) else {
            return Err(invalid("group", "no node is available for another replica"));
        };
        let peer_address = info.peer_address.clone();
        placement.target = placement.replicas.clone();
        placement.target.push(wire::ReplicaNode { replica, node: info.node, peer_address });
        self.next_replica += 1;
        Ok(())
    }

    /// Replica count and id of each node that is not leaving.
    pub(super) fn load(&self) -> Vec<(u64, u64)> {
        let remaining_nodes = self.nodes.iter().filter(|info| !info.leaving);
        let all = || self.topics().flat_map(|topic| &topic.partitions).flat_map(wanted_replicas);
        remaining_nodes.map(|info| (all().filter(|at| at.node == info.node).count() as u64, info.node)).collect()
    }

    /// Removes the lost nodes and reduces every partition to its surviving replicas.
    pub(super) fn recover_unsafely(&mut self, command: wire::UnsafeRecoveryCommand) -> Result<(), Error> {
        self.nodes.retain(|info| !command.lost.contains(&info.node));
        self.forget_removed_nodes();
        // The lost nodes may have allocated ids that no survivor knows about.
        self.next_group += LOST_ID_COUNT_MAX;
        let mut next_replica = self.next_replica + LOST_ID_COUNT_MAX;
        let counts = self.format() >= Feature::TopicIds.format();
        if counts {
            self.next_topic += LOST_ID_COUNT_MAX;
        }
        for placement in self.placements() {
            placement.pinned = false;
            let known = command.groups.iter().find(|known| known.group == placement.group);
            // Offsets that the lost quorum assigned may be reused.
            placement.recoveries += u32::from(counts && known.is_some());
            placement.restores = if known.is_some() { 0 } else { placement.restores };
            if let Some(known) = known.filter(|known| known.empty) {
                // The partition restarts empty, with a new replica.
                let at = wire::ReplicaNode { replica: next_replica, node: known.node, ..Default::default() };
                next_replica += 1;
                (placement.replicas, placement.changed) = (vec![at], false);
            } else if let Some(known) = known {
                let named = wire::ReplicaNode { replica: known.replica, node: known.node, ..Default::default() };
                let kept =
                    if known.replica == 0 { replica_entry_on(placement, known.node).cloned() } else { Some(named) };
                (placement.replicas, placement.changed) = (kept.into_iter().collect(), true);
            } else {
                let mut target = wanted_replicas(placement).to_vec();
                target.retain(|at| !command.lost.contains(&at.node));
                retarget(placement, target, None);
                continue;
            }
            placement.target.clear();
            placement.extra.clear();
        }
        self.next_replica = next_replica;
        self.unsafe_recoveries.push(command);
        Ok(())
    }

    /// The unsafe recoveries so far, oldest first.
    #[must_use]
    pub fn unsafe_recoveries(&self) -> &[wire::UnsafeRecoveryCommand] {
        &self.unsafe_recoveries
    }

    pub(super) fn prefer_leader(&mut self, command: &wire::PreferLeaderCommand) -> Result<(), Error> {
        let placement = self.placement(command.group)?;
        if !placement.target.is_empty() {
            return Err(error(
                ErrorKind::AlreadyExists,
                "the partition is being moved; wait for the move or cancel it",
            ));
        }
        let Some(at) = placement.replicas.iter().position(|at| at.node == command.node) else {
            return Err(invalid("to", format!("the partition has no replica on node {}", command.node)));
        };
        placement.replicas[..=at].rotate_right(1);
        placement.pinned = command.pinned;
        Ok(())
    }
}

/// Cancels a move by targeting the previous replicas again. The replacement of a lost replica is kept.
pub(super) fn revert_move(placement: &mut wire::PartitionPlacement) {
    let in_place = |at: &wire::ReplicaNode| {
        let mut successors = placement.target.iter().chain(&placement.extra);
        let successor = successors.find(|new| new.node == at.node);
        successor.unwrap_or(at).clone()
    };
    let target = placement.replicas.iter().map(in_place).collect();
    retarget(placement, target, None);
}

/// The replica to use for a partition on `node`: the existing one, which may still be a voter, or else a new one.
fn replica_for(
    placement: &wire::PartitionPlacement,
    node: u64,
    peer_address: &str,
    next_replica: &mut u64,
) -> wire::ReplicaNode {
    // If that replica is lost, its node quarantines it and it is replaced.
    if let Some(at) = replica_entry_on(placement, node) {
        return at.clone();
    }
    *next_replica += 1;
    wire::ReplicaNode { replica: *next_replica - 1, node, peer_address: peer_address.to_owned() }
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::metadata_command::Command;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn info(node: u64) -> wire::NodeInfo {
        let address = |port: u64| format!("node-{node}:{port}");
        wire::NodeInfo {
            node,
            client_address: address(1),
            peer_address: address(2),
            control_address: address(3),
            ..Default::default()
        }
    }

    fn formed(node_count: u64, partitions: u32) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = (1..=node_count).map(info).collect();
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: "a".into(),
            partitions,
            retention_ms: 1,
            replication: node_count.min(3) as u32,
            ..Default::default()
        };
        let command = wire::CreateTopicCommand { config: Some(config), ..Default::default() };
        run(&mut state, Command::CreateTopic(command)).unwrap();
        state
    }

    fn add(state: &mut MetadataState, node: u64) {
        run(state, Command::AddNode(wire::AddNodeCommand { info: Some(info(node)) })).unwrap();
    }

    fn drain(state: &mut MetadataState, node: u64, cancel: bool) -> Result<(), Error> {
        run(state, Command::DrainNode(wire::DrainNodeCommand { node, cancel }))
    }

    /// Finishes all moves, as the partition leaders eventually do.
    fn finish(state: &mut MetadataState) {
        let moving: Vec<_> = state.topics().flat_map(|topic| &topic.partitions).cloned().collect();
        for at in moving.into_iter().filter(|at| !at.target.is_empty()) {
            let target = at.target.iter().map(|at| at.replica).collect();
            run(state, Command::FinishMove(wire::FinishMoveCommand { group: at.group, target })).unwrap();
        }
    }

    fn placements(state: &MetadataState) -> Vec<wire::PartitionPlacement> {
        state.topic("acme", "a").unwrap().partitions.clone()
    }

    fn nodes_of(list: &[wire::ReplicaNode]) -> Vec<u64> {
        list.iter().map(|at| at.node).collect()
    }

    #[test]
    fn adding_a_node_is_idempotent_and_assigns_its_system_replicas() {
        let mut state = formed(3, 1);
        let next = state.next_replica();
        add(&mut state, 7);
        let before = state.clone();
        add(&mut state, 7);
        assert_eq!(state, before);
        assert_eq!(state.metadata_replica_of(7), Some(next));
        assert_eq!(state.metadata_replica_of(2), Some(2));
        let operators = &state.topic(SYSTEM_TENANT, OPERATOR_TOPIC).unwrap().partitions[0];
        assert_eq!(nodes_of(&operators.target).len(), 4);
        let other = wire::NodeInfo { peer_address: "elsewhere:1".into(), ..info(7) };
        let error = run(&mut state, Command::AddNode(wire::AddNodeCommand { info: Some(other) })).unwrap_err();
        assert_eq!((error.kind, error.field.as_str()), (ErrorKind::AlreadyExists, "node"));
        let bad = wire::NodeInfo { peer_address: "7701".into(), ..info(8) };
        let error = run(&mut state, Command::AddNode(wire::AddNodeCommand { info: Some(bad) })).unwrap_err();
        assert_eq!(error.field, "peer_address");
    }

    /// A replica whose id equals its node's id would be mistaken for one that bootstraps a cluster.
    #[test]
    fn the_metadata_replica_id_of_an_added_node_differs_from_its_node_id() {
        let mut state = formed(3, 1);
        let node = state.next_replica();
        add(&mut state, node);
        let added = state.metadata_replica_of(node).unwrap();
        assert_ne!(added, node);
        // The same applies when a node rejoins.
        let node = state.next_replica() + 2;
        add(&mut state, node);
        let before = state.metadata_replica_of(node).unwrap();
        while state.next_replica() < node {
            state.allocate_replica();
        }
        let rejoin = wire::RejoinNodeCommand { node, metadata_replica: before, all: false };
        run(&mut state, Command::RejoinNode(rejoin)).unwrap();
        assert!(state.metadata_replica_of(node).is_some_and(|replica| replica > node));
    }

    #[test]
    fn draining_a_node_spreads_its_replicas_over_the_others() {
        let mut state = formed(3, 12);
        let error = drain(&mut state, 2, false).unwrap_err();
        assert!(error.message.contains("\"a\" has 3 replicas, but only 2 nodes"), "{}", error.message);
        add(&mut state, 4);
        add(&mut state, 5);
        finish(&mut state);
        drain(&mut state, 2, false).unwrap();
        let error = run(&mut state, Command::RemoveNode(wire::RemoveNodeCommand { node: 2 })).unwrap_err();
        assert!(error.message.contains("decommission it first"), "{}", error.message);
        finish(&mut state);
        let mut count = [0_i32; 6];
        let mut replicas = std::collections::HashSet::new();
        for at in placements(&state) {
            let mut nodes = nodes_of(&at.replicas);
            nodes.iter().for_each(|node| count[*node as usize] += 1);
            nodes.dedup();
            assert_eq!(nodes.len(), 3);
            assert!(at.replicas.iter().all(|at| replicas.insert(at.replica)) && at.changed);
        }
        assert_eq!((count[2], count[4] + count[5]), (0, 12));
        assert!(count[4].abs_diff(count[5]) <= 1, "{count:?}");
        run(&mut state, Command::RemoveNode(wire::RemoveNodeCommand { node: 2 })).unwrap();
        assert_eq!(state.metadata_replica_of(2), None);
        let all = state.topics().flat_map(|topic| topic.partitions.clone());
        assert!(all.flat_map(|at| at.replicas).all(|at| at.node != 2));
    }

    #[test]
    fn cancelling_a_drain_restores_the_placement() {
        let mut state = formed(3, 6);
        add(&mut state, 4);
        finish(&mut state);
        let before = placements(&state);
        drain(&mut state, 1, false).unwrap();
        let moving = placements(&state);
        drain(&mut state, 1, true).unwrap();
        // A new replica may already be a voter, so it is kept until the leader has removed it.
        for (new, old) in placements(&state).iter().zip(&moving).filter(|(_, old)| !old.target.is_empty()) {
            let came = old.target.iter().filter(|at| old.replicas.iter().all(|known| known.replica != at.replica));
            assert_eq!(new.extra, came.cloned().collect::<Vec<_>>());
        }
        finish(&mut state);
        let now = placements(&state);
        assert!(now.iter().zip(&before).all(|(now, before)| now.replicas == before.replicas && now.extra.is_empty()));
        let operators = &state.topic(SYSTEM_TENANT, OPERATOR_TOPIC).unwrap().partitions[0];
        assert_eq!(operators.replicas.len(), 4, "every node has a replica of the operator topic");
        assert!(state.nodes().iter().all(|info| !info.leaving));
    }

    #[test]
    fn a_move_needs_a_free_node_and_cannot_finish_after_being_cancelled() {
        let mut state = formed(3, 1);
        add(&mut state, 4);
        finish(&mut state);
        let group = placements(&state)[0].group;
        let mut go = |from, to| {
            run(&mut state, Command::MovePartition(wire::MovePartitionCommand { group, from, to })).map_err(|e| e.field)
        };
        assert_eq!(go(1, 3), Err("to".to_owned()));
        assert_eq!(go(4, 4), Err("from".to_owned()));
        assert_eq!(go(1, 9), Err("to".to_owned()));
        assert_eq!(go(1, 4), Ok(()));
        assert!(go(2, 4).is_err());
        let at = placements(&state)[0].clone();
        assert_eq!(replica_on(&at, 1), at.replicas.iter().find(|at| at.node == 1).map(|at| at.replica));
        run(&mut state, Command::CancelMove(wire::CancelMoveCommand { group })).unwrap();
        let late = wire::FinishMoveCommand { group, target: at.target.iter().map(|at| at.replica).collect() };
        assert!(run(&mut state, Command::FinishMove(late)).is_err());
        assert_eq!(
            replica_on(&placements(&state)[0], 4),
            replica_on(&at, 4),
            "the data stays until the replica has left the group"
        );
        finish(&mut state);
        assert_eq!(placements(&state)[0].replicas, at.replicas);
        assert_eq!(replica_on(&placements(&state)[0], 4), None);
    }

    #[test]
    fn lost_replicas_are_replaced_under_new_ids_on_the_same_node() {
        let mut state = formed(3, 4);
        let before = placements(&state);
        let rejoin =
            |metadata_replica, all| Command::RejoinNode(wire::RejoinNodeCommand { node: 2, metadata_replica, all });
        run(&mut state, rejoin(2, true)).unwrap();
        let fresh = state.metadata_replica_of(2).unwrap();
        assert!(run(&mut state, rejoin(2, true)).is_err(), "a repeated request has no further effect");
        for (old, new) in before.iter().zip(placements(&state)) {
            assert_eq!(nodes_of(&old.replicas), nodes_of(&new.target));
            assert_ne!(replica_on(old, 2), replica_on(&new, 2));
            assert_eq!(replica_on(old, 1), replica_on(&new, 1));
        }
        run(&mut state, rejoin(fresh, false)).unwrap();
        let group = before[0].group;
        let lost = replica_on(&placements(&state)[0], 2).unwrap();
        let replace = Command::ReplaceReplica(wire::ReplaceReplicaCommand { group, replica: lost });
        run(&mut state, replace.clone()).unwrap();
        assert!(run(&mut state, replace).is_err());
        let successor = replica_on(&placements(&state)[0], 2).unwrap();
        assert!(successor > lost);
        // Neither a cancellation nor a decommission brings a lost replica back.
        run(&mut state, Command::CancelMove(wire::CancelMoveCommand { group })).unwrap();
        assert_eq!(replica_on(&placements(&state)[0], 2), Some(successor));
        add(&mut state, 4);
        drain(&mut state, 2, false).unwrap();
        let all = placements(&state);
        assert_eq!(replica_on(&all[0], 2), Some(successor));
        assert!(all.iter().all(|at| at.extra.iter().all(|at| at.replica != lost)));
        let back = MetadataState::decode(&state.encode()).unwrap();
        assert_eq!(back, state);
    }

    /// An existing replica may be a voter until the leader removes it, so no command may replace it on its node.
    #[test]
    fn a_possible_voter_is_reused_when_the_target_changes() {
        let mut state = formed(3, 1);
        add(&mut state, 4);
        finish(&mut state);
        let group = placements(&state)[0].group;
        let healthy = replica_on(&placements(&state)[0], 3);
        run(&mut state, Command::MovePartition(wire::MovePartitionCommand { group, from: 3, to: 4 })).unwrap();
        drain(&mut state, 4, false).unwrap();
        assert_eq!(replica_on(&placements(&state)[0], 3), healthy, "the decommission reuses the existing replica");

        let mut state = formed(3, 1);
        add(&mut state, 4);
        finish(&mut state);
        let lost = replica_on(&placements(&state)[0], 3).unwrap();
        run(&mut state, Command::ReplaceReplica(wire::ReplaceReplicaCommand { group, replica: lost })).unwrap();
        let successor = replica_on(&placements(&state)[0], 3);
        drain(&mut state, 3, false).unwrap();
        assert_eq!(replica_on(&placements(&state)[0], 3), successor);
        drain(&mut state, 3, true).unwrap();
        assert_eq!(replica_on(&placements(&state)[0], 3), successor, "the lost replica does not come back");
    }

    #[test]
    fn the_preferred_leader_is_the_first_of_the_replicas() {
        let mut state = formed(3, 1);
        let at = placements(&state)[0].clone();
        let node = at.replicas[2].node;
        let mut prefer = |node| {
            let command = wire::PreferLeaderCommand { group: at.group, node, pinned: false };
            run(&mut state, Command::PreferLeader(command))
        };
        prefer(node).unwrap();
        assert!(prefer(9).is_err());
        let now = placements(&state)[0].replicas.clone();
        assert_eq!(nodes_of(&now), [2, 0, 1].map(|place: usize| at.replicas[place].node));
    }

    #[test]
    fn a_pin_lasts_until_its_replica_moves_or_the_membership_changes() {
        let mut state = formed(3, 1);
        add(&mut state, 4);
        finish(&mut state);
        let group = placements(&state)[0].group;
        let pin = |state: &mut MetadataState, node| {
            let command = wire::PreferLeaderCommand { group, node, pinned: true };
            run(state, Command::PreferLeader(command)).unwrap();
        };
        let go = |state: &mut MetadataState, from, to| {
            run(state, Command::MovePartition(wire::MovePartitionCommand { group, from, to })).unwrap();
            finish(state);
        };
        let is_pinned = |state: &MetadataState| placements(state)[0].pinned;
        pin(&mut state, 2);
        go(&mut state, 1, 4);
        assert!(is_pinned(&state), "moving another replica keeps the pin");
        // The pinned replica is replaced on the same node.
        let replica = replica_on(&placements(&state)[0], 2).unwrap();
        run(&mut state, Command::ReplaceReplica(wire::ReplaceReplicaCommand { group, replica })).unwrap();
        finish(&mut state);
        assert!(is_pinned(&state));
        assert!(is_pinned(&MetadataState::decode(&state.encode()).unwrap()));
        go(&mut state, 2, 1);
        assert!(!is_pinned(&state), "node 1 is now the preferred leader, which the administrator did not choose");

        pin(&mut state, 3);
        let unpinned = wire::PreferLeaderCommand { group, node: 3, pinned: false };
        let mut other = state.clone();
        run(&mut other, Command::PreferLeader(unpinned)).unwrap();
        assert!(!is_pinned(&other));
        add(&mut other, 5);
        pin(&mut other, 3);
        add(&mut other, 6);
        assert!(!is_pinned(&other));
        assert!(is_pinned(&state));
        drain(&mut state, 2, false).unwrap();
        assert!(!is_pinned(&state));
    }
}
