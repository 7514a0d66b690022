//! Collects the status of a topic's partitions from their leaders.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{Feature, GroupId, NodeId, TopicClass, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    operators::Operators,
    panics::catch_panic_sync,
    peer::{call_all, requests::GetStatus},
    state::REPLAY_GROUP,
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::{Partition, has_parallel_groups};
use futures_util::future::join_all;

use super::{Router, has_quorum, leader_requests::AddGroup};

/// Timeout for a node's partition status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks other nodes for the status of the partitions that they lead, and reports those led here.
#[derive(Clone)]
pub struct PartitionStatuses {
    pub router: Arc<Router>,
    pub operators: Arc<Operators>,
}

impl PartitionStatuses {
    /// The status of each partition of `topic` as reported by its leader, in partition order. Omits partitions whose
    /// leader does not respond within a second, and those without a reachable quorum: an isolated leader does not step
    /// down, so its status may be stale.
    pub async fn leader_statuses(&self, topic: &Topic) -> Vec<wire::PartitionStatus> {
        self.leader_statuses_for(topic, None).await
    }

    /// As [`Self::leader_statuses`], with each leader's outlook of `replay`.
    pub async fn leader_statuses_for(
        &self,
        topic: &Topic,
        replay: Option<wire::ReplaySpec>,
    ) -> Vec<wire::PartitionStatus> {
        self.ask_leaders(topic, wire::StatusRequest { replay, ..Default::default() }).await
    }

    /// As [`Self::leader_statuses`], with the details that `request` asks for.
    pub(crate) async fn ask_leaders(
        &self,
        topic: &Topic,
        mut request: wire::StatusRequest,
    ) -> Vec<wire::PartitionStatus> {
        request.groups = topic.partitions.iter().map(|at| at.group).collect();
        let mut statuses = self.led_statuses(&request).partitions;
        let holds = |node: &NodeId| topic.partitions.iter().any(|at| at.replicas.iter().any(|at| at.node == node.0));
        let others = self.router.others().into_iter().filter(holds);
        let responses = call_all::<GetStatus>(STATUS_TIMEOUT, &self.router.host, others, &request).await;
        let responded: Vec<u64> = responses.iter().map(|(node, _)| node.0).chain([self.router.node.0]).collect();

        statuses.extend(responses.into_iter().flat_map(|(_, response)| response.partitions));
        statuses.retain(|status| {
            let placement = topic.partitions.get(status.partition as usize);
            placement.is_some_and(|placement| has_quorum(placement, |node| responded.contains(&node.0)))
        });
        // During a leader change two nodes may respond; the higher term wins.
        statuses.sort_by_key(|status| (status.partition, std::cmp::Reverse(status.term)));
        statuses.dedup_by_key(|status| status.partition);
        statuses
    }

    /// The leaders' statuses of partitions of any topics, with one request per node. Omits partitions whose leader does
    /// not respond within a second.
    pub async fn by_raft_group(&self, groups: BTreeSet<u64>) -> BTreeMap<u64, wire::PartitionStatus> {
        if groups.is_empty() {
            return BTreeMap::new();
        }
        self.ask_all(&wire::StatusRequest { groups: groups.into_iter().collect(), ..Default::default() }).await
    }

    async fn ask_all(&self, request: &wire::StatusRequest) -> BTreeMap<u64, wire::PartitionStatus> {
        let responses = call_all::<GetStatus>(STATUS_TIMEOUT, &self.router.host, self.router.others(), request).await;
        let mut statuses = catch_panic_sync(|| Ok(self.led_statuses(request).partitions)).unwrap_or_default();
        statuses.extend(responses.into_iter().flat_map(|(_, response)| response.partitions));
        // During a leader change two nodes may respond; the higher term wins.
        statuses.sort_by_key(|status| status.term);
        let mut by_group = BTreeMap::new();
        by_group.extend(statuses.into_iter().map(|status| (status.raft_group, status)));
        by_group
    }

