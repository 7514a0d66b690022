//! Queue administration: settings, pause, resume and dead letters.

use std::collections::BTreeMap;

use arqon_proto::{
    Feature,
    wire::{self, frame::Body},
};

use super::{Client, refusals::Retried};
use crate::{
    error::{Error, invalid_name},
    event::Event,
    jobs::{dead_letters::DeadLetters, queue::describe_queue},
    transport::router::Target,
};

impl Client {
    /// Returns the limits and other settings of a queue.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it is not a jobs topic, or as [`Client::describe_topic`].
    pub async fn queue_settings(&self, topic: &str) -> Result<wire::QueueSettings, Error> {
        let described = describe_queue(self.router(), topic).await?;
        Ok(described.queue.as_deref().copied().unwrap_or_default())
    }

    /// Changes the settings that are present in `change`, and returns all settings. A concurrency of 0, or a rate with a
    /// count of 0, removes that limit. Requires the `admin` permission on the topic.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::wire::{QueueSettingsChange, Rate};
    /// let rate = Some(Rate { count: 10, period_ms: 1_000 });
    /// client.configure_queue("demo.jobs", QueueSettingsChange { rate, ..Default::default() }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `VALIDATION_ERROR` naming the field, `AUTHORIZATION_DENIED` (also through a Shield), or as
    /// [`Client::queue_settings`].
    pub async fn configure_queue(
        &self,
        topic: &str,
        change: wire::QueueSettingsChange,
    ) -> Result<wire::QueueSettings, Error> {
        let described = self.declare_queue(topic, Some(change), None).await?;
        Ok(described.queue.as_deref().copied().unwrap_or_default())
    }

    /// Like [`Client::configure_queue`], and records what the code of the queue's task declares, if the cluster's format
    /// can store that.
    ///
    /// # Errors
    /// As [`Client::configure_queue`].
    #[doc(hidden)]
    pub async fn declare_queue(
        &self,
        topic: &str,
        change: Option<wire::QueueSettingsChange>,
        task: Option<wire::QueueTask>,
    ) -> Result<wire::TopicDescription, Error> {
        let known = describe_queue(self.router(), topic).await?;
        let task = task.filter(|_| known.format >= Feature::QueueTasks.format());
        if change.is_none() && task.is_none() {
            return self.describe_topic(topic).await;
        }
        let request = wire::ConfigureQueue { topic: topic.into(), change, task, ..Default::default() };
        let Body::TopicDescription(described) = self.admin_request(topic, Body::ConfigureQueue(request)).await? else {
            return Err(Error::unexpected(topic));
        };
        // The first upload would create the artifacts topic, but submitters and workers rarely may.
        #[cfg(feature = "artifacts")]
        if change.is_some_and(|change| change.large_payloads == Some(true))
            && let Err(error) = crate::artifacts::topic::ArtifactTopic::open(&self.session, topic).await
            && !error.is_denied()
        {
            return Err(error);
        }
        Ok(described)
    }

    /// Pauses delivery of `topic` to `group`, or with `None` to all current and future groups. Workers may finish the
    /// jobs they hold, and new jobs are still accepted. Requires the `admin` permission on the topic.
    ///
    /// # Errors
    /// `VALIDATION_ERROR` if it is not a jobs topic, `AUTHORIZATION_DENIED` (also through a Shield), or a timeout.
    /// After a timeout some partitions may be paused; the call is safe to retry.
    pub async fn pause_queue(&self, topic: &str, group: Option<&str>) -> Result<(), Error> {
        self.set_pause(topic, group, true).await
    }

    /// Resumes `group`, though a topic-wide pause still applies to it. With `None`, lifts every pause on the topic.
    ///
    /// # Errors
    /// Same as [`Client::pause_queue`].
    pub async fn resume_queue(&self, topic: &str, group: Option<&str>) -> Result<(), Error> {
        self.set_pause(topic, group, false).await
    }

    async fn set_pause(&self, topic: &str, group: Option<&str>, paused: bool) -> Result<(), Error> {
        // On the wire an empty name stands for all.
        group.map_or(Ok(()), |group| arqon_proto::check_tenant("group", group)).map_err(invalid_name)?;
        let request = wire::PauseQueueRequest { topic: topic.into(), group: group.unwrap_or_default().into(), paused };
        match self.admin_request(topic, Body::PauseQueue(request)).await? {
            Body::QueuePaused(_) => Ok(()),
            _ => Err(Error::unexpected(topic)),
        }
    }

