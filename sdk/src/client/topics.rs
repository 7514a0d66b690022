//! Topic creation.

use arqon_proto::wire;
use wire::frame::Body;

use super::Client;
use crate::{
    error::{Error, invalid_name},
    job_scope::JobScope,
    topic::{QueueOptions, TopicOptions},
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
    /// brokers create topics), or no reachable server.
    pub async fn create_topic(&self, topic: &str, options: TopicOptions) -> Result<wire::TopicDescription, Error> {
        self.create_queue(topic, options, QueueOptions::default()).await
    }

    /// Like [`Client::create_topic`], with the settings that only a jobs topic has.
    ///
    /// # Errors
    /// As [`Client::create_topic`]; `ALREADY_EXISTS` if an exclusive queue is wanted and the existing one is not;
    /// `UPGRADE_UNFINISHED` if the cluster has no exclusive queues yet.
    pub async fn create_queue(
        &self,
        topic: &str,
        options: TopicOptions,
        queue: QueueOptions,
    ) -> Result<wire::TopicDescription, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        options.check()?;
        JobScope::require_effects("create a topic")?;
        let (exclusive, results_topic) = (queue.exclusive, queue.results_topic.unwrap_or_default());
        let config = wire::TopicConfig { exclusive, results_topic, ..options.config(topic) };
        let create = Body::CreateTopic(wire::CreateTopic { config: Some(config) });
        let what = format!("create topic {topic}");
        match self.router().request(&Target::Any, &create, &[], 0, &what).await? {
            // A node of an earlier version ignores the setting.
            (Body::TopicDescription(created), _) if exclusive && !created.exclusive => {
                let message = format!("{topic} exists and is not exclusive; delete it, or use another name");
                Err(Error::server(wire::ErrorCode::AlreadyExists, message))
            }
            (Body::TopicDescription(created), _) => {
                self.router().forget_topic(topic);
                Ok(created)
            }
            _ => Err(Error::unexpected(&what)),
        }
    }
}
