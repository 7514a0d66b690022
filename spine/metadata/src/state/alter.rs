//! Changes to a topic's settings.
//!
//! | setting | allowed change |
//! |---|---|
//! | retention, attempts | any, but a topic needs compaction or a retention limit, by time or by size |
//! | partitions of events and streams | increase, to a multiple with `keep_key_order`; keys move from the next event on |
//! | partitions of jobs | increase, together with the results and dead-letter topics; see `growth.rs` |
//! | partitions of results and dead letters | only together with their jobs topic |

use super::{compaction, kafka, queue_settings};
use std::sync::Arc;

use arqon_proto::{Feature, QUARANTINE_TOPIC, RecordLimit, SYSTEM_TENANT, TopicClass, limits, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid, not_found},
    schemas::TopicSchemas,
};

use super::{MetadataState, PARTITION_TOTAL_MAX, Topic, dead_topic};
use crate::replay_results;

impl MetadataState {
    pub(crate) fn alter_topic(&mut self, command: &wire::AlterTopicCommand) -> Result<Arc<Topic>, Error> {
        let tenant = &command.tenant;
        let name = &command.name;
        if tenant == SYSTEM_TENANT {
            return Err(invalid("name", format!("topic {name:?} is a system topic and cannot be altered")));
        }
        let topic = self.expected_topic(tenant, name, command.topic_id)?;
        compaction::check_change(&topic.config, command)?;
        let mut config = altered(&topic.config, command)?;
        self.complete_cleanup(&mut config)?;
        self.check_applicable(&config, command)?;
        let queue = queue_settings::changed(topic.queue, command.queue.unwrap_or_default(), config.partitions)?;
        self.check_rig_settings(&config, queue)?;
        if queue.job_ids > 0 {
            self.require_feature(Feature::JobIdCounts)?;
        }
        if queue.job_ids as usize > arqon_proto::limits::RECENT_JOB_ID_COUNT_MAX {
            self.require_feature(Feature::JobIdPayloads)?;
        }
        self.check_compression(&config)?;
        self.check_kafka_settings(&config)?;
        self.check_message_size(&config)?;
        if config.keep_key_order {
            self.check_key_order(&config.class)?;
            check_multiple(topic.config.partitions, config.partitions)?;
        }
        self.check_replication(&topic, command)?;
        let growth = self.changed_growth(&topic, command)?;
        let mut growing = Vec::new();
        if config.partitions > topic.config.partitions {
            growing = self.topics_to_grow(&config, growth.is_some())?;
            self.check_added_partitions(&growing, config.partitions)?;
        }
        let task = self.changed_task(&topic, command.task.as_ref())?;
        let mut changed = Topic { queue, growth, task, ..(*topic).clone() };
        if let Some(change) = &command.schemas {
            let list = topic.changed_schemas(change);
            self.check_schemas(&topic, &list)?;
            changed.schemas = TopicSchemas::new(list).map(Arc::new);
        }
        self.check_payloads_are_inline(&changed)?;
        if changed.schemas.is_some() {
            self.check_uncompacted(
                tenant,
                QUARANTINE_TOPIC,
                "schemas",
                "the outputs of circuits that a schema refuses",
            )?;
            self.create_overseer_topic(tenant, QUARANTINE_TOPIC)?;
        }
        // Everything is checked: from here on nothing fails.
        self.record_schemas(tenant, changed.schema_list());
        if config.message_size_max != topic.config.message_size_max {
            self.count_limit_change(&topic);
        }
        let first_group = self.next_group;
        for companion in growing.iter().skip(1) {
            let config = wire::TopicConfig { partitions: config.partitions, ..(*companion.config).clone() };
            self.replace(companion, config);
        }
        let keeps_unworked = command.keeps_unworked.unwrap_or(topic.keeps_unworked);
        let strict_retention = command.strict_retention.unwrap_or(topic.strict_retention);
        let replaced = self.replace(&Topic { keeps_unworked, strict_retention, ..changed }, config);
        let placed = self.place_queue(replaced, first_group);
        if command.release_retention {
            self.release_topic_hold(&placed);
        }
        self.set_replication(&topic, command);
        Ok(self.topic(tenant, name).cloned().unwrap_or(placed))
    }

