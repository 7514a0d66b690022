//! The batching, idempotent producer.
//!
//! ```text
//!   layout.rs        chooses an event's partition, and repartitions when the topic gains partitions
//!   accumulator.rs   collects the events of one partition into batches
//!   congestion.rs    holds small batches back while the brokers are overloaded
//!   pipeline.rs      moves the batches of one partition into its in-flight window
//!   in_flight.rs     assigns sequence numbers, sends and retries
//!   delivery.rs      reports a batch's outcome to the senders of its events
//!   failures.rs      keeps the failures that no sender has read, for the next flush
//!   dedup.rs         keeps an event that the application resends from being written twice
//!   lane.rs          sends already encoded batches, bypassing the accumulator
//!   buffer_pool.rs   reuses the memory of written batches
//! ```

mod accumulator;
mod buffer_pool;
mod congestion;
mod dedup;
pub(crate) mod delivery;
mod failures;
pub(crate) mod in_flight;
pub(crate) mod lane;
mod layout;
mod pipeline;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use arqon_proto::{Compression, RecordLimit, RecordParts, TopicClass, limits::PAYLOAD_SIZE_MAX, wire};
use futures_util::future::BoxFuture;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};
use wire::Durability;

use self::{
    accumulator::{Added, Shared},
    delivery::{Delivery, Outcome, Receipt},
    layout::{Layouts, PartitionCounts},
    pipeline::SendAt,
};
use crate::{
    error::Error,
    event::{NewEvent, check_large_size},
    job_scope::JobScope,
    jobs::{handle::JobHandle, parent::Parent, results::Results, version_pin::VersionPin},
    limits,
    transport::router::Router,
};

/// Batching and durability settings of a [`Producer`].
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// How long an event may wait for its batch to fill while other batches are in flight; at most 5 ms. With nothing
    /// in flight, an event is sent immediately. With one batch of its partition in flight, the next is sent as soon as
    /// the sending task yields. While 32 or more batches are in flight and queue at the brokers, events wait longer, so
    /// that batches grow.
    pub linger: Duration,
    /// Maximum batch size in bytes, before compression. A batch is sent earlier, at 256 KiB, unless the in-flight limit
    /// is reached.
    pub batch_size: usize,
    /// How batches are compressed. [`Compression::None`] leaves the choice to
    /// [`Client::with_compression`](crate::Client::with_compression), or else to the topic's default.
    pub compression: Compression,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// Maximum unacknowledged batches per partition, 1 to 5.
    pub in_flight_max: usize,
    /// Maximum bytes of unacknowledged events. When the buffer is full, `send` waits (backpressure).
    pub buffer_size: usize,
    /// Always write to this partition, whatever the key.
    pub partition: Option<u32>,
    /// The producer id that consumers see; random if `None`. It may be reused across restarts or by several producers
    /// at once, because each gets its own epoch. Events resent after a restart are not deduplicated; for jobs, use
    /// [`NewEvent::job_id`].
    pub producer_id: Option<[u8; 16]>,
    /// A value above 0 enables fencing: once a later producer with the same `producer_id` writes, this one's events
    /// are rejected with `PRODUCER_FENCED`.
    pub producer_epoch: u32,
}

impl Default for ProducerOptions {
    /// Linger 1 ms, batches of up to 1 MiB, the topic's compression, majority-fsync, 5 in flight, a buffer
    /// of 32 MiB, any partition, a random id.
    fn default() -> Self {
        Self {
            linger: Duration::from_millis(1),
            batch_size: 1 << 20,
            compression: Compression::None,
            durability: Durability::MajorityFsync,
            in_flight_max: limits::IN_FLIGHT_COUNT_MAX,
            buffer_size: 32 << 20,
            partition: None,
            producer_id: None,
            producer_epoch: 0,
        }
    }
}