    /// If a jobs topic has parallel worker groups, adds each to the partitions in which it has not had a job yet. So too if
    /// keys have moved: ordered jobs then wait for the group to pass the earlier jobs, even if all have expired.
    pub async fn spread_groups(&self, topic: &Topic) {
        let statuses = self.leader_statuses(topic).await;
        let names = statuses.iter().flat_map(|status| &status.queues).map(|queue| &queue.group);
        let groups: BTreeSet<_> = names.filter(|group| !group.starts_with(REPLAY_GROUP)).collect();
        let mut calls = Vec::new();
        let has_moved_keys = (1..topic.key_partition_count()).contains(&topic.first_partition_count);
        let can_replace = self.router.metadata.published().state.require_feature(Feature::NewGroups).is_ok();
        let is_needed = statuses.iter().any(has_parallel_groups)
            // Otherwise, two names mean that one group is replacing the other, partition by partition.
            || if groups.len() > 1 { !can_replace } else { has_moved_keys };
        for (partition, placement) in (0..).zip(&topic.partitions).filter(|_| is_needed) {
            let known = statuses.iter().find(|status| status.partition == partition).map_or(&[][..], |it| &it.queues);
            for name in groups.iter().filter(|name| known.iter().all(|queue| queue.group != ***name)) {
                let named = statuses.iter().flat_map(|it| &it.queues).any(|queue| queue.named && queue.group == **name);
                let name = (*name).clone();
                let request = wire::AddGroupRequest { group: placement.group, name, all_jobs: false, named };
                // A partition that cannot be reached adds the group when one of its workers asks for jobs.
                calls.push(async move { self.router.call_at_leader::<AddGroup>(placement, &request).await.ok() });
            }
        }
        join_all(calls).await;
    }

    /// The topics that reference the artifacts in `artifacts`, each with the upload time of the oldest.
    ///
    /// # Errors
    /// OVERLOADED if a leader does not respond, which leaves its references unknown.
    pub async fn artifact_users(&self, artifacts: &wire::TopicConfig) -> Result<Vec<(String, u64)>, Error> {
        self.router.require_started()?;
        let state = &self.router.metadata.published().state;
        let topics = state.topics_of(&artifacts.tenant).filter(|topic| topic.config.artifacts_of.is_empty());
        let partitions: Vec<_> =
            topics.flat_map(|topic| topic.partitions.iter().map(|at| (&topic.config.name, at.group))).collect();
        let related = state.topics_downstream_of(&artifacts.tenant, &artifacts.artifacts_of);
        let request = wire::StatusRequest {
            groups: partitions.iter().map(|(_, group)| *group).collect(),
            artifacts_topic: artifacts.name.clone(),
            related_groups: partitions
                .iter()
                .filter(|(name, _)| related.contains(*name))
                .map(|(_, group)| *group)
                .collect(),
            ..Default::default()
        };
        let statuses = self.ask_all(&request).await;
        let mut users = Vec::new();
        // A leader that has lost its quorum may not know the newest references.
        let is_reachable = |node| self.router.host.peer_reachable(node);
        let mut placements = state.topics_of(&artifacts.tenant).flat_map(|topic| &topic.partitions);
        if !placements.all(|placement| has_quorum(placement, is_reachable)) {
            return Err(error(ErrorKind::Overloaded, "some partitions have no quorum"));
        }
        for (name, group) in partitions {
            let silent = || error(ErrorKind::Overloaded, format!("some partition leaders of {name:?} did not respond"));
            let time_ms = statuses.get(&group).ok_or_else(silent)?.artifacts_ms;
            users.extend((time_ms > 0).then(|| (name.clone(), time_ms)));
        }
        Ok(users)
    }

