//! Balances preferred leaders across the nodes, and replicas across the zones.
//!
//! ```text
//!   replicas [2 1 3]        the first replica is the preferred leader (leadership.rs)
//!        │ PreferLeader 3   node 2 is preferred for more partitions than node 3
//!        ▼
//!   replicas [3 2 1]
//! ```
//!
//! Initial placement spreads preferred leaders evenly, but membership changes, moves and recoveries skew that. The
//! metadata leader then reorders replicas until no node is preferred for two or more partitions more than a node that
//! could take one over, directly or through other nodes. It changes a few partitions at a time, and only while no
//! replicas are moving. A partition is eligible only if all its replicas are running, undamaged, caught up and on nodes
//! that may lead. The administrator's choices (`pinned`) are left alone.
//!
//! A partition of a queue moves together with its results and dead letters (unit.rs). Queues are balanced among
//! themselves, and so are the other topics: in one total, idle partitions would make up for busy queues. Once the
//! cluster has had a rebalance, the other topics also even out the totals, at the price of transfers after a new queue.
//!
//! Rounds are stateless and each one improves the balance, so the process converges even if the metadata leader
//! changes.

#[cfg(test)]
mod queue_tests;
mod rebalance;
mod replication;
mod unit;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{GroupId, NodeId, Offset, wire};
use arqon_spine_core::peer::{call_all, requests::GetReplicaStatus, status::ReplicaStatus};
use arqon_spine_metadata::MetadataState;
use wire::metadata_command::Command;

pub use self::rebalance::rebalance_status;
use self::unit::Unit;
use super::Health;
use crate::routing::Router;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of concurrent preferred leader changes. A round exceeds it only to complete a unit.
const CHANGE_COUNT_MAX: usize = 8;

/// No replica is moved to another zone, and no rebalance advances, while this many moves are in flight.
const MOVE_COUNT_MAX: usize = 4;

/// A change of a group's preferred leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    group: u64,
    from: u64,
    to: u64,
}

/// Chooses preferred leaders while this node leads the metadata, and reports its own replicas to the node that does.
pub struct Balancer {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
}

impl Balancer {
    /// Changes the preferred leaders of a few partitions if the nodes are unbalanced. Runs on the metadata leader.
    pub(crate) async fn balance_leaders(&self) {
        // Skip polling the nodes if there is nothing to change anyway.
        if plan_changes(&self.router.metadata.published().state, 1, |_| true).is_empty() {
            return;
        }
        let statuses = self.statuses().await;
        let published = self.router.metadata.published();
        let (settled, displaced_count) = settled(&published.state, &statuses);
        let count_max = CHANGE_COUNT_MAX.saturating_sub(displaced_count);
        let changes = plan_changes(&published.state, count_max, |group| settled.contains(&group));
        for change in changes {
            let Change { group, from, to } = change;
            // The administrator may have made a change in the meantime. Admission catches a pin that is in flight.
            if !is_still_valid(&self.router.metadata.published().state, change) {
                return;
            }
            let command = wire::PreferLeaderCommand { group, node: to, pinned: false };
            match self.router.metadata.submit_once(Command::PreferLeader(command)).await {
                Ok(()) => tracing::info!(group, from, to, "preferred leader changed to balance leadership"),
                Err(error) => {
                    tracing::debug!(group, error = error.message, "cannot change the preferred leader");
                    return;
                }
            }
        }
    }

