//! The router's cache of topic metadata and partition leaders.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
};

use antidote::Mutex;
use arqon_proto::wire;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep, timeout, timeout_at},
};
use wire::{ErrorCode, frame::Body};

use super::{Router, Target, unreachable};
use crate::{
    error::{Error, invalid_name, timed_out},
    limits,
    options::Address,
    transport::{
        connection::Connection,
        retry::{Backoff, RetryClass, classify, named_leader},
        server_version::check_format,
    },
};

/// The cached metadata of one topic.
#[derive(Default)]
pub(super) struct TopicSlot {
    description: OnceCell<Arc<wire::TopicDescription>>,
    /// Leaders named by `NOT_LEADER` answers; newer than the description.
    pub(super) leaders: Mutex<HashMap<u32, String>>,
    /// For a results topic: the id of the jobs topic on whose behalf it was described.
    jobs_topic_id: bytes::Bytes,
    /// See [`Router::refresh_if_due`].
    refresh_due: Mutex<Option<Instant>>,
}

impl Router {
    /// Validates the name, evicts the cached metadata and fetches it again.
    pub(crate) async fn describe_topic(&self, topic: &str) -> Result<wire::TopicDescription, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        self.forget_topic(topic);
        Ok(self.describe_with_retries(topic).await?.as_ref().clone())
    }

    /// Returns the cached topic metadata, or fetches it.
    pub(crate) async fn describe(&self, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
        let slot = self.topic_slot(topic);
        slot.description.get_or_try_init(|| self.fetch_description(topic)).await.cloned()
    }

    /// Like [`Router::describe`], with retries until the request timeout.
    pub(crate) async fn describe_with_retries(&self, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
        self.retry_describe(topic, false).await
    }

    /// Fetches fresh metadata, since the topic may have gained partitions or been re-created.
    pub(crate) async fn describe_fresh(&self, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
        self.retry_describe(topic, true).await
    }

    /// One attempt of [`Router::describe_fresh`]. The cache entry stays in use unless the topic has changed.
    pub(crate) async fn refresh_topic(&self, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
        let now = self.fetch_description(topic).await?;
        let slot = self.topic_slot(topic);
        // Partitions are never removed, so a response with fewer is stale.
        let is_known = |known: &Arc<wire::TopicDescription>| {
            let is_same = known.partitions.len() == now.partitions.len()
                && known.compression == now.compression
                && known.growth == now.growth;
            known.topic_id == now.topic_id && (is_same || known.partitions.len() > now.partitions.len())
        };
        if !slot.description.get().is_some_and(is_known) {
            let slot = TopicSlot { description: OnceCell::new_with(Some(now.clone())), ..Default::default() };
            self.topics.lock().insert(topic.to_owned(), Arc::new(slot));
        }
        Ok(now)
    }

    /// Refreshes the cached metadata in the background, at most once per refresh interval.
    pub(crate) fn refresh_if_due(self: &Arc<Self>, topic: &str) {
        let slot = self.topic_slot(topic);
        let now = Instant::now();
        let next = now + limits::METADATA_REFRESH_INTERVAL;
        let mut due = slot.refresh_due.lock();
        if *due.get_or_insert(next) <= now {
            *due = Some(next);
            let router = self.clone();
            let topic = topic.to_owned();
            tokio::spawn(async move { router.refresh_topic(&topic).await.is_ok() });
        }
    }

    async fn retry_describe(&self, topic: &str, is_fresh: bool) -> Result<Arc<wire::TopicDescription>, Error> {
        let deadline = Instant::now() + self.options.request_timeout;
        let what = format!("describe {topic}");
        let mut backoff = Backoff::new(&self.options);
        loop {
            let ask = async { if is_fresh { self.refresh_topic(topic).await } else { self.describe(topic).await } };
            let error = match timeout_at(deadline, ask).await {
                Ok(Ok(description)) => return Ok(description),
                Ok(Err(error)) if classify(&error) == RetryClass::Fatal => return Err(error),
                Ok(Err(error)) => error,
                Err(_) => return Err(timed_out(&what, "no response")),
            };
            self.preferred.fetch_add(1, Ordering::Relaxed);
            let pause = backoff.after(&error);
            if Instant::now() + pause >= deadline {
                return Err(timed_out(&what, &self.timeout_reason(&error.to_string())));
            }
            sleep(pause).await;
        }
    }

    /// Queries the servers in turn until one knows the topic and all its leaders; returns the most complete response.
    /// A node that is partitioned or has a failed disk reports no leader, or a stale one.
    pub(super) async fn fetch_description(&self, topic: &str) -> Result<Arc<wire::TopicDescription>, Error> {
        let body = Body::DescribeTopic(wire::DescribeTopic { topic: topic.to_owned() });
        // Split the timeout so that a hung server leaves time for the others.
        let attempt_timeout = self.options.attempt_timeout / self.seeds.len() as u32;
        let preferred = &self.seeds[self.preferred.load(Ordering::Relaxed) % self.seeds.len()];
        let first = match self.try_connection(preferred).await {
            Some(connection) => connection,
            None => self.any().await?,
        };
        let mut others = self.seeds.iter();
        let mut next = Some(first);
        let mut best = None;
        let mut rejection = None;
        while let Some(connection) = next.take() {
            let described = describe_at(&connection, &body, Instant::now() + attempt_timeout).await;
            match described.inspect(|description| self.record_partition_count(description)) {
                Ok(description) if self.is_websocket() || leaderless_count(&description) == 0 => {
                    return Ok(Arc::new(description));
                }
                Ok(description) => {
                    let count = leaderless_count(&description);
                    if best.as_ref().is_none_or(|best| count < leaderless_count(best)) {
                        best = Some(description);
                    }
                }
                Err(error) => {
                    // A new topic may not have reached every node, and a starting node knows no topics. Trust any node
                    // that knows it.
                    let is_unknown = error.code() == Some(ErrorCode::TargetNotFound);
                    if best.is_none() && (self.is_websocket() || classify(&error) == RetryClass::Fatal && !is_unknown) {
                        return Err(error);
                    }
                    if rejection.is_none() || is_unknown {
                        rejection = Some(error);
                    }
                }
            }
            for address in others.by_ref().filter(|address| *address != connection.address()) {
                next = self.try_connection(address).await;
                if next.is_some() {
                    break;
                }
            }
        }
        best.map(Arc::new).ok_or_else(|| rejection.unwrap_or_else(|| unreachable(Vec::new())))
    }

    fn record_partition_count(&self, description: &wire::TopicDescription) {
        let id = &description.topic_id;
        let mut counts = self.partition_counts.lock();
        if let Some(count) = counts.get_mut(id) {
            *count = description.partitions.len().max(*count);
        } else {
            if counts.len() >= limits::TOPIC_COUNT_MAX {
                counts.clear();
            }
            // A clone would keep the whole response in memory.
            counts.insert(bytes::Bytes::copy_from_slice(id), description.partitions.len());
        }
    }

    /// Connects to `address` with a short timeout, because other servers can be asked instead. Skips a suspect server.
    async fn try_connection(&self, address: &Address) -> Option<Arc<Connection>> {
        if self.is_suspect(address) {
            return None;
        }
        let connection = timeout(limits::FALLBACK_CONNECT_TIMEOUT, self.connection(address)).await.ok()?.ok()?;
        (!connection.is_isolated()).then_some(connection)
    }

    pub(super) fn topic_slot(&self, topic: &str) -> Arc<TopicSlot> {
        let mut topics = self.topics.lock();
        if let Some(slot) = topics.get(topic) {
            return slot.clone();
        }
        if topics.len() >= limits::TOPIC_COUNT_MAX {
            topics.clear();
        }
        topics.entry(topic.to_owned()).or_default().clone()
    }

    /// The cached topic metadata, if any.
    pub(crate) fn cached_topic(&self, topic: &str) -> Option<Arc<wire::TopicDescription>> {
        self.topics.lock().get(topic)?.description.get().cloned()
    }

    /// Describes the results topic of `jobs`. What was cached for an earlier queue of that name is not used, because
    /// the results topic may have been re-created with it.
    pub(crate) async fn describe_results(
        &self,
        jobs: &wire::TopicDescription,
    ) -> Result<Arc<wire::TopicDescription>, Error> {
        let name = &jobs.results_topic;
        if self.topic_slot(name).jobs_topic_id != jobs.topic_id {
            let slot = TopicSlot { jobs_topic_id: jobs.topic_id.clone(), ..Default::default() };
            self.topics.lock().insert(name.clone(), Arc::new(slot));
        }
        match self.cached_topic(name) {
            Some(topic) => Ok(topic),
            None => Box::pin(self.describe_with_retries(name)).await,
        }
    }

    /// What [`Self::describe_results`] would return without a request.
    pub(crate) fn cached_results(&self, jobs: &wire::TopicDescription) -> Option<Arc<wire::TopicDescription>> {
        let topics = self.topics.lock();
        topics.get(&jobs.results_topic).filter(|slot| slot.jobs_topic_id == jobs.topic_id)?.description.get().cloned()
    }

    /// Records that a batch was written to `topic_id`. Evicts an older topic of the same name.
    pub(crate) fn record_write(&self, topic: &str, topic_id: &[u8]) {
        if self.cached_topic(topic).is_some_and(|known| !topic_id.is_empty() && known.topic_id != topic_id) {
            self.forget_topic(topic);
        }
    }

    pub(crate) fn forget_topic(&self, topic: &str) {
        self.topics.lock().remove(topic);
    }

    pub(super) async fn partition(&self, topic: &str, partition: u32) -> Result<wire::PartitionDescription, Error> {
        let mut description = self.describe(topic).await?;
        // The partition may have been added since, and a server may not know that yet.
        for _ in 0..self.seeds.len() {
            if (partition as usize) < description.partitions.len() {
                break;
            }
            self.preferred.fetch_add(1, Ordering::Relaxed);
            description = Box::pin(self.refresh_topic(topic)).await?;
        }
        let count = self.partition_counts.lock().get(&description.topic_id).copied().unwrap_or_default();
        match description.partitions.iter().find(|known| known.partition == partition) {
            Some(known) => Ok(known.clone()),
            None if (partition as usize) < count => Err(Error::Unreachable {
                servers: format!("the replicas of {topic}/{partition}"),
                reason: "the servers that respond do not know this partition yet".to_owned(),
            }),
            None => Err(wire::Error {
                code: ErrorCode::TargetNotFound.into(),
                message: format!("topic {topic} has no partition {partition}"),
                field: "partition".to_owned(),
                ..Default::default()
            }
            .into()),
        }
    }

    /// Updates the leader cache from `error`.
    pub(crate) fn learn(&self, target: &Target, error: &Error) {
        let Target::Leader { topic, partition } = target else { return };
        if let Some(leader) = named_leader(error) {
            self.topic_slot(topic).leaders.lock().insert(*partition, leader.to_owned());
        } else if classify(error) != RetryClass::Fatal
            && !matches!(error.code(), Some(ErrorCode::Overloaded | ErrorCode::RateLimitExceeded))
        {
            self.forget_topic(topic);
            // Ask another server next time; this one's metadata may still be stale.
            self.preferred.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn describe_at(connection: &Connection, body: &Body, deadline: Instant) -> Result<wire::TopicDescription, Error> {
    match connection.exchange(body.clone(), &[], deadline).await? {
        (Body::TopicDescription(description), _) => {
            check_format(&description)?;
            Ok(description.join_added())
        }
        (Body::Error(error), _) => Err(error.into()),
        _ => Err(Error::unexpected(connection.address().as_str())),
    }
}

/// The number of partitions without a known leader.
fn leaderless_count(description: &wire::TopicDescription) -> usize {
    description.partitions.iter().filter(|partition| partition.leader_address.is_empty()).count()
}
