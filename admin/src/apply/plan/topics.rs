//! Plans the creation and change of topics.

use arqon_proto::{TopicClass, kafka, wire};

use super::Planner;
use crate::Error;
use crate::apply::objects::{Id, Kind, Topic, is, local_retention, retention};
use crate::apply::step::{Action, Step};
use crate::apply::{tenant, write};
use crate::key_order::{paused_edge_warning, queue_growth_notes};

impl Planner<'_> {
    /// Plans the declared topics whose names are selected.
    pub(super) async fn topics(&mut self, is_selected: fn(&str) -> bool) -> Result<(), Error> {
        let wanted = &self.files.objects;
        let current = &self.tenant.objects;
        let mut topics: Vec<_> = wanted.topics.values().filter(|topic| is_selected(&topic.config.name)).collect();
        let companions = wanted.companions(current);
        let is_outcomes = |topic: &Topic| is(&topic.config, TopicClass::Results) || is(&topic.config, TopicClass::Dead);
        // These are created before their jobs topic, which would give them its own settings.
        for topic in
            topics.iter().filter(|topic| is_outcomes(topic) && !current.topics.contains_key(&topic.config.name))
        {
            let mut config = topic.config.clone();
            if let Some(jobs) = companions.get(&config.name).and_then(|all| all.first()) {
                if config.partitions == 0 {
                    config.partitions = jobs.config.partitions;
                }
                if self.files.omits(&Id::new(Kind::Topic, &config.name), "partitioner") {
                    config.partitioner = jobs.config.partitioner;
                }
            }
            self.create(config)?;
        }
        // They are changed after it, because they get their partitions from it. Artifacts need it to exist.
        topics.sort_by_key(|topic| is_outcomes(topic) || !topic.config.artifacts_of.is_empty());
        for topic in topics {
            if self.topic(&topic.config.name).is_none() {
                self.create(topic.config.clone())?;
            }
            self.pauses(&topic.config.name).await?;
            // Followers go first: after an interruption, they are recognised by the old retention of their jobs topic.
            for (name, users) in &companions {
                if matches!(users[..], [only] if only == topic) && !wanted.topics.contains_key(name) {
                    self.follow(name, topic).await?;
                    self.strict_retention(name, topic.strict_retention)?;
                }
            }
            // Kafka's `min.insync.replicas` must fit the factor at every step, so raise it first, and lower it last.
            if topic.config.replication > self.factor(&topic.config.name) {
                self.replication(&topic.config)?;
            }
            // More partitions may need the higher concurrency first.
            self.queue(&topic.config.name, wire::QueueSettingsChange { large_payloads: None, ..topic.queue })?;
            self.answer_schema(&topic.config)?;
            self.alter(topic).await?;
            // Last, so that a shorter old retention is never applied strictly.
            self.strict_retention(&topic.config.name, topic.strict_retention)?;
            self.budget(topic)?;
            self.replication(&topic.config)?;
        }
        Ok(())
    }

    /// A topic as it is after the steps so far, without its budget, queue settings and schedules.
    fn topic(&self, name: &str) -> Option<Topic> {
        let (config, keeps_unworked) = self.dry_run.topic(&self.tenant.name, name)?;
        Some(Topic { config, keeps_unworked, ..Topic::default() })
    }

    pub(super) fn create(&mut self, config: wire::TopicConfig) -> Result<(), Error> {
        let id = Id::new(Kind::Topic, &config.name);
        let action = Action::CreateTopic(wire::CreateTopicRequest { config: Some(config) });
        self.push(Step::new(id.clone(), action, None, Vec::new()))?;
        // Show the defaults that the cluster fills in.
        if let (Some(created), Some(step)) = (self.topic(&id.name), self.plan.steps.last_mut()) {
            step.after = write::topic(&created);
        }
        Ok(())
    }

    /// Gives a companion the new retention and compression of its jobs topic, unless it has its own.
    async fn follow(&mut self, companion: &str, jobs: &Topic) -> Result<(), Error> {
        let (Some(mut companion), Some(current)) = (self.topic(companion), self.topic(&jobs.config.name)) else {
            return Ok(());
        };
        if companion.config.compression == current.config.compression
            && !self.files.omits(&Id::new(Kind::Topic, &jobs.config.name), "compression")
        {
            companion.config.compression = jobs.config.compression;
        }
        if retention(&companion.config) != retention(&current.config) {
            return self.alter(&companion).await;
        }
        (companion.config.retention_ms, companion.config.retention_bytes) = retention(&jobs.config);
        if local_retention(&companion.config) == local_retention(&current.config) {
            (companion.config.local_retention_ms, companion.config.local_retention_bytes) =
                local_retention(&jobs.config);
        }
        self.alter(&companion).await
    }

    async fn alter(&mut self, wanted: &Topic) -> Result<(), Error> {
        let id = Id::new(Kind::Topic, &wanted.config.name);
        let Some(current) = self.topic(&id.name) else { return Ok(()) };
        let declared = wanted.queue;
        let mut wanted =
            Topic { budget: current.budget, queue: current.queue, strict_retention: None, ..wanted.clone() };
        let old = &current.config;
        let new = &mut wanted.config;
        new.replication = old.replication;
        new.answer_schema.clone_from(&old.answer_schema);
        if new.partitions == 0 {
            new.partitions = old.partitions;
        }
        for (limit, unchanged) in [
            (&mut new.local_retention_ms, old.local_retention_ms),
            (&mut new.local_retention_bytes, old.local_retention_bytes),
        ] {
            *limit = if *limit == 0 { unchanged } else { *limit };
        }
        if self.files.omits(&id, "compression") {
            new.compression = old.compression;
        }
        if self.files.omits(&id, "max_message_size") {
            new.message_size_max = old.message_size_max;
        }
        if self.files.omits(&id, "keep_key_order") {
            let mut growth = wire::AlterTopicRequest { partitions: Some(new.partitions), ..Default::default() };
            growth.keep_key_order_by_default(old);
            new.keep_key_order = growth.keep_key_order.unwrap_or(old.keep_key_order);
        }
        if self.files.omits(&id, "partitioner") {
            new.partitioner = old.partitioner;
        }
        if let (Some(old), Some(new)) = (old.compaction, &mut new.compaction) {
            let choose = |key, old, new| if self.files.omits(&id, key) { old } else { new };
            new.delay_ms = choose("compaction_delay", old.delay_ms, new.delay_ms);
            new.lag_ms = choose("compaction_lag", old.lag_ms, new.lag_ms);
            new.tombstone_ms = choose("tombstone_retention", old.tombstone_ms, new.tombstone_ms);
        }
        let fixed = |config: &wire::TopicConfig| {
            [
                ("class", config.class.clone()),
                ("partitioner", config.partitioner().name().to_owned()),
                ("compact", config.compaction.is_some().to_string()),
                ("results", config.results_topic.clone()),
                ("exclusive", config.exclusive.to_string()),
                ("artifacts_of", config.artifacts_of.clone()),
            ]
        };
        if let Some(((key, old), (_, new))) = fixed(old).into_iter().zip(fixed(new)).find(|(old, new)| old != new) {
            let problem = format!(
                "{key} is fixed at creation and cannot change from {old:?} to {new:?}; restore the old value, or use \
                 a new topic"
            );
            return Err(self.files.failure(&id, key, problem));
        }
        let kafka_settings = self.kafka_settings(&id, old, new)?;
        if new.partitions > old.partitions && self.tenant.objects.topics.contains_key(&id.name) {
            match is(old, TopicClass::Jobs) && self.is_used(old).await? {
                true => self.warn_of_queue_growth(&id, old, new.partitions, declared),
                false => self.warn_of_paused_edges(&id),
            }
        }
        // A default must not delete events. A retention of 0 is unlimited.
        let is_shorter = new.retention_ms > 0 && (old.retention_ms == 0 || old.retention_ms > new.retention_ms);
        if self.files.omits(&id, "retention") && is_shorter {
            let problem = "retention is omitted, and its default would delete events that the topic keeps now; state the \
                           retention that you want (`arqon export` writes the current one)";
            return Err(self.files.failure(&id, "retention", problem));
        }
        fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
            (old != new).then_some(new)
        }
        let action = Action::AlterTopic(wire::AlterTopicRequest {
            topic: id.name.clone(),
            retention_ms: changed(old.retention_ms, new.retention_ms),
            retention_bytes: changed(old.retention_bytes, new.retention_bytes),
            attempts_max: changed(old.attempts_max, new.attempts_max),
            partitions: changed(old.partitions, new.partitions),
            // With more partitions, an absent value would turn it on.
            keep_key_order: (old.keep_key_order != new.keep_key_order || old.partitions != new.partitions)
                .then_some(new.keep_key_order),
            compression: changed(old.compression, new.compression),
            compaction: new.compaction,
            kafka_settings,
            message_size_max: changed(old.message_size_max, new.message_size_max),
            keeps_unworked: changed(current.keeps_unworked, wanted.keeps_unworked),
            local_retention_ms: changed(old.local_retention_ms, new.local_retention_ms),
            local_retention_bytes: changed(old.local_retention_bytes, new.local_retention_bytes),
            ..Default::default()
        });
        self.push_if_changed(Step::new(id, action, Some(write::topic(&current)), write::topic(&wanted)))
    }

    /// Keeps the schema unless it is declared, since the code of a question also sets it.
    fn answer_schema(&mut self, wanted: &wire::TopicConfig) -> Result<(), Error> {
        let Some(current) = self.topic(&wanted.name).filter(|_| wanted.has_questions()) else { return Ok(()) };
        let fields = |it: &wire::TopicConfig| write::present([("answer_schema", write::non_empty(&it.answer_schema))]);
        let action = Action::ConfigureQueue(wire::ConfigureQueue {
            topic: wanted.name.clone(),
            answer_schema: wanted.answer_schema.clone(),
            ..Default::default()
        });
        let id = Id::new(Kind::Topic, &wanted.name);
        self.push_if_changed(Step::new(id, action, Some(fields(&current.config)), fields(wanted)))
    }

    /// Keeps the Kafka settings unless they are declared. Declared ones must agree with the native settings.
    fn kafka_settings(
        &self,
        id: &Id,
        old: &wire::TopicConfig,
        new: &mut wire::TopicConfig,
    ) -> Result<Option<wire::KafkaSettingsChange>, Error> {
        if self.files.omits(id, "kafka") || !self.files.objects.topics.contains_key(&id.name) {
            new.kafka_settings.clone_from(&old.kafka_settings);
            return Ok(None);
        }
        let settings = kafka::Settings::of(new);
        settings.check(new).map_err(|problem| self.files.failure(id, "kafka", problem))?;
        let effective = settings.to_stored();
        if let Some(entry) = new.kafka_settings.iter().find(|entry| !effective.contains(entry)) {
            let problem = format!("kafka: {entry} contradicts the topic's other settings; change those, or remove it");
            return Err(self.files.failure(id, "kafka", problem));
        }
        let change =
            wire::KafkaSettingsChange { expected: old.kafka_settings.clone(), settings: new.kafka_settings.clone() };
        Ok((change.expected != change.settings).then_some(change))
    }

    fn warn_of_paused_edges(&mut self, id: &Id) {
        let warnings = self.tenant.objects.circuits.values().filter_map(|it| paused_edge_warning(it, &id.name));
        self.plan.warnings.extend(warnings.map(|text| format!("{id}: {text}")));
    }

    fn warn_of_queue_growth(
        &mut self,
        id: &Id,
        old: &wire::TopicConfig,
        count: u32,
        declared: wire::QueueSettingsChange,
    ) {
        let current = self.tenant.queues.get(&id.name).copied().unwrap_or_default();
        let has_limits = declared.concurrency.unwrap_or(current.concurrency) > 0
            || declared.rate.or(current.rate).is_some_and(|rate| rate.count > 0);
        let key_count = self.tenant.key_partitions.get(&id.name).copied().unwrap_or(old.partitions);
        let notes = queue_growth_notes(&id.name, key_count, count, has_limits);
        self.plan.warnings.extend(notes.iter().map(|text| format!("{id}: {text}")));
    }

    /// Whether a jobs topic, its results or its dead letters have had events.
    pub(super) async fn is_used(&mut self, jobs: &wire::TopicConfig) -> Result<bool, Error> {
        for name in [&jobs.name, &jobs.results_topic, &format!("{}.dead", jobs.name)] {
            if self.tenant.objects.topics.contains_key(name)
                && tenant::leaders(self.control, name).await?.iter().any(|leader| leader.log_end > 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn strict_retention(&mut self, name: &str, wanted: Option<bool>) -> Result<(), Error> {
        let Some(topic) = self.topic(name).filter(|_| wanted.is_some()) else { return Ok(()) };
        let current = self.tenant.objects.topics.get(name).and_then(|topic| topic.strict_retention);
        let current = current.or(Some(true));
        let fields = |strict_retention| write::topic(&Topic { strict_retention, ..topic.clone() });
        let request =
            wire::AlterTopicRequest { topic: name.to_owned(), strict_retention: wanted, ..Default::default() };
        let id = Id::new(Kind::Topic, name);
        let action = Action::AlterTopic(request);
        let count = self.plan.steps.len();
        self.push_if_changed(Step::new(id, action, Some(fields(current)), fields(wanted)))?;
        // If the step before alters the same topic, one request makes both changes.
        if let [earlier, added] = &mut self.plan.steps[count.saturating_sub(1)..]
            && earlier.id == added.id
            && let Action::AlterTopic(request) = &mut earlier.action
        {
            request.strict_retention = wanted;
            earlier.before.extend(added.before.iter().filter(|field| !added.after.contains(field)).cloned());
            earlier.after.extend(added.after.iter().filter(|field| !added.before.contains(field)).cloned());
            self.plan.steps.truncate(count);
        }
        Ok(())
    }

    fn budget(&mut self, wanted: &Topic) -> Result<(), Error> {
        let name = &wanted.config.name;
        let limits = wanted.budget;
        let current = self.tenant.objects.topics.get(name).map(|topic| topic.budget).unwrap_or_default();
        let after = wire::Budget {
            runs: limits.runs.or(current.runs),
            microjoules: limits.microjoules.or(current.microjoules),
            microseconds: limits.microseconds.or(current.microseconds),
        };
        let fields = |budget| write::topic(&Topic { budget, ..wanted.clone() });
        let change = Some(wire::BudgetChange { limits: Some(limits), reset: 0 });
        let action = Action::ChangeBudget(wire::ChangeBudget { topic: name.clone(), change });
        self.push_if_changed(Step::new(Id::new(Kind::Topic, name), action, Some(fields(current)), fields(after)))
    }
}
