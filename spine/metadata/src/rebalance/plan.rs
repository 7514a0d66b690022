//! Plans a rebalance from the metadata and the size of each partition.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{Feature, OPERATOR_TOPIC, limits::REBALANCE_MOVE_COUNT_MAX, wire};
use arqon_spine_core::error::{Error, ErrorKind, error};

use super::search::{Member, Search, UNEVEN};
use crate::{MetadataState, wanted_replicas};

/// Bytes per second and node.
const RATE_DEFAULT: u64 = 32 << 20;

impl MetadataState {
    /// Refuses to plan while the nodes or the placement are about to change.
    pub fn check_rebalance(&self) -> Result<(), Error> {
        self.require_feature(Feature::Rebalance)?;
        self.require_no_rebalance()?;
        // The operator topic extends to each added node by itself.
        let topics = self.topics().filter(|topic| topic.config.name != OPERATOR_TOPIC);
        let problem = if let Some(info) = self.nodes.iter().find(|info| info.leaving) {
            format!("node {} is being decommissioned; remove it, or cancel that", info.node)
        } else if let Some(info) = self.nodes.iter().find(|info| !info.seen) {
            format!("node {} has not joined yet; start it, or decommission and remove it", info.node)
        } else if let Some(node) = self.nodes_without_zone().first() {
            format!("node {node} has no zone although other nodes do; set `zone` in its configuration")
        } else if topics.flat_map(|topic| &topic.partitions).any(|at| !at.target.is_empty()) {
            "replicas are moving; retry when `arqon cluster status` lists no moves".to_owned()
        } else if !self.to_extend().is_empty() || !self.to_shrink().is_empty() {
            "some partitions have yet to reach their topic's replication factor; retry when they have".to_owned()
        } else {
            return Ok(());
        };
        Err(error(ErrorKind::Overloaded, format!("cannot plan a rebalance: {problem}")))
    }

    /// Whether the nodes' replica counts are uneven, and a rebalance would improve them.
    pub fn is_unbalanced(&self) -> bool {
        self.check_rebalance().is_ok()
            && Search::new(&self.zone_indexes(), self.units(&BTreeMap::new())).can_even_counts()
    }

    /// The plan, without leader counts. `sizes` has the bytes of each Raft group.
    pub fn plan_rebalance(&self, sizes: &BTreeMap<u64, u64>) -> wire::RebalancePlan {
        let zones = self.zone_indexes();
        let units = self.units(sizes);
        let before = self.node_loads(&units);
        let mut united = units.clone();
        for (jobs, companions) in united.iter_mut().filter_map(|unit| unit.split_first_mut()) {
            for member in companions {
                while member.step_towards(&zones, &jobs.nodes).is_some() {}
            }
        }
        let mut search = Search::new(&zones, united);
        let is_complete = search.run();
        let mut moves = self.moves_to(&search, units, &zones);
        let warnings = if is_complete && moves.len() <= REBALANCE_MOVE_COUNT_MAX {
            self.unevenness_warnings(&search, &zones)
        } else {
            vec!["the plan has reached its size limit; rebalance again afterwards".to_owned()]
        };
        moves.truncate(REBALANCE_MOVE_COUNT_MAX);
        let after = before.iter().map(|load| load_after(*load, &moves)).collect();
        let mut all_names = BTreeMap::new();
        for topic in self.topics() {
            for (index, at) in topic.partitions.iter().enumerate() {
                all_names.insert(at.group, format!("{}/{}/{index}", topic.config.tenant, topic.config.name));
            }
        }
        let names = moves.iter().map(|planned| all_names[&planned.groups[0]].clone()).collect();
        let number = self.rebalance_number() + 1;
        let rebalance = wire::Rebalance { number, moves, bytes_per_second: RATE_DEFAULT, ..Default::default() };
        wire::RebalancePlan { rebalance: Some(rebalance), names, before, after, warnings }
    }

    /// For each node, the index of the first node in its zone. A node without a zone shares it with no other.
    fn zone_indexes(&self) -> Vec<usize> {
        let settings = self.nodes.iter().map(|info| self.node_settings(info.node));
        let names: Vec<&str> = settings.map(|settings| settings.map_or("", |it| it.zone.as_str())).collect();
        let first = |own: usize| names.iter().position(|name| !name.is_empty() && *name == names[own]).unwrap_or(own);
        (0..names.len()).map(first).collect()
    }

