//! Balances preferred leaders across the nodes.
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
//! Rounds are stateless and each one improves the balance, so the process converges even if the metadata leader
//! changes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{GroupId, NodeId, wire};
use wire::metadata_command::Command;

use super::Health;
use crate::{
    metadata::MetadataState,
    peer::{ask_all, requests::GetStanding, status::Standing},
    routing::Router,
};

const STANDING_PATIENCE: Duration = Duration::from_secs(1);

/// Maximum number of concurrent preferred leader changes.
const CHANGE_COUNT_MAX: usize = 8;

/// A change of a group's preferred leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    group: u64,
    from: u64,
    to: u64,
}

/// Chooses preferred leaders while this node leads the metadata, and reports its own replicas to the node that does.
pub(crate) struct Balancer {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
}

impl Balancer {
    /// Changes the preferred leaders of a few partitions if the nodes are unbalanced. Runs on the metadata leader.
    pub(crate) async fn even_out_leaders(&self) {
        // Skip polling the nodes if there is nothing to change anyway.
        if even_out(&self.router.metadata.published().state, |_| true).is_empty() {
            return;
        }
        let standings = self.standings().await;
        let published = self.router.metadata.published();
        let (settled, away_count) = settled(&published.state, &standings);
        let changes = even_out(&published.state, |group| settled.contains(&group));
        for change in changes.into_iter().take(CHANGE_COUNT_MAX.saturating_sub(away_count)) {
            let Change { group, from, to } = change;
            // The administrator may have made a change in the meantime.
            if !is_as_seen(&self.router.metadata.published().state, change) {
                return;
            }
            let command = wire::PreferLeaderCommand { group, node: to, pinned: false };
            match self.router.metadata.submit_once(Command::PreferLeader(command)).await {
                Ok(()) => tracing::info!(group, from, to, "leadership is evened out"),
                Err(refused) => {
                    tracing::debug!(group, refused = refused.message, "leadership not evened out");
                    return;
                }
            }
        }
    }

    /// The replica status of every node that responds within a second.
    async fn standings(&self) -> BTreeMap<u64, Standing> {
        let answers = ask_all::<GetStanding>(STANDING_PATIENCE, &self.router.host, self.router.others(), &()).await;
        let own = (self.router.node, self.standing());
        answers.into_iter().chain([own]).map(|(node, standing)| (node.0, standing)).collect()
    }

    /// The status of this node's replicas.
    pub(crate) fn standing(&self) -> Standing {
        let published = self.router.metadata.published();
        let pulse = self.health.pulse();
        let may_lead =
            !pulse.is_off && !pulse.is_low && !pulse.is_slow && self.router.replicas.complete(&published.state);
        let mut standing = Standing { may_lead, ..Standing::default() };
        let damage = self.router.host.damage_summary();
        let damaged: HashSet<GroupId> =
            damage.iter().filter(|damage| !damage.damaged.is_empty()).map(|damage| damage.group).collect();
        for at in published.state.topics().flat_map(|topic| &topic.partitions) {
            let Some(partition) = self.router.replicas.get(GroupId(at.group)) else { continue };
            let group = partition.group();
            if damaged.contains(&group.id()) || group.stopped().is_some() {
                continue;
            }
            standing.sound.push(at.group);
            let mut others = at.replicas.iter().map(|at| NodeId(at.node)).filter(|node| *node != self.router.node);
            if group.is_ready() && others.all(|node| group.is_caught_up(node)) {
                standing.whole.push(at.group);
            }
        }
        standing
    }
}

/// Whether the change could still be chosen.
fn is_as_seen(state: &MetadataState, change: Change) -> bool {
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
fn settled(state: &MetadataState, standings: &BTreeMap<u64, Standing>) -> (HashSet<u64>, usize) {
    let (mut sound_counts, mut leaders) = (HashMap::<u64, usize>::new(), HashMap::<u64, u64>::new());
    for (node, standing) in standings.iter().filter(|(_, standing)| standing.may_lead) {
        for group in &standing.sound {
            *sound_counts.entry(*group).or_default() += 1;
        }
        leaders.extend(standing.whole.iter().map(|group| (*group, *node)));
    }
    let (mut settled, mut away_count) = (HashSet::new(), 0);
    for at in state.topics().flat_map(|topic| &topic.partitions) {
        let Some(leader) = leaders.get(&at.group) else { continue };
        if preferred(at) != Some(*leader) {
            away_count += 1;
        } else if sound_counts.get(&at.group) == Some(&at.replicas.len()) {
            settled.insert(at.group);
        }
    }
    (settled, away_count)
}

/// Plans a few changes, in order, that improve the balance. Considers only unpinned groups for which `may_change` is
/// true, and plans nothing while replicas are moving.
fn even_out(state: &MetadataState, may_change: impl Fn(u64) -> bool) -> Vec<Change> {
    if state.topics().flat_map(|topic| &topic.partitions).any(|at| !at.target.is_empty()) {
        return Vec::new();
    }
    let mut preferences = Preferences::of(state, may_change);
    let mut changes = Vec::new();
    while changes.len() < CHANGE_COUNT_MAX
        && let Some(path) = preferences.path()
    {
        changes.extend(path.into_iter().map(|step| preferences.take(step)));
    }
    // The next round finds the rest of a truncated path, as a shorter path.
    changes.truncate(CHANGE_COUNT_MAX);
    changes
}

/// The preferred leader of one partition.
struct Preference<'a> {
    at: &'a wire::PartitionPlacement,
    topic: u64,
    node: u64,
    may_change: bool,
}

