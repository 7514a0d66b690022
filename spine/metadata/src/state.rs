//! The metadata as a pure state machine.
//!
//! Group and replica ids only increase. A group with an id below `next_group` that belongs to no topic has therefore
//! been deleted, and its data can be removed.

mod alter;
mod archive;
mod compaction;
mod format;
mod growth;
mod kafka;
mod lease_claims;
mod node_settings;
mod queue_placement;
mod queue_settings;
mod queue_task;
mod recovery;
mod replication;
mod schedules;
mod schemas;
mod stops;
mod topic_identity;
mod topic_restore;
mod zones;

use std::{collections::BTreeMap, sync::Arc};

pub use kafka::KAFKA_SETTINGS_CONFLICT;
pub use node_settings::{REQUIRE_APPROVAL, requires_approval};
pub use queue_placement::QueuePartition;
pub use recovery::all_replicas;
pub use topic_identity::ExpectedTopic;

use arqon_proto::limits::PARTITION_TOTAL_MAX;
use arqon_proto::{
    DecodeError, Feature, LEASE_KEY_SIZE, LeaseKey, OPERATOR_TOPIC, SYSTEM_TENANT, TopicClass, check_tenant,
    check_topic, limits, results_topic_of, wire,
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};
use bytes::Bytes;
use prost::Message;
use wire::metadata_command::Command;

use super::{
    circuits::Circuits, identity::Identity, lifecycle::OperatorVersions, policies::Policies, quotas::Quotas,
    replays::Replays, verdicts::Verdicts,
};

/// Lease keys that are kept: tokens signed with older ones are rejected.
const LEASE_KEY_COUNT: usize = 3;
/// Default replication factor, if the cluster has that many nodes.
pub const REPLICATION_DEFAULT: usize = 3;
/// Retention of the operator topic, in bytes per partition.
const OPERATOR_TOPIC_RETENTION_SIZE: u64 = 256 << 20;

/// A topic, its settings and where its partitions are.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// Numeric topic id, never reused.
    pub id: u64,
    /// Its settings, with defaults filled in.
    pub config: Arc<wire::TopicConfig>,
    /// One per partition, by its index.
    pub partitions: Vec<wire::PartitionPlacement>,
    /// Whether references that outlive the topic use its id. Topics created before the format with ids go by name.
    pub is_identified: bool,
    /// For jobs topics: whether size-based retention keeps unprocessed jobs.
    pub keeps_unworked: bool,
    /// Whether retention is also an upper bound.
    pub strict_retention: bool,
    /// For compacted topics: whether Kafka producers must put each key where the partitioner does.
    pub places_keys: bool,
    /// The partition count at creation; 0 if the topic was created before this was recorded.
    pub first_partition_count: u32,
    /// For jobs topics: limits and other delivery settings.
    pub queue: wire::QueueSettings,
    /// For jobs topics: the schedules that submit to it, by name.
    pub schedules: Arc<Vec<wire::Schedule>>,
    /// For jobs topics: the app that owns it, and what the code of its task has set.
    pub task: Option<wire::QueueTask>,
    /// The JSON Schemas that its events must fit.
    pub schemas: Option<Arc<arqon_spine_core::schemas::TopicSchemas>>,
    /// For jobs topics: how it uses the partitions that it got while in use.
    pub growth: Option<wire::QueueGrowth>,
    /// Whether it was restored into a live cluster, and nothing in it expires by age yet.
    pub restore_hold: bool,
    pub(super) request_id: Bytes,
}

impl Topic {
    /// A 16-byte id that is unique across topics and clusters, regardless of name. It combines the numeric id with
    /// the random part of the id of the request that created the topic.
    #[must_use]
    pub fn uuid(&self) -> Bytes {
        Self::uuid_of(self.id, &self.request_id)
    }

    /// [`Self::uuid`], from its parts.
    pub fn uuid_of(id: u64, request_id: &[u8]) -> Bytes {
        let random = request_id.last_chunk::<8>().copied().unwrap_or_default();
        Bytes::from([id.to_be_bytes(), random].concat())
    }

    /// The queue's settings, if any is set.
    pub fn queue_settings(&self) -> Option<wire::QueueSettings> {
        (self.queue != wire::QueueSettings::default()).then_some(self.queue)
    }

    pub fn to_wire(&self) -> wire::TopicState {
        wire::TopicState {
            topic_id: self.id,
            config: Some((*self.config).clone()),
            partitions: self.partitions.clone(),
            request_id: self.request_id.clone(),
            keeps_unworked: self.keeps_unworked,
            strict_retention: self.strict_retention,
            places_keys: self.places_keys,
            first_partition_count: self.first_partition_count,
            queue: self.queue_settings(),
            schedules: self.schedules.to_vec(),
            task: self.task.clone(),
            schemas: self.schema_list().to_vec(),
            growth: self.growth,
            restore_hold: self.restore_hold,
        }
    }

    fn from_wire(topic: wire::TopicState, identified_from: u64) -> Result<Self, DecodeError> {
        let config = topic.config.ok_or(DecodeError::Protobuf { what: "topic without settings" })?;
        Ok(Self {
            id: topic.topic_id,
            config: Arc::new(config),
            partitions: topic.partitions,
            is_identified: identified_from > 0 && topic.topic_id >= identified_from,
            keeps_unworked: topic.keeps_unworked,
            strict_retention: topic.strict_retention,
            places_keys: topic.places_keys,
            first_partition_count: topic.first_partition_count,
            queue: topic.queue.unwrap_or_default(),
            schedules: Arc::new(topic.schedules),
            task: topic.task,
            schemas: arqon_spine_core::schemas::TopicSchemas::new(topic.schemas).map(Arc::new),
            growth: topic.growth,
            restore_hold: topic.restore_hold,
            request_id: topic.request_id,
        })
    }
}

