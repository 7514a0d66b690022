//! Topic administration.

use std::{collections::BTreeSet, sync::Arc};

use arqon_kafka::{Code, Refusal, RequestHeader, messages::*};
use arqon_proto::{
    Need, TopicClass, Verb, check_topic,
    kafka::{Change, CleanupPolicy, DEFINITIONS, Settings},
    limits,
    wire::{self, metadata_command::Command, trim_topic_request::Before},
};
use arqon_spine_api::authorize;
use arqon_spine_core::error::{Error, invalid, not_found};
use arqon_spine_metadata::{KAFKA_SETTINGS_CONFLICT, REPLICATION_DEFAULT, Topic};

use super::{
    client::{Client, uuid_of},
    deduplicate,
    errors::of_topic_change,
    mirroring,
    settings::{self, NamedChange},
};

/// Kinds of resource.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
/// Operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// How often a change of settings is computed, if concurrent changes overtake it.
const ALTER_ATTEMPT_COUNT_MAX: usize = 16;

/// Checks a name for a new topic. This precedes authorization, because no permission could help.
pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check_topic(name).map_err(|cause| Code::InvalidTopic.because(cause))?;
    if TopicClass::of(name) == TopicClass::System {
        let problem = format!("topic {name:?}: names under \"system.\" are reserved for ArqonBus; choose another");
        return Err(Code::InvalidTopic.because(problem));
    }
    Ok(())
}

/// The request that changes `old` to `new`.
fn alteration(old: &wire::TopicConfig, new: wire::TopicConfig) -> Result<wire::AlterTopicRequest, Refusal> {
    fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
        (old != new).then_some(new)
    }
    if (&new.class, new.partitioner) != (&old.class, old.partitioner) {
        return Err(Code::InvalidConfig.because("arqonbus.class and arqonbus.partitioner cannot be changed"));
    }
    if new.compaction.is_some() != old.compaction.is_some() {
        let problem = "cleanup.policy: compact cannot be added or removed; create a new topic with that policy";
        return Err(Code::InvalidConfig.because(problem));
    }
    let stored = wire::KafkaSettingsChange { expected: old.kafka_settings.clone(), settings: new.kafka_settings };
    Ok(wire::AlterTopicRequest {
        retention_ms: changed(old.retention_ms, new.retention_ms),
        retention_bytes: changed(old.retention_bytes, new.retention_bytes),
        local_retention_ms: changed(old.local_retention_ms, new.local_retention_ms),
        local_retention_bytes: changed(old.local_retention_bytes, new.local_retention_bytes),
        compression: changed(old.compression, new.compression),
        attempts_max: changed(old.attempts_max, new.attempts_max),
        message_size_max: changed(old.message_size_max, new.message_size_max),
        compaction: new.compaction,
        kafka_settings: (stored != wire::KafkaSettingsChange::default()).then_some(stored),
        ..Default::default()
    })
}

fn no_assignments() -> Refusal {
    Code::InvalidReplicaAssignment.because("ArqonBus places replicas itself; see `arqon cluster --help` to move them")
}

/// A positive count, or `default` for -1.
fn count_or(count: i32, default: u32, code: Code) -> Result<u32, Refusal> {
    match count {
        -1 => Ok(default),
        1.. => Ok(count as u32),
        _ => Err(code.because(format_args!("the count is {count}; it must be at least 1"))),
    }
}

impl Client {
    fn default_replication(&self) -> u32 {
        self.router.nodes().iter().filter(|info| !info.leaving).count().min(REPLICATION_DEFAULT) as u32
    }

    /// Tries a command on a copy of the metadata, and returns the topic as it would be.
    fn validate(&self, name: &str, command: Command) -> Result<Arc<Topic>, Error> {
        authorize(&self.session(), &Need::Topic(Verb::Admin, name))?;
        let mut state = self.router.metadata.published().state.clone();
        state.apply(wire::MetadataCommand { command: Some(command) })?.ok_or_else(|| not_found("topic", name))
    }