/// The preferred leaders of all partitions.
struct Preferences<'a> {
    list: Vec<Preference<'a>>,
    /// Partitions of which each node is preferred; nodes that only have other replicas count none.
    counts: BTreeMap<u64, usize>,
    /// The same per topic and node; a missing entry means 0.
    topic_counts: HashMap<(u64, u64), usize>,
}

/// A partition that one node gives to another.
#[derive(Clone, Copy)]
struct Step {
    from: u64,
    to: u64,
    /// Which one, in the list.
    index: usize,
}

impl<'a> Preferences<'a> {
    fn of(state: &'a MetadataState, may_change: impl Fn(u64) -> bool) -> Self {
        let mut all = Self { list: Vec::new(), counts: BTreeMap::new(), topic_counts: HashMap::new() };
        for topic in state.topics() {
            for at in &topic.partitions {
                let Some(node) = preferred(at) else { continue };
                for replica in &at.replicas {
                    all.counts.entry(replica.node).or_default();
                }
                *all.counts.entry(node).or_default() += 1;
                *all.topic_counts.entry((topic.id, node)).or_default() += 1;
                let may_change = !at.pinned && may_change(at.group);
                all.list.push(Preference { at, topic: topic.id, node, may_change });
            }
        }
        all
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
            let (mut path, mut at) = (Vec::new(), last.to);
            while let Some(step) = reached.iter().find(|step| step.to == at) {
                path.push(*step);
                at = step.from;
            }
            Some(path)
        })
    }

    /// For each pair of nodes, the partition to transfer: one from the topic that is least balanced between them.
    fn steps(&self) -> BTreeMap<u64, BTreeMap<u64, usize>> {
        let count = |topic: u64, node: u64| self.topic_counts.get(&(topic, node)).copied().unwrap_or_default();
        let surplus = |index: usize, to: u64| {
            let Preference { topic, node, .. } = self.list[index];
            count(topic, node) as i64 - count(topic, to) as i64
        };
        let mut steps = BTreeMap::<u64, BTreeMap<u64, usize>>::new();
        for (index, preference) in self.list.iter().enumerate().filter(|(_, preference)| preference.may_change) {
            for to in preference.at.replicas.iter().map(|at| at.node).filter(|to| *to != preference.node) {
                let best = steps.entry(preference.node).or_default().entry(to).or_insert(index);
                if surplus(index, to) > surplus(*best, to) {
                    *best = index;
                }
            }
        }
        steps
    }

    /// Applies a step. Its partition is not moved again in this round.
    fn take(&mut self, step: Step) -> Change {
        let Step { from, to, index } = step;
        let preference = &mut self.list[index];
        (preference.node, preference.may_change) = (to, false);
        let (group, topic) = (preference.at.group, preference.topic);
        *self.counts.entry(from).or_default() -= 1;
        *self.counts.entry(to).or_default() += 1;
        *self.topic_counts.entry((topic, from)).or_default() -= 1;
        *self.topic_counts.entry((topic, to)).or_default() += 1;
        Change { group, from, to }
    }
}

