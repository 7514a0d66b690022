//! Topic creation.

use arqon_proto::wire;
use wire::frame::Body;

use super::Client;
use crate::{
    error::{Error, invalid_name},
    topic::{CompactedTopicOptions, QueueOptions, TopicOptions, check_existing_topic},
    transport::router::Target,
};

impl Client {
    /// Creates `topic` and returns its description. An existing topic is left unchanged. A jobs topic (a name ending in
    /// `.jobs`) also gets a results topic and a dead-letter topic. Requires the `admin` permission on the topic.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::TopicOptions;
    /// client.create_topic("orders.events", TopicOptions { partitions: 6, ..Default::default() }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `VALIDATION_ERROR` naming the invalid option, `AUTHORIZATION_DENIED` (also through a Shield, because only
    /// brokers create topics), or no reachable server. `ALREADY_EXISTS` if an existing topic does not meet an option
    /// that differs from its default. More partitions, replicas or retention meet it.
    pub async fn create_topic(&self, topic: &str, options: TopicOptions) -> Result<wire::TopicDescription, Error> {
        self.create_queue(topic, options, QueueOptions::default()).await
    }

    /// Like [`Client::create_topic`], with the settings that only a jobs topic has.
    ///
    /// # Errors
    /// As [`Client::create_topic`]; `ALREADY_EXISTS` if an exclusive queue is wanted and the existing one is not.
    pub async fn create_queue(
        &self,
        topic: &str,
        options: TopicOptions,
        queue: QueueOptions,
    ) -> Result<wire::TopicDescription, Error> {
        let QueueOptions { exclusive, results_topic } = queue;
        let results_topic = results_topic.unwrap_or_default();
        self.create(&options, wire::TopicConfig { exclusive, results_topic, ..options.config(topic) }).await
    }

    /// Like [`Client::create_topic`], for an events topic that keeps the last event of each key.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::NewEvent;
    /// client.create_compacted_topic("devices", Default::default()).await?;
    /// let producer = client.producer("devices", Default::default()).await?;
    /// producer.publish(NewEvent::new("on").key("lamp")).await?;
    /// producer.publish(NewEvent::tombstone("fan")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Client::create_topic`]; `ALREADY_EXISTS` if the topic exists and is not compacted.
    pub async fn create_compacted_topic(
        &self,
        topic: &str,
        options: CompactedTopicOptions,
    ) -> Result<wire::TopicDescription, Error> {
        let CompactedTopicOptions { partitions, replication, retention, retention_size, .. } = options;
        let common = TopicOptions { partitions, replication, retention, retention_size, attempts_max: None };
        self.create(&common, wire::TopicConfig { compaction: Some(options.compaction()), ..common.config(topic) }).await
    }

    pub(super) async fn create(
        &self,
        options: &TopicOptions,
        config: wire::TopicConfig,
    ) -> Result<wire::TopicDescription, Error> {
        let wire::TopicConfig { name: ref topic, exclusive, compaction, .. } = config;
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        options.check()?;
        let default_retention = TopicOptions::default().retention.filter(|_| compaction.is_none());
        let create = Body::CreateTopic(wire::CreateTopic { config: Some(config.clone()) });
        let what = format!("create topic {topic}");
        let response = match self.router().check_effects(&create).await? {
            Some(existing) => existing,
            None => self.router().request(&Target::Any, &create, &[], 0, &what).await?.0,
        };
        match response {
            Body::TopicDescription(created) if exclusive && !created.exclusive => {
                let message = format!("{topic} exists and is not exclusive; delete it, or use another name");
                Err(Error::server(wire::ErrorCode::AlreadyExists, message))
            }
            Body::TopicDescription(created) if compaction.is_some() && created.compaction.is_none() => {
                let message = format!("{topic} exists and is not compacted; delete it, or use another name");
                Err(Error::server(wire::ErrorCode::AlreadyExists, message))
            }
            Body::TopicDescription(created) => {
                self.router().forget_topic(topic);
                check_existing_topic(&config, options.retention != default_retention, &created)?;
                Ok(created)
            }
            _ => Err(Error::unexpected(&what)),
        }
    }
}
