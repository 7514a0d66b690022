//! The settings of a topic, its queue and its schedules: the one definition for manifests and backups.
//!
//! Every conversion names all fields of its wire type, so a new field fails the build until it is handled here.

use std::collections::BTreeMap;

use arqon_proto::{TopicClass, wire};
use arqon_sdk::{Client, NewEvent};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Control, Error};

/// Matches once in four years. The cluster rejects an expression that never matches.
const CRON_RARE: &str = "0 0 29 2 *";

/// Everything that is configured on a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSettings {
    /// What a topic is created with. 0 `partitions` or `replication` select the default, or keep the current number.
    #[serde(with = "Config")]
    pub config: wire::TopicConfig,
    /// Whether unprocessed jobs are exempt from the size limit.
    pub keeps_unworked: bool,
    /// Whether retention is also an upper bound. `None` leaves it as it is, or means that it is as in a new topic.
    /// Backups omit it, because a restored topic is new.
    #[serde(skip)]
    pub strict_retention: Option<bool>,
    /// Of an exclusive queue. An absent limit is unchanged, and the highest number removes a limit.
    #[serde(with = "Budget")]
    pub budget: wire::Budget,
    /// An absent setting is unchanged, and 0 removes a limit.
    #[serde(with = "Queue")]
    pub queue: wire::QueueSettingsChange,
    /// By name. `None` if they are not declared, or were not read.
    pub schedules: Option<BTreeMap<String, Schedule>>,
    /// The name and definition of each JSON Schema. `None` leaves them as they are, or means that there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<Vec<(String, String)>>,
}

/// A schedule, without its name and topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "`wire::Schedule` describes the fields")]
pub struct Schedule {
    pub cron: String,
    pub zone: String,
    #[serde(with = "Overlap")]
    pub overlap: wire::ScheduleOverlap,
    #[serde(with = "CatchUp")]
    pub catch_up: wire::ScheduleCatchUp,
    #[serde(with = "base64_text")]
    pub payload: Bytes,
    pub schema: String,
    pub headers: BTreeMap<String, String>,
    /// `None` leaves it as it is.
    pub paused: Option<bool>,
}

impl From<wire::TopicDescription> for TopicSettings {
    /// A description has no budget and no schedules. Queue settings at their default are absent.
    fn from(topic: wire::TopicDescription) -> Self {
        let wire::TopicDescription {
            topic: name,
            class,
            partitions,
            replication,
            retention_ms,
            retention_bytes,
            attempts_max,
            results_topic,
            keeps_unworked,
            artifacts_of,
            exclusive,
            queue,
            local_retention_ms,
            local_retention_bytes,
            keep_key_order,
            compression,
            partitioner,
            compaction,
            kafka_settings,
            message_size_max,
            answer_schema,
            topic_id: _,
            first_partition_count: _,
            format: _,
            strict_retention,
            artifacts_topic: _,
            identified: _,
            places_keys: _,
            app_versions: _,
            task: _,
            growth: _,
            restore_hold: _,
            has_policy: _,
            schemas,
        } = topic;
        let config = wire::TopicConfig {
            tenant: String::new(),
            name,
            class,
            partitions: partitions.len() as u32,
            replication,
            retention_ms,
            retention_bytes,
            attempts_max,
            results_topic,
            artifacts_of,
            exclusive,
            local_retention_ms,
            local_retention_bytes,
            keep_key_order,
            compression,
            partitioner,
            compaction: compaction.as_deref().copied(),
            kafka_settings,
            message_size_max,
            answer_schema,
        };
        let wire::QueueSettings {
            concurrency,
            rate,
            key_concurrency,
            key_rate,
            fair,
            large_payloads,
            require_silence,
            require_idempotence,
            job_ids,
        } = queue.as_deref().copied().unwrap_or_default();
        let queue = wire::QueueSettingsChange {
            concurrency: (concurrency > 0).then_some(concurrency),
            rate,
            key_concurrency: (key_concurrency > 0).then_some(key_concurrency),
            key_rate,
            fair: fair.then_some(true),
            large_payloads: large_payloads.then_some(true),
            // Their default depends on the cluster format, so a rig states both.
            require_silence: config.exclusive.then_some(require_silence),
            require_idempotence: config.exclusive.then_some(require_idempotence),
            job_ids: (job_ids > 0).then_some(job_ids),
        };
        let strict_retention = (!strict_retention).then_some(false);
        let schemas = (!schemas.is_empty()).then(|| schemas.into_iter().map(|it| (it.name, it.definition)).collect());
        Self {
            config,
            keeps_unworked,
            strict_retention,
            budget: wire::Budget::default(),
            queue,
            schemas,
            schedules: None,
        }
    }
}