    /// Moves a few replicas out of zones that their quorum depends on. Runs on the metadata leader.
    pub(crate) async fn balance_zones(&self) {
        let metadata = &self.router.metadata;
        if metadata.published().state.zone_moves(|_| true).is_empty() {
            return;
        }
        let mut statuses = self.statuses().await;
        let (settled, _) = settled(&metadata.published().state, &statuses);
        statuses.retain(|_, status| status.may_lead);
        for _ in 0..MOVE_COUNT_MAX {
            let published = metadata.published();
            let placements = published.state.topics().flat_map(|topic| &topic.partitions);
            if placements.filter(|at| !at.target.is_empty()).count() >= MOVE_COUNT_MAX {
                return;
            }
            let moves = published.state.zone_moves(|node| statuses.contains_key(&node));
            let Some(change) = moves.into_iter().find(|change| settled.contains(&change.group)) else { return };
            let wire::MovePartitionCommand { group, from, to } = change;
            match metadata.submit_once(Command::MovePartition(change)).await {
                Ok(()) => tracing::info!(group, from, to, "moving a replica to another zone"),
                Err(error) => {
                    tracing::debug!(group, error = error.message, "cannot move a replica to another zone");
                    // That node may be at its capacity.
                    statuses.remove(&to);
                }
            }
        }
    }

    /// The replica status of every node that responds within a second.
    async fn statuses(&self) -> BTreeMap<u64, ReplicaStatus> {
        let responses =
            call_all::<GetReplicaStatus>(STATUS_TIMEOUT, &self.router.host, self.router.others(), &()).await;
        let own = (self.router.node, self.replica_status());
        responses.into_iter().chain([own]).map(|(node, replica_status)| (node.0, replica_status)).collect()
    }

    /// The status of this node's replicas.
    pub fn replica_status(&self) -> ReplicaStatus {
        let published = self.router.metadata.published();
        let report = self.health.report();
        let may_lead = !report.is_skewed
            && !report.is_disk_low
            && !report.is_slow
            && self.router.replicas.complete(&published.state);
        let mut replica_status = ReplicaStatus { may_lead, ..ReplicaStatus::default() };
        let damage = self.router.host.damage_summary();
        let damaged: HashSet<GroupId> =
            damage.iter().filter(|damage| !damage.damaged.is_empty()).map(|damage| damage.group).collect();
        for at in published.state.topics().flat_map(|topic| &topic.partitions) {
            let Some(partition) = self.router.replicas.get(GroupId(at.group)) else { continue };
            let group = partition.group();
            if damaged.contains(&group.id()) || group.stopped().is_some() {
                continue;
            }
            replica_status.healthy.push(at.group);
            replica_status.sizes.push(group.log().size_from(Offset(0)));
            let mut others = at.replicas.iter().map(|at| NodeId(at.node)).filter(|node| *node != self.router.node);
            if group.is_ready() && others.all(|node| group.is_caught_up(node)) {
                replica_status.in_sync.push(at.group);
            }
        }
        replica_status
    }
}

/// Whether the change is still valid in `state`.
fn is_still_valid(state: &MetadataState, change: Change) -> bool {
    let mut placements = state.topics().flat_map(|topic| &topic.partitions);
    let at = placements.find(|at| at.group == change.group);
    at.is_some_and(|at| !at.pinned && at.target.is_empty() && preferred(at) == Some(change.from))
}

/// The partition's preferred leader.
fn preferred(at: &wire::PartitionPlacement) -> Option<u64> {
    at.replicas.first().map(|at| at.node)
}

/// Returns the partitions that are on their preferred leader and that any of their nodes could lead now, and the
/// number of partitions that are led elsewhere but could be transferred back.
fn settled(state: &MetadataState, statuses: &BTreeMap<u64, ReplicaStatus>) -> (HashSet<u64>, usize) {
    let mut healthy_counts = HashMap::<u64, usize>::new();
    let mut leaders = HashMap::<u64, u64>::new();
    for (node, replica_status) in statuses.iter().filter(|(_, replica_status)| replica_status.may_lead) {
        for group in &replica_status.healthy {
            *healthy_counts.entry(*group).or_default() += 1;
        }
        leaders.extend(replica_status.in_sync.iter().map(|group| (*group, *node)));
    }
    let mut settled = HashSet::new();
    let mut displaced_count = 0;
    for at in state.topics().flat_map(|topic| &topic.partitions) {
        let Some(leader) = leaders.get(&at.group) else { continue };
        if preferred(at) != Some(*leader) {
            displaced_count += 1;
        } else if healthy_counts.get(&at.group) == Some(&at.replicas.len()) {
            settled.insert(at.group);
        }
    }
    (settled, displaced_count)
}

