//! Places partition N of a queue's jobs, results and dead letters on the same nodes, with one preferred leader.
//!
//! This saves each job a network hop. Correctness never depends on it: they remain separate Raft groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_proto::{Feature, TopicClass, wire};

use super::{MetadataState, Topic, dead_topic};
use crate::wanted_replicas;

/// One partition of a jobs topic, with the partitions that belong on the same nodes.
#[derive(Clone, Copy)]
pub struct QueuePartition<'a> {
    /// The id of the jobs topic.
    pub topic: u64,
    pub jobs: &'a wire::PartitionPlacement,
    /// A shared results topic goes with its oldest queue only. Otherwise one node would lead all of its queues.
    pub results: Option<&'a wire::PartitionPlacement>,
    /// A dead-letter topic that existed before its queue may have fewer partitions.
    dead: Option<&'a wire::PartitionPlacement>,
}

impl<'a> QueuePartition<'a> {
    /// Its Raft groups, the jobs first.
    pub fn members(self) -> impl Iterator<Item = &'a wire::PartitionPlacement> {
        [Some(self.jobs), self.results, self.dead].into_iter().flatten()
    }
}

/// Where each queue partition has its replicas, so that the moves of its groups choose the same nodes.
#[derive(Default)]
pub(crate) struct Affinity {
    /// The jobs group of every group that belongs to a queue.
    jobs_groups: BTreeMap<u64, u64>,
    /// Replicas by jobs group and node.
    counts: BTreeMap<(u64, u64), usize>,
}

impl Affinity {
    /// How many replicas the queue partition of `group` has on `node`; 0 if the group belongs to no queue.
    pub(crate) fn count(&self, group: u64, node: u64) -> usize {
        self.jobs_groups.get(&group).and_then(|jobs| self.counts.get(&(*jobs, node))).copied().unwrap_or(0)
    }

    /// Records a replica of `group` on `node`.
    pub(crate) fn add(&mut self, group: u64, node: u64) {
        if let Some(jobs) = self.jobs_groups.get(&group) {
            *self.counts.entry((*jobs, node)).or_default() += 1;
        }
    }
}

impl MetadataState {
    /// The partitions of all queues, oldest queue first. Empty before [`Feature::QueuePlacement`], so that older
    /// formats place and balance every Raft group by itself.
    pub fn queue_partitions(&self) -> Vec<QueuePartition<'_>> {
        if self.format() < Feature::QueuePlacement.format() {
            return Vec::new();
        }
        let mut queues: Vec<_> = self.topics().filter(|topic| topic.config.class == TopicClass::Jobs.name()).collect();
        queues.sort_by_key(|queue| queue.id);
        let mut taken = BTreeSet::new();
        let mut partitions = Vec::new();
        for queue in queues {
            let config = &queue.config;
            let results = self.topic(&config.tenant, &config.results_topic).filter(|topic| taken.insert(topic.id));
            let dead = self.topic(&config.tenant, &dead_topic(&config.name));
            partitions.extend(queue.partitions.iter().enumerate().map(|(index, jobs)| QueuePartition {
                topic: queue.id,
                jobs,
                results: results.and_then(|topic| topic.partitions.get(index)),
                dead: dead.and_then(|topic| topic.partitions.get(index)),
            }));
        }
        partitions
    }

    pub(crate) fn affinity(&self) -> Affinity {
        let mut affinity = Affinity::default();
        for partition in self.queue_partitions() {
            for member in partition.members() {
                affinity.jobs_groups.insert(member.group, partition.jobs.group);
                for replica in wanted_replicas(member) {
                    affinity.add(member.group, replica.node);
                }
            }
        }
        affinity
    }

    /// If `topic` is a queue, chooses the nodes of the groups that the current command has allocated for it, which have
    /// the ids from `first_group` on. Returns the updated topic.
    pub(super) fn place_queue(&mut self, topic: Arc<Topic>, first_group: u64) -> Arc<Topic> {
        let config = &topic.config;
        if config.class != TopicClass::Jobs.name() || first_group == self.next_group {
            return topic;
        }
        let mut chosen = self.choose_queue_nodes(topic.id, first_group);
        for name in [&config.name, &config.results_topic, &dead_topic(&config.name)] {
            let Some(member) = self.topics.get_mut(&config.tenant).and_then(|all| all.get_mut(name)) else { continue };
            for placement in &mut Arc::make_mut(member).partitions {
                let nodes = chosen.remove(&placement.group).unwrap_or_default();
                for (replica, info) in placement.replicas.iter_mut().zip(nodes) {
                    replica.node = info.node;
                    replica.peer_address = info.peer_address;
                }
            }
        }
        self.topic(&config.tenant, &config.name).unwrap_or(&topic).clone()
    }

    /// The nodes of each new group of the queue `topic`. A partition joins its results if they exist already. Otherwise
    /// its leader is the node that leads the fewest partitions of this queue, and then of all queues.
    fn choose_queue_nodes(&self, topic: u64, first_group: u64) -> BTreeMap<u64, Vec<wire::NodeInfo>> {
        let partitions = self.queue_partitions();
        let is_new = |at: &wire::PartitionPlacement| at.group >= first_group;
        let mut led = BTreeMap::<u64, LeaderCounts>::new();
        for partition in partitions.iter().filter(|partition| !is_new(partition.jobs)) {
            if let Some(leader) = wanted_replicas(partition.jobs).first() {
                led.entry(leader.node).or_default().add(partition.topic == topic);
            }
        }
        let mut chosen = BTreeMap::new();
        for partition in partitions.iter().filter(|partition| is_new(partition.jobs)) {
            let mut ring = self.node_ring(partition.jobs.group);
            if let Some(results) = partition.results.filter(|results| !is_new(results)) {
                let replicas = wanted_replicas(results);
                ring.sort_by_key(|info| replicas.iter().position(|at| at.node == info.node).unwrap_or(usize::MAX));
            } else {
                let least =
                    (0..ring.len()).min_by_key(|index| led.get(&ring[*index].node).copied().unwrap_or_default());
                ring.rotate_left(least.unwrap_or(0));
            }
            if let Some(leader) = ring.first() {
                led.entry(leader.node).or_default().add(true);
            }
            for member in partition.members().filter(|member| is_new(member)) {
                chosen.insert(member.group, self.choose_nodes(ring.clone(), member.replicas.len()));
            }
        }
        chosen
    }
}

/// How many queue partitions prefer one node as their leader. Compared in the order of the fields.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LeaderCounts {
    this_queue: usize,
    all_queues: usize,
}

impl LeaderCounts {
    fn add(&mut self, is_this_queue: bool) {
        self.this_queue += usize::from(is_this_queue);
        self.all_queues += 1;
    }
}