    /// Lists the open dead letters of `topic`: those not yet retried or dropped. Reading them requires permission to
    /// subscribe to `<topic>.dead`.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// let mut letters = client.dead_letters("demo.jobs").await?;
    /// let mut again = Vec::new();
    /// println!("{} jobs were dead-lettered", letters.count());
    /// while let Some(letter) = letters.next().await? {
    ///     if letter.headers["arqonbus-dead-reason"].contains("timed out") {
    ///         again.push(letter);
    ///     }
    /// }
    /// client.retry_dead_letters("demo.jobs", &again).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `VALIDATION_ERROR` if it is not a jobs topic, `AUTHORIZATION_DENIED` (also through a Shield), or a timeout.
    pub async fn dead_letters(&self, topic: &str) -> Result<DeadLetters, Error> {
        match self
            .admin_request(topic, Body::ListDeadLetters(wire::ListDeadLettersRequest { topic: topic.into() }))
            .await?
        {
            Body::DeadLettersListed(listed) => Ok(DeadLetters::new(self.clone(), listed)),
            _ => Err(Error::unexpected(topic)),
        }
    }

    /// Requeues each open dead letter in `letters` as a new job with a fresh attempt count. Idempotent. Returns how
    /// many were open, which may be too low after a lost response. Requires the `admin` permission on the jobs topic.
    ///
    /// # Errors
    /// [`Error::Invalid`] if an event is not a dead letter of `topic`, or its job [may have fired](Client::may_have_fired);
    /// nothing is changed then. Otherwise the same as [`Client::pause_queue`].
    pub async fn retry_dead_letters(&self, topic: &str, letters: &[Event]) -> Result<u64, Error> {
        let offsets = dead_letter_offsets(topic, letters)?;
        let causes: Vec<_> = letters.iter().map(|letter| letter.cause.clone()).collect();
        let count = self.may_have_fired(topic, &causes).await?.into_iter().filter(|fired| *fired).count();
        if count > 0 {
            let reason = format!("is required, because {count} of {} dead-lettered jobs may have fired", letters.len());
            return Err(Error::invalid("refire", reason));
        }
        self.handle_dead_letters_at(topic, &offsets, true).await
    }

    /// Like [`Client::retry_dead_letters`], but also for jobs that may have fired, which then fire again.
    ///
    /// # Errors
    /// The other errors of [`Client::retry_dead_letters`].
    pub async fn refire_dead_letters(&self, topic: &str, letters: &[Event]) -> Result<u64, Error> {
        self.handle_dead_letters_at(topic, &dead_letter_offsets(topic, letters)?, true).await
    }

    /// Closes dead letters permanently and returns how many were open. Their events remain until retention ends.
    ///
    /// # Errors
    /// Same as [`Client::refire_dead_letters`].
    pub async fn drop_dead_letters(&self, topic: &str, letters: &[Event]) -> Result<u64, Error> {
        self.handle_dead_letters_at(topic, &dead_letter_offsets(topic, letters)?, false).await
    }

    async fn handle_dead_letters_at(
        &self,
        topic: &str,
        by_partition: &BTreeMap<u32, Vec<u64>>,
        retry: bool,
    ) -> Result<u64, Error> {
        let mut retried = Retried::default();
        for (&partition, offsets) in by_partition {
            self.handle_dead_letters_in((topic, partition), offsets, retry, &mut retried).await?;
        }
        retried.into_count()
    }

    pub(super) async fn handle_dead_letters_in(
        &self,
        (topic, partition): (&str, u32),
        offsets: &[u64],
        retry: bool,
        retried: &mut Retried,
    ) -> Result<(), Error> {
        for offsets in offsets.chunks(arqon_proto::limits::DEAD_LETTER_COUNT_MAX).map(<[u64]>::to_vec) {
            let request =
                wire::HandleDeadLettersRequest { topic: topic.into(), partition, offsets, retry, lists_refusals: true };
            retried.add_dead_letters(match self.admin_request(topic, Body::HandleDeadLetters(request)).await {
                Ok(Body::DeadLettersHandled(handled)) => Ok(handled),
                Ok(_) => Err(Error::unexpected(topic)),
                Err(error) => Err(error),
            })?;
        }
        Ok(())
    }

    /// Sends an idempotent admin request to any node, which forwards it to the leaders.
    pub(super) async fn admin_request(&self, topic: &str, request: Body) -> Result<Body, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        if let Some(response) = self.router().check_effects(&request).await? {
            return Ok(response);
        }
        let what = format!("manage queue {topic}");
        Ok(self.router().request(&Target::Any, &request, &[], 0, &what).await?.0)
    }
}

/// By partition.
fn dead_letter_offsets(topic: &str, letters: &[Event]) -> Result<BTreeMap<u32, Vec<u64>>, Error> {
    let mut by_partition = BTreeMap::<u32, Vec<u64>>::new();
    for dead_letter in letters {
        if dead_letter.topic.strip_suffix(".dead") != Some(topic) {
            let reason = format!("contains an event from {}, expected {topic}.dead", dead_letter.topic);
            return Err(Error::invalid("letters", reason));
        }
        by_partition.entry(dead_letter.partition).or_default().push(dead_letter.offset);
    }
    Ok(by_partition)
}

impl DeadLetters {
    /// Creates a reader for the dead letters listed in a control-plane response.
    #[must_use]
    pub fn new(client: Client, listed: wire::ListDeadLettersResponse) -> Self {
        let loader = client.session.payload_loader();
        Self::open(client.session.router, loader, listed)
    }
}
