//! Changes of a topic's replication factor.
//!
//! `AlterTopic` only sets the factor. The metadata leader then adds or removes one replica of a partition at a time
//! (`cluster/balance/replication.rs`).

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use arqon_proto::{Feature, OPERATOR_TOPIC, SYSTEM_TENANT, TopicClass, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};

use super::{MetadataState, Topic};
use crate::{members::revert_move, rebalance::BYTES_SCALE_MIN, wanted_replicas};

impl MetadataState {
    /// The existing topics with a queue's results, dead letters, replay results and artifacts; none for other topics.
    pub(crate) fn companion_names(&self, topic: &Topic) -> Vec<String> {
        let config = &topic.config;
        if config.class != TopicClass::Jobs.name() {
            return Vec::new();
        }
        let [_, names @ ..] = self.topics_of_queue(&config.tenant, &config.name);
        let named = names.iter().filter_map(|name| self.topic(&config.tenant, name));
        let artifacts = self.artifacts_topic(&config.tenant, &config.name);
        named.chain(artifacts).map(|companion| companion.config.name.clone()).collect()
    }

    /// Checks the factor that `command` sets, if any.
    pub(crate) fn check_replication(&self, topic: &Topic, command: &wire::AlterTopicCommand) -> Result<(), Error> {
        let Some(factor) = command.replication else { return Ok(()) };
        self.require_feature(Feature::ReplicationChanges)?;
        if factor == 0 {
            return Err(invalid("replication", "the replication factor is 0, the minimum is 1"));
        }
        let node_count = self.staying_node_count();
        if factor > topic.config.replication && factor as usize > node_count {
            let problem = format!(
                "replication factor {factor} exceeds the number of nodes, which is {node_count}; add nodes first with \
                 `arqon cluster add-node`"
            );
            return Err(invalid("replication", problem));
        }
        if factor != topic.config.replication && command.partitions.is_some_and(|it| it > topic.config.partitions) {
            let problem = "one request cannot change both the replication factor and the partition count; change one \
                           after the other";
            return Err(invalid("replication", problem));
        }
        let settings = command.kafka_settings.as_ref().map_or(&topic.config.kafka_settings, |it| &it.settings);
        check_min_in_sync(&topic.config.name, settings, factor)?;
        for (config, factor) in self.companion_factors(topic, command) {
            check_min_in_sync(&config.name, &config.kafka_settings, factor)?;
        }
        Ok(())
    }

    /// Sets the factor of `command`, if any. `before` is the topic as it was before the command.
    pub(crate) fn set_replication(&mut self, before: &Topic, command: &wire::AlterTopicCommand) {
        let Some(factor) = command.replication else { return };
        let mut changes = self.companion_factors(before, command);
        changes.push((before.config.clone(), factor));
        for (config, factor) in changes {
            let topic = self.topics.get_mut(&config.tenant).and_then(|all| all.get_mut(&config.name));
            let Some(topic) = topic.map(Arc::make_mut) else { continue };
            Arc::make_mut(&mut topic.config).replication = factor;
            for at in &mut topic.partitions {
                // A copy that is no longer needed may be waiting for a node that is down.
                let is_extending = at.target.len() > at.replicas.len() && at.target.starts_with(&at.replicas);
                if is_extending && at.replicas.len() >= factor as usize {
                    revert_move(at);
                }
            }
        }
    }

    /// The companions that follow `queue`, with their new factors. One with a factor of its own is never lowered, and
    /// shared results keep what their other queues have.
    fn companion_factors(
        &self,
        queue: &Topic,
        command: &wire::AlterTopicCommand,
    ) -> Vec<(Arc<wire::TopicConfig>, u32)> {
        let Some(factor) = command.replication.filter(|_| !command.without_companions) else { return Vec::new() };
        let tenant = &queue.config.tenant;
        let change = |name: String| {
            let config = &self.topic(tenant, &name)?.config;
            let others = self.topics_of(tenant).filter(|other| other.config.name != queue.config.name);
            let sharing = others.filter(|other| other.config.results_topic == name);
            let needed = sharing.map(|other| other.config.replication).max().unwrap_or(0);
            let follows = config.replication == queue.config.replication || config.replication < factor;
            follows.then(|| (config.clone(), factor.max(needed.min(config.replication))))
        };
        self.companion_names(queue).into_iter().filter_map(change).collect()
    }

    fn staying_node_count(&self) -> usize {
        self.nodes.iter().filter(|info| !info.leaving).count()
    }

    /// The groups that are below their topic's replication factor and can get another replica now.
    pub fn to_extend(&self) -> Vec<u64> {
        let node_count = self.staying_node_count();
        // The operator topic has a replica on every node.
        let topics = self.topics().filter(|topic| topic.config.name != OPERATOR_TOPIC);
        let partitions = topics.flat_map(|topic| {
            let wanted = (topic.config.replication as usize).min(node_count);
            topic.partitions.iter().filter(move |at| at.target.is_empty() && at.replicas.len() < wanted)
        });
        partitions.map(|at| at.group).collect()
    }