    pub(super) async fn create_topic(&self, new: &NewTopic, validate_only: bool) -> Result<Arc<Topic>, Refusal> {
        check_name(&new.name)?;
        if !new.assignments.is_empty() {
            return Err(no_assignments());
        }
        let mut config = wire::TopicConfig {
            tenant: self.session().tenant.clone(),
            name: new.name.clone(),
            class: self.port.config.default_class.clone(),
            partitions: count_or(new.partition_count, self.port.config.default_partitions, Code::InvalidPartitions)?,
            replication: count_or(new.replication.into(), self.default_replication(), Code::InvalidReplicationFactor)?,
            retention_ms: limits::RETENTION_MS_DEFAULT,
            partitioner: wire::Partitioner::of_new_topic(false).into(),
            ..Default::default()
        };
        let changes: Vec<_> = new.settings.iter().map(|it| (&*it.name, Change::Set(it.value.as_deref()))).collect();
        settings::apply(&mut config, &changes)?;
        let config = Some(config);
        if validate_only {
            let command = Command::CreateTopic(wire::CreateTopicCommand { config, ..Default::default() });
            return self.validate(&new.name, command).map_err(of_topic_change);
        }
        let request = wire::CreateTopicRequest { config };
        let created = self.audited("CreateTopicRequest", request, |api, session, request| async move {
            api.topics.create(&session, request).await
        });
        created.await.and_then(|_| self.topic(&new.name)).map_err(of_topic_change)
    }

    /// The names to protect from a producer, which could create them with the default retention before this request
    /// reaches them or after it has failed.
    fn names_to_reserve(&self, request: &CreateTopicsRequest) -> Vec<String> {
        let session = self.session();
        let published = self.router.metadata.published();
        let state = &published.state;
        if request.validate_only || !self.port.config.auto_create_topics {
            return Vec::new();
        }
        let reserved = BTreeSet::from_iter(state.reserved_topics(&session.tenant));
        let wanted = request.topics.iter().filter(|new| mirroring::needs_reservation(new)).map(|new| &new.name);
        let allowed = wanted.filter(|name| check_name(name).is_ok() && session.allows(Verb::Admin, name));
        let missing = allowed.filter(|name| state.topic(&session.tenant, name).is_none() && !reserved.contains(name));
        missing.take(limits::RESERVED_TOPIC_COUNT_MAX).cloned().collect()
    }

    pub(super) async fn create_topics(&self, request: CreateTopicsRequest) -> CreateTopicsResponse {
        let names = self.names_to_reserve(&request);
        if !names.is_empty() {
            let command = Command::ReserveTopics(wire::ReservedTopics { tenant: self.session().tenant.clone(), names });
            if let Err(cause) = self.router.metadata.submit(command).await {
                tracing::warn!(cause = %cause.message, "cannot reserve the names of new topics");
            }
        }
        let mut response = CreateTopicsResponse::default();
        let shorten = |DescribedSetting { name, value, is_read_only, source, is_sensitive, .. }| CreatedSetting {
            name,
            value,
            is_read_only,
            source,
            is_sensitive,
        };
        for new in request.topics {
            response.topics.push(match self.create_topic(&new, request.validate_only).await {
                Ok(topic) => CreatedTopic {
                    name: new.name,
                    id: uuid_of(&topic),
                    error: Refusal::default(),
                    partition_count: topic.partitions.len() as i32,
                    replication: topic.config.replication as i16,
                    settings: settings::of_topic(&topic).into_iter().map(shorten).collect(),
                },
                Err(error) => CreatedTopic { name: new.name, error, ..Default::default() },
            });
            // Validation never waits.
            tokio::task::yield_now().await;
        }
        response
    }

    pub(super) async fn delete_topics(&self, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
        let mut response = DeleteTopicsResponse::default();
        for name in request.names {
            let request = wire::DeleteTopicRequest { topic: name.clone() };
            let deleted = self.audited("DeleteTopicRequest", request, |api, session, request| async move {
                api.topics.delete(&session, request).await
            });
            let Refusal { code, message } = deleted.await.err().map(Refusal::from).unwrap_or_default();
            response.topics.push(DeletedTopic { name, code, message });
        }
        self.router.propagate_metadata().await;
        response
    }