    /// Checks that the cluster can hold `count` partitions of each of these topics.
    fn check_added_partitions(&self, growing: &[Arc<Topic>], count: u32) -> Result<(), Error> {
        let active_node_count = self.nodes.iter().filter(|info| !info.leaving).count();
        if self.format() < Feature::KeptReplication.format()
            && let Some(topic) = growing.iter().find(|topic| topic.config.replication as usize > active_node_count)
        {
            let problem = format!(
                "topic {:?} has {} replicas per partition, but only {active_node_count} nodes are available",
                topic.config.name, topic.config.replication
            );
            return Err(invalid("partitions", problem));
        }
        let added: u32 = growing.iter().map(|topic| count - topic.config.partitions).sum();
        let existing: usize = self.topics().map(|topic| topic.partitions.len()).sum();
        if existing + added as usize > PARTITION_TOTAL_MAX {
            return Err(invalid(
                "partitions",
                format!("the cluster would exceed the limit of {PARTITION_TOTAL_MAX} partitions"),
            ));
        }
        Ok(())
    }

    /// Checks that the class of the topic and the format of the cluster allow the settings in `command`.
    fn check_applicable(&self, config: &wire::TopicConfig, command: &wire::AlterTopicCommand) -> Result<(), Error> {
        let name = &config.name;
        if command.keeps_unworked.is_some() {
            if config.class != TopicClass::Jobs.name() {
                return Err(invalid("keeps_unworked", "this setting only applies to jobs topics"));
            }
            self.require_feature(Feature::UnworkedJobs)?;
        }
        if command.local_retention_ms.or(command.local_retention_bytes).is_some() {
            self.require_feature(Feature::Archive)?;
        }
        if command.strict_retention.is_some() {
            self.require_feature(Feature::StrictRetention)?;
        }
        if command.queue.is_some() {
            self.require_feature(Feature::QueueSettings)?;
            if config.class != TopicClass::Jobs.name() {
                return Err(invalid("topic", format!("topic {name:?} is not a jobs topic")));
            }
        }
        if command.release_retention {
            self.require_feature(Feature::TopicRestores)?;
        }
        Ok(())
    }

    fn check_rig_settings(&self, config: &wire::TopicConfig, queue: wire::QueueSettings) -> Result<(), Error> {
        let settings = [
            queue.require_silence.then_some(("require_silence", Feature::OpenPulses)),
            queue.require_idempotence.then_some(("require_idempotence", Feature::RequireIdempotence)),
        ];
        for (setting, feature) in settings.into_iter().flatten() {
            self.require_feature(feature)?;
            if !config.exclusive {
                return Err(invalid(
                    setting,
                    format!("{setting} needs an exclusive queue, and {} is not one", config.name),
                ));
            }
        }
        Ok(())
    }

    /// Checks that a topic of this class may have `keep_key_order`.
    pub(super) fn check_key_order(&self, class: &str) -> Result<(), Error> {
        if class != TopicClass::Events.name() && class != TopicClass::Streams.name() {
            let problem = "keep_key_order only applies to events and streams topics; a queue always keeps key order";
            return Err(invalid("keep_key_order", problem));
        }
        self.require_feature(Feature::KeyOrder)
    }

    /// Checks that a topic may have its default compression.
    pub(super) fn check_compression(&self, config: &wire::TopicConfig) -> Result<(), Error> {
        if config.compression == 0 {
            return Ok(());
        }
        if config.compression > arqon_proto::Compression::Zstd.number() {
            let problem = format!("compression must be 0 (none), 1 (lz4) or 2 (zstd), not {}", config.compression);
            return Err(invalid("compression", problem));
        }
        if !config.artifacts_of.is_empty() {
            return Err(invalid("compression", "artifacts are stored as they are; compress them before the upload"));
        }
        self.require_feature(Feature::TopicCompression)
    }

    /// Checks that a topic may have its maximum message size.
    pub(super) fn check_message_size(&self, config: &wire::TopicConfig) -> Result<(), Error> {
        let size = config.message_size_max;
        if size == 0 {
            return Ok(());
        }
        if i32::try_from(size).is_err() {
            let problem = format!("the maximum message size is {size} bytes, the limit is {}", i32::MAX);
            return Err(invalid("max_message_size", problem));
        }
        let has_events = config.class == TopicClass::Events.name() && config.artifacts_of.is_empty();
        if !has_events && RecordLimit::of(size) != RecordLimit::DEFAULT {
            let problem = format!(
                "a maximum message size of {size} bytes needs an events topic, and {:?} is not one: workers, streams \
                 and artifacts rely on 1 MiB; for larger jobs and results, run `arqon queue set --large-payloads`",
                config.name
            );
            return Err(invalid("max_message_size", problem));
        }
        self.require_feature(Feature::MessageSize)
    }

