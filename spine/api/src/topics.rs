//! Topic operations: create, delete, list, describe, alter, trim and compact.

use std::{collections::HashSet, sync::Arc, time::Duration};

use arqon_proto::{Need, NodeId, Session, TopicClass, Verb, wire};
use arqon_spine_cluster::{
    cluster::Reports,
    routing::{
        PARTITION_COUNT_MAX, Router, growth,
        leader_requests::{Compact, Trim},
        placement,
        statuses::PartitionStatuses,
    },
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    replay_state::{has_ended, replay_spec},
};
use arqon_spine_metadata::{Topic, listed_name};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::OptionFuture, stream};
use tokio::time::{sleep, timeout};
use wire::{metadata_command::Command, trim_request, trim_topic_request};

use super::{Listing, access::WorkerAccess, authorize, listing::has_current_metadata, schemas::prepare_answer_schema};

/// How long a change of a topic waits for leaders.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
const LEADERS_POLL_DELAY: Duration = Duration::from_millis(20);
const LEADERS_POLL_DELAY_MAX: Duration = Duration::from_millis(200);

/// The partitions that a trim applies to, and up to where.
///
/// # Errors
/// VALIDATION_ERROR naming the field.
pub(super) fn trim_scope(
    topic: &Topic,
    request: &wire::TrimTopicRequest,
) -> Result<(Vec<u32>, trim_request::Before), Error> {
    if topic.config.retention_ms == 0 && topic.config.retention_bytes == 0 && topic.config.compaction.is_some() {
        let problem = format!(
            "topic {:?} is compacted and has no retention limit, so a trim would delete current values; free space \
                 with tombstones and `arqon topic compact`, or set a retention limit first",
            topic.config.name
        );
        return Err(invalid("topic", problem));
    }
    let before = match request.before {
        Some(trim_topic_request::Before::BeforeOffset(offset)) => trim_request::Before::Offset(offset),
        Some(trim_topic_request::Before::BeforeTimeMs(time_ms)) => trim_request::Before::TimeMs(time_ms),
        None => return Err(invalid("before", "an offset or a time is required")),
    };
    let partitions = match (request.partition, before) {
        (Some(partition), _) => vec![partition],
        (None, trim_request::Before::TimeMs(_)) => (0..topic.partitions.len() as u32).collect(),
        (None, trim_request::Before::Offset(_)) => {
            return Err(invalid("partition", "an offset applies to one partition; specify the partition"));
        }
    };
    Ok((partitions, before))
}

/// Serves client requests for topics.
pub struct TopicApi {
    pub router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) reports: Arc<Reports>,
    pub(super) access: Arc<WorkerAccess>,
}

impl TopicApi {
    /// Creates a topic and waits until its partitions are writable.
    pub async fn create(
        &self,
        session: &Session,
        request: wire::CreateTopicRequest,
    ) -> Result<wire::TopicDescription, Error> {
        authorize(session, &request)?;
        let config = request.config.ok_or_else(|| invalid("config", "the topic configuration is missing"))?;
        let topic = self.create_topic(wire::TopicConfig { tenant: session.tenant.clone(), ..config }).await?;
        Ok(self.description(&topic))
    }

    /// Like [`Self::create`], but accepts an existing topic regardless of its settings.
    pub async fn get_or_create(
        &self,
        session: &Session,
        request: wire::CreateTopic,
    ) -> Result<wire::TopicDescription, Error> {
        authorize(session, &request)?;
        let config = request.config.ok_or_else(|| invalid("config", "the topic configuration is missing"))?;
        let topic = self.require_topic(session, config).await?;
        Ok(self.description(&topic))
    }

