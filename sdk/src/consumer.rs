//! The plain consumer: reads partitions from a position on, without a group.

mod feed;
mod fetch_size;
pub(crate) mod group;
mod member;
pub(crate) mod offsets;
mod order;
pub(crate) mod payloads;
pub(crate) mod position;
mod reader;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use arqon_proto::{limits::POLL_WAIT_MS_MAX, wire};
use tokio::{
    sync::{mpsc, watch},
    task::AbortHandle,
    time::{Instant, sleep},
};
use wire::ErrorCode;

use self::{
    feed::Feed,
    fetch_size::FetchSize,
    offsets::{ExpectedTopic, From, list_offsets},
    order::ReadOrder,
    payloads::{HeldEvent, PayloadLoader},
    position::{Cursor, Position},
    reader::{Chunk, ReaderMessage, Source},
};
use crate::{
    error::{Error, invalid_name},
    event::Event,
    transport::router::Router,
};

/// What a [`Consumer`] reads.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// Where to start, in each partition.
    pub from: From,
    /// The partitions to read; all when `None`.
    pub partitions: Option<Vec<u32>>,
    /// Read the records applied by the replica on this node instead of reading from the leader (TCP only).
    pub any_replica_of: Option<u64>,
    /// Stop at the end offset that each partition had when the consumer started. If compaction passes that offset
    /// meanwhile, the consumer reads on to the end of the compacted events, so that it misses no key.
    pub stop_at_end: bool,
    /// Fetch size in bytes. Two fetches per partition are prefetched. With the default of 1 MiB, a consumer that is
    /// falling behind fetches up to 4 MiB, if the topic has fewer than 16 partitions.
    pub bytes_max: u32,
    /// Long-poll timeout of a fetch at the end of a partition.
    pub wait: Duration,
}

impl Default for ConsumerOptions {
    /// All partitions, from the earliest record, without stopping; fetches of 1 MiB that wait up to 5 s.
    fn default() -> Self {
        Self {
            from: From::Earliest,
            partitions: None,
            any_replica_of: None,
            stop_at_end: false,
            bytes_max: fetch_size::SIZE_DEFAULT,
            wait: Duration::from_secs(5),
        }
    }
}

/// Reads one topic, in order within each partition and without duplicates. Only compaction leaves gaps.
///
/// Partitions added later are read too, unless [`ConsumerOptions::partitions`] is set, and per-key order is preserved
/// across the change. After a server failure, the consumer waits and resumes where it stopped.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{ConsumerOptions, From};
/// let options = ConsumerOptions { from: From::Latest, ..Default::default() };
/// let mut consumer = client.consumer("genesis.results", options).await?;
/// while let Some(event) = consumer.next().await? {
///     println!("{}/{}: {}", event.partition, event.offset, event.schema);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Consumer {
    ready: VecDeque<Chunk>,
    messages: mpsc::Receiver<Result<ReaderMessage, Error>>,
    position: Position,
    failed: Option<Error>,
    stop_at_end: bool,
    feed: AbortHandle,
    loader: Option<Arc<PayloadLoader>>,
    held: Option<Box<HeldEvent>>,
}