    async fn alter(&self, topic: &Topic, request: wire::AlterTopicRequest, validate_only: bool) -> Result<(), Error> {
        let tenant = topic.config.tenant.clone();
        let name = topic.config.name.clone();
        let grows_queue = request.partitions.is_some() && topic.config.class == TopicClass::Jobs.name();
        if grows_queue && (topic.growth.is_some() || !self.api.topics.is_empty(&tenant, topic).await?) {
            authorize(&self.session(), &Need::Topic(Verb::Admin, &name))?;
            let problem = format!(
                "queue {name} already holds jobs, so Kafka clients would not see added partitions yet; use `arqon \
                 topic alter` with --partitions, and then with --spread-keys"
            );
            return Err(invalid("partitions", problem));
        }
        if validate_only {
            let command = wire::AlterTopicCommand {
                tenant,
                name,
                topic_id: topic.id,
                retention_ms: request.retention_ms,
                retention_bytes: request.retention_bytes,
                local_retention_ms: request.local_retention_ms,
                local_retention_bytes: request.local_retention_bytes,
                compression: request.compression,
                compaction: request.compaction,
                kafka_settings: request.kafka_settings,
                message_size_max: request.message_size_max,
                attempts_max: request.attempts_max,
                partitions: request.partitions,
                keep_key_order: request.keep_key_order,
                empty: grows_queue,
                ..Default::default()
            };
            return self.validate(&topic.config.name, Command::AlterTopic(command)).map(drop);
        }
        let request = wire::AlterTopicRequest { topic: name, ..request };
        let altered = self.audited("AlterTopicRequest", request, |api, session, request| async move {
            api.topics.alter(&session, request).await
        });
        altered.await?;
        // The client may read the settings from any node.
        self.router.propagate_metadata().await;
        Ok(())
    }

    pub(super) async fn create_partitions(&self, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
        let mut response = CreatePartitionsResponse::default();
        for NewPartitions { name, count, assignments } in request.topics {
            let grown = match self.topic(&name) {
                Err(cause) => Err(cause.into()),
                Ok(_) if !assignments.is_empty() => Err(no_assignments()),
                Ok(topic) if count <= topic.partitions.len() as i32 => Err(Code::InvalidPartitions
                    .because(format_args!("{name} already has {} partitions", topic.partitions.len()))),
                Ok(topic) => {
                    let mut change = wire::AlterTopicRequest { partitions: Some(count as u32), ..Default::default() };
                    change.keep_key_order_by_default(&topic.config);
                    self.alter(&topic, change, request.validate_only).await.map_err(of_topic_change)
                }
            };
            response.topics.push(GrownTopic { name, error: grown.err().unwrap_or_default() });
        }
        response
    }

    pub(super) async fn delete_records(&self, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
        let mut response = DeleteRecordsResponse::default();
        for topic in request.topics {
            let mut partitions = Vec::new();
            for TrimPartition { index, offset } in topic.partitions {
                let trimmed = self.trim(&topic.name, index, offset).await;
                partitions.push(TrimmedPartition {
                    index,
                    log_start: trimmed.unwrap_or(-1),
                    code: trimmed.err().unwrap_or_default(),
                });
            }
            response.topics.push(ByName { name: topic.name, partitions });
        }
        response
    }

    async fn trim(&self, topic: &str, index: u32, offset: i64) -> Result<i64, Code> {
        let is_compact_only = self.topic(topic).is_ok_and(|topic| !CleanupPolicy::of(&topic.config).deletes);
        if is_compact_only && self.session().allows(Verb::Admin, topic) {
            return Err(Code::PolicyViolation);
        }
        let before = match offset {
            0.. => Before::BeforeOffset(offset as u64),
            -1 => Before::BeforeTimeMs(i64::MAX as u64),
            _ => return Err(Code::OffsetOutOfRange),
        };
        let request = wire::TrimTopicRequest { topic: topic.to_owned(), partition: Some(index), before: Some(before) };
        let trimmed = self.audited("TrimTopicRequest", request, |api, session, request| async move {
            api.topics.trim(&session, request).await
        });
        Ok(trimmed.await?.partitions[0].log_start as i64)
    }

    pub(super) fn describe_configs(&self, mut request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        deduplicate(&mut request.resources, |resource| (resource.kind, resource.name.clone()));
        let describe = |Resource { kind, name, settings: wanted }: Resource<String>| {
            let found = match kind {
                TOPIC => self.topic(&name).map(|topic| settings::of_topic(&topic)).map_err(Refusal::from),
                GROUP => Ok(settings::of_group()),
                BROKER if name.is_empty() => Ok(Vec::new()),
                BROKER if name == self.router.node.to_string() => {
                    Ok(settings::of_broker(&self.port.config, self.default_replication()))
                }
                _ => Err(Code::InvalidRequest.because("only topics, groups and this broker have settings")),
            };
            let error = found.as_ref().err().cloned().unwrap_or_default();
            let mut settings = found.unwrap_or_default();
            settings.retain(|setting| wanted.is_empty() || wanted.contains(&setting.name));
            DescribedResource { error, kind, name, settings }
        };
        DescribeConfigsResponse { throttle_ms: 0, resources: request.resources.into_iter().map(describe).collect() }
    }

