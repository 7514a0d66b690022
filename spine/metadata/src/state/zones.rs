//! Spreads replicas over zones, so that a group keeps its quorum when one zone fails.
//!
//! A node without a zone shares its zone with no other, so a cluster without zones places replicas round robin.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use arqon_proto::{NodeId, OPERATOR_TOPIC, wire};
use arqon_spine_core::error::{Error, invalid};

use super::MetadataState;

/// A smaller group loses its quorum with any node, wherever it is placed.
const REPLICA_COUNT_MIN: usize = 3;

/// The zone of each node that has one.
pub(crate) struct Zones(BTreeMap<u64, String>);

impl Zones {
    /// How many of `nodes` are in the zone of `node`.
    fn count(&self, node: u64, nodes: impl Iterator<Item = u64>) -> usize {
        self.0.get(&node).map_or(0, |zone| nodes.filter(|other| self.0.get(other) == Some(zone)).count())
    }

    /// How many `replicas` are in the zone of `node`, apart from the one on the node `leaving`.
    pub(crate) fn neighbours(&self, node: u64, replicas: &[wire::ReplicaNode], leaving: Option<u64>) -> usize {
        self.count(node, replicas.iter().map(|at| at.node).filter(|node| Some(*node) != leaving))
    }

    /// Whether a group on `nodes` would lose its quorum with the zone of `node`.
    fn is_critical(&self, node: u64, nodes: &[u64]) -> bool {
        nodes.len() >= REPLICA_COUNT_MIN && 2 * self.count(node, nodes.iter().copied()) >= nodes.len()
    }