    /// Deletes a topic, after a last backup. Returns a warning if that backup is incomplete.
    ///
    /// # Errors
    /// Any error from the metadata group.
    pub async fn delete(&self, session: &Session, request: wire::DeleteTopicRequest) -> Result<Option<String>, Error> {
        authorize(session, &request)?;
        let tenant = session.tenant.clone();
        let name = request.topic;
        self.router.metadata.refresh().await;
        self.check_unused_by_replays(&tenant, &name)?;
        self.check_unused_artifacts(&tenant, &name).await?;
        super::rigs::check_no_pulse(&self.router, &tenant, &name).await?;
        let current = self.router.metadata.published();
        let topic = current.state.topic(&tenant, &name);
        let topic_id = topic.map_or(0, |topic| topic.id);
        let group = topic.map_or(0, |topic| topic.partitions[0].group);
        let warning =
            OptionFuture::from(topic.map(|topic| self.back_up_before_deletion(topic).boxed())).await.flatten();
        warning.iter().for_each(|warning| tracing::warn!(tenant, "{warning}"));
        let command = wire::DeleteTopicCommand { tenant: tenant.clone(), name: name.clone(), topic_id, group };
        self.router.metadata.submit(wire::metadata_command::Command::DeleteTopic(command)).await?;
        let mut published = self.router.metadata.watch();
        let gone = published.wait_for(|now| now.state.topic(&tenant, &name).is_none_or(|topic| topic.id != topic_id));
        timeout(LEADERS_TIMEOUT, gone).await.map(drop).ok();
        Ok(warning)
    }