    /// Each queue partition with its results and dead letters, and each other partition alone.
    fn units(&self, sizes: &BTreeMap<u64, u64>) -> Vec<Vec<Member>> {
        let index = |replica: &wire::ReplicaNode| self.nodes.iter().position(|info| info.node == replica.node);
        let member = |at: &wire::PartitionPlacement, is_jobs: bool| Member {
            group: at.group,
            size: sizes.get(&at.group).copied().unwrap_or(0),
            nodes: wanted_replicas(at).iter().filter_map(index).collect(),
            is_pinned: at.pinned,
            is_jobs,
        };
        let mut units = Vec::<Vec<Member>>::new();
        for queue in self.queue_partitions() {
            units.push(queue.members().map(|at| member(at, at.group == queue.jobs.group)).collect());
        }
        let taken: BTreeSet<u64> = units.iter().flatten().map(|member| member.group).collect();
        let others = self.topics().flat_map(|topic| &topic.partitions).filter(|at| !taken.contains(&at.group));
        units.extend(others.map(|at| vec![member(at, false)]));
        units
    }

    fn node_loads(&self, units: &[Vec<Member>]) -> Vec<wire::NodeLoad> {
        let mut loads: Vec<_> =
            self.nodes.iter().map(|info| wire::NodeLoad { node: info.node, ..Default::default() }).collect();
        for member in units.iter().flatten() {
            for node in &member.nodes {
                loads[*node].replica_count += 1;
                loads[*node].size += member.size;
            }
        }
        loads
    }

    /// The difference between `units` and the result of `search`, so that no replica moves twice. A group moves one
    /// replica at a time, so the first moves of all groups come before any second move.
    fn moves_to(&self, search: &Search<'_>, units: Vec<Vec<Member>>, zones: &[usize]) -> Vec<wire::RebalanceMove> {
        let mut moves = BTreeMap::<_, wire::RebalanceMove>::new();
        for (index, unit) in units.into_iter().enumerate() {
            for (mut member, goal) in unit.into_iter().zip(&search.units[index]) {
                for round in 0..goal.nodes.len() {
                    let Some((from, to)) = member.step_towards(zones, &goal.nodes) else { break };
                    let planned = moves.entry((round, search.moved_at[index], index, from, to)).or_default();
                    planned.from = self.nodes[from].node;
                    planned.to = self.nodes[to].node;
                    planned.groups.push(member.group);
                    planned.size += member.size;
                }
            }
        }
        moves.into_values().collect()
    }

    fn unevenness_warnings(&self, search: &Search<'_>, zones: &[usize]) -> Vec<String> {
        let zone_sizes: BTreeSet<_> = zones.iter().map(|zone| zones.iter().filter(|it| *it == zone).count()).collect();
        let has_pins = self.topics().flat_map(|topic| &topic.partitions).any(|at| at.pinned);
        let causes = [
            (zone_sizes.len() > 1).then_some("zones with different numbers of nodes"),
            has_pins.then_some("leaders pinned by `transfer-leader`"),
            Some("partitions that are too few or too large to divide evenly"),
        ];
        let causes = causes.into_iter().flatten().collect::<Vec<_>>().join(", or ");
        let figures = ["replicas", "bytes"].into_iter().zip(search.unevenness());
        let warning = |(name, share): (&str, f64)| {
            format!(
                "a node's {name} stay more than {:.0}% from the mean, because of {causes}",
                (share * 100.0).ceil() - 1.0
            )
        };
        figures.filter(|(_, share)| *share > UNEVEN).map(warning).collect()
    }
}

fn load_after(mut load: wire::NodeLoad, moves: &[wire::RebalanceMove]) -> wire::NodeLoad {
    for planned in moves {
        if planned.to == load.node {
            load.replica_count += planned.groups.len() as u32;
            load.size += planned.size;
        } else if planned.from == load.node {
            load.replica_count -= planned.groups.len() as u32;
            load.size -= planned.size;
        }
    }
    load
}