    /// Rejects a move that [`MetadataState::zone_moves`] would undo.
    pub(crate) fn check_move(&self, at: &wire::PartitionPlacement, from: u64, to: u64) -> Result<(), Error> {
        let after: Vec<u64> = at.replicas.iter().map(|at| if at.node == from { to } else { at.node }).collect();
        let neighbours = |node| self.neighbours(node, &at.replicas, Some(from));
        match self.0.get(&to) {
            Some(zone) if neighbours(to) > neighbours(from) && self.is_critical(to, &after) => Err(invalid(
                "to",
                format!(
                    "after this move the partition would lose its quorum if zone {zone} failed; choose a node in another zone"
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// What would lose its quorum with one zone.
#[derive(Debug, PartialEq, Eq)]
pub struct ZoneRisk {
    pub zone: String,
    pub metadata: bool,
    pub partition_count: usize,
}

fn nodes_of(placement: &wire::PartitionPlacement) -> Vec<u64> {
    placement.replicas.iter().map(|at| at.node).collect()
}

impl MetadataState {
    pub(crate) fn zones(&self) -> Zones {
        let named = self.node_settings.values().filter(|settings| !settings.zone.is_empty());
        Zones(named.map(|settings| (settings.node, settings.zone.clone())).collect())
    }

    /// The nodes that have no zone although others do, apart from those that are leaving.
    pub fn nodes_without_zone(&self) -> Vec<u64> {
        let Zones(zones) = self.zones();
        let staying = self.nodes.iter().filter(|info| !info.leaving).map(|info| info.node);
        staying.filter(|node| !zones.is_empty() && !zones.contains_key(node)).collect()
    }

    /// The nodes that are not leaving, alternating between zones (as in KIP-36), and rotated left by `rotation`.
    pub(super) fn node_ring(&self, rotation: u64) -> Vec<&wire::NodeInfo> {
        let zones = self.zones();
        let staying = || self.nodes.iter().filter(|info| !info.leaving);
        let mut ring: Vec<_> = staying().collect();
        ring.sort_by_cached_key(|info| {
            let earlier = staying().map(|other| other.node).filter(|other| *other < info.node);
            (zones.count(info.node, earlier), zones.0.get(&info.node))
        });
        let start = rotation.checked_rem(ring.len() as u64).unwrap_or(0);
        ring.rotate_left(start as usize);
        ring
    }

    /// Up to `count` nodes for a new group, the preferred leader first. Takes them from `free` in order, but skips a node
    /// while another zone has fewer of the group's replicas.
    pub(super) fn choose_nodes(&self, mut free: Vec<&wire::NodeInfo>, count: usize) -> Vec<wire::NodeInfo> {
        let zones = self.zones();
        let mut chosen = Vec::<wire::NodeInfo>::new();
        while chosen.len() < count {
            let neighbours = |index: &usize| zones.count(free[*index].node, chosen.iter().map(|info| info.node));
            let Some(index) = (0..free.len()).min_by_key(neighbours) else { break };
            chosen.push(free.remove(index).clone());
        }
        chosen
    }

    /// One entry for each zone. A replica that is being moved counts where it still is, and an added node only once it
    /// is among the metadata's `voters`.
    pub fn zone_risks(&self, voters: impl Iterator<Item = NodeId>) -> Vec<ZoneRisk> {
        let zones = self.zones();
        let voters: Vec<u64> = voters.map(|node| node.0).collect();
        // The operator topic is on every node, like the metadata.
        let topics = || self.topics().filter(|topic| topic.config.name != OPERATOR_TOPIC);
        let mut seen = BTreeSet::new();
        let risks = zones.0.iter().filter(|(_, zone)| seen.insert(*zone)).map(|(node, zone)| {
            let partitions = topics().flat_map(|topic| &topic.partitions);
            ZoneRisk {
                zone: zone.clone(),
                metadata: zones.is_critical(*node, &voters),
                partition_count: partitions.filter(|at| zones.is_critical(*node, &nodes_of(at))).count(),
            }
        });
        risks.collect()
    }

    /// For each partition that depends on one zone, a move to a zone with fewer of its replicas, if a node there
    /// `may_receive` it. None until every node has a zone, so that a rolling change moves nothing twice.
    pub fn zone_moves(&self, may_receive: impl Fn(u64) -> bool) -> Vec<wire::MovePartitionCommand> {
        let zones = self.zones();
        if zones.0.is_empty() || !self.nodes_without_zone().is_empty() {
            return Vec::new();
        }
        let load = self.load();
        let affinity = self.affinity();
        let plan = |at: &wire::PartitionPlacement| {
            let nodes = nodes_of(at);
            // The groups of a queue partition repeat the move that the first of them made.
            let apart = |node: u64| Reverse(affinity.count(at.group, node));
            let critical = load.iter().filter(|(_, node)| nodes.contains(node) && zones.is_critical(*node, &nodes));
            let (_, from) = *critical.max_by_key(|(count, node)| (apart(*node), *count, *node))?;
            let neighbours = |node: u64| zones.neighbours(node, &at.replicas, Some(from));
            let free = load.iter().filter(|(_, node)| !nodes.contains(node) && may_receive(*node));
            let (_, to) = *free.min_by_key(|(count, node)| (neighbours(*node), apart(*node), *count))?;
            (neighbours(to) < neighbours(from)).then_some(wire::MovePartitionCommand { group: at.group, from, to })
        };
        self.topics().flat_map(|topic| &topic.partitions).filter(|at| at.target.is_empty()).filter_map(plan).collect()
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::Feature;
    use wire::metadata_command::Command;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    /// One letter for each node; a dash is no zone.
    fn set_zones(state: &mut MetadataState, zones: &str) {
        let nodes = (1..).zip(zones.chars()).map(|(node, zone)| wire::NodeSettings {
            node,
            zone: zone.to_string().replace('-', ""),
            ..Default::default()
        });
        state.record_settings(nodes.collect()).unwrap();
    }

    /// A cluster with 5 internal and 25 other partitions, of three replicas each.
    fn cluster(zones: &str) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = (1..=zones.len() as u64).map(|node| wire::NodeInfo { node, ..Default::default() });
        state.form_cluster(nodes.collect()).unwrap();
        set_zones(&mut state, zones);
        state.raise_format(Feature::NodeSettings.format()).unwrap();
        let tenant = "acme".into();
        let name = "a".into();
        let config = wire::TopicConfig { tenant, name, partitions: 25, retention_ms: 1, ..Default::default() };
        state.create_topic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }).unwrap();
        state
    }

    fn finish_moves(state: &mut MetadataState) {
        for at in state.clone().topics().flat_map(|topic| &topic.partitions).filter(|at| !at.target.is_empty()) {
            let target = at.target.iter().map(|at| at.replica).collect();
            run(state, Command::FinishMove(wire::FinishMoveCommand { group: at.group, target })).unwrap();
        }
    }

    /// Whether the metadata depends on one zone, and how many partitions do.
    fn at_risk(state: &MetadataState) -> (bool, usize) {
        let risks = state.zone_risks(state.nodes.iter().map(|info| NodeId(info.node)));
        (risks.iter().any(|risk| risk.metadata), risks.iter().map(|risk| risk.partition_count).sum())
    }

    #[test]
    fn placement_and_repair_leave_only_the_risks_that_the_zones_force() {
        for (zones, risk) in
            [("aabbc", (false, 0)), ("aaabbbccc", (false, 0)), ("aaabc", (true, 0)), ("aaabb", (true, 30))]
        {
            let placed = cluster(zones);
            assert_eq!((at_risk(&placed), placed.zone_moves(|_| true).len()), (risk, 0), "{zones}");

            let mut state = cluster(&"-".repeat(zones.len()));
            set_zones(&mut state, &zones[..zones.len() - 1]);
            assert!(state.zone_moves(|_| true).is_empty(), "one node has no zone yet");
            set_zones(&mut state, zones);
            assert!(state.zone_moves(|_| false).is_empty());
            for _ in 0..2 {
                for change in state.zone_moves(|_| true) {
                    run(&mut state, Command::MovePartition(change)).unwrap();
                }
                finish_moves(&mut state);
            }
            assert_eq!((at_risk(&state), state.zone_moves(|_| true).len()), (risk, 0), "{zones}");
        }
    }

    #[test]
    fn an_added_node_protects_the_metadata_only_once_it_votes() {
        let state = cluster("aabcb");
        let is_at_risk = |count: u64| state.zone_risks((1..=count).map(NodeId)).iter().any(|risk| risk.metadata);
        assert_eq!((is_at_risk(4), is_at_risk(5)), (true, false));
    }

    #[test]
    fn equal_zones_get_equal_loads_and_moves_keep_the_spread() {
        let mut state = cluster("aabbcc");
        assert!(state.load().iter().all(|(count, _)| *count == 16), "{:?}", state.load());
        let at = state.topic("acme", "a").unwrap().partitions.iter().find(|at| nodes_of(at) == [1, 3, 5]).unwrap();
        let crowding = Command::MovePartition(wire::MovePartitionCommand { group: at.group, from: 1, to: 4 });
        assert!(run(&mut state, crowding).unwrap_err().message.contains("zone b"));
        run(&mut state, Command::DrainNode(wire::DrainNodeCommand { node: 1, cancel: false })).unwrap();
        finish_moves(&mut state);
        run(&mut state, Command::RemoveNode(wire::RemoveNodeCommand { node: 1 })).unwrap();
        assert_eq!((at_risk(&state), state.node_settings(1)), ((false, 0), None));
    }
}