impl TopicSettings {
    pub(crate) fn schema_list(&self) -> Vec<wire::Schema> {
        self.schemas.iter().flatten().cloned().map(|(name, definition)| wire::Schema { name, definition }).collect()
    }

    /// Reads the settings of a topic that the token may read; to any other token, payloads of schedules look empty.
    /// A Shield reports neither schedules nor the budget, so `schedules` is `None` through one.
    ///
    /// # Errors
    /// The cluster is unreachable or rejects a request.
    pub async fn read(client: &Client, topic: &wire::TopicDescription) -> Result<Self, Error> {
        let mut settings = Self::from(topic.clone());
        if topic.class != TopicClass::Jobs.name() || client.welcome().await?.node == 0 {
            return Ok(settings);
        }
        if topic.exclusive {
            settings.budget = client.budget(&topic.topic, None).await?.budget.unwrap_or_default();
        }
        let schedules = read_schedules(client, |name| name == topic.topic).await?;
        settings.schedules = Some(schedules.into_iter().map(|it| (it.name.clone(), it.into())).collect());
        Ok(settings)
    }

    /// Gives a topic that was just created from `config` its other settings, except schemas and schedules: see
    /// [`Schedule::set`]. Large payloads create the queue's artifacts topic if it has none. Idempotent.
    ///
    /// # Errors
    /// The cluster is unreachable or rejects a request.
    pub async fn configure(&self, client: &Client, control: &mut Control) -> Result<(), Error> {
        let Self { config, keeps_unworked, budget, queue, schedules: _, schemas: _, strict_retention: _ } = self;
        if config.class != TopicClass::Jobs.name() {
            return Ok(());
        }
        if !keeps_unworked {
            let topic = config.name.clone();
            let keeps_unworked = Some(false);
            let request = control.request(wire::AlterTopicRequest { topic, keeps_unworked, ..Default::default() });
            control.client().alter_topic(request).await?;
        }
        if *budget != wire::Budget::default() {
            client.budget(&config.name, Some(wire::BudgetChange { limits: Some(*budget), reset: 0 })).await?;
        }
        if *queue != wire::QueueSettingsChange::default() {
            client.configure_queue(&config.name, *queue).await?;
        }
        Ok(())
    }
}

/// The schedules of the selected topics. Each has its job if the token may read its topic.
pub(crate) async fn read_schedules(
    client: &Client,
    is_selected: impl Fn(&str) -> bool,
) -> Result<Vec<wire::Schedule>, Error> {
    let mut schedules = Vec::new();
    for schedule in client.schedules().await?.into_iter().filter_map(|status| status.schedule) {
        if is_selected(&schedule.topic) {
            schedules.extend(find_schedule(client, &schedule.name).await?);
        }
    }
    Ok(schedules)
}

async fn find_schedule(client: &Client, name: &str) -> Result<Option<wire::Schedule>, Error> {
    match client.schedule(name).await {
        Err(error) if error.code() == Some(wire::ErrorCode::TargetNotFound) => Ok(None),
        status => Ok(status?.schedule),
    }
}

impl From<wire::Schedule> for Schedule {
    fn from(schedule: wire::Schedule) -> Self {
        let overlap = schedule.overlap();
        let catch_up = schedule.catch_up();
        #[rustfmt::skip]
        let wire::Schedule {
            cron, zone, payload, schema, headers, paused, overlap: _, catch_up: _, name: _, topic: _, since_ms: _,
        } = schedule;
        let headers = headers.into_iter().map(|header| (header.name, header.value)).collect();
        // Exported manifests have the shortened form, and must compare as equal to the schedule.
        let cron = arqon_proto::quantity::shorten_cron_steps(&cron).unwrap_or(cron);
        Self { cron, zone, overlap, catch_up, payload, schema, headers, paused: Some(paused) }
    }
}