impl ProducerOptions {
    fn check(&self, partition_count: u32) -> Result<(), Error> {
        if self.linger > limits::LINGER_MAX {
            return Err(Error::invalid(
                "linger",
                format!("is {} ms, the limit is {} ms", self.linger.as_millis(), limits::LINGER_MAX.as_millis()),
            ));
        }
        let batch_size_max = arqon_proto::limits::BATCH_SIZE_MAX / 2;
        if self.batch_size == 0 || self.batch_size > batch_size_max {
            return Err(Error::invalid(
                "batch_size",
                format!("must be 1 to {batch_size_max} bytes, not {}", self.batch_size),
            ));
        }
        if self.in_flight_max == 0 || self.in_flight_max > limits::IN_FLIGHT_COUNT_MAX {
            return Err(Error::invalid(
                "in_flight_max",
                format!("must be 1 to {}, not {}", limits::IN_FLIGHT_COUNT_MAX, self.in_flight_max),
            ));
        }
        let buffer_size_min = arqon_proto::limits::RECORD_SIZE_MAX;
        if self.buffer_size < buffer_size_min || self.buffer_size > Semaphore::MAX_PERMITS.min(u32::MAX as usize) {
            return Err(Error::invalid(
                "buffer_size",
                format!("must be {buffer_size_min} to {} bytes, not {}", u32::MAX, self.buffer_size),
            ));
        }
        match self.partition {
            Some(partition) if partition >= partition_count => {
                Err(Error::invalid("partition", format!("{partition} does not exist, the topic has {partition_count}")))
            }
            _ => Ok(()),
        }
    }
}

/// An event that was rejected, with the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub struct SendError {
    /// Why the event was rejected.
    pub error: Error,
    /// The event as it was given.
    pub event: Box<NewEvent>,
}

impl From<SendError> for Error {
    fn from(rejected: SendError) -> Self {
        rejected.error
    }
}

/// An idempotent producer for one topic. Cheap to clone; clones share buffers and ordering.
///
/// Within a partition, events are stored in `send` order. Each carries a producer id and a sequence number, so an event
/// that is retried after a lost connection or a leader change is stored once.
///
/// An event with a key is placed by the topic's [`wire::Partitioner`]. Events without a key are spread round-robin,
/// switching partition after one linger period or a full batch. A job with an id but no key is partitioned by its id.
/// In a queue that got partitions while in use, keys and ids keep to the earlier ones until `topic alter --spread-keys`.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{NewEvent, ProducerOptions};
/// let producer = client.producer("greetings", ProducerOptions::default()).await?;
/// let first = producer.send(NewEvent::new("hello")).await?;
/// let second = producer.send(NewEvent::new("world")).await?;
/// println!("at {} and {}", first.await?.offset, second.await?.offset);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Producer {
    inner: Arc<Inner>,
    store: Option<StorePayload>,
    delete_misplaced: Option<DeleteMisplaced>,
}

/// Writes a tombstone to the partitions that have its key although the partitioner chooses another one. The client
/// supplies it, because it reads the topic.
pub(crate) type DeleteMisplaced = Arc<dyn Fn(NewEvent) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// Moves the payload of a job for a topic to an artifact. The client supplies it, because artifacts use producers.
pub(crate) type StorePayload =
    Arc<dyn Fn(Arc<str>, NewEvent) -> BoxFuture<'static, Result<NewEvent, Error>> + Send + Sync>;

struct Inner {
    router: Arc<Router>,
    results: Arc<Results>,
    layouts: Arc<Layouts>,
    is_jobs_topic: bool,
    is_compacted: bool,
    is_events_topic: bool,
    /// Whether a tombstone in the partition that this producer chooses may miss its key.
    may_miss_keys: bool,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.layouts.shared.is_abandoned.store(true, Ordering::Relaxed);
        self.layouts.changed.notify_one();
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("topic", &self.shared().topic).finish_non_exhaustive()
    }
}

impl Producer {
    pub(crate) fn open(
        router: Arc<Router>,
        results: Arc<Results>,
        description: &wire::TopicDescription,
        options: ProducerOptions,
        client_compression: Option<Compression>,
        stops_on_failure: bool,
    ) -> Result<Self, Error> {
        let topic = description.topic.as_str();
        let partition_count = description.partitions.len() as u32;
        if partition_count == 0 {
            return Err(Error::invalid("topic", format!("{topic} has no partitions")));
        }
        options.check(partition_count)?;
        let has_keys = options.partition.is_none();
        let mut shared = Shared::new(topic, router.options.request_timeout, options, stops_on_failure);
        shared.batch_limit = router.batch_limit.clone();
        shared.partitioner = description.partitioner();
        shared.client_compression = client_compression.filter(|_| description.artifacts_of.is_empty());
        shared.topic_compression = AtomicU32::new(description.compression);
        shared.message_size_max = AtomicU32::new(description.message_size_max);
        shared.spreads_jobs =
            description.queue.as_ref().is_some_and(|queue| queue.concurrency > 0 || queue.rate.is_some());
        let layouts = Arc::new(Layouts::new(router.clone(), Arc::new(shared), PartitionCounts::of(description)));
        if has_keys {
            tokio::spawn(layouts.clone().watch_partitions());
        }
        let is_jobs_topic = description.class == TopicClass::Jobs.name();
        if is_jobs_topic {
            // No write is rejected when a queue grows, and short-lived producers end before their own refresh.
            router.refresh_if_due(topic);
        }
        let is_compacted = description.compaction.is_some();
        let is_events_topic = description.class == TopicClass::Events.name();
        let may_miss_keys = has_keys && description.may_have_misplaced_keys();
        let inner = Inner { router, results, layouts, is_jobs_topic, is_compacted, is_events_topic, may_miss_keys };
        Ok(Self { inner: Arc::new(inner), store: None, delete_misplaced: None })
    }