/// Breadth-first search from `source`: returns the step that leads to each reachable node, nearest first.
fn reach(steps: &BTreeMap<u64, BTreeMap<u64, usize>>, source: u64) -> Vec<Step> {
    let mut reached = Vec::<Step>::new();
    let (mut next, mut looked_count) = (Some(source), 0);
    while let Some(from) = next {
        for (to, index) in steps.get(&from).into_iter().flatten() {
            if *to != source && reached.iter().all(|step| step.to != *to) {
                reached.push(Step { from, to: *to, index: *index });
            }
        }
        next = reached.get(looked_count).map(|step| step.to);
        looked_count += 1;
    }
    reached
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Topics whose partitions have replicas on these nodes, and no others.
    fn placed(topics: &[&[&[u64]]]) -> MetadataState {
        let (mut group, mut replica) = (0, 100);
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
        Preferences::of(state, |_| true).counts.into_values().collect()
    }

    /// Carries out all rounds; says how many changes that were.
    fn finish(state: &mut MetadataState, may_change: impl Fn(u64) -> bool) -> usize {
        let mut change_count = 0;
        loop {
            let changes = even_out(state, &may_change);
            if changes.is_empty() {
                return change_count;
            }
            assert!(changes.len() <= CHANGE_COUNT_MAX);
            change_count += changes.len();
            assert!(change_count < 1_000, "it comes to no end: {:?}", counts(state));
            for change in changes {
                assert!(is_as_seen(state, change) && may_change(change.group));
                prefer(state, change.group, change.to, false);
            }
        }
    }

    #[test]
    fn what_is_even_stays_as_it_is() {
        for state in [
            placed(&[]),
            placed(&[&[&[1]]]),
            placed(&[&[&[1, 2], &[2, 1]]]),
            placed(&[&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]]]),
            // Nobody else could take one over.
            placed(&[&[&[1], &[1], &[1], &[2, 3]]]),
        ] {
            assert_eq!(even_out(&state, |_| true), []);
        }
    }

    #[test]
    fn all_nodes_lead_their_share_after_few_changes() {
        let all = vec![&[1, 2, 3, 4][..]; 22];
        let mut state = placed(&[&all[..]]);
        assert_eq!(finish(&mut state, |_| true), 16, "no more than must be");
        assert_eq!(counts(&state), [6, 6, 5, 5]);
        assert_eq!(even_out(&state, |_| true), []);
    }

    /// A node that leads much may have no partition in common with the one that leads little.
    #[test]
    fn leadership_goes_by_way_of_a_third_node() {
        let mut state = placed(&[&[&[1, 2], &[1, 2], &[1, 2], &[2, 3], &[2, 3], &[3, 2]]]);
        assert_eq!(counts(&state), [3, 2, 1]);
        let changes = even_out(&state, |_| true);
        let expected = [Change { group: 4, from: 2, to: 3 }, Change { group: 1, from: 1, to: 2 }];
        assert_eq!(changes, expected);
        finish(&mut state, |_| true);
        assert_eq!(counts(&state), [2, 2, 2]);
    }

    #[test]
    fn a_topic_that_one_node_leads_alone_is_shared_first() {
        let state = placed(&[&[&[1, 2], &[2, 1]], &[&[1, 2], &[1, 2]]]);
        assert_eq!(even_out(&state, |_| true), [Change { group: 3, from: 1, to: 2 }]);
    }

    #[test]
    fn what_may_not_change_stays_and_the_rest_goes_round_it() {
        let mut state = placed(&[&[&[1, 2], &[1, 2], &[1, 2], &[1, 2], &[1, 2]]]);
        assert_eq!(even_out(&state, |_| false), []);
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
    fn what_an_operator_chose_is_not_undone() {
        let mut state = placed(&[&[&[1, 2, 3], &[1, 2, 3], &[2, 3, 1], &[2, 3, 1], &[3, 1, 2], &[3, 1, 2]]]);
        for group in 3..=6 {
            prefer(&mut state, group, 1, true);
        }
        assert_eq!(counts(&state), [6, 0, 0]);
        assert_eq!(finish(&mut state, |_| true), 2);
        assert_eq!(counts(&state), [4, 1, 1]);
        // Other nodes, another share.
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
        assert_eq!(even_out(&state, |_| true), []);
    }

    #[test]
    fn only_partitions_that_all_their_nodes_could_lead_are_settled() {
        let state = placed(&[&[&[1, 2, 3], &[2, 3, 1], &[3, 4, 1]]]);
        let standing =
            |sound: &[u64], whole: &[u64]| Standing { may_lead: true, sound: sound.to_vec(), whole: whole.to_vec() };
        let good = BTreeMap::from([
            (1, standing(&[1, 2, 3], &[1])),
            (2, standing(&[1, 2], &[2])),
            (3, standing(&[1, 2, 3], &[3])),
            (4, standing(&[3], &[])),
        ]);
        let judge = |change: &dyn Fn(&mut BTreeMap<u64, Standing>)| {
            let mut standings = good.clone();
            change(&mut standings);
            let (settled, away_count) = settled(&state, &standings);
            let mut settled: Vec<u64> = settled.into_iter().collect();
            settled.sort_unstable();
            (settled, away_count)
        };
        let node = |standings: &mut BTreeMap<u64, Standing>, node: u64, standing: Standing| {
            standings.insert(node, standing);
        };
        assert_eq!(judge(&|_| {}), (vec![1, 2, 3], 0));
        // It does not answer, or its disk is slow.
        assert_eq!(judge(&|standings| drop(standings.remove(&4))), (vec![1, 2], 0));
        let slow = Standing { may_lead: false, ..standing(&[1, 2], &[2]) };
        assert_eq!(judge(&|standings| node(standings, 2, slow.clone())), (vec![3], 0));
        // The replica of a group there is damaged.
        assert_eq!(judge(&|standings| node(standings, 3, standing(&[1, 3], &[3]))), (vec![1, 3], 0));
        // A replica is behind, or the leader has just begun.
        assert_eq!(judge(&|standings| node(standings, 1, standing(&[1, 2, 3], &[]))), (vec![2, 3], 0));
        // Led elsewhere for the moment.
        let elsewhere = |standings: &mut BTreeMap<u64, Standing>| {
            node(standings, 1, standing(&[1, 2, 3], &[]));
            node(standings, 2, standing(&[1, 2], &[1, 2]));
        };
        assert_eq!(judge(&elsewhere), (vec![2, 3], 1));
    }
}