/// The cluster's metadata. Cloning is cheap enough to publish every change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataState {
    pub(super) nodes: Vec<wire::NodeInfo>,
    node_settings: BTreeMap<u64, Arc<wire::NodeSettings>>,
    // By tenant and then name, so that a look-up needs no owned key.
    pub(super) topics: BTreeMap<String, BTreeMap<String, Arc<Topic>>>,
    lease_keys: Vec<wire::LeaseKeyState>,
    pub(super) next_group: u64,
    pub(super) next_replica: u64,
    pub(super) next_topic: u64,
    pub(super) unsafe_recoveries: Vec<wire::UnsafeRecoveryCommand>,
    /// The latest one.
    pub(super) rebalance: Option<Arc<wire::Rebalance>>,
    pub(super) circuits: Circuits,
    pub(super) replays: Replays,
    pub(super) canaries: Vec<Arc<wire::Canary>>,
    /// By tenant and name.
    pub(super) apps: Vec<Arc<wire::App>>,
    pub(super) verdicts: Verdicts,
    pub(super) policies: Policies,
    pub(super) identity: Identity,
    pub(super) quotas: Quotas,
    pub(super) operator_versions: OperatorVersions,
    operator_stops: Vec<wire::OperatorStop>,
    /// By tenant and name.
    schema_digests: Arc<Vec<wire::SchemaDigest>>,
    /// By tenant.
    reserved_topics: BTreeMap<String, Arc<wire::ReservedTopics>>,
    archive: Option<wire::ClusterArchive>,
    restore_hold: Option<wire::RestoreHold>,
    topic_restores: Vec<Arc<wire::TopicRestore>>,
    /// The edges that each of the latest commands removed from a circuit, oldest first.
    pub(super) removals: Vec<Arc<wire::CircuitState>>,
    deleted_recoveries: u32,
    /// 0 until the format is first raised.
    format: u32,
    /// Topics with this id or higher have `is_identified` set; 0: none do.
    identified_from: u64,
}

impl MetadataState {
    /// The nodes of the cluster; empty before it is formed.
    #[must_use]
    pub fn nodes(&self) -> &[wire::NodeInfo] {
        &self.nodes
    }

    /// The topic `name` of `tenant`.
    #[must_use]
    pub fn topic(&self, tenant: &str, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(tenant)?.get(name)
    }

