//! A topic, as a server describes it.

use std::time::Duration;

use arqon_sdk::{
    Client, CompactedTopicOptions, Compression, Error, QueueOptions, TopicOptions,
    wire::{CreateTopic, Partitioner, TopicConfig, TopicDescription, frame::Body},
};
use pyo3::prelude::*;

#[pyclass(frozen, get_all, module = "arqonbus._core")]
pub struct Topic {
    name: String,
    topic_class: String,
    partition_count: usize,
    replication: u32,
    results_topic: String,
    attempts_max: u32,
    exclusive: bool,
    answer_schema: Option<String>,
    compression: String,
    partitioner: String,
    app_versions: Vec<String>,
    /// The app that has claimed the queue, and the settings and the cron expression that its task has set.
    task: (String, String, String),
    is_reserved: Option<bool>,
    compact: bool,
    compaction_delay: Option<f64>,
    compaction_lag: Option<f64>,
    tombstone_retention: Option<f64>,
    max_message_size: Option<u32>,
}

/// How much of the archived events also stays on the disks.
pub struct LocalRetention {
    pub time: Option<Duration>,
    pub size: Option<u64>,
}

impl Topic {
    #[expect(clippy::too_many_arguments, reason = "the settings of a topic")]
    pub async fn create(
        client: Client,
        name: String,
        options: TopicOptions,
        queue: QueueOptions,
        local: LocalRetention,
        keep_key_order: bool,
        compression: Option<Compression>,
        partitioner: Option<String>,
        compacted: Option<CompactedTopicOptions>,
        max_message_size: Option<u32>,
        states_retention: bool,
    ) -> Result<Self, Error> {
        let invalid = |reason| Error::Invalid { field: "partitioner".into(), reason };
        let partitioner = partitioner.map(|name| name.parse::<Partitioner>()).transpose().map_err(invalid)?;
        // `create_queue` cannot set these options. It still refuses a 0, and checks the topic that exists by then.
        let has_zero = [Some(options.partitions), options.replication, options.attempts_max].contains(&Some(0));
        let has_local = local.time.is_some() || local.size.is_some();
        let has_others = keep_key_order || compression.is_some() || partitioner.is_some() || compacted.is_some();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let config = TopicConfig {
            name: name.clone(),
            partitions: options.partitions,
            replication: options.replication.unwrap_or(0),
            retention_ms: options.retention.map_or(0, millis),
            retention_bytes: options.retention_size.unwrap_or(0),
            attempts_max: options.attempts_max.unwrap_or(0),
            results_topic: queue.results_topic.clone().unwrap_or_default(),
            exclusive: queue.exclusive,
            local_retention_ms: local.time.map_or(0, millis),
            local_retention_bytes: local.size.unwrap_or(0),
            keep_key_order,
            compression: compression.map_or(0, Compression::number),
            partitioner: partitioner.unwrap_or(Partitioner::of_new_topic(false)).into(),
            compaction: compacted.as_ref().map(CompactedTopicOptions::compaction),
            message_size_max: max_message_size.unwrap_or(0),
            ..Default::default()
        };
        if (has_local || has_others || max_message_size.is_some()) && !has_zero {
            client.request(Body::CreateTopic(CreateTopic { config: Some(config.clone()) }), Vec::new()).await?;
        }
        let description = match compacted {
            Some(compacted) => client.create_compacted_topic(&name, compacted).await?,
            None => client.create_queue(&name, options, queue).await?,
        };
        if keep_key_order && !description.keep_key_order {
            let reason = format!("is off for the existing topic; run `arqon topic alter {name} --keep-key-order`");
            return Err(Error::Invalid { field: "keep_key_order".into(), reason });
        }
        if let Some(size) = max_message_size.filter(|size| *size != description.message_size_max) {
            let reason =
                format!("differs for the existing topic; run `arqon topic alter {name} --max-message-size {size}`");
            return Err(Error::Invalid { field: "max_message_size".into(), reason });
        }
        if partitioner.is_some_and(|wanted| wanted != description.partitioner()) {
            let actual = description.partitioner().name();
            return Err(invalid(format!("is {actual} for the existing topic and cannot change; use another topic")));
        }
        arqon_sdk::check_existing_topic(&config, states_retention, &description)?;
        Ok(description.into())
    }
}

impl From<TopicDescription> for Topic {
    fn from(description: TopicDescription) -> Self {
        let compaction = description.compaction.as_deref().copied();
        let seconds = |time_ms| Duration::from_millis(time_ms).as_secs_f64();
        let task = description.task.clone().unwrap_or_default();
        Self {
            task: (task.app().to_owned(), task.settings().to_owned(), task.cron().to_owned()),
            is_reserved: task.is_reserved,
            compact: compaction.is_some(),
            compaction_delay: compaction.map(|it| seconds(it.delay_ms)),
            compaction_lag: compaction.map(|it| seconds(it.lag_ms)),
            tombstone_retention: compaction.map(|it| seconds(it.tombstone_ms)),
            partitioner: description.partitioner().name().to_owned(),
            name: description.topic,
            topic_class: description.class,
            partition_count: description.partitions.len(),
            replication: description.replication,
            results_topic: description.results_topic,
            attempts_max: description.attempts_max,
            exclusive: description.exclusive,
            answer_schema: Some(description.answer_schema).filter(|schema| !schema.is_empty()),
            compression: Compression::of_setting(description.compression).name().to_owned(),
            app_versions: description
                .app_versions
                .iter()
                .flat_map(|all| &all.versions)
                .map(|it| it.name.clone())
                .collect(),
            max_message_size: Some(description.message_size_max).filter(|size| *size > 0),
        }
    }
}

#[pymethods]
impl Topic {
    #[getter]
    fn _app_versions(&self) -> Vec<String> {
        self.app_versions.clone()
    }

    #[getter]
    fn _task(&self) -> (String, String, String) {
        self.task.clone()
    }

    #[getter]
    fn _is_reserved(&self) -> Option<bool> {
        self.is_reserved
    }

    fn __repr__(&self) -> String {
        format!("Topic({:?}, partition_count={}, replication={})", self.name, self.partition_count, self.replication)
    }
}