    /// The older request, which resets every setting that it leaves out.
    pub(super) async fn replace_configs(&self, request: AlterConfigsRequest<Setting>) -> AlterConfigsResponse {
        let mut response = AlterConfigsResponse::default();
        for Resource { kind, name, settings: given } in request.resources {
            let reset = DEFINITIONS
                .iter()
                .filter(|it| kind == TOPIC && !it.is_extension())
                .map(|it| (it.name, Change::Set(None)));
            let changes: Vec<_> =
                reset.chain(given.iter().map(|it| (&*it.name, Change::Set(it.value.as_deref())))).collect();
            let error =
                self.change_settings(kind, &name, &changes, request.validate_only).await.err().unwrap_or_default();
            response.resources.push(AlteredResource { error, kind, name });
        }
        response
    }

    pub(super) async fn alter_configs(
        &self,
        header: &RequestHeader,
        request: AlterConfigsRequest<SettingChange>,
    ) -> AlterConfigsResponse {
        let mut response = AlterConfigsResponse::default();
        for Resource { kind, name, settings: given } in request.resources {
            let changes = given.iter().map(|it| match (it.operation, &it.value) {
                (SET, Some(value)) => Ok((&*it.name, Change::Set(Some(value.as_str())))),
                (DELETE, _) => Ok((&*it.name, Change::Set(None))),
                (APPEND, Some(list)) => Ok((&*it.name, Change::Append(list))),
                (SUBTRACT, Some(list)) => Ok((&*it.name, Change::Subtract(list))),
                _ => Err(Code::InvalidConfig.because(format_args!("{:.100}: unknown operation, or no value", it.name))),
            });
            let changes: Result<Vec<_>, _> = changes.collect();
            let is_sync = kind == TOPIC && !request.validate_only && mirroring::is_mirror_maker(&header.client_id);
            let changed = match changes {
                Ok(changes) if is_sync => self.sync_settings(&name, changes, &given).await,
                Ok(changes) => self.change_settings(kind, &name, &changes, request.validate_only).await,
                Err(refusal) => Err(refusal),
            };
            response.resources.push(AlteredResource { error: changed.err().unwrap_or_default(), kind, name });
        }
        response
    }

    /// Applies MirrorMaker's changes. Even if they are refused, the topic keeps what its source keeps.
    async fn sync_settings<'a>(
        &self,
        name: &str,
        mut changes: Vec<NamedChange<'a>>,
        given: &'a [SettingChange],
    ) -> Result<(), Refusal> {
        self.router.metadata.refresh().await;
        let current = Settings::of(&self.topic(name)?.config);
        let inherited = mirroring::inherited_retention(&current, &changes, given);
        changes.extend(inherited);
        let Err(refusal) = self.change_settings(TOPIC, name, &changes, false).await else { return Ok(()) };
        let protections = mirroring::protections(&current, &changes);
        if protections.is_empty() {
            return Err(refusal);
        }
        self.change_settings(TOPIC, name, &protections, false).await?;
        let raised = protections.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" and ");
        let cause = refusal.message.unwrap_or_default();
        tracing::warn!(topic = name, ?cause, %raised, "a mirrored topic cannot get the settings of its source");
        Err(refusal.code.because(format_args!("{cause}; raised {raised} to keep the records that the source keeps")))
    }

    async fn change_settings(
        &self,
        kind: i8,
        name: &str,
        changes: &[NamedChange<'_>],
        validate_only: bool,
    ) -> Result<(), Refusal> {
        match kind {
            TOPIC => {}
            GROUP => return changes.iter().try_for_each(|(name, change)| settings::check_group_setting(name, *change)),
            _ => return Err(Code::InvalidRequest.because("a node's settings are in its configuration file")),
        }
        for _ in 0..ALTER_ATTEMPT_COUNT_MAX {
            let is_current = self.router.metadata.refresh().await;
            let topic = self.topic(name)?;
            authorize(&self.session(), &Need::Topic(Verb::Admin, name))?;
            let mut new = (*topic.config).clone();
            settings::apply(&mut new, changes)?;
            if new == *topic.config && is_current {
                return Ok(());
            }
            match self.alter(&topic, alteration(&topic.config, new)?, validate_only).await {
                Err(cause) if cause.field == KAFKA_SETTINGS_CONFLICT => {}
                altered => return altered.map_err(of_topic_change),
            }
        }
        Err(Code::RequestTimedOut.because("other clients keep changing the topic's settings; retry"))
    }
}