    /// All topics, by tenant and name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values().flat_map(BTreeMap::values)
    }

    /// The topics of `tenant`, by name.
    pub fn topics_of(&self, tenant: &str) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.get(tenant).into_iter().flat_map(BTreeMap::values)
    }

    /// The next group id; all lower ids have been allocated.
    #[must_use]
    pub fn next_group(&self) -> u64 {
        self.next_group
    }

    /// The keys that lease tokens may be signed with, the newest last.
    #[must_use]
    pub fn lease_keys(&self) -> Vec<LeaseKey> {
        let key =
            |key: &wire::LeaseKeyState| Some(LeaseKey::new(key.key_id, key.secret.first_chunk::<LEASE_KEY_SIZE>()?));
        self.lease_keys.iter().filter_map(key).collect()
    }

    /// The id of the next lease key.
    #[must_use]
    pub fn next_lease_key_id(&self) -> u32 {
        self.lease_keys.last().map_or(1, |key| key.key_id + 1)
    }

    /// Applies one command. A rejected command changes nothing.
    ///
    /// # Errors
    /// ALREADY_EXISTS, TARGET_NOT_FOUND, QUOTA_EXCEEDED or VALIDATION_ERROR, naming the field.
    pub fn apply(&mut self, command: wire::MetadataCommand) -> Result<Option<Arc<Topic>>, Error> {
        self.within_quotas(|state| state.execute(command)).inspect(|_| self.settle_rebalance())
    }

    fn execute(&mut self, command: wire::MetadataCommand) -> Result<Option<Arc<Topic>>, Error> {
        match command.command {
            Some(Command::FormCluster(command)) => self.form_cluster(command.nodes).map(|()| None),
            Some(Command::CreateTopic(command)) => self.create_topic(command).map(Some),
            Some(Command::DeleteTopic(command)) => self.delete_topic(&command).map(|()| None),
            Some(Command::AddLeaseKey(command)) => self.add_lease_key(command).map(|()| None),
            Some(Command::AddNode(command)) => self.add_node(command.info).map(|()| None),
            Some(Command::RemoveNode(command)) => self.remove_node(command.node).map(|()| None),
            Some(Command::DrainNode(command)) => self.drain_node(&command).map(|()| None),
            Some(Command::RejoinNode(command)) => self.rejoin_node(&command).map(|()| None),
            Some(Command::MovePartition(command)) => self.move_partition(&command).map(|()| None),
            Some(Command::Rebalance(command)) => self.change_rebalance(command).map(|()| None),
            Some(Command::CancelMove(command)) => self.cancel_move(command.group).map(|()| None),
            Some(Command::ReplaceReplica(command)) => self.replace_replica(&command).map(|()| None),
            Some(Command::FinishMove(command)) => self.finish_move(&command).map(|()| None),
            Some(Command::RecordSettings(command)) => self.record_settings(command.nodes).map(|()| None),
            Some(Command::NodeSeen(command)) => self.node_seen(&command).map(|()| None),
            Some(Command::ExtendPartition(command)) => self.extend_partition(command.group).map(|()| None),
            Some(Command::ShrinkPartition(command)) => self.shrink_partition(&command).map(|()| None),
            Some(Command::UnsafeRecovery(command)) => self.recover_unsafely(command).map(|()| None),
            Some(Command::RecoverPartition(command)) => self.recover_partition(command).map(|()| None),
            Some(Command::PreferLeader(command)) => self.prefer_leader(&command).map(|()| None),
            Some(Command::AlterTopic(command)) => self.alter_topic(&command).map(Some),
            Some(Command::UpdateGrowth(command)) => self.update_growth(&command).map(|()| None),
            Some(Command::ReserveTopics(command)) => self.reserve_topics(command).map(|()| None),
            Some(Command::RaiseFormat(command)) => self.raise_format(command.format).map(|()| None),
            Some(Command::ApplyCircuit(command)) => self.apply_circuit(command).map(|()| None),
            Some(Command::DeleteCircuit(command)) => self.delete_circuit(&command).map(|()| None),
            Some(Command::PauseCircuit(command)) => self.pause_circuit(&command).map(|()| None),
            Some(Command::ResumeCircuit(command)) => self.resume_circuit(&command).map(|()| None),
            Some(Command::StartReplay(command)) => self.start_replay(command).map(|()| None),
            Some(Command::ChangeReplay(command)) => self.change_replay(&command).map(|()| None),
            Some(Command::DriveReplay(command)) => self.drive_replay(command).map(|()| None),
            Some(Command::FinishReplayPart(command)) => self.finish_replay_part(command).map(|()| None),
            Some(Command::Promote(command)) => self.promote(command).map(|()| None),
            Some(Command::SetCanary(command)) => self.set_canary(command).map(|()| None),
            Some(Command::UpdateCanary(command)) => self.update_canary(command).map(|()| None),
            Some(Command::ChangeApp(command)) => self.change_app(&command).map(|()| None),
            Some(Command::RecordVerdict(verdict)) => self.record_verdict(verdict).map(|()| None),
            Some(Command::EndDrain(command)) => self.end_drain(&command).map(|()| None),
            Some(Command::AddPolicy(command)) => self.add_policy(command).map(|()| None),
            Some(Command::RemovePolicy(command)) => self.remove_policy(&command).map(|()| None),
            Some(Command::BindPolicy(command)) => self.bind_policy(command).map(|()| None),
            Some(Command::UnbindPolicy(command)) => self.unbind_policy(&command).map(|()| None),
            Some(Command::SetIssuerKeys(command)) => self.set_issuer_keys(command).map(|()| None),
            Some(Command::RevokeTokens(command)) => self.revoke_tokens(command).map(|()| None),
            Some(Command::RestoreTokens(command)) => self.restore_tokens(&command).map(|()| None),
            Some(Command::StopOperator(stop)) => self.stop_operator(stop).map(|()| None),
            Some(Command::SetQuota(command)) => self.set_quota(command).map(|()| None),
            Some(Command::ChangeOperatorVersion(command)) => self.change_operator_version(command).map(|()| None),
            Some(Command::Schedule(command)) => self.change_schedule(command).map(|()| None),
            Some(Command::ReleaseRetention(_)) => self.release_retention().map(|()| None),
            Some(Command::TopicRestore(command)) => self.change_topic_restore(command).map(|()| None),
            Some(Command::Archive(archive)) => self.set_archive(archive).map(|()| None),
            None => Err(invalid("command", "the command is empty, or this version does not support it")),
        }
    }

    fn form_cluster(&mut self, mut nodes: Vec<wire::NodeInfo>) -> Result<(), Error> {
        if !self.nodes.is_empty() {
            return Err(error(ErrorKind::AlreadyExists, "the cluster is already bootstrapped"));
        }
        nodes.sort_by_key(|info| info.node);
        let unique = nodes.windows(2).all(|pair| pair[0].node != pair[1].node);
        if nodes.is_empty() || nodes[0].node == 0 || !unique {
            return Err(invalid(
                "nodes",
                "a cluster needs at least one node, and node ids must be unique and start at 1",
            ));
        }
        // The initial metadata replicas use their node ids as replica ids.
        self.next_replica = nodes.last().map_or(1, |info| info.node + 1);
        self.next_group = 1;
        self.next_topic = 1;
        // The nodes that bootstrap a cluster have already voted.
        self.nodes = nodes.into_iter().map(|info| wire::NodeInfo { seen: true, ..info }).collect();
        let operators = wire::TopicConfig {
            tenant: SYSTEM_TENANT.to_owned(),
            name: OPERATOR_TOPIC.to_owned(),
            class: TopicClass::System.name().to_owned(),
            partitions: 1,
            // Every node reads it from its own replica.
            replication: self.nodes.len() as u32,
            retention_bytes: OPERATOR_TOPIC_RETENTION_SIZE,
            ..Default::default()
        };
        self.place(operators, &Bytes::new());
        Ok(())
    }

    fn add_lease_key(&mut self, command: wire::AddLeaseKeyCommand) -> Result<(), Error> {
        if command.secret.len() != LEASE_KEY_SIZE {
            return Err(invalid("secret", format!("a lease key must have {LEASE_KEY_SIZE} bytes")));
        }
        if command.key_id != self.next_lease_key_id() {
            return Err(error(
                ErrorKind::AlreadyExists,
                "the lease key id is not the next one; another key may have taken it",
            ));
        }
        self.lease_keys.push(wire::LeaseKeyState { key_id: command.key_id, secret: command.secret });
        let surplus = self.lease_keys.len().saturating_sub(LEASE_KEY_COUNT);
        self.lease_keys.drain(..surplus);
        Ok(())
    }

    fn create_topic(&mut self, command: wire::CreateTopicCommand) -> Result<Arc<Topic>, Error> {
        let config = command.config.ok_or_else(|| invalid("config", "the topic configuration is missing"))?;
        if let Some(known) = self.topic(&config.tenant, &config.name) {
            if !command.request_id.is_empty() && known.request_id == command.request_id {
                return Ok(known.clone());
            }
            let message = format!("topic {:?} already exists", config.name);
            return Err(error(ErrorKind::AlreadyExists, message).about(config.name));
        }
        let config = self.complete(config)?;
        let mut wanted = vec![config.clone()];
        if config.class == TopicClass::Jobs.name() {
            wanted.extend(self.companions(&config)?);
        }
        wanted.iter().try_for_each(|config| self.check_not_restoring(&config.tenant, &config.name))?;
        let existing: usize = self.topics().map(|topic| topic.partitions.len()).sum();
        let added: usize = wanted.iter().map(|config| config.partitions as usize).sum();
        if existing + added > PARTITION_TOTAL_MAX {
            return Err(invalid(
                "partitions",
                format!("the cluster would exceed the limit of {PARTITION_TOTAL_MAX} partitions"),
            ));
        }
        let first_group = self.next_group;
        for companion in wanted.drain(1..) {
            self.place(companion, &command.request_id);
        }
        let topic = self.place(config, &command.request_id);
        self.update_reserved_topics(&topic.config.tenant, &[]);
        Ok(self.place_queue(topic, first_group))
    }

    // Fills in defaults and rejects invalid settings.
    pub(super) fn complete(&self, mut config: wire::TopicConfig) -> Result<wire::TopicConfig, Error> {
        if self.nodes.is_empty() {
            return Err(error(ErrorKind::Overloaded, "the cluster is not bootstrapped yet"));
        }
        check_tenant("tenant", &config.tenant)?;
        check_topic(&config.name)?;
        if config.tenant == SYSTEM_TENANT || TopicClass::of(&config.name) == TopicClass::System {
            return Err(invalid("name", format!("topic {:?}: names under \"system.\" are reserved", config.name)));
        }
        if config.partitioner != 0 || TopicClass::is_overridden(&config.name, &config.class) {
            self.require_feature(Feature::Kafka)?;
        }
        check_partitioner(&config)?;
        let class = topic_class(&config)?;
        config.class = class.name().to_owned();
        let asked_replication = config.replication;
        if !config.artifacts_of.is_empty() {
            self.complete_artifacts(&mut config)?;
        }
        config.partitions = config.partitions.max(1);
        if config.local_retention_ms > 0 || config.local_retention_bytes > 0 {
            self.require_feature(Feature::Archive)?;
        }
        self.check_compression(&config)?;
        self.check_kafka_settings(&config)?;
        self.check_message_size(&config)?;
        if config.keep_key_order {
            self.check_key_order(class.name())?;
        }
        if config.exclusive {
            self.require_feature(Feature::Rigs)?;
            if class != TopicClass::Jobs {
                return Err(invalid("exclusive", "this setting only applies to jobs topics"));
            }
            if config.partitions > 1 {
                return Err(invalid("partitions", "an exclusive queue has one partition"));
            }
        }
        if config.has_questions() {
            self.require_feature(Feature::Questions)?;
            if class != TopicClass::Jobs || config.exclusive {
                return Err(invalid("answer_schema", "only a jobs topic that is not exclusive can hold questions"));
            }
        }
        if config.partitions > limits::PARTITION_COUNT_MAX {
            return Err(invalid(
                "partitions",
                format!(
                    "{} partitions were requested, the limit is {}",
                    config.partitions,
                    limits::PARTITION_COUNT_MAX
                ),
            ));
        }
        let node_count = self.nodes.iter().filter(|info| !info.leaving).count();
        if config.replication == 0 {
            config.replication = node_count.min(REPLICATION_DEFAULT) as u32;
        }
        if asked_replication as usize > node_count {
            return Err(invalid(
                "replication",
                format!("replication factor {} exceeds the number of nodes, which is {node_count}", config.replication),
            ));
        }
        self.complete_cleanup(&mut config)?;
        if class != TopicClass::Jobs {
            if !config.results_topic.is_empty() || config.attempts_max != 0 {
                let field = if config.results_topic.is_empty() { "attempts_max" } else { "results_topic" };
                return Err(invalid(field, "this setting only applies to jobs topics"));
            }
            return Ok(config);
        }
        if config.attempts_max == 0 {
            config.attempts_max = limits::ATTEMPT_COUNT_DEFAULT;
        }
        if config.results_topic.is_empty() {
            config.results_topic = results_topic_of(&config.name);
        }
        Ok(config)
    }

    /// The replication factor of a topic that is created for `source`. There may be fewer nodes now than it needs.
    pub(super) fn inherited_replication(&self, source: &wire::TopicConfig) -> u32 {
        if self.format() >= Feature::KeptReplication.format() {
            return source.replication;
        }
        source.replication.min(self.nodes.iter().filter(|info| !info.leaving).count() as u32)
    }

    // The results and dead-letter topics of a jobs topic that do not exist yet.
    fn companions(&self, jobs: &wire::TopicConfig) -> Result<Vec<wire::TopicConfig>, Error> {
        let mut missing = Vec::new();
        for (name, class) in
            [(jobs.results_topic.clone(), TopicClass::Results), (dead_topic(&jobs.name), TopicClass::Dead)]
        {
            check_topic(&name)?;
            let Some(known) = self.topic(&jobs.tenant, &name) else {
                missing.push(wire::TopicConfig {
                    name,
                    class: class.name().to_owned(),
                    attempts_max: 0,
                    exclusive: false,
                    results_topic: String::new(),
                    message_size_max: 0,
                    kafka_settings: Vec::new(),
                    answer_schema: String::new(),
                    ..jobs.clone()
                });
                if TopicClass::of(&missing[missing.len() - 1].name) != class {
                    return Err(invalid(
                        "results_topic",
                        "the name of a results topic must end in .results or .features",
                    ));
                }
                continue;
            };
            if known.config.class != class.name() {
                return Err(invalid(
                    "results_topic",
                    format!("topic {name:?} already exists with class {}", known.config.class),
                ));
            }
            // Results of partition p go to partition p.
            if class == TopicClass::Results && known.config.partitions != jobs.partitions {
                let problem = format!(
                    "topic {name:?} has {} partitions; a jobs topic must have as many as its results topic",
                    known.config.partitions
                );
                return Err(invalid("partitions", problem));
            }
        }
        Ok(missing)
    }

    pub(super) fn delete_topic(&mut self, command: &wire::DeleteTopicCommand) -> Result<(), Error> {
        let tenant = &command.tenant;
        let name = &command.name;
        if tenant == SYSTEM_TENANT {
            return Err(invalid("name", format!("topic {name:?} is a system topic and cannot be deleted")));
        }
        match command.topic_id {
            0 if self.topic(tenant, name).is_none() => return Err(not_found("topic", name)),
            0 => {}
            // A delayed duplicate of a retried deletion must not delete a new topic with the same name.
            id => drop(self.expected_topic(tenant, name, id)?),
        }
        let first = self.topic(tenant, name).and_then(|topic| topic.partitions.first());
        if command.group != 0 && first.is_some_and(|first| first.group != command.group) {
            let message = format!("topic {name:?} was deleted and restored in the meantime");
            return Err(error(ErrorKind::NotFound, message).about(name));
        }
        let user = self.topics_of(tenant).find(|topic| {
            let config = &topic.config;
            config.class == TopicClass::Jobs.name()
                && (config.results_topic == *name || dead_topic(&config.name) == *name)
        });
        if let Some(user) = user {
            return Err(invalid(
                "name",
                format!("topic {name:?} is used by {:?}; delete that topic first", user.config.name),
            ));
        }
        if let Some(circuit) = self.circuit_using_topic(tenant, name) {
            let circuit = &circuit.name;
            let problem = format!(
                "topic {name:?} is used by circuit {circuit:?}; run `arqon circuit delete {circuit}` first, or \
                 apply the circuit without this topic"
            );
            return Err(invalid("name", problem));
        }
        self.check_unused_by_policies(tenant, name)?;
        self.record_recoveries(tenant, name);
        self.forget_replays_of(tenant, name);
        self.forget_app_queue(tenant, name);
        self.canaries.retain(|canary| canary.tenant != *tenant || canary.promotion().topic != *name);
        if let Some(topics) = self.topics.get_mut(tenant) {
            topics.remove(name);
            if topics.is_empty() {
                self.topics.remove(tenant);
            }
        }
        self.forget_verdicts_without_queue(tenant);
        Ok(())
    }

    /// Allocates `count` groups, round robin over the nodes. The groups of queues do not count in that rotation, because
    /// [`Self::place_queue`] chooses their nodes.
    fn place_partitions(&mut self, count: usize, replication: u32) -> Vec<wire::PartitionPlacement> {
        let skipped = self.queue_partitions().into_iter().flat_map(QueuePartition::members).count();
        let first = self.next_group.saturating_sub(skipped as u64);
        (first..).take(count).map(|rotation| self.place_partition(rotation, replication)).collect()
    }

    fn place_partition(&mut self, rotation: u64, replication: u32) -> wire::PartitionPlacement {
        let group = self.next_group;
        self.next_group += 1;
        wire::PartitionPlacement { group, replicas: self.place_replicas(rotation, replication), ..Default::default() }
    }

    fn place_replicas(&mut self, rotation: u64, replication: u32) -> Vec<wire::ReplicaNode> {
        // An internal topic gets its missing replicas when nodes are added.
        let nodes = self.choose_nodes(self.node_ring(rotation), replication as usize);
        let replicas = nodes.into_iter().map(|info| {
            let replica = self.next_replica;
            self.next_replica += 1;
            wire::ReplicaNode { replica, node: info.node, peer_address: info.peer_address }
        });
        replicas.collect()
    }

    pub(super) fn place(&mut self, config: wire::TopicConfig, request_id: &Bytes) -> Arc<Topic> {
        let partitions = self.place_partitions(config.partitions as usize, config.replication);
        let tenant = config.tenant.clone();
        let name = config.name.clone();
        let is_guarded = config.exclusive && self.format() >= Feature::RigSafeguards.format();
        let topic = Arc::new(Topic {
            id: self.next_topic,
            schemas: None,
            partitions,
            is_identified: self.identified_from > 0,
            strict_retention: self.format() >= Feature::StrictRetention.format() && config.tenant != SYSTEM_TENANT,
            // A topic of a Kafka client follows Kafka's rules: Streams chooses the partitions of its changelogs itself.
            places_keys: self.format() >= Feature::PlacedKeys.format()
                && config.compaction.is_some()
                && config.kafka_settings.is_empty(),
            keeps_unworked: self.format() >= Feature::UnworkedJobs.format() && config.class == TopicClass::Jobs.name(),
            first_partition_count: if self.format() >= Feature::PartitionLayouts.format() {
                config.partitions
            } else {
                0
            },
            config: Arc::new(config),
            queue: wire::QueueSettings {
                require_silence: is_guarded,
                require_idempotence: is_guarded,
                ..Default::default()
            },
            schedules: Arc::default(),
            task: None,
            growth: None,
            restore_hold: false,
            request_id: request_id.clone(),
        });
        self.next_topic += 1;
        self.topics.entry(tenant).or_default().insert(name, topic.clone());
        topic
    }

    /// The whole state as bytes; equal states give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.to_wire().encode_to_vec().into()
    }

    /// Like [`Self::encode`], for a backup. A restored cluster makes new lease keys, and records its own settings.
    pub fn encode_without_secrets(&self) -> Bytes {
        let mut state = wire::MetadataState { lease_keys: Vec::new(), ..self.to_wire() };
        state.node_settings.iter_mut().flat_map(|node| &mut node.shared).for_each(|it| it.fingerprint.clear());
        state.encode_to_vec().into()
    }

    fn to_wire(&self) -> wire::MetadataState {
        let (circuits, next_circuit, next_edge) = self.circuits.encode();
        let (replays, next_replay, promotions) = self.replays.encode();
        let (policies, policy_bindings) = self.policies.encode();
        wire::MetadataState {
            nodes: self.nodes.clone(),
            node_settings: self.node_settings.values().map(|settings| (**settings).clone()).collect(),
            topics: self.topics().map(|topic| topic.to_wire()).collect(),
            lease_keys: self.lease_keys.clone(),
            next_group: self.next_group,
            next_replica: self.next_replica,
            next_topic: self.next_topic,
            unsafe_recoveries: self.unsafe_recoveries.clone(),
            rebalance: self.rebalance.as_deref().cloned(),
            format: self.format,
            identified_from: self.identified_from,
            circuits,
            next_circuit,
            next_edge,
            replays,
            next_replay,
            promotions,
            apps: self.apps.iter().map(|app| (**app).clone()).collect(),
            canaries: self.canaries.iter().map(|canary| (**canary).clone()).collect(),
            policies,
            policy_bindings,
            issuer_keys: self.identity.keys.to_vec(),
            revocations: self.identity.revocations.to_vec(),
            operator_stops: self.operator_stops.clone(),
            schema_digests: self.schema_digests.to_vec(),
            reserved_topics: self.reserved_topics.values().map(|it| (**it).clone()).collect(),
            verdicts: self.verdicts.encode(),
            quotas: self.quotas.encode(),
            operator_versions: self.operator_versions.encode(),
            archive: self.archive.clone(),
            topic_restores: self.topic_restores.iter().map(|restore| (**restore).clone()).collect(),
            removals: self.removals.iter().map(|removal| (**removal).clone()).collect(),
            deleted_recoveries: self.deleted_recoveries,
            restore_hold: self.restore_hold,
        }
    }

    /// Decodes the state. Empty input gives the initial state.
    ///
    /// # Errors
    /// Malformed protobuf, or a topic without settings.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state = wire::MetadataState::decode(bytes).map_err(|_| DecodeError::Protobuf { what: "metadata state" })?;
        let mut topics = BTreeMap::<String, BTreeMap<String, Arc<Topic>>>::new();
        for topic in state.topics {
            let topic = Topic::from_wire(topic, state.identified_from)?;
            let by_name = topics.entry(topic.config.tenant.clone()).or_default();
            by_name.insert(topic.config.name.clone(), Arc::new(topic));
        }
        Ok(Self {
            nodes: state.nodes,
            node_settings: state.node_settings.into_iter().map(|settings| (settings.node, settings.into())).collect(),
            topics,
            lease_keys: state.lease_keys,
            next_group: state.next_group,
            next_replica: state.next_replica,
            next_topic: state.next_topic,
            unsafe_recoveries: state.unsafe_recoveries,
            rebalance: state.rebalance.map(Arc::new),
            circuits: Circuits::new(state.circuits, state.next_circuit, state.next_edge),
            replays: Replays::new(state.replays, state.next_replay, state.promotions),
            apps: state.apps.into_iter().map(Arc::new).collect(),
            canaries: state.canaries.into_iter().map(Arc::new).collect(),
            policies: Policies::new(state.policies, state.policy_bindings),
            identity: Identity::new(state.issuer_keys, state.revocations),
            operator_stops: state.operator_stops,
            schema_digests: Arc::new(state.schema_digests),
            reserved_topics: state.reserved_topics.into_iter().map(|it| (it.tenant.clone(), Arc::new(it))).collect(),
            quotas: Quotas::new(state.quotas),
            operator_versions: OperatorVersions::new(state.operator_versions),
            verdicts: Verdicts::new(state.verdicts),
            archive: state.archive,
            topic_restores: state.topic_restores.into_iter().map(Arc::new).collect(),
            removals: state.removals.into_iter().map(Arc::new).collect(),
            deleted_recoveries: state.deleted_recoveries,
            restore_hold: state.restore_hold,
            format: state.format,
            identified_from: state.identified_from,
        })
    }
}