    /// The submission time and the topic of the oldest follow-up that needs the jobs or results in `held`: one that joins
    /// its queue, or a queue from which handovers lead there.
    ///
    /// # Errors
    /// OVERLOADED if a partition has no leader with a quorum, which leaves its follow-ups or handovers unknown.
    pub async fn oldest_join(&self, held: &wire::TopicConfig) -> Result<Option<(u64, String)>, Error> {
        self.router.require_started()?;
        let state = &self.router.metadata.published().state;
        let of_class = |class: TopicClass| -> Vec<Arc<Topic>> {
            state.topics_of(&held.tenant).filter(|topic| topic.config.class == class.name()).cloned().collect()
        };
        let queues = of_class(TopicClass::Jobs);
        let mut joined: BTreeSet<String> = queues_of(&queues, &held.name).into_iter().collect();
        let all: BTreeSet<String> = queues.iter().map(|topic| topic.config.name.clone()).collect();
        if joined.is_empty() || oldest_follow_up(self.joins_statuses(&queues, &all).await?).is_none() {
            return Ok(None);
        }
        let mut results = self.joins_statuses(&of_class(TopicClass::Results), &joined).await?;
        while let Some(index) = results.iter().position(|(_, status)| {
            status.handover_targets.iter().any(|target| target.is_empty() || joined.contains(target))
        }) {
            joined.extend(queues_of(&queues, &results.swap_remove(index).0));
        }
        Ok(oldest_follow_up(self.joins_statuses(&queues, &joined).await?))
    }

    /// What each partition of `topics` knows about handovers and the joins of the `joined` queues, with its topic's name.
    async fn joins_statuses(
        &self,
        topics: &[Arc<Topic>],
        joined: &BTreeSet<String>,
    ) -> Result<Vec<(String, wire::PartitionStatus)>, Error> {
        let groups = topics.iter().flat_map(|topic| &topic.partitions).map(|at| at.group).collect();
        let request =
            wire::StatusRequest { groups, joined_topics: joined.iter().cloned().collect(), ..Default::default() };
        let mut statuses = self.ask_all(&request).await;
        let mut named = Vec::new();
        for topic in topics {
            let name = &topic.config.name;
            let silent = || error(ErrorKind::Overloaded, format!("some partition leaders of {name:?} did not respond"));
            for placement in &topic.partitions {
                let is_current = has_quorum(placement, |node| self.router.host.peer_reachable(node));
                named
                    .push((name.clone(), statuses.remove(&placement.group).filter(|_| is_current).ok_or_else(silent)?));
            }
        }
        Ok(named)
    }

    pub fn led_statuses(&self, request: &wire::StatusRequest) -> wire::StatusAnswer {
        let open = request.groups.iter().filter_map(|group| self.router.replicas.get(GroupId(*group)));
        let led = open.filter(|partition| partition.group().is_ready());
        let status = |partition: Partition| wire::PartitionStatus {
            replay: request.replay.as_ref().map(|spec| self.replay_outlook(&partition, spec)),
            derived: if request.derived { partition.derived_offsets() } else { Vec::new() },
            ..if !request.joined_topics.is_empty() {
                partition.joins_status(&request.joined_topics)
            } else if request.artifacts_topic.is_empty() {
                partition.full_status()
            } else {
                partition.artifacts_status(request)
            }
        };
        wire::StatusAnswer { partitions: led.map(status).collect() }
    }

    /// What this node knows about a replay, as the leader of one of its partitions.
    fn replay_outlook(&self, partition: &Partition, spec: &wire::ReplaySpec) -> wire::ReplayOutlook {
        wire::ReplayOutlook {
            labels: self.operators.worker_labels(spec),
            workers: self.operators.replay_workers(spec),
            ..partition.replay_outlook(spec)
        }
    }
}

/// The queues whose jobs or results are in `topic`.
fn queues_of(queues: &[Arc<Topic>], topic: &str) -> Vec<String> {
    let own = queues.iter().filter(|queue| queue.config.name == topic || queue.config.results_topic == topic);
    own.map(|queue| queue.config.name.clone()).collect()
}

fn oldest_follow_up(statuses: Vec<(String, wire::PartitionStatus)>) -> Option<(u64, String)> {
    statuses.into_iter().filter_map(|(topic, status)| Some((status.joins_ms?, topic))).min()
}