    /// The partitions that are above their topic's replication factor and are not being moved.
    pub fn to_shrink(&self) -> Vec<&wire::PartitionPlacement> {
        if self.format() < Feature::ReplicationChanges.format() {
            return Vec::new();
        }
        let topics = self.topics().filter(|topic| topic.config.tenant != SYSTEM_TENANT);
        let partitions = topics.flat_map(|topic| {
            let wanted = topic.config.replication.max(1) as usize;
            topic.partitions.iter().filter(move |at| at.target.is_empty() && at.replicas.len() > wanted)
        });
        partitions.collect()
    }

    /// The node whose replica the partition needs least; `None` unless a majority of them `is_healthy`. `sizes` has
    /// the bytes of each Raft group.
    pub fn surplus_node(
        &self,
        at: &wire::PartitionPlacement,
        sizes: &BTreeMap<u64, u64>,
        is_healthy: impl Fn(u64) -> bool,
    ) -> Option<u64> {
        let nodes = || at.replicas.iter().map(|replica| replica.node);
        if 2 * nodes().filter(|node| is_healthy(*node)).count() <= at.replicas.len() {
            return None;
        }
        let leader = nodes().next()?;
        let zones = self.zones();
        let affinity = self.affinity();
        let by_load = self.nodes_by_load(at.group, sizes);
        nodes().max_by_key(|&node| {
            let is_follower = node != leader;
            (
                !is_healthy(node),
                is_follower || !at.pinned,
                zones.neighbours(node, &at.replicas, Some(node)),
                // The groups of a queue partition leave the node that the first of them left.
                Reverse(affinity.count(at.group, node)),
                is_follower,
                by_load.iter().position(|other| *other == node),
            )
        })
    }

    /// The nodes, ending with the one where dropping `group` evens out replicas and bytes the most. Like a rebalance,
    /// this lowers their squared deviations.
    fn nodes_by_load(&self, group: u64, sizes: &BTreeMap<u64, u64>) -> Vec<u64> {
        let size = |group: u64| sizes.get(&group).copied().unwrap_or(0) as f64;
        let mut counts = BTreeMap::<u64, f64>::new();
        let mut bytes = BTreeMap::<u64, f64>::new();
        for topic in self.topics() {
            let factor = topic.config.replication.max(1) as usize;
            for at in &topic.partitions {
                let replicas = wanted_replicas(at);
                let shrinks = topic.config.tenant != SYSTEM_TENANT && replicas.len() > factor;
                for (index, replica) in replicas.iter().enumerate() {
                    // Leaders stay, so early choices must leave room on the nodes that lead the later partitions.
                    let chance_to_stay =
                        if shrinks && index > 0 { (factor - 1) as f64 / (replicas.len() - 1) as f64 } else { 1.0 };
                    *counts.entry(replica.node).or_default() += chance_to_stay;
                    *bytes.entry(replica.node).or_default() += chance_to_stay * size(at.group);
                }
            }
        }
        let mean = |loads: &BTreeMap<u64, f64>| loads.values().sum::<f64>() / loads.len() as f64;
        let byte_weight = size(group) * (mean(&counts) / mean(&bytes).max(BYTES_SCALE_MIN)).powi(2);
        let load = |node: &u64| counts[node] + byte_weight * bytes[node];
        let mut nodes: Vec<u64> = counts.keys().copied().collect();
        nodes.sort_by(|left, right| load(left).total_cmp(&load(right)));
        nodes
    }

    pub(super) fn shrink_partition(&mut self, command: &wire::ShrinkPartitionCommand) -> Result<(), Error> {
        self.require_feature(Feature::ReplicationChanges)?;
        if self.to_shrink().iter().all(|at| at.group != command.group) {
            let message = "the partition has no surplus replica, or its replicas are already changing";
            return Err(error(ErrorKind::AlreadyExists, message));
        }
        let placement = self.placement(command.group)?;
        if placement.replicas.iter().all(|at| at.node != command.node) {
            return Err(invalid("node", format!("the partition has no replica on node {}", command.node)));
        }
        placement.target = placement.replicas.iter().filter(|at| at.node != command.node).cloned().collect();
        Ok(())
    }
}

/// Checks that a quorum of `factor` replicas keeps the promise of Kafka's `min.insync.replicas`. It does not use the
/// catalog of Kafka settings, which may differ between versions that apply the same command.
fn check_min_in_sync(name: &str, kafka_settings: &[String], factor: u32) -> Result<(), Error> {
    let count = kafka_settings.iter().find_map(|it| it.strip_prefix("min.insync.replicas=")?.parse::<u32>().ok());
    let quorum = factor / 2 + 1;
    // As in Kafka, no more than the replication factor counts.
    let Some(count) = count.filter(|count| factor.min(*count) > quorum) else { return Ok(()) };
    let problem = format!(
        "topic {name:?} has min.insync.replicas={count}, but with {factor} replicas a write is fsynced on {quorum}; \
         lower that Kafka setting first"
    );
    Err(invalid("replication", problem))
}
