//! Brokers, partition leaders and group coordinators.

use std::{collections::BTreeSet, convert::identity, sync::Arc};

use arqon_kafka::{Code, Refusal, RequestHeader, messages::*};
use arqon_proto::{AUDIT_TOPIC, CONSUMER_TOPIC, Need, OPERATOR_TOPIC, TopicClass, Verb, wire};
use arqon_spine_api::check_group_name;
use arqon_spine_core::error::ErrorKind;
use arqon_spine_metadata::Topic;
use arqon_spine_partition::Partition;

use super::{
    client::{Client, uuid_of},
    deduplicate,
    produce::no_transactions,
    reports::LaggingReplica,
    topics::check_name,
    topology::Topology,
};

const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

impl Client {
    pub(super) async fn describe_cluster(&self) -> DescribeClusterResponse {
        let brokers = Topology::of(&self.router).await.brokers();
        let brokers = brokers.into_iter().map(|Broker { id, host, port, rack }| ClusterBroker { id, host, port, rack });
        let brokers = brokers.collect::<Vec<_>>();
        let cluster_id = self.port.clients.cluster.clone();
        // Any node takes administration requests.
        let controller = brokers.first().map_or(-1, |first| first.id);
        DescribeClusterResponse { cluster_id, controller, brokers, ..Default::default() }
    }

    pub(super) async fn metadata(&self, header: &RequestHeader, request: MetadataRequest) -> MetadataResponse {
        let session = self.session();
        let mut topics = Vec::new();
        if let Some(mut wanted) = request.topics.filter(|wanted| header.version > 0 || !wanted.is_empty()) {
            wanted.iter_mut().for_each(|topic| drop(topic.name.take_if(|_| topic.id != Uuid::default())));
            deduplicate(&mut wanted, |topic| (topic.id, topic.name.clone()));
            for WantedTopic { id, name } in wanted {
                let found = match &name {
                    Some(name) => self.find_or_create(header, name, request.allow_creation).await,
                    None => self.topic_with_id(id).ok_or(Code::UnknownTopicId),
                };
                let failed = |code| TopicMetadata { code, id, name: name.unwrap_or_default(), ..Default::default() };
                topics.push(found.map_err(failed));
            }
        } else {
            let visible =
                self.tenant_topics().into_iter().filter(|it| Need::AnyOfTopic(&it.config.name).is_met_by(&session));
            topics.extend(visible.map(Ok));
        }
        let mut topology = Topology::of(&self.router).await;
        let found: Vec<&Topic> = topics.iter().flatten().map(Arc::as_ref).collect();
        topology.find_leaders(&found, &self.port.reports).await;
        let brokers = topology.brokers();
        let lagging = topology.lagging(&self.port.reports).await;
        let describe = |topic: Arc<Topic>| Self::topic_metadata(&topic, &topology, &brokers, &lagging);
        let topics = topics.into_iter().map(|found| found.map_or_else(identity, describe)).collect();
        let cluster_id = self.port.clients.cluster.clone();
        let controller = brokers.first().map_or(-1, |first| first.id);
        MetadataResponse { brokers, cluster_id, controller, topics, ..Default::default() }
    }

    async fn find_or_create(
        &self,
        header: &RequestHeader,
        name: &str,
        allow_creation: bool,
    ) -> Result<Arc<Topic>, Code> {
        let cause = match self.topic(name) {
            Ok(topic) => return Ok(topic),
            Err(cause) => cause,
        };
        if ![AUDIT_TOPIC, CONSUMER_TOPIC, OPERATOR_TOPIC].contains(&name) {
            check_name(name).map_err(|refusal| refusal.code)?;
        }
        let may_create =
            allow_creation && self.port.config.auto_create_topics && self.session().allows(Verb::Admin, name);
        // Another node may just have created or reserved the topic.
        if cause.kind != ErrorKind::NotFound || !may_create || !self.router.metadata.refresh().await {
            return Err(cause.into());
        }
        if let Ok(topic) = self.topic(name) {
            return Ok(topic);
        }
        if self.router.metadata.published().state.reserved_topics(&self.session().tenant).iter().any(|it| it == name) {
            return Err(cause.into());
        }
        // A client that starts before its queue exists must not take the name for an events topic.
        if TopicClass::is_overridden(name, &self.port.config.default_class) {
            // Java's consumers allow creation too, and should wait for the queue. Only their id shows what they are.
            if header.client_id.contains("consumer") {
                return Err(cause.into());
            }
            // The response has no place for the reason.
            let class = TopicClass::of(name).name();
            tracing::info!(topic = name, class, "a topic whose name implies this class must be created explicitly");
            return Err(Code::InvalidTopic);
        }
        match self.create_topic(&NewTopic { name: name.to_owned(), ..Default::default() }, false).await {
            Err(Refusal { code: Code::TopicAlreadyExists, .. }) => Err(Code::LeaderNotAvailable),
            created => created.map_err(|refusal| refusal.code),
        }
    }