    /// The topic with this name, if it has the expected `id`.
    pub(super) fn expected_topic(&self, tenant: &str, name: &str, id: u64) -> Result<Arc<Topic>, Error> {
        let topic = self.topic(tenant, name).ok_or_else(|| not_found("topic", name))?;
        if topic.id != id {
            let message = format!("topic {name:?} was deleted and re-created in the meantime");
            return Err(error(ErrorKind::NotFound, message).about(name));
        }
        Ok(topic.clone())
    }

    /// The topic whose partition count is being increased, and the topics that must grow with it.
    fn topics_to_grow(&self, config: &wire::TopicConfig, is_in_use: bool) -> Result<Vec<Arc<Topic>>, Error> {
        let tenant = &config.tenant;
        let name = &config.name;
        let own = self.topic(tenant, name).ok_or_else(|| not_found("topic", name))?.clone();
        let is = |class: TopicClass| class.name() == config.class;
        if is(TopicClass::Events) || is(TopicClass::Streams) {
            return Ok(vec![own]);
        }
        if !is(TopicClass::Jobs) {
            let problem =
                format!("topic {name:?} has class {}; add partitions to its jobs topic instead", config.class);
            return Err(invalid("partitions", problem));
        }
        let shares = |topic: &&Arc<Topic>| {
            topic.config.name != *name
                && topic.config.class == TopicClass::Jobs.name()
                && topic.config.results_topic == config.results_topic
        };
        if let Some(other) = self.topics_of(tenant).find(shares) {
            let problem = format!(
                "cannot add partitions: {:?} also writes its results to {:?}, and all three topics must have the \
                 same partition count",
                other.config.name, config.results_topic
            );
            return Err(invalid("partitions", problem));
        }
        let mut companions = vec![config.results_topic.clone(), dead_topic(name)];
        let replayed = self.topic(tenant, &replay_results(name)).map(|topic| &topic.config).filter(|it| {
            // A queue may have taken this name for its own results.
            is_in_use
                && it.class == TopicClass::Results.name()
                && self.topics_of(tenant).all(|queue| queue.config.results_topic != it.name)
        });
        companions.extend(replayed.map(|it| it.name.clone()));
        let companions = companions.iter().filter_map(|name| self.topic(tenant, name).cloned());
        let fewer = companions.filter(|topic| topic.config.partitions < config.partitions);
        Ok(std::iter::once(own).chain(fewer).collect())
    }

    /// Replaces the settings of `topic` with `config` and adds any new partitions.
    fn replace(&mut self, topic: &Topic, config: wire::TopicConfig) -> Arc<Topic> {
        let mut topic = topic.clone();
        let added = (config.partitions as usize).saturating_sub(topic.partitions.len());
        topic.partitions.extend(self.place_partitions(added, config.replication));
        topic.config = Arc::new(config);
        let topic = Arc::new(topic);
        let tenant = topic.config.tenant.clone();
        let name = topic.config.name.clone();
        self.topics.entry(tenant).or_default().insert(name, topic.clone());
        topic
    }
}

fn check_multiple(old: u32, new: u32) -> Result<(), Error> {
    if !new.is_multiple_of(old) {
        let problem = format!(
            "going from {old} to {new} partitions moves keys between existing partitions, so consumer groups \
             cannot keep their order; use a multiple of {old}, such as {}, or accept that with \
             `arqon topic alter --keep-key-order false` (in a file, `keep_key_order: false`)",
            new.next_multiple_of(old.max(1))
        );
        return Err(invalid("partitions", problem));
    }
    Ok(())
}