impl Consumer {
    /// Opens a consumer at [`ConsumerOptions::from`].
    pub(crate) async fn open(router: Arc<Router>, topic: &str, options: ConsumerOptions) -> Result<Self, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        let deadline = Instant::now() + router.options.connect_timeout;
        loop {
            let description = router.describe_fresh(topic).await?;
            let position = Position::new(description.topic.as_str().into(), description.topic_id.clone());
            match Self::start(&router, &description, position, &options, options.from.is_oldest()).await {
                // The server that returned the metadata did not yet know that the topic was re-created.
                Err(error) if error.code() == Some(ErrorCode::TopicRecreated) && Instant::now() < deadline => {
                    sleep(router.options.backoff_max).await;
                }
                started => return started,
            }
        }
    }

    /// Opens a consumer at `position`.
    pub(crate) async fn resume(
        router: Arc<Router>,
        position: &Position,
        options: ConsumerOptions,
    ) -> Result<Self, Error> {
        let topic = position.topic();
        let deadline = Instant::now() + router.options.connect_timeout;
        loop {
            let description = router.describe_fresh(topic).await?;
            let is_same = position.topic_id().is_empty() || description.topic_id == position.topic_id();
            // Partitions are never removed.
            if is_same && description.partitions.len() >= position.partition_count() {
                return Self::start(&router, &description, position.clone(), &options, false).await;
            }
            // The metadata may be stale, but the leader is not.
            if !is_same {
                let recoveries = position.cursor(0).map_or(0, |cursor| cursor.recoveries);
                let expected = ExpectedTopic { topic_id: position.topic_id().clone(), recoveries };
                list_offsets(&router, topic, 0, From::Earliest, None, expected).await?;
            }
            if Instant::now() >= deadline {
                let reason = "the position belongs to the deleted topic";
                return Err(Error::server(
                    ErrorCode::TopicRecreated,
                    format!("topic {topic:?} was re-created: {reason}"),
                ));
            }
            sleep(router.options.backoff_max).await;
        }
    }

    /// Reads a partition from `cursor` on.
    pub(crate) async fn at(
        router: &Arc<Router>,
        description: &wire::TopicDescription,
        (partition, cursor): (u32, Cursor),
        options: &ConsumerOptions,
        is_at_oldest: bool,
    ) -> Result<Self, Error> {
        let mut position = Position::new(description.topic.as_str().into(), description.topic_id.clone());
        position.set(partition, cursor);
        let options = ConsumerOptions { partitions: Some(vec![partition]), ..options.clone() };
        Self::start(router, description, position, &options, is_at_oldest).await
    }

    async fn start(
        router: &Arc<Router>,
        description: &wire::TopicDescription,
        mut position: Position,
        options: &ConsumerOptions,
        is_at_oldest: bool,
    ) -> Result<Self, Error> {
        position.identify(description);
        let partitions = chosen_partitions(description, options.partitions.as_deref())?;
        if options.any_replica_of.is_some() && router.is_websocket() {
            return Err(Error::invalid("any_replica_of", "needs TCP connections to brokers, not a Shield"));
        }
        let node = options.any_replica_of;
        let mut cursors = Vec::with_capacity(partitions.len());
        for at in partitions {
            let partition = at.partition;
            let list = |from, recoveries| {
                let expected = ExpectedTopic { topic_id: position.topic_id().clone(), recoveries };
                list_offsets(router, position.topic(), partition, from, node, expected)
            };
            let known = position.partition_count();
            let cursor = match position.cursor(partition) {
                Some(cursor) => cursor,
                // Added since the position was taken, so that all its events are unread.
                None if known > 0 && partition as usize >= known => Cursor { offset: 0, recoveries: at.recoveries },
                None => {
                    let from = if known > 0 { From::Earliest } else { options.from };
                    Cursor { offset: list(from, at.recoveries).await?, recoveries: at.recoveries }
                }
            };
            let end = match options.stop_at_end {
                true => Some(list(From::Latest, cursor.recoveries).await?),
                false => None,
            };
            cursors.push((partition, cursor, end));
        }
        cursors.iter().for_each(|(partition, cursor, _)| position.set(*partition, *cursor));
        let grows = !options.stop_at_end && options.partitions.is_none();
        // A capacity of one is enough, because each partition's reader holds its next message ready.
        let (sender, messages) = mpsc::channel(1);
        let source = Source {
            router: router.clone(),
            topic: position.topic().into(),
            tenant: router.tenant(),
            topic_id: position.topic_id().clone(),
            node,
            first_fetch_size: FetchSize::new(options.bytes_max, description.partitions.len()),
            wait_ms: options.wait.as_millis().min(u128::from(POLL_WAIT_MS_MAX)) as u32,
            order: watch::Sender::new(ReadOrder::new(grows, description.first_partition_count)),
            messages: sender,
        };
        let mut feed = Feed::new(source.into(), description.partitions.len());
        feed.read(cursors, is_at_oldest);
        let feed = match grows {
            true => tokio::spawn(feed.run_and_grow()).abort_handle(),
            false => tokio::spawn(feed.run()).abort_handle(),
        };
        let ready = VecDeque::new();
        let stop_at_end = options.stop_at_end;
        Ok(Self { ready, messages, position, failed: None, stop_at_end, feed, loader: None, held: None })
    }

    pub(crate) fn with_loader(mut self, loader: Arc<PayloadLoader>) -> Self {
        self.loader = Some(loader);
        self
    }

    /// Stops loading large payloads. Such an event then has an empty payload and an [`Event::payload_reference`], and
    /// [`crate::Client::resolve_payload`] loads it on demand.
    #[must_use]
    pub fn with_payload_references(self) -> Self {
        self.loader.iter().for_each(|loader| loader.disable());
        self
    }

    /// Returns an event with an empty payload and an [`Event::payload_reference`], instead of an error, if the token may
    /// not read its large payload. Other large payloads are still loaded.
    #[must_use]
    pub fn with_references_if_denied(self) -> Self {
        self.loader.iter().for_each(|loader| loader.pass_denied());
        self
    }

    /// Returns the next event, or `None` at the end (only with `stop_at_end`). Cancel-safe: dropping the future loses
    /// no event.
    ///
    /// Waits through outages of any length, logging them with `tracing` once per request timeout.
    ///
    /// # Errors
    /// These errors are fatal, and later calls repeat them: `OFFSET_OUT_OF_RANGE` (with the log start offset) if
    /// records were deleted before they were read, `TOPIC_RECREATED` if the topic was deleted and re-created,
    /// [`Error::Gap`], `DAMAGED`, and a missing permission. With `stop_at_end`, a partition that stays unreadable for
    /// the request timeout also causes a transient error ([`Error::is_transient`]); call again to continue.
    ///
    /// If a large payload cannot be loaded, the position stays before its event and the next call tries again. To get
    /// past it, use [`Consumer::with_payload_references`].
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        'next: loop {
            if let Some(held) = &mut self.held {
                let event = held.load(!self.stop_at_end).await?;
                self.held = None;
                self.position.pass(event.partition, event.offset + 1);
                return Ok(Some(event));
            }
            while let Some(chunk) = self.ready.front_mut() {
                match chunk.next() {
                    Ok(Some(event)) => {
                        if let (Some(_), Some(loader)) = (event.payload_reference(), &self.loader) {
                            self.held = Some(HeldEvent::new(loader, event));
                            continue 'next;
                        }
                        self.position.pass(event.partition, event.offset + 1);
                        return Ok(Some(event));
                    }
                    Ok(None) => _ = self.ready.pop_front(),
                    Err(error) => {
                        self.ready.clear();
                        self.failed = Some(error);
                    }
                }
            }
            if let Some(error) = &self.failed {
                return Err(error.clone());
            }
            match self.messages.recv().await {
                Some(Ok(ReaderMessage::Events(chunks))) => self.ready = chunks.into(),
                Some(Ok(ReaderMessage::Starts(partitions))) => {
                    partitions.into_iter().for_each(|(partition, cursor)| self.position.set(partition, cursor));
                }
                Some(Err(error)) if error.is_transient() && self.stop_at_end => return Err(error),
                Some(Err(error)) if error.is_transient() => {
                    tracing::warn!(topic = self.position.topic(), %error, "fetch failed; retrying");
                }
                Some(Err(error)) => self.failed = Some(error),
                None if self.stop_at_end => return Ok(None),
                None => self.failed = Some(Error::Closed),
            }
        }
    }

    /// The position after the last event returned by [`Consumer::next`]. Save it as text once that event is processed,
    /// and resume from it with [`crate::Client::consumer_from`].
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use arqon_sdk::{ConsumerOptions, Position};
    /// let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    /// let mut consumer = match std::fs::read_to_string("orders.position") {
    ///     Ok(stored) => client.consumer_from(&stored.parse::<Position>()?, options).await?,
    ///     Err(_) => client.consumer("orders.events", options).await?,
    /// };
    /// while let Some(event) = consumer.next().await? {
    ///     println!("{}", event.offset);
    /// }
    /// std::fs::write("orders.position", consumer.position().to_string())?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.position
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.feed.abort();
    }
}

fn chosen_partitions<'a>(
    description: &'a wire::TopicDescription,
    wanted: Option<&[u32]>,
) -> Result<Vec<&'a wire::PartitionDescription>, Error> {
    let known = &description.partitions;
    let Some(wanted) = wanted else { return Ok(known.iter().collect()) };
    if wanted.is_empty() {
        return Err(Error::invalid("partitions", "is empty"));
    }
    match wanted.iter().find(|partition| known.iter().all(|at| at.partition != **partition)) {
        Some(unknown) => Err(Error::invalid(
            "partitions",
            format!("contains {unknown}, but the last partition is {}", known.len().saturating_sub(1)),
        )),
        None => Ok(known.iter().filter(|at| wanted.contains(&at.partition)).collect()),
    }
}