    fn topic_metadata(
        topic: &Topic,
        topology: &Topology<'_>,
        brokers: &[Broker],
        lagging: &BTreeSet<LaggingReplica>,
    ) -> TopicMetadata {
        let is_up = |id: &i32| brokers.iter().any(|broker| broker.id == *id);
        let describe = |(index, placement): (u32, &wire::PartitionPlacement)| {
            let leader = topology.leader(placement).map(|leader| leader.0 as i32).filter(is_up);
            let replicas: Vec<_> = placement.replicas.iter().map(|replica| replica.node as i32).collect();
            let (mut in_sync, offline): (Vec<_>, _) = replicas.iter().copied().partition(is_up);
            let lags = |leader: i32, node: i32| {
                lagging.contains(&LaggingReplica { leader: leader as u64, group: placement.group, node: node as u64 })
            };
            in_sync.retain(|node| leader.is_some_and(|leader| !lags(leader, *node)));
            let code = if leader.is_some() { Code::None } else { Code::LeaderNotAvailable };
            // librdkafka validates its offset only if a new epoch comes with a leader.
            let (leader, leader_epoch) = leader.map_or((-1, -1), |leader| (leader, placement.recoveries as i32));
            PartitionMetadata { code, index, leader, leader_epoch, replicas, in_sync, offline }
        };
        // Producers hash by the number of partitions that they see.
        let partitions = (0..topic.key_partition_count()).zip(&topic.partitions).map(describe).collect();
        TopicMetadata { name: topic.config.name.clone(), id: uuid_of(topic), partitions, ..Default::default() }
    }

    pub(super) fn describe_log_dirs(&self, request: &DescribeLogDirsRequest) -> DescribeLogDirsResponse {
        let listed = request.topics.iter().flatten();
        let wanted: BTreeSet<_> = listed.flat_map(|it| it.partitions.iter().map(|index| (&it.name, *index))).collect();
        let describe = |topic: Arc<Topic>| {
            let name = &self.topic(&topic.config.name).ok()?.config.name.clone();
            let local =
                topic.partitions.iter().filter_map(|placement| self.router.replicas.get(placement.group.into()));
            let local = local.filter(|it| request.topics.is_none() || wanted.contains(&(name, it.partition().0)));
            let sizes = local.map(|it| ReplicaSize {
                index: it.partition().0,
                size: it.status().size as i64,
                ..Default::default()
            });
            Some(ByName { name: name.clone(), partitions: sizes.collect() }).filter(|it| !it.partitions.is_empty())
        };
        let topics = self.tenant_topics().into_iter().filter_map(describe).collect();
        DescribeLogDirsResponse {
            dirs: vec![LogDir { path: "data".to_owned(), topics, ..Default::default() }],
            ..Default::default()
        }
    }

    pub(super) fn coordinator_placement(&self, group: &str) -> Result<wire::PartitionPlacement, Code> {
        let groups = self.api.groups.consumer_topic().or(Err(Code::CoordinatorNotAvailable))?;
        Ok(arqon_spine_cluster::routing::coordinator(&groups, &self.session().tenant, group).clone())
    }

    /// The partition that coordinates a group, if this node leads it.
    pub(super) fn coordinator(&self, group: &str) -> Result<Partition, Code> {
        check_group_name(group).or(Err(Code::InvalidGroupId))?;
        let local = self.router.replicas.get(self.coordinator_placement(group)?.group.into());
        local.filter(|partition| partition.require_leader().is_ok()).ok_or(Code::NotCoordinator)
    }

    pub(super) async fn find_coordinator(&self, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
        let topology = Topology::of(&self.router).await;
        let find = |key: &str| match request.key_type {
            GROUP_KEY => {
                let leader = topology.leader(&self.coordinator_placement(key)?);
                Ok(leader.and_then(|leader| topology.broker(leader)).ok_or(Code::CoordinatorNotAvailable)?)
            }
            TRANSACTION_KEY => Err(no_transactions()),
            _ => Err(Code::InvalidRequest.because("the key type is not supported")),
        };
        let describe = |key: String| {
            let found = find(&key);
            let error = found.as_ref().err().cloned().unwrap_or_default();
            let Broker { id, host, port, .. } = found.unwrap_or_default();
            Coordinator { key, id, host, port, error }
        };
        let Coordinator { id, host, port, error: Refusal { code, message }, .. } = describe(request.key);
        let coordinators = request.keys.into_iter().map(describe).collect();
        FindCoordinatorResponse { throttle_ms: 0, code, message, id, host, port, coordinators }
    }
}