/// Plans changes, in order, that improve the balance or bring a unit together, until there are `count_max`. Considers
/// only units for all of whose groups `may_change` is true, and plans nothing while replicas are moving.
fn plan_changes(state: &MetadataState, count_max: usize, may_change: impl Fn(u64) -> bool) -> Vec<Change> {
    let is_moving = state.topics().flat_map(|topic| &topic.partitions).any(|at| !at.target.is_empty());
    if is_moving || state.running_rebalance().is_some() {
        return Vec::new();
    }
    let mut changes = Vec::new();
    let mut queues = Vec::new();
    for units in Unit::all(state) {
        let mut preferences = Preferences::of(units, &may_change);
        if state.rebalance_number() > 0 {
            preferences.compensate_for(&queues);
        }
        while changes.len() < count_max
            && let Some(path) = preferences.path()
        {
            for step in path {
                // The next round finds the rest of a truncated path, as a shorter path.
                if changes.len() < count_max {
                    changes.extend(preferences.apply(step));
                }
            }
        }
        // This comes second, so that no results follow jobs that are about to move.
        for preference in preferences.list.iter().filter(|preference| preference.may_change) {
            if changes.len() < count_max {
                changes.extend(preference.unit.changes());
            }
        }
        queues = preferences.list;
    }
    changes
}

/// The preferred leader of one unit.
struct Preference<'a> {
    unit: Unit<'a>,
    may_change: bool,
}

/// The preferred leaders of units that are balanced against each other.
struct Preferences<'a> {
    list: Vec<Preference<'a>>,
    /// Number of units that prefer each node; 0 for nodes that are only candidates.
    counts: BTreeMap<u64, usize>,
    /// The same per topic and node; a missing entry means 0.
    topic_counts: HashMap<(u64, u64), usize>,
}

/// The transfer of one unit from one node to another.
#[derive(Clone, Copy)]
struct Step {
    from: u64,
    to: u64,
    /// Index into `Preferences::list`.
    index: usize,
}

impl<'a> Preferences<'a> {
    fn of(units: Vec<Unit<'a>>, may_change: impl Fn(u64) -> bool) -> Self {
        let mut all = Self { list: Vec::new(), counts: BTreeMap::new(), topic_counts: HashMap::new() };
        for unit in units {
            for node in &unit.candidates {
                all.counts.entry(*node).or_default();
            }
            *all.counts.entry(unit.node).or_default() += 1;
            *all.topic_counts.entry((unit.topic, unit.node)).or_default() += 1;
            let may_change = unit.members.iter().all(|at| may_change(at.group));
            all.list.push(Preference { unit, may_change });
        }
        all
    }