/// The settings after the change.
fn altered(known: &wire::TopicConfig, command: &wire::AlterTopicCommand) -> Result<wire::TopicConfig, Error> {
    let mut config = known.clone();
    config.keep_key_order = command.keep_key_order.unwrap_or(config.keep_key_order);
    config.compression = command.compression.unwrap_or(config.compression);
    config.retention_ms = command.retention_ms.unwrap_or(config.retention_ms);
    config.retention_bytes = command.retention_bytes.unwrap_or(config.retention_bytes);
    config.local_retention_ms = command.local_retention_ms.unwrap_or(config.local_retention_ms);
    config.local_retention_bytes = command.local_retention_bytes.unwrap_or(config.local_retention_bytes);
    config.compaction = command.compaction.or(config.compaction);
    config.message_size_max = command.message_size_max.unwrap_or(config.message_size_max);
    if let Some(change) = &command.kafka_settings {
        kafka::change_settings(&mut config, change)?;
    }
    if !command.answer_schema.is_empty() {
        if !config.has_questions() {
            let problem = format!("the jobs of {} are for workers; give the question another name", config.name);
            return Err(invalid("answer_schema", problem));
        }
        config.answer_schema.clone_from(&command.answer_schema);
    }
    if let Some(attempts_max) = command.attempts_max {
        if config.class != TopicClass::Jobs.name() {
            return Err(invalid("attempts_max", "this setting only applies to jobs topics"));
        }
        config.attempts_max = if attempts_max == 0 { limits::ATTEMPT_COUNT_DEFAULT } else { attempts_max };
    }
    if let Some(partitions) = command.partitions {
        if partitions < config.partitions {
            let problem = format!(
                "topic {:?} has {} partitions; it can get more, but never fewer",
                config.name, config.partitions
            );
            return Err(invalid("partitions", problem));
        }
        if config.exclusive && partitions > 1 {
            return Err(invalid("partitions", "an exclusive queue has one partition"));
        }
        if partitions > limits::PARTITION_COUNT_MAX {
            return Err(invalid(
                "partitions",
                format!("{partitions} partitions were requested, the limit is {}", limits::PARTITION_COUNT_MAX),
            ));
        }
        config.partitions = partitions;
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use wire::metadata_command::Command;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<Option<Arc<Topic>>, Error> {
        state.apply(wire::MetadataCommand { command: Some(command) })
    }

    fn with_topics(names: &[&str]) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = (1..=3).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        for name in names {
            let config = wire::TopicConfig {
                tenant: "acme".into(),
                name: (*name).into(),
                partitions: 2,
                retention_ms: 1_000,
                ..Default::default()
            };
            let command = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::new() };
            run(&mut state, Command::CreateTopic(command)).unwrap();
        }
        state
    }

    fn alter(
        state: &mut MetadataState,
        name: &str,
        change: impl FnOnce(&mut wire::AlterTopicCommand),
    ) -> Result<Arc<Topic>, Error> {
        let topic_id = state.topic("acme", name).map_or(0, |topic| topic.id);
        let mut command =
            wire::AlterTopicCommand { tenant: "acme".into(), name: name.into(), topic_id, ..Default::default() };
        change(&mut command);
        run(state, Command::AlterTopic(command)).map(|topic| topic.expect("the altered topic"))
    }

    #[test]
    fn only_the_given_settings_change() {
        let mut state = with_topics(&["a.events", "a.jobs"]);
        let before = state.topic("acme", "a.events").unwrap().clone();
        let after = alter(&mut state, "a.events", |c| c.retention_bytes = Some(77)).unwrap();
        assert_eq!(after.config.retention_bytes, 77);
        assert_eq!((after.config.retention_ms, &after.partitions), (1_000, &before.partitions));
        let after = alter(&mut state, "a.events", |c| c.retention_ms = Some(0)).unwrap();
        assert_eq!((after.config.retention_ms, after.config.retention_bytes), (0, 77));
        assert_eq!(alter(&mut state, "a.jobs", |c| c.attempts_max = Some(9)).unwrap().config.attempts_max, 9);
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
    }

    #[test]
    fn adding_partitions_keeps_existing_ones_and_allocates_new_groups() {
        let mut state = with_topics(&["a.events", "b.events"]);
        let before = state.topic("acme", "a.events").unwrap().clone();
        let after = alter(&mut state, "a.events", |c| c.partitions = Some(5)).unwrap();
        assert_eq!(&after.partitions[..2], &before.partitions[..]);
        assert_eq!((after.partitions.len(), after.config.partitions, after.id), (5, 5, before.id));
        let groups: Vec<u64> = state.topics().flat_map(|topic| &topic.partitions).map(|at| at.group).collect();
        let unique: std::collections::HashSet<u64> = groups.iter().copied().collect();
        assert_eq!(unique.len(), groups.len());
        assert!(groups.iter().all(|group| *group < state.next_group()));
        // Repeating the command changes nothing.
        let state_before = state.clone();
        alter(&mut state, "a.events", |c| c.partitions = Some(5)).unwrap();
        assert_eq!(state, state_before);
    }

    #[test]
    fn before_format_18_only_an_empty_jobs_topic_can_grow_and_its_companions_grow_too() {
        let mut state = with_topics(&["a.jobs"]);
        let error = alter(&mut state, "a.jobs", |c| c.partitions = Some(3)).unwrap_err();
        assert_eq!((error.kind, error.field.as_str()), (ErrorKind::Invalid, "partitions"));
        alter(&mut state, "a.jobs", |c| (c.partitions, c.empty) = (Some(3), true)).unwrap();
        for name in ["a.jobs", "a.results", "a.jobs.dead"] {
            let topic = state.topic("acme", name).unwrap();
            assert_eq!((topic.partitions.len(), topic.config.partitions), (3, 3), "{name}");
        }
    }

    /// After an unsafe recovery, the companions of a jobs topic may have a replication factor above the number of
    /// nodes.
    #[test]
    fn adding_partitions_never_places_two_replicas_on_one_node() {
        let mut state = with_topics(&["a.results"]);
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: "a.jobs".into(),
            partitions: 2,
            retention_ms: 1,
            replication: 1,
            ..Default::default()
        };
        let create = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::new() };
        run(&mut state, Command::CreateTopic(create)).unwrap();
        let recovery = wire::UnsafeRecoveryCommand { lost: vec![2, 3], ..Default::default() };
        run(&mut state, Command::UnsafeRecovery(recovery)).unwrap();
        let before = state.clone();
        let error = alter(&mut state, "a.jobs", |c| (c.partitions, c.empty) = (Some(3), true)).unwrap_err();
        assert_eq!((error.kind, error.field.as_str()), (ErrorKind::Invalid, "partitions"));
        assert!(error.message.contains("\"a.results\" has 3 replicas"), "{}", error.message);
        assert_eq!(state, before);
    }

    #[test]
    fn invalid_settings_are_rejected_naming_the_field_and_change_nothing() {
        let mut state = with_topics(&["a.events", "a.jobs", "b.results"]);
        let shared = wire::TopicConfig {
            tenant: "acme".into(),
            name: "b.jobs".into(),
            partitions: 2,
            retention_ms: 1,
            results_topic: "a.results".into(),
            ..Default::default()
        };
        let create = wire::CreateTopicCommand { config: Some(shared), request_id: Bytes::new() };
        run(&mut state, Command::CreateTopic(create)).unwrap();
        let before = state.clone();
        type Change = fn(&mut wire::AlterTopicCommand);
        let cases: [(&str, Change, &str); 9] = [
            ("a.events", |c| c.partitions = Some(1), "partitions"),
            ("a.events", |c| c.partitions = Some(0), "partitions"),
            ("a.events", |c| c.partitions = Some(1_001), "partitions"),
            ("a.events", |c| c.retention_ms = Some(0), "retention"),
            ("a.events", |c| c.attempts_max = Some(3), "attempts_max"),
            ("a.results", |c| (c.partitions, c.empty) = (Some(3), true), "partitions"),
            ("a.jobs.dead", |c| (c.partitions, c.empty) = (Some(3), true), "partitions"),
            ("a.jobs", |c| (c.partitions, c.empty) = (Some(3), true), "partitions"),
            ("a.events", |c| c.tenant = "system".into(), "name"),
        ];
        for (name, change, field) in cases {
            let error = alter(&mut state, name, change).expect_err(field);
            assert_eq!((error.kind, error.field.as_str()), (ErrorKind::Invalid, field), "{name}");
            assert!(!error.message.contains('\n'));
        }
        let other = alter(&mut state, "a.events", |c| c.topic_id += 1).unwrap_err();
        assert_eq!(other.kind, ErrorKind::NotFound);
        assert_eq!(alter(&mut state, "nothing", |_| {}).unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(state, before);
    }
}