    /// Lists the topics on which the caller has any permission.
    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListTopicsRequest,
    ) -> Result<Listing<wire::ListTopicsResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        let published = self.router.metadata.published();
        let visible = published
            .state
            .topics_of(&session.tenant)
            .filter(|topic| Need::AnyOfTopic(&topic.config.name).is_met_by(session));
        let topics = visible.map(|topic| self.description(topic)).collect();
        Ok(Listing { response: wire::ListTopicsResponse { topics }, is_current })
    }

    /// Looks up a topic for a client that needs its [`Self::description`] to find the partition leaders.
    pub fn find(&self, session: &Session, request: &wire::DescribeTopic) -> Result<Arc<Topic>, Error> {
        self.access.authorize_describe(session, request)?;
        self.router.topic(session, &request.topic)
    }

    /// Describes a topic, with the status of its local replicas and of its leaders.
    pub async fn status(&self, session: &Session, request: wire::DescribeTopic) -> Result<wire::TopicStatus, Error> {
        authorize(session, &request)?;
        let topic = self.router.topic(session, &request.topic)?;
        let local = topic.partitions.iter().filter_map(|at| self.router.replicas.get(at.group.into()));
        Ok(wire::TopicStatus {
            description: Some(self.description(&topic)),
            partitions: local.map(|partition| partition.full_status()).collect(),
            running_jobs_quota: self
                .router
                .metadata
                .published()
                .state
                .quota(&session.tenant)
                .and_then(|it| it.running_jobs),
            leaders: self.statuses.leader_statuses(&topic).await,
        })
    }

    /// Changes a topic's settings. If partitions were added, waits for a limited time until they are writable.
    ///
    /// # Errors
    /// Any error from the metadata group; OVERLOADED if the change depends on partition leaders that do not respond.
    pub async fn alter(
        &self,
        session: &Session,
        mut request: wire::AlterTopicRequest,
    ) -> Result<wire::TopicDescription, Error> {
        authorize(session, &request)?;
        let tenant = session.tenant.clone();
        let name = request.topic.clone();
        // The topic may just have been re-created through another node.
        self.router.metadata.refresh().await;
        let topic = self.router.current_topic(&tenant, &name)?;
        request.keep_key_order_by_default(&topic.config);
        let grows = request.partitions.is_some_and(|count| count as usize > topic.partitions.len());
        let empty = grows && self.check_growth(&topic, &request).await?;
        let schemas = match request.schemas {
            Some(change) => Some(self.prepare_schemas(topic.clone(), change).await?),
            None => None,
        };
        let command = wire::AlterTopicCommand {
            answer_schema: String::new(),
            tenant: tenant.clone(),
            name: name.clone(),
            topic_id: topic.id,
            retention_ms: request.retention_ms,
            retention_bytes: request.retention_bytes,
            attempts_max: request.attempts_max,
            partitions: request.partitions,
            empty,
            keeps_unworked: request.keeps_unworked,
            strict_retention: request.strict_retention,
            queue: None,
            task: None,
            local_retention_ms: request.local_retention_ms,
            local_retention_bytes: request.local_retention_bytes,
            keep_key_order: request.keep_key_order,
            compression: request.compression,
            compaction: request.compaction,
            kafka_settings: request.kafka_settings,
            message_size_max: request.message_size_max,
            schemas,
            replication: request.replication,
            without_companions: request.without_companions,
            spread_keys: request.spread_keys,
            forget_job_ids: request.forget_job_ids,
            release_retention: request.release_retention,
        };
        if request.spread_keys && !topic.added_partitions().is_empty() {
            self.router.metadata.published().state.changed_growth(&topic, &command)?;
            growth::spread_keys(&self.statuses, &topic, request.forget_job_ids).await?;
        }
        self.router.metadata.submit(Command::AlterTopic(command)).await?;
        // The response must show the current settings, whichever node serves it.
        self.router.metadata.refresh().await;
        if grows || request.spread_keys {
            timeout(LEADERS_TIMEOUT, self.wait_for_partitions(&tenant, &name, request.partitions.unwrap_or(0)))
                .await
                .ok();
        }
        self.router.current_topic(&tenant, &name).map(|topic| self.description(&topic))
    }

    /// Checks that `topic` can get partitions now. Returns whether it is an empty queue, whose keys may move at once.
    async fn check_growth(&self, topic: &Topic, request: &wire::AlterTopicRequest) -> Result<bool, Error> {
        let is_queue = topic.config.class == TopicClass::Jobs.name();
        let keeps_keys = topic.growth.is_some() || request.keep_keys;
        let is_empty = is_queue && !keeps_keys && self.is_empty(&topic.config.tenant, topic).await?;
        if is_empty || !is_queue {
            let keep_key_order = request.keep_key_order.unwrap_or(topic.config.keep_key_order);
            growth::check_inbound_edges(&self.statuses, topic, keep_key_order).await?;
        } else {
            growth::check_switched(&self.statuses, topic).await?;
        }
        // The edges may have written their backlog meanwhile.
        Ok(is_empty && self.is_empty(&topic.config.tenant, topic).await?)
    }

    /// Waits until the topic has at least `count` partitions, and all of them are writable.
    async fn wait_for_partitions(&self, tenant: &str, name: &str, count: u32) {
        let mut published = self.router.metadata.watch();
        let is_ready = |topic: &Arc<Topic>| topic.config.partitions >= count && !topic.has_unready_partitions();
        published.wait_for(|now| now.state.topic(tenant, name).is_none_or(is_ready)).await.map(drop).ok();
        self.wait_for_leaders(tenant, name).await;
        let Ok(grown) = self.router.current_topic(tenant, name) else { return };
        growth::wait_for_switch(&self.statuses, &grown).await;
        if grown.growth.is_some() {
            self.router.propagate_metadata().await;
        }
    }

    async fn prepare_schemas(
        &self,
        topic: Arc<Topic>,
        mut change: wire::SchemasChange,
    ) -> Result<wire::SchemasChange, Error> {
        let has_threads = self.router.metadata.group().log().store_has_threads();
        let prepare = move || super::schemas::prepare(&topic, &mut change).map(|()| change);
        let prepared = arqon_raft::run_blocking(has_threads, prepare).await;
        prepared.map_err(|cause| invalid("schemas", format!("cannot compile the schemas: {cause}")))?
    }

    /// Changes the limits and other delivery settings of a queue.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND; VALIDATION_ERROR naming the field.
    pub async fn configure_queue(
        &self,
        session: &Session,
        request: wire::ConfigureQueue,
    ) -> Result<wire::TopicDescription, Error> {
        authorize(session, &request)?;
        if request.is_claim() {
            let group = request.topic.strip_suffix(".jobs").unwrap_or_default();
            authorize(session, &Need::Topic(Verb::Publish, &request.topic))
                .or_else(|_| authorize(session, &Need::Group(Verb::Subscribe, &request.topic, group)))?;
        }
        let tenant = session.tenant.clone();
        let name = request.topic;
        let task = request.task;
        self.router.metadata.refresh().await;
        let topic_id = self.router.current_topic(&tenant, &name)?.id;
        let queue = Some(request.change.unwrap_or_default());
        let answer_schema = prepare_answer_schema(request.answer_schema)?;
        let command = wire::AlterTopicCommand {
            tenant,
            name: name.clone(),
            topic_id,
            queue,
            task,
            answer_schema,
            ..Default::default()
        };
        self.router.metadata.submit(Command::AlterTopic(command)).await?;
        self.router.propagate_metadata().await;
        self.router.current_topic(&session.tenant, &name).map(|topic| self.description(&topic))
    }

    /// Drops old segments of one or all partitions; see `Partition::trim`. Results are in partition order.
    ///
    /// # Errors
    /// As `Partition::trim`; TARGET_NOT_FOUND; VALIDATION_ERROR naming the missing field.
    /// If a partition rejects it, nothing is dropped, unless its state changes concurrently.
    pub async fn trim(
        &self,
        session: &Session,
        request: wire::TrimTopicRequest,
    ) -> Result<wire::TrimTopicResponse, Error> {
        authorize(session, &request)?;
        let topic = self.router.current_topic(&session.tenant, &request.topic)?;
        let (partitions, before) = trim_scope(&topic, &request)?;
        self.trim_all(&topic, &partitions, before, true).await?;
        Ok(wire::TrimTopicResponse { partitions: self.trim_all(&topic, &partitions, before, false).await? })
    }

    /// Asks for a compaction pass of one partition, and waits a few seconds for it.
    pub async fn compact(
        &self,
        session: &Session,
        request: wire::CompactTopicRequest,
    ) -> Result<wire::CompactTopicResponse, Error> {
        authorize(session, &request)?;
        let topic = self.router.current_topic(&session.tenant, &request.topic)?;
        if topic.config.compaction.is_none() {
            return Err(invalid("topic", format!("topic {:?} was created without compaction", request.topic)));
        }
        let placement = placement(&topic, request.partition)?;
        let request = wire::CompactRequest { group: placement.group, ticket: request.ticket };
        self.router.call_at_leader::<Compact>(placement, &request).await
    }

    /// A topic as clients see it.
    pub(crate) fn description(&self, topic: &Topic) -> wire::TopicDescription {
        let config = &topic.config;
        let address = |node: u64| self.router.client_address(NodeId(node)).unwrap_or_default();
        let partition = |(index, placement): (usize, &wire::PartitionPlacement)| {
            let leader = self.router.leader(placement).map_or(0, |leader| leader.0);
            // Clients send nothing without an address. This node tells them why the partition is stopped.
            let contact = if self.router.halted.is_stopped(placement) { self.router.node.0 } else { leader };
            wire::PartitionDescription {
                partition: index as u32,
                leader_node: leader,
                leader_address: if contact == 0 { String::new() } else { address(contact) },
                replica_nodes: placement.replicas.iter().map(|at| at.node).collect(),
                replica_addresses: placement.replicas.iter().map(|at| address(at.node)).collect(),
                recoveries: placement.recoveries,
            }
        };
        let published = self.router.metadata.published();
        let artifacts_topic = match config.class == TopicClass::Jobs.name() {
            true => published.state.artifacts_topic(&config.tenant, &config.name),
            false => None,
        };
        wire::TopicDescription {
            topic: config.name.clone(),
            class: config.class.clone(),
            partitions: topic.partitions.iter().enumerate().map(partition).collect(),
            replication: config.replication,
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            attempts_max: config.attempts_max,
            results_topic: config.results_topic.clone(),
            topic_id: topic.uuid(),
            identified: topic.is_identified,
            keeps_unworked: topic.keeps_unworked,
            strict_retention: topic.strict_retention,
            places_keys: topic.places_keys,
            first_partition_count: topic.first_partition_count,
            format: published.state.format(),
            artifacts_topic: artifacts_topic.map(|topic| topic.config.name.clone()).unwrap_or_default(),
            artifacts_of: config.artifacts_of.clone(),
            exclusive: config.exclusive,
            local_retention_ms: config.local_retention_ms,
            local_retention_bytes: config.local_retention_bytes,
            keep_key_order: config.keep_key_order,
            compression: config.compression,
            partitioner: config.partitioner,
            compaction: config.compaction.map(Box::new),
            kafka_settings: config.kafka_settings.clone(),
            message_size_max: config.message_size_max,
            queue: topic.queue_settings().map(Box::new),
            schemas: topic.schema_list().to_vec(),
            app_versions: None,
            task: topic.task.clone(),
            answer_schema: config.answer_schema.clone(),
            growth: topic.growth_description().map(Box::new),
            restore_hold: topic.restore_hold,
            has_policy: !config.artifacts_of.is_empty()
                && published.state.policies_for(&config.tenant, &config.name).is_some(),
        }
    }

    /// Like [`Self::description`], with the app versions, which a listing would have to search for each topic.
    /// A queue's added partitions are listed apart, because a client that does not know of them hashes by the number of the others.
    pub fn full_description(&self, topic: &Topic) -> wire::TopicDescription {
        let versions = self.router.metadata.published().state.queue_versions(&topic.config.tenant, &topic.config.name);
        let app_versions = (!versions.is_empty()).then(|| Box::new(wire::QueueVersions { versions }));
        wire::TopicDescription { app_versions, ..self.description(topic) }.split_added()
    }

    /// Creates a topic and waits until its partitions are writable.
    ///
    /// # Errors
    /// Any error from the metadata group; UNKNOWN_OUTCOME if the topic was created but is not visible on this node.
    /// A slow leader election is not an error.
    async fn create_topic(&self, mut config: wire::TopicConfig) -> Result<Arc<Topic>, Error> {
        config.answer_schema = prepare_answer_schema(config.answer_schema)?;
        let tenant = config.tenant.clone();
        let name = config.name.clone();
        #[expect(clippy::disallowed_methods, reason = "request ids must be unique")]
        let request_id = Bytes::copy_from_slice(uuid::Uuid::now_v7().as_bytes());
        let command = wire::CreateTopicCommand { config: Some(config), request_id };
        self.router.metadata.submit(wire::metadata_command::Command::CreateTopic(command)).await?;
        let created = async {
            let mut published = self.router.metadata.watch();
            let known = published.wait_for(|published| published.state.topic(&tenant, &name).is_some()).await;
            drop(known);
            self.wait_for_leaders(&tenant, &name).await;
        };
        timeout(LEADERS_TIMEOUT, created).await.ok();
        self.router.topic_of(&tenant, &name).map_err(|cause| match cause.kind {
            ErrorKind::NotFound => {
                let message = format!(
                    "topic {name:?} was created, but this node does not see it: the node is lagging, or the \
                     topic was deleted"
                );
                error(ErrorKind::UnknownOutcome, message)
            }
            _ => cause,
        })
    }

    async fn require_topic(&self, session: &Session, mut config: wire::TopicConfig) -> Result<Arc<Topic>, Error> {
        let name = config.name.clone();
        if let Ok(known) = self.router.topic(session, &name) {
            return Ok(known);
        }
        config.tenant.clone_from(&session.tenant);
        match self.create_topic(config).await {
            Err(cause) if cause.kind == ErrorKind::AlreadyExists => {
                self.router.metadata.refresh().await;
                self.router.topic(session, &name)
            }
            created => created,
        }
    }

    /// # Errors
    /// VALIDATION_ERROR: a replay that has not ended writes its results to the topic, and would wait forever without it.
    fn check_unused_by_replays(&self, tenant: &str, topic: &str) -> Result<(), Error> {
        let published = self.router.metadata.published();
        let running = published.state.replays_of(tenant).filter(|replay| !has_ended(replay));
        let Some(user) = running.map(|replay| replay_spec(replay)).find(|spec| spec.results == topic) else {
            return Ok(());
        };
        Err(invalid(
            "name",
            format!("topic {topic:?} is used by a replay; run `arqon replay cancel {}` first", listed_name(user)),
        ))
    }

    /// # Errors
    /// VALIDATION_ERROR: the topic stores artifacts that another queue or topic references.
    async fn check_unused_artifacts(&self, tenant: &str, name: &str) -> Result<(), Error> {
        let state = &self.router.metadata.published().state;
        let Some(topic) = state.topic(tenant, name).filter(|topic| !topic.config.artifacts_of.is_empty()) else {
            return Ok(());
        };
        let own = state.topics_of_queue(tenant, &topic.config.artifacts_of);
        let users = self.statuses.artifact_users(&topic.config).await?;
        let Some((user, _)) = users.iter().find(|(user, _)| !own.contains(user)) else { return Ok(()) };
        Err(invalid(
            "name",
            format!("topic {name:?} has artifacts that {user:?} references; trim or delete that topic first"),
        ))
    }

    /// Whether the jobs topic and its results and dead-letter topics are all empty. A record written right after the
    /// check is treated as if it had been written before the partitions were added.
    pub async fn is_empty(&self, tenant: &str, jobs: &Topic) -> Result<bool, Error> {
        let dead = format!("{}.dead", jobs.config.name);
        for name in [&jobs.config.name, &jobs.config.results_topic, &dead] {
            let Ok(topic) = self.router.current_topic(tenant, name) else { continue };
            let statuses = self.statuses.leader_statuses(&topic).await;
            // Job ids outlive a trim.
            let counts_trimmed = *name == jobs.config.name;
            if statuses.iter().any(|status| status.log_start < status.log_end || (counts_trimmed && status.log_end > 0))
            {
                return Ok(false);
            }
            if statuses.len() < topic.partitions.len() {
                let message = format!(
                    "cannot confirm that {name:?} is empty: some partition leaders did not respond; retry later"
                );
                return Err(error(ErrorKind::Overloaded, message));
            }
        }
        Ok(true)
    }

    async fn trim_all(
        &self,
        topic: &Topic,
        partitions: &[u32],
        before: trim_request::Before,
        only_check: bool,
    ) -> Result<Vec<wire::TrimmedPartition>, Error> {
        let trims = partitions.iter().copied().map(|partition| async move {
            let placement = placement(topic, partition)?;
            let request = wire::TrimRequest { group: placement.group, before: Some(before), only_check };
            let log_start = self.router.call_at_leader::<Trim>(placement, &request).await?;
            Ok(wire::TrimmedPartition { partition, log_start })
        });
        stream::iter(trims).buffered(PARTITION_COUNT_MAX).try_collect().await
    }

    // Waits until every partition of the topic and its companion topics has a leader and every
    // reachable node knows the topic, so that clients can use any node.
    async fn wait_for_leaders(&self, tenant: &str, name: &str) {
        let mut delay = LEADERS_POLL_DELAY;
        loop {
            let published = self.router.metadata.published();
            let Some(topic) = published.state.topic(tenant, name) else { return };
            let dead = format!("{name}.dead");
            let topics = [name, &topic.config.results_topic, &dead].map(|name| published.state.topic(tenant, name));
            let partitions = Vec::from_iter(topics.into_iter().flatten().flat_map(|topic| &topic.partitions));
            let reports = self.reports.collect_led(partitions.iter().map(|at| at.group).collect()).await;
            // A local replica must know its leader too, because this node describes the topic.
            let knows_leader = |at: &wire::PartitionPlacement| {
                !at.replicas.iter().any(|replica| replica.node == self.router.node.0)
                    || self.router.leader(at).is_some()
            };
            let led_groups: HashSet<u64> = reports.iter().flat_map(|report| report.led.iter().copied()).collect();
            let led = |at: &wire::PartitionPlacement| {
                (led_groups.contains(&at.group) && knows_leader(at)) || self.router.halted.is_stopped(at)
            };
            let is_known = reports.iter().all(|report| report.next_group >= published.state.next_group());
            let ready = is_known && partitions.into_iter().all(led);
            if ready {
                return;
            }
            // Back off: each poll queries every node.
            sleep(delay).await;
            delay = (delay * 2).min(LEADERS_POLL_DELAY_MAX);
        }
    }
}