    pub(crate) fn with_delete_misplaced(self, create: impl FnOnce() -> DeleteMisplaced) -> Self {
        Self { delete_misplaced: self.inner.may_miss_keys.then(create), ..self }
    }

    pub(crate) fn with_store(self, store: StorePayload) -> Self {
        Self { store: self.takes_jobs().then_some(store), ..self }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.inner.layouts.shared
    }

    /// Whether the topic is a job queue. On other topics, job options are ordinary headers with no effect.
    #[must_use]
    pub fn takes_jobs(&self) -> bool {
        self.inner.is_jobs_topic
    }

    /// The id under which this producer's events are de-duplicated.
    #[must_use]
    pub fn producer_id(&self) -> [u8; 16] {
        self.shared().producer_id
    }

    /// Queues an event, waiting only for buffer space. Await the [`Delivery`] to get the receipt.
    ///
    /// On a queue with `large_payloads`, a payload above 1 MiB is first uploaded as an artifact. If Kafka producers may
    /// put a key in any partition of a compacted topic, a tombstone first reads the topic and deletes its key there.
    ///
    /// The event is sent in the background and is lost if `main` returns first. Await the delivery, or call
    /// [`Producer::flush`] or [`Producer::close`] before exiting.
    ///
    /// # Errors
    /// [`SendError`], containing the event, if it exceeds a limit or the producer is closed.
    pub async fn send(&self, mut event: NewEvent) -> Result<Delivery, SendError> {
        self.send_in_place(&mut event).await.map_err(|error| SendError { error, event: Box::new(event) })
    }

    /// Borrows the event, so that the futures of its callers hold it only once.
    async fn send_in_place(&self, event: &mut NewEvent) -> Result<Delivery, Error> {
        JobScope::require_effects("publish events or submit jobs")?;
        if self.takes_jobs() {
            let pin = VersionPin::current();
            if pin.app_version().is_some() {
                *event = pin.apply(std::mem::take(event));
            }
            if let Some(parent) = Parent::current() {
                *event = std::mem::take(event).parent(&parent);
            }
        }
        if let Some(delete_misplaced) = &self.delete_misplaced
            && event.is_tombstone()
            && !event.key.is_empty()
            && !self.shared().buffer_space.is_closed()
        {
            let deleted = delete_misplaced(event.clone());
            deleted.await?;
        }
        match event.is_large() {
            true => Box::pin(async { self.queue(&self.with_payload_stored(event.clone()).await?).await }).await,
            false => self.queue(event).await,
        }
    }

    /// Moves a job's payload to an artifact if it exceeds the limit.
    ///
    /// # Errors
    /// The queue has not opted in to large payloads, or the upload failed.
    #[doc(hidden)]
    pub async fn with_payload_stored(&self, job: NewEvent) -> Result<NewEvent, Error> {
        let Some(store) = self.store_for(&job) else { return Ok(job) };
        self.check_large_payload(job.payload.len()).await?;
        job.check_job_options()?;
        store(self.shared().topic.clone(), job).await
    }

    /// `None` unless this is a job whose payload can only travel as an artifact.
    fn store_for(&self, event: &NewEvent) -> Option<&StorePayload> {
        self.store.as_ref().filter(|_| event.is_large())
    }

    async fn check_large_payload(&self, size: usize) -> Result<(), Error> {
        let topic = &self.shared().topic;
        if !self.inner.router.describe_fresh(topic).await?.queue.as_ref().is_some_and(|queue| queue.large_payloads) {
            let size =
                if size > PAYLOAD_SIZE_MAX { format!("{size} bytes") } else { "too many bytes as JSON".to_owned() };
            let reason = format!(
                "has {size}, the limit is {PAYLOAD_SIZE_MAX}; store large data as an artifact (arqon artifact put), \
                 or run `arqon queue set {topic} --large-payloads`"
            );
            return Err(Error::invalid("payload", reason));
        }
        check_large_size(size as u64)
    }