pub fn dead_topic(jobs: &str) -> String {
    format!("{jobs}.dead")
}

fn check_partitioner(config: &wire::TopicConfig) -> Result<(), Error> {
    if wire::Partitioner::try_from(config.partitioner).is_err() {
        let problem = format!("partitioner must be 0 (xxh3) or 1 (murmur2), not {}", config.partitioner);
        return Err(invalid("partitioner", problem));
    }
    if config.partitioner != 0 && !config.artifacts_of.is_empty() {
        return Err(invalid("partitioner", "an artifacts topic always uses xxh3; omit the partitioner"));
    }
    Ok(())
}

// A name that implies a class accepts only that class and `events`.
fn topic_class(config: &wire::TopicConfig) -> Result<TopicClass, Error> {
    let by_name = TopicClass::of(&config.name);
    if config.class.is_empty() || config.class == by_name.name() {
        return Ok(by_name);
    }
    if config.class == TopicClass::Events.name() {
        return Ok(TopicClass::Events);
    }
    if by_name != TopicClass::Events {
        let problem =
            format!("the name of topic {:?} implies class {}, not {:?}", config.name, by_name.name(), config.class);
        return Err(invalid("class", problem));
    }
    [TopicClass::Jobs, TopicClass::Streams].into_iter().find(|class| class.name() == config.class).ok_or_else(|| {
        invalid("class", format!("{:?} is not a valid class; use events, jobs or streams", config.class))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formed(node_count: u64) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = (1..=node_count).rev().map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        state
    }

    fn run(state: &mut MetadataState, command: Command) -> Result<Option<Arc<Topic>>, Error> {
        state.apply(wire::MetadataCommand { command: Some(command) })
    }

    fn config(name: &str) -> wire::TopicConfig {
        wire::TopicConfig {
            tenant: "acme".into(),
            name: name.into(),
            partitions: 6,
            retention_ms: 1,
            ..Default::default()
        }
    }

    fn create(state: &mut MetadataState, config: wire::TopicConfig, id: &'static [u8]) -> Result<Arc<Topic>, Error> {
        let command = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::from_static(id) };
        run(state, Command::CreateTopic(command)).map(|topic| topic.expect("a created topic"))
    }

    fn delete(state: &mut MetadataState, name: &str) -> Result<(), Error> {
        let command = wire::DeleteTopicCommand { tenant: "acme".into(), name: name.into(), topic_id: 0, group: 0 };
        run(state, Command::DeleteTopic(command)).map(|_| ())
    }

    #[test]
    fn a_cluster_bootstraps_once_with_the_operator_topic_on_every_node() {
        let mut state = formed(3);
        let before = state.clone();
        let again = run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes: vec![] })).unwrap_err();
        assert_eq!(again.kind, ErrorKind::AlreadyExists);
        assert_eq!(state, before);
        let topic = state.topic("system", OPERATOR_TOPIC).unwrap();
        assert_eq!(topic.partitions[0].replicas.len(), 3);
    }

    #[test]
    fn creating_a_jobs_topic_creates_its_results_and_dead_letter_topics() {
        let mut state = formed(3);
        let jobs = create(&mut state, config("nvm.jobs"), b"1").unwrap();
        assert_eq!(jobs.config.results_topic, "nvm.results");
        assert_eq!(jobs.config.attempts_max, limits::ATTEMPT_COUNT_DEFAULT);
        for (name, class) in [("nvm.results", "results"), ("nvm.jobs.dead", "dead")] {
            let topic = state.topic("acme", name).unwrap();
            assert_eq!((topic.partitions.len(), topic.config.class.as_str()), (6, class));
            assert_eq!(topic.config.results_topic, "");
        }
        assert!(state.topic("other", "nvm.jobs").is_none());
    }

    fn raise_to_kafka(state: &mut MetadataState) {
        run(state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Kafka.format() })).unwrap();
    }

    #[test]
    fn the_partitioner_is_validated_and_companions_inherit_it() {
        let mut state = formed(1);
        let with = |name: &str, partitioner| wire::TopicConfig { partitioner, ..config(name) };
        assert!(create(&mut state, with("a.jobs", 1), b"").unwrap_err().message.contains("finish-upgrade"));
        raise_to_kafka(&mut state);
        create(&mut state, with("a.jobs", 1), b"").unwrap();
        for name in ["a.jobs", "a.results", "a.jobs.dead"] {
            assert_eq!(state.topic("acme", name).unwrap().config.partitioner(), wire::Partitioner::Murmur2);
        }
        let artifacts = wire::TopicConfig { artifacts_of: "a.jobs".into(), ..with("a.artifacts", 1) };
        for refused in [with("b", 2), with("b", -1), artifacts] {
            assert_eq!(create(&mut state, refused, b"").unwrap_err().field, "partitioner");
        }
    }

    #[test]
    fn the_class_events_overrides_any_name_that_is_not_reserved() {
        let mut state = formed(1);
        let events = |name: &str| wire::TopicConfig { class: "events".into(), ..config(name) };
        assert!(create(&mut state, events("a.jobs"), b"").unwrap_err().message.contains("finish-upgrade"));
        raise_to_kafka(&mut state);
        let names = ["a.jobs", "b.results", "c.jobs.dead", "d.features", "e.streams"];
        for name in names {
            assert_eq!(create(&mut state, events(name), b"").unwrap().config.class, "events");
        }
        assert_eq!(state.topics_of("acme").count(), names.len());
        assert_eq!(create(&mut state, events("system.x"), b"").unwrap_err().field, "name");
        for queue in ["b.jobs", "c.jobs"] {
            assert!(create(&mut state, config(queue), b"").unwrap_err().message.contains("with class events"));
        }
    }

    #[test]
    fn topic_creation_is_idempotent_per_request_id() {
        let mut state = formed(1);
        let first = create(&mut state, config("a.jobs"), b"1").unwrap();
        let before = state.clone();
        assert_eq!(create(&mut state, config("a.jobs"), b"1").unwrap(), first);
        let other = create(&mut state, config("a.jobs"), b"2").unwrap_err();
        assert_eq!((other.kind, other.field.as_str()), (ErrorKind::AlreadyExists, "a.jobs"));
        assert_eq!(state, before);
    }

    #[test]
    fn placement_is_balanced_and_replica_ids_are_unique() {
        let mut state = formed(3);
        for name in ["a.jobs", "b", "c"] {
            create(&mut state, config(name), b"").unwrap();
        }
        let mut leaders = [0; 4];
        let mut replicas = std::collections::HashSet::from([1, 2, 3]);
        let mut groups = std::collections::HashSet::from([0]);
        for placement in state.topics().flat_map(|topic| &topic.partitions) {
            assert!(groups.insert(placement.group));
            leaders[placement.replicas[0].node as usize] += 1;
            let nodes: std::collections::HashSet<u64> = placement.replicas.iter().map(|at| at.node).collect();
            assert_eq!(nodes.len(), placement.replicas.len());
            assert!(placement.replicas.iter().all(|at| replicas.insert(at.replica)));
        }
        assert!(leaders[1..].iter().max().unwrap() - leaders[1..].iter().min().unwrap() <= 1, "{leaders:?}");
    }

    #[test]
    fn invalid_settings_are_rejected_naming_the_field_and_change_nothing() {
        let mut state = formed(3);
        create(&mut state, config("six.results"), b"").unwrap();
        let before = state.clone();
        let with = |change: fn(&mut wire::TopicConfig)| {
            let mut config = config("a");
            change(&mut config);
            config
        };
        let cases = [
            (with(|c| c.name = "a..b".into()), "topic"),
            (with(|c| c.name = String::new()), "topic"),
            (with(|c| c.name = "system.x".into()), "name"),
            (with(|c| c.tenant = "system".into()), "name"),
            (with(|c| c.tenant = "a/b".into()), "tenant"),
            (with(|c| c.partitions = 1_001), "partitions"),
            (with(|c| c.replication = 4), "replication"),
            (with(|c| c.retention_ms = 0), "retention"),
            (with(|c| c.class = "results".into()), "class"),
            (with(|c| (c.name, c.class) = ("a.jobs".into(), "streams".into())), "class"),
            (with(|c| c.results_topic = "b".into()), "results_topic"),
            (with(|c| (c.name, c.results_topic) = ("a.jobs".into(), "plain".into())), "results_topic"),
            (with(|c| (c.name, c.partitions) = ("six.jobs".into(), 2)), "partitions"),
        ];
        for (config, field) in cases {
            let error = create(&mut state, config.clone(), b"").expect_err(field);
            assert_eq!((error.kind, error.field.as_str()), (ErrorKind::Invalid, field), "{config:?}");
            assert!(!error.message.is_empty() && !error.message.contains('\n'));
        }
        assert_eq!(state, before);
    }

    #[test]
    fn the_group_ids_of_a_deleted_topic_are_not_reused() {
        let mut state = formed(1);
        let first = create(&mut state, config("a"), b"").unwrap();
        delete(&mut state, "a").unwrap();
        assert!(state.topic("acme", "a").is_none());
        assert_eq!(delete(&mut state, "a").unwrap_err().kind, ErrorKind::NotFound);
        let second = create(&mut state, config("a"), b"").unwrap();
        assert!(second.partitions[0].group > first.partitions[5].group);
        create(&mut state, config("b.jobs"), b"").unwrap();
        for name in ["b.results", "b.jobs.dead"] {
            assert!(delete(&mut state, name).unwrap_err().message.contains("b.jobs"), "{name}");
        }
        delete(&mut state, "b.jobs").unwrap();
        delete(&mut state, "b.results").unwrap();
    }

    /// A deletion is delayed on its way to the leader, retried and acknowledged. The topic is re-created, and then the
    /// first attempt arrives.
    #[test]
    fn a_delayed_deletion_does_not_delete_a_recreated_topic() {
        let mut state = formed(1);
        let old = create(&mut state, config("a"), b"").unwrap();
        let late = || {
            let tenant = "acme".into();
            let name = "a".into();
            Command::DeleteTopic(wire::DeleteTopicCommand { tenant, name, topic_id: old.id, group: 0 })
        };
        run(&mut state, late()).unwrap();
        let new = create(&mut state, config("a"), b"").unwrap();
        assert_eq!(run(&mut state, late()).unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(state.topic("acme", "a"), Some(&new));
    }

    #[test]
    fn lease_key_rotation_keeps_the_last_three() {
        let mut state = formed(1);
        for id in 1..=5u32 {
            let secret = Bytes::from(vec![id as u8; LEASE_KEY_SIZE]);
            run(&mut state, Command::AddLeaseKey(wire::AddLeaseKeyCommand { key_id: id, secret: secret.clone() }))
                .unwrap();
            // Two leaders that rotate at once must not both succeed.
            assert!(run(&mut state, Command::AddLeaseKey(wire::AddLeaseKeyCommand { key_id: id, secret })).is_err());
        }
        assert_eq!(state.lease_keys().iter().map(LeaseKey::id).collect::<Vec<_>>(), [3, 4, 5]);
        let short = wire::AddLeaseKeyCommand { key_id: 6, secret: Bytes::from_static(b"short") };
        assert!(run(&mut state, Command::AddLeaseKey(short)).is_err());
    }

    #[test]
    fn the_state_survives_a_checkpoint() {
        let mut state = formed(3);
        create(&mut state, config("a.jobs"), b"1").unwrap();
        create(&mut state, config("b"), b"2").unwrap();
        let back = MetadataState::decode(&state.encode()).unwrap();
        assert_eq!(back, state);
        assert_eq!(back.encode(), state.encode());
        assert_eq!(MetadataState::decode(b"").unwrap(), MetadataState::default());
        assert!(MetadataState::decode(b"junk").is_err());
    }
}