    /// Counts each group of `queues` as a unit that cannot move.
    fn compensate_for(&mut self, queues: &[Preference<'_>]) {
        for Preference { unit, .. } in queues {
            self.counts.entry(unit.node).and_modify(|count| *count += unit.members.len());
        }
    }

    fn count(&self, node: u64) -> usize {
        self.counts.get(&node).copied().unwrap_or_default()
    }

    /// Finds a chain of steps that moves one leadership from a heavily loaded node to a node with at least two fewer,
    /// leaving the counts of intermediate nodes unchanged. The step to the final node comes first, so that no step
    /// worsens the balance.
    fn path(&self) -> Option<Vec<Step>> {
        let least = self.counts.values().min()?;
        let mut sources: Vec<_> = self.counts.iter().map(|(node, count)| (Reverse(*count), *node)).collect();
        sources.retain(|(Reverse(count), _)| *count >= least + 2);
        if sources.is_empty() {
            return None;
        }
        sources.sort_unstable();
        let steps = self.steps();
        sources.into_iter().find_map(|(Reverse(count), source)| {
            let reached = reach(&steps, source);
            // The nearest of the least loaded nodes.
            let last = reached.iter().min_by_key(|step| self.count(step.to))?;
            if count < self.count(last.to) + 2 {
                return None;
            }
            let mut path = Vec::new();
            let mut at = last.to;
            while let Some(step) = reached.iter().find(|step| step.to == at) {
                path.push(*step);
                at = step.from;
            }
            Some(path)
        })
    }

    /// For each pair of nodes, the unit to transfer: one from the topic that is least balanced between them.
    fn steps(&self) -> BTreeMap<u64, BTreeMap<u64, usize>> {
        let count = |topic: u64, node: u64| self.topic_counts.get(&(topic, node)).copied().unwrap_or_default();
        let surplus = |index: usize, to: u64| {
            let Unit { topic, node, .. } = self.list[index].unit;
            count(topic, node) as i64 - count(topic, to) as i64
        };
        let mut steps = BTreeMap::<u64, BTreeMap<u64, usize>>::new();
        for (index, preference) in self.list.iter().enumerate().filter(|(_, preference)| preference.may_change) {
            let unit = &preference.unit;
            for to in unit.candidates.iter().copied().filter(|to| *to != unit.node) {
                let best = steps.entry(unit.node).or_default().entry(to).or_insert(index);
                if surplus(index, to) > surplus(*best, to) {
                    *best = index;
                }
            }
        }
        steps
    }

    /// Applies a step. Its unit is not moved again in this round.
    fn apply(&mut self, step: Step) -> Vec<Change> {
        let Step { from, to, index } = step;
        let preference = &mut self.list[index];
        preference.unit.node = to;
        preference.may_change = false;
        let topic = preference.unit.topic;
        *self.counts.entry(from).or_default() -= 1;
        *self.counts.entry(to).or_default() += 1;
        *self.topic_counts.entry((topic, from)).or_default() -= 1;
        *self.topic_counts.entry((topic, to)).or_default() += 1;
        preference.unit.changes()
    }
}

/// Breadth-first search from `source`: returns the step that leads to each reachable node, nearest first.
fn reach(steps: &BTreeMap<u64, BTreeMap<u64, usize>>, source: u64) -> Vec<Step> {
    let mut reached = Vec::<Step>::new();
    let mut next = Some(source);
    let mut visited_count = 0;
    while let Some(from) = next {
        for (to, index) in steps.get(&from).into_iter().flatten() {
            if *to != source && reached.iter().all(|step| step.to != *to) {
                reached.push(Step { from, to: *to, index: *index });
            }
        }
        next = reached.get(visited_count).map(|step| step.to);
        visited_count += 1;
    }
    reached
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Builds a state from topics, given as the replica nodes of each partition.
    fn placed(topics: &[&[&[u64]]]) -> MetadataState {
        let mut group = 0;
        let mut replica = 100;
        let mut state = wire::MetadataState::default();
        for (number, partitions) in topics.iter().enumerate() {
            let mut partition = |nodes: &&[u64]| {
                group += 1;
                let mut on = |node: &u64| {
                    replica += 1;
                    wire::ReplicaNode { replica, node: *node, ..Default::default() }
                };
                wire::PartitionPlacement { group, replicas: nodes.iter().map(&mut on).collect(), ..Default::default() }
            };
            let partitions: Vec<_> = partitions.iter().map(&mut partition).collect();
            let config =
                wire::TopicConfig { tenant: "acme".into(), name: format!("topic-{number}"), ..Default::default() };
            state.topics.push(wire::TopicState {
                topic_id: number as u64,
                config: Some(config),
                partitions,
                ..Default::default()
            });
        }
        state.next_replica = replica + 1;
        MetadataState::decode(&state.encode_to_vec()).unwrap()
    }

    fn run(state: &mut MetadataState, command: Command) {
        state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }

    fn prefer(state: &mut MetadataState, group: u64, node: u64, pinned: bool) {
        run(state, Command::PreferLeader(wire::PreferLeaderCommand { group, node, pinned }));
    }

    fn counts(state: &MetadataState) -> Vec<usize> {
        let [_, units] = Unit::all(state);
        Preferences::of(units, |_| true).counts.into_values().collect()
    }

    /// Runs rounds until the cluster is balanced, and returns the number of changes.
    fn finish(state: &mut MetadataState, may_change: impl Fn(u64) -> bool) -> usize {
        let mut change_count = 0;
        loop {
            let changes = plan_changes(state, CHANGE_COUNT_MAX, &may_change);
            if changes.is_empty() {
                return change_count;
            }
            assert!(changes.len() <= CHANGE_COUNT_MAX);
            change_count += changes.len();
            assert!(change_count < 1_000, "balancing does not converge: {:?}", counts(state));
            for change in changes {
                assert!(is_still_valid(state, change) && may_change(change.group));
                prefer(state, change.group, change.to, false);
            }
        }
    }

    #[test]
    fn a_balanced_cluster_is_not_changed() {
        for state in [
            placed(&[]),
            placed(&[&[&[1]]]),
            placed(&[&[&[1, 2], &[2, 1]]]),
            placed(&[&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]]]),
            // No other node has a replica to take over.
            placed(&[&[&[1], &[1], &[1], &[2, 3]]]),
        ] {
            assert_eq!(plan_changes(&state, CHANGE_COUNT_MAX, |_| true), []);
        }
    }

    #[test]
    fn balancing_takes_the_minimum_number_of_changes() {
        let all = vec![&[1, 2, 3, 4][..]; 22];
        let mut state = placed(&[&all[..]]);
        assert_eq!(finish(&mut state, |_| true), 16, "the minimum number of changes");
        assert_eq!(counts(&state), [6, 6, 5, 5]);
        assert_eq!(plan_changes(&state, CHANGE_COUNT_MAX, |_| true), []);
    }

    /// The busiest node may share no partition with the least busy one.
    #[test]
    fn leadership_is_balanced_through_an_intermediate_node() {
        let mut state = placed(&[&[&[1, 2], &[1, 2], &[1, 2], &[2, 3], &[2, 3], &[3, 2]]]);
        assert_eq!(counts(&state), [3, 2, 1]);
        let changes = plan_changes(&state, CHANGE_COUNT_MAX, |_| true);
        let expected = [Change { group: 4, from: 2, to: 3 }, Change { group: 1, from: 1, to: 2 }];
        assert_eq!(changes, expected);
        finish(&mut state, |_| true);
        assert_eq!(counts(&state), [2, 2, 2]);
    }

    #[test]
    fn the_least_balanced_topic_is_rebalanced_first() {
        let state = placed(&[&[&[1, 2], &[2, 1]], &[&[1, 2], &[1, 2]]]);
        assert_eq!(plan_changes(&state, CHANGE_COUNT_MAX, |_| true), [Change { group: 3, from: 1, to: 2 }]);
    }

    #[test]
    fn balancing_skips_pinned_and_ineligible_partitions() {
        let mut state = placed(&[&[&[1, 2], &[1, 2], &[1, 2], &[1, 2], &[1, 2]]]);
        assert_eq!(plan_changes(&state, CHANGE_COUNT_MAX, |_| false), []);
        prefer(&mut state, 1, 1, true);
        assert_eq!(finish(&mut state, |group| group <= 2), 1);
        assert_eq!(counts(&state), [4, 1]);
        let leads = |group: u64| {
            let mut placements = state.topics().flat_map(|topic| &topic.partitions);
            placements.find(|at| at.group == group).and_then(preferred)
        };
        assert_eq!([leads(1), leads(2), leads(3)], [Some(1), Some(2), Some(1)]);
    }

    #[test]
    fn pinned_leaders_are_kept_until_a_node_is_added() {
        let mut state = placed(&[&[&[1, 2, 3], &[1, 2, 3], &[2, 3, 1], &[2, 3, 1], &[3, 1, 2], &[3, 1, 2]]]);
        for group in 3..=6 {
            prefer(&mut state, group, 1, true);
        }
        assert_eq!(counts(&state), [6, 0, 0]);
        assert_eq!(finish(&mut state, |_| true), 2);
        assert_eq!(counts(&state), [4, 1, 1]);
        // Adding a node clears the pins.
        let info = wire::NodeInfo {
            node: 4,
            client_address: "d:1".into(),
            peer_address: "d:2".into(),
            control_address: "d:3".into(),
            ..Default::default()
        };
        let own = wire::NodeInfo { node: 1, ..info.clone() };
        let mut with_nodes = wire::MetadataState::decode(state.encode()).unwrap();
        with_nodes.nodes.push(own);
        let mut state = MetadataState::decode(&with_nodes.encode_to_vec()).unwrap();
        run(&mut state, Command::AddNode(wire::AddNodeCommand { info: Some(info) }));
        finish(&mut state, |_| true);
        assert_eq!(counts(&state), [2, 2, 2]);
    }

    #[test]
    fn nothing_changes_while_replicas_move() {
        let mut state = wire::MetadataState::decode(placed(&[&[&[1, 2], &[1, 2], &[1, 2]]]).encode()).unwrap();
        let moving = &mut state.topics[0].partitions[2];
        moving.target = moving.replicas.clone();
        let state = MetadataState::decode(&state.encode_to_vec()).unwrap();
        assert_eq!(plan_changes(&state, CHANGE_COUNT_MAX, |_| true), []);
    }

    #[test]
    fn a_partition_is_eligible_only_if_all_its_nodes_could_lead_it() {
        let state = placed(&[&[&[1, 2, 3], &[2, 3, 1], &[3, 4, 1]]]);
        let replica_status = |healthy: &[u64], in_sync: &[u64]| ReplicaStatus {
            may_lead: true,
            healthy: healthy.to_vec(),
            in_sync: in_sync.to_vec(),
            sizes: Vec::new(),
        };
        let good = BTreeMap::from([
            (1, replica_status(&[1, 2, 3], &[1])),
            (2, replica_status(&[1, 2], &[2])),
            (3, replica_status(&[1, 2, 3], &[3])),
            (4, replica_status(&[3], &[])),
        ]);
        let evaluate = |change: &dyn Fn(&mut BTreeMap<u64, ReplicaStatus>)| {
            let mut statuses = good.clone();
            change(&mut statuses);
            let (settled, displaced_count) = settled(&state, &statuses);
            let mut settled: Vec<u64> = settled.into_iter().collect();
            settled.sort_unstable();
            (settled, displaced_count)
        };
        let node = |statuses: &mut BTreeMap<u64, ReplicaStatus>, node: u64, replica_status: ReplicaStatus| {
            statuses.insert(node, replica_status);
        };
        assert_eq!(evaluate(&|_| {}), (vec![1, 2, 3], 0));
        // A node does not respond, or its disk is slow.
        assert_eq!(evaluate(&|statuses| drop(statuses.remove(&4))), (vec![1, 2], 0));
        let slow = ReplicaStatus { may_lead: false, ..replica_status(&[1, 2], &[2]) };
        assert_eq!(evaluate(&|statuses| node(statuses, 2, slow.clone())), (vec![3], 0));
        // A node's replica of one group is damaged.
        assert_eq!(evaluate(&|statuses| node(statuses, 3, replica_status(&[1, 3], &[3]))), (vec![1, 3], 0));
        // A replica lags, or the leader was only just elected.
        assert_eq!(evaluate(&|statuses| node(statuses, 1, replica_status(&[1, 2, 3], &[]))), (vec![2, 3], 0));
        // A partition is temporarily led by another node.
        let elsewhere = |statuses: &mut BTreeMap<u64, ReplicaStatus>| {
            node(statuses, 1, replica_status(&[1, 2, 3], &[]));
            node(statuses, 2, replica_status(&[1, 2], &[1, 2]));
        };
        assert_eq!(evaluate(&elsewhere), (vec![2, 3], 1));
    }
}