    /// Checks a job's size and options without sending it, so that a caller can submit all of its jobs or none.
    ///
    /// # Errors
    /// As [`Producer::send`]. The broker may still refuse the job, as for a schema or a policy.
    #[doc(hidden)]
    pub async fn check(&self, job: &NewEvent) -> Result<(), Error> {
        if job.has_job_options() {
            job.check_job_options()?;
        }
        let limit = RecordLimit::of(self.shared().message_size_max.load(Ordering::Relaxed));
        if self.store_for(job).is_none() {
            return job.checked_within(limit, |_| ());
        }
        self.check_large_payload(job.payload.len()).await?;
        NewEvent { payload: Default::default(), ..job.clone() }.checked_within(limit, |_| ())
    }

    /// Looks up the topic's limit again, because it may have been raised.
    async fn refresh_limit(&self) -> Result<RecordLimit, Error> {
        let setting = self.inner.router.describe_fresh(&self.shared().topic).await?.message_size_max;
        self.shared().message_size_max.store(setting, Ordering::Relaxed);
        Ok(RecordLimit::of(setting))
    }

    async fn queue(&self, event: &NewEvent) -> Result<Delivery, Error> {
        // The broker would reject the whole batch.
        if self.inner.is_compacted && event.key.is_empty() {
            let reason = format!("is missing; {} is compacted, so every event needs one", self.shared().topic);
            return Err(Error::invalid("key", reason));
        }
        if self.takes_jobs() && event.has_job_options() {
            event.check_job_options()?;
        }
        let mut limit = RecordLimit::of(self.shared().message_size_max.load(Ordering::Relaxed));
        if event.payload.len() > limit.payload_size() && self.inner.is_events_topic {
            limit = Box::pin(self.refresh_limit()).await?;
        }
        let buffer_space = &self.shared().buffer_space;
        let taken = event.checked_within(limit, |record| {
            let size = record.encoded_size();
            match buffer_space.try_acquire_many(size as u32) {
                Ok(permit) => Ok(self.add(event, &record, permit)),
                Err(_) => Err(size),
            }
        })?;
        match taken {
            Ok(delivery) => delivery,
            Err(size) if size > self.shared().options.buffer_size => {
                let buffer_size = self.shared().options.buffer_size;
                Err(Error::invalid(
                    "buffer_size",
                    format!("is {buffer_size} bytes, but the event has {size}; raise it"),
                ))
            }
            Err(size) => {
                let permit = buffer_space.acquire_many(size as u32).await.map_err(|_| Error::Closed)?;
                event.checked_within(limit, |record| self.add(event, &record, permit)).flatten()
            }
        }
    }

    /// Adds a validated record to its partition's batch. `permit` reserves the buffer space.
    fn add(&self, event: &NewEvent, record: &RecordParts<'_>, permit: SemaphorePermit<'_>) -> Result<Delivery, Error> {
        let layouts = &self.inner.layouts;
        let shared = self.shared();
        if event.id.is_none()
            && !self.inner.is_compacted
            && let Some(delivery) = shared.dedup.join(record, shared.request_timeout)
        {
            return Ok(delivery);
        }
        loop {
            let pipelines = layouts.newest();
            let partition = match shared.options.partition {
                Some(partition) => partition,
                None => {
                    let headers = || record.headers.iter().map(|(name, value)| (&**name, &**value));
                    pipelines.layout.partition(record.key, headers, shared)
                }
            };
            match layouts.pipeline(pipelines, partition).add(|accumulator| accumulator.add(record, event.id))? {
                Added::New(delivery) => {
                    // The permit is released when the batch is resolved.
                    permit.forget();
                    return Ok(delivery);
                }
                Added::Known(delivery) => return Ok(delivery),
                // The next layout is there already.
                Added::Superseded => {}
            }
        }
    }

    /// Sends an event and waits for the acknowledgement.
    ///
    /// After a transient error ([`Error::is_transient`]) it is safe to publish the same event again with this producer.
    /// It is stored once; see [`NewEvent::id`].
    ///
    /// # Errors
    /// The errors of [`Producer::send`], or the server's. `UNKNOWN_OUTCOME` if the request times out and the event may
    /// or may not have been written; the producer then keeps retrying.
    pub async fn publish(&self, mut event: NewEvent) -> Result<Receipt, Error> {
        let delivery = self.send_in_place(&mut event).await?;
        drop(event);
        delivery.await
    }