impl Schedule {
    pub(crate) fn into_wire(self, name: String, topic: String) -> wire::Schedule {
        let Self { cron, zone, overlap, catch_up, payload, schema, headers, paused } = self;
        let overlap = overlap.into();
        let catch_up = catch_up.into();
        let paused = paused == Some(true);
        let headers = headers.into_iter().map(|(name, value)| wire::JobHeader { name, value }).collect();
        wire::Schedule { name, topic, cron, zone, overlap, catch_up, payload, schema, headers, paused, since_ms: 0 }
    }

    /// Creates or replaces the schedule `name`. Names are unique in a tenant, so this moves a schedule of that name
    /// from another topic. A schedule that is to be paused never fires meanwhile.
    ///
    /// # Errors
    /// The cluster is unreachable or rejects a request.
    pub async fn set(&self, client: &Client, name: &str, topic: &str) -> Result<(), Error> {
        let Self { cron, zone, overlap, catch_up, payload, schema, headers, paused } = self.clone();
        let mut job = NewEvent::new(payload).schema(schema);
        job.headers.extend(headers);
        let schedule = arqon_sdk::Schedule { topic: topic.to_owned(), cron, zone: Some(zone), overlap, catch_up, job };
        if paused == Some(true) {
            // Only an existing schedule can be paused, and a new one starts unpaused.
            if find_schedule(client, name).await?.is_none() {
                client.set_schedule(name, arqon_sdk::Schedule { cron: CRON_RARE.into(), ..schedule.clone() }).await?;
            }
            client.pause_schedule(name).await?;
        }
        let stored = client.set_schedule(name, schedule).await?.schedule;
        if paused == Some(false) && stored.is_some_and(|stored| stored.paused) {
            client.resume_schedule(name).await?;
        }
        Ok(())
    }
}

// The stored form of the wire types. Give a new field `#[serde(default)]`, so that older backups still load.

#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::TopicConfig", deny_unknown_fields)]
struct Config {
    #[serde(skip)]
    tenant: String,
    name: String,
    class: String,
    partitions: u32,
    replication: u32,
    retention_ms: u64,
    retention_bytes: u64,
    attempts_max: u32,
    results_topic: String,
    artifacts_of: String,
    exclusive: bool,
    local_retention_ms: u64,
    local_retention_bytes: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    keep_key_order: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    compression: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    partitioner: i32,
    /// A compacted topic has no topic backups.
    #[serde(skip)]
    compaction: Option<wire::Compaction>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kafka_settings: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    message_size_max: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    answer_schema: String,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Budget", deny_unknown_fields)]
struct Budget {
    runs: Option<u64>,
    microjoules: Option<u64>,
    microseconds: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::QueueSettingsChange", deny_unknown_fields)]
struct Queue {
    concurrency: Option<u32>,
    #[serde(with = "count_and_period")]
    rate: Option<wire::Rate>,
    key_concurrency: Option<u32>,
    #[serde(with = "count_and_period")]
    key_rate: Option<wire::Rate>,
    fair: Option<bool>,
    large_payloads: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    require_silence: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    require_idempotence: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job_ids: Option<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::ScheduleOverlap", rename_all = "lowercase")]
enum Overlap {
    Skip,
    Wait,
    Allow,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::ScheduleCatchUp", rename_all = "lowercase")]
enum CatchUp {
    Latest,
    All,
    None,
}

mod count_and_period {
    use arqon_proto::wire::Rate;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(rate: &Option<Rate>, to: S) -> Result<S::Ok, S::Error> {
        rate.map(|Rate { count, period_ms }| (count, period_ms)).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Rate>, D::Error> {
        Ok(Option::deserialize(from)?.map(|(count, period_ms)| Rate { count, period_ms }))
    }
}

mod base64_text {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<bytes::Bytes, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map(Into::into).map_err(D::Error::custom)
    }
}