    /// Like [`Producer::publish`], for a job. Returns a handle to await, inspect or cancel it.
    ///
    /// # Errors
    /// Same as [`Producer::publish`]. [`Error::Invalid`] if the topic is not a jobs topic; nothing is written then.
    pub async fn submit(&self, mut job: NewEvent) -> Result<JobHandle, Error> {
        if !self.takes_jobs() {
            return Err(Error::invalid("topic", format!("{} is not a jobs topic", self.shared().topic)));
        }
        let delivery = self.send_in_place(&mut job).await?;
        drop(job);
        let Receipt { topic, partition, offset, time_ms, .. } = delivery.await?;
        Ok(JobHandle::new(self.inner.router.clone(), self.inner.results.clone(), topic, partition, offset, time_ms))
    }

    /// Sends all buffered events without lingering and waits until each is written or has failed.
    ///
    /// # Errors
    /// An event has failed since the last flush, and its [`Delivery`] was not awaited. The error is that of the first
    /// such event. [`Error::Closed`] if the runtime is shutting down.
    pub async fn flush(&self) -> Result<(), Error> {
        self.finish(false).await
    }

    /// Stops accepting events, then flushes like [`Producer::flush`].
    ///
    /// # Errors
    /// Same as [`Producer::flush`].
    pub async fn close(&self) -> Result<(), Error> {
        self.finish(true).await
    }

    /// Like [`Producer::close`], but waits at most `grace`. Returns the number of events that are unconfirmed, or have
    /// failed without their deliveries being awaited.
    pub async fn close_within(&self, grace: Duration) -> u64 {
        let _timed_out = timeout(grace, self.drain(true)).await;
        let unconfirmed: u64 = self.release_batches(true).iter().map(|outcome| u64::from(outcome.event_count())).sum();
        unconfirmed + self.shared().failures.take().map_or(0, |failed| failed.count)
    }

    async fn finish(&self, closes: bool) -> Result<(), Error> {
        self.drain(closes).await?;
        self.shared().failures.take().map_or(Ok(()), |failed| Err(failed.into_error(&self.shared().topic)))
    }

    /// Waits until each event is written or has failed, for a caller that awaits all deliveries.
    pub(crate) async fn drain(&self, closes: bool) -> Result<(), Error> {
        for outcome in self.release_batches(closes) {
            outcome.clone().wait().await;
            if outcome.is_closed() {
                return Err(Error::Closed);
            }
        }
        Ok(())
    }

    /// Releases all buffered batches for sending and returns the outcomes to await.
    fn release_batches(&self, closes: bool) -> Vec<Arc<Outcome>> {
        if closes {
            self.shared().buffer_space.close();
        }
        let pipelines = self.inner.layouts.open();
        pipelines.flat_map(|pipeline| pipeline.add(|accumulator| (accumulator.flush(closes), SendAt::Now))).collect()
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::partition_of;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn out_of_range_options_are_rejected_by_name() {
        let rejected = |change: fn(&mut ProducerOptions)| {
            let mut options = ProducerOptions::default();
            change(&mut options);
            options.check(4).unwrap_err().to_string()
        };
        assert!(rejected(|o| o.linger = Duration::from_secs(1)).starts_with("linger "));
        assert!(rejected(|o| o.batch_size = 0).starts_with("batch_size "));
        assert!(rejected(|o| o.in_flight_max = 6).starts_with("in_flight_max "));
        assert!(rejected(|o| o.buffer_size = 1).starts_with("buffer_size "));
        assert!(rejected(|o| o.partition = Some(4)).starts_with("partition "));
        ProducerOptions::default().check(4).unwrap();
    }

    #[test]
    fn keys_are_partitioned_by_xxh3() {
        // Other clients compute the same: these values are part of the protocol.
        let partitions: Vec<u32> = ["", "a", "job-1", "job-2"].map(|key| partition_of(key.as_bytes(), 12)).to_vec();
        assert_eq!(partitions, ["", "a", "job-1", "job-2"].map(|key| (xxh3_64(key.as_bytes()) % 12) as u32));
        assert_eq!(xxh3_64(b""), 0x2d06_8005_38d3_94c2);
    }
}
