//! The client: one handle to the bus.

#[cfg(feature = "artifacts")]
mod artifacts;
mod jobs;
pub(crate) mod joins;
mod pipelines;
pub(crate) mod questions;
mod queues;
pub(crate) mod refusals;
pub(crate) mod retries;
mod rigs;
pub(crate) mod schedules;
pub(crate) mod shared;
mod steps;
mod streams;
mod tombstones;
mod topics;

use std::{
    fmt,
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::{Batch, DecodeError, wire};
use bytes::{Bytes, BytesMut};
use wire::frame::Body;

use crate::{
    consumer::{
        Consumer, ConsumerOptions,
        group::{GroupConsumer, GroupOptions},
        offsets::{ExpectedTopic, From, list_offsets},
        position::Position,
    },
    credentials::Credentials,
    error::{Error, invalid_name},
    event::{Event, Events, Origin},
    heartbeat::Heartbeat,
    job_scope::JobScope,
    jobs::handle::JobHandle,
    large_payload,
    options::Options,
    producer::{Producer, ProducerOptions, delivery::Receipt, lane::Submitted},
    session::Session,
    transport::{
        fetch::{Fetched, fetch_raw},
        router::Router,
    },
    worker::{
        Worker,
        options::{Replays, WorkerOptions},
    },
};

/// A handle to the cluster. Cheap to clone; clones share connections.
///
/// ```no_run
/// # async fn example() -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{Client, Options};
/// let client = Client::connect(Options::new(["127.0.0.1:7700,127.0.0.1:7701"], "token")).await?;
/// println!("{} partitions", client.describe_topic("genesis.jobs").await?.partitions.len());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    session: Session,
    heartbeat: Arc<OnceLock<Arc<Heartbeat>>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("options", &self.router().options).finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to the first server that can be reached; each is tried once.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options, the server's refusal (a wrong token), `UNSUPPORTED_VERSION` if the server
    /// is too old, or [`Error::Unreachable`] naming the servers tried and why each one failed.
    pub async fn connect(options: Options) -> Result<Self, Error> {
        let token = Credentials::token(options.token.clone());
        Self::connect_with(options, token).await
    }

    /// Like [`Client::connect`], with renewable credentials. [`Options::token`] is ignored.
    ///
    /// # Errors
    /// Same as [`Client::connect`], and [`Error::Invalid`] if there is no token.
    pub async fn connect_with(options: Options, credentials: Credentials) -> Result<Self, Error> {
        let client = Self::lazy_with(options, credentials)?;
        client.router().any().await?;
        Ok(client)
    }

    /// A client that connects when it is first used.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options.
    pub fn lazy(options: Options) -> Result<Self, Error> {
        let token = Credentials::token(options.token.clone());
        Self::lazy_with(options, token)
    }

    /// Like [`Client::lazy`], with renewable credentials. [`Options::token`] is ignored.
    ///
    /// # Errors
    /// [`Error::Invalid`] for invalid options or an unreadable CA.
    pub fn lazy_with(options: Options, credentials: Credentials) -> Result<Self, Error> {
        Ok(Self::with_router(Router::new(options, credentials, None)?))
    }

    fn with_router(router: Arc<Router>) -> Self {
        Self {
            session: Session::new(
                router,
                |router, event| Box::pin(large_payload::resolve(router, event)),
                |router, event| Box::pin(large_payload::resolve_for_job(router, event)),
            ),
            heartbeat: Arc::default(),
        }
    }

    /// A client on the same connections whose events, jobs and results use `compression` instead of their topic's
    /// default. A codec in [`ProducerOptions::compression`] takes precedence.
    #[must_use]
    pub fn with_compression(mut self, compression: arqon_proto::Compression) -> Self {
        self.session.compression = Some(compression);
        self
    }

    /// Switches to a new token, including on open connections. In-flight requests are not interrupted.
    ///
    /// # Errors
    /// A server rejects the token. That connection keeps the previous token.
    pub async fn renew_token(&self, token: impl Into<String>) -> Result<(), Error> {
        self.router().renew_token(token.into()).await
    }

    /// Returns a server's handshake response: cluster, node, tenant and limits.
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    pub async fn welcome(&self) -> Result<wire::Welcome, Error> {
        Ok(self.router().any().await?.welcome().clone())
    }

    /// The topic's class, limits, partitions and leaders, as a server knows them now.
    ///
    /// # Errors
    /// `TARGET_NOT_FOUND` for an unknown topic, `AUTHORIZATION_DENIED`, or no server reached.
    pub async fn describe_topic(&self, topic: &str) -> Result<wire::TopicDescription, Error> {
        self.router().describe_topic(topic).await
    }

    /// A batching producer for `topic`.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options, or as [`Client::describe_topic`].
    pub async fn producer(&self, topic: &str, options: ProducerOptions) -> Result<Producer, Error> {
        let producer = self.session.producer(topic, options, false).await?;
        let producer = producer.with_delete_misplaced(|| tombstones::delete_misplaced(self.session.clone(), topic));
        let session = self.session.clone();
        Ok(producer.with_store(Arc::new(move |topic, job| Box::pin(large_payload::store(session.clone(), topic, job)))))
    }

    /// A consumer that reads `topic` on its own, without a group.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options, or as [`Client::describe_topic`].
    pub async fn consumer(&self, topic: &str, options: ConsumerOptions) -> Result<Consumer, Error> {
        Ok(Consumer::open(self.router().clone(), topic, options).await?.with_loader(self.session.payload_loader()))
    }

    /// Creates a consumer that resumes from a saved [`Consumer::position`], possibly from another process.
    /// [`ConsumerOptions::from`] is ignored. Partitions added since then are read from the beginning.
    ///
    /// # Errors
    /// Same as [`Client::consumer`], and `TOPIC_RECREATED` if the topic was deleted and re-created, which invalidates
    /// the position.
    pub async fn consumer_from(&self, position: &Position, options: ConsumerOptions) -> Result<Consumer, Error> {
        Ok(Consumer::resume(self.router().clone(), position, options).await?.with_loader(self.session.payload_loader()))
    }

    /// Joins the consumer group `group`. Members share the partitions of `topic` and resume from the group's offsets.
    ///
    /// # Errors
    /// [`Error::Invalid`] for invalid options, or the errors of [`Client::describe_topic`].
    pub async fn group_consumer(
        &self,
        topic: &str,
        group: &str,
        options: GroupOptions,
    ) -> Result<GroupConsumer, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        arqon_proto::check_tenant("group", group).map_err(invalid_name)?;
        JobScope::require_effects("join a consumer group")?;
        GroupConsumer::open(self.router().clone(), topic, group, options, self.session.payload_loader()).await
    }

    /// A worker that takes jobs of `topic` for its group.
    ///
    /// # Errors
    /// [`Error::Invalid`] for wrong options, or as [`Client::describe_topic`].
    pub async fn worker(&self, topic: &str, options: WorkerOptions) -> Result<Worker, Error> {
        self.replay_worker(topic, options, Replays::No).await
    }

    /// Creates a worker that takes replayed jobs in addition to, or instead of, live jobs. Requires
    /// [`WorkerOptions::operator_id`], because a replay targets an operator (worker service) type and version.
    ///
    /// # Errors
    /// Same as [`Client::worker`].
    pub async fn replay_worker(&self, topic: &str, options: WorkerOptions, replays: Replays) -> Result<Worker, Error> {
        self.schema_worker(topic, options, replays, Vec::new()).await
    }

    /// Like [`Client::replay_worker`], for a worker that handles only these `schemas`, whatever its operator has
    /// registered. It gets a job of another schema only if no worker declares that one, and the topic has no JSON Schemas.
    ///
    /// # Errors
    /// Same as [`Client::worker`].
    pub async fn schema_worker(
        &self,
        topic: &str,
        options: WorkerOptions,
        replays: Replays,
        schemas: Vec<String>,
    ) -> Result<Worker, Error> {
        self.turn_worker(topic, options, replays, schemas, None).await
    }

    /// With a `turn_size`, the worker leases only while it is asked for jobs, up to that many, and answers `None` if the
    /// queue has none. [`Worker::wanted`] waits until it has.
    #[doc(hidden)]
    pub async fn turn_worker(
        &self,
        topic: &str,
        options: WorkerOptions,
        replays: Replays,
        schemas: Vec<String>,
        turn_size: Option<usize>,
    ) -> Result<Worker, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        JobScope::require_effects("take jobs")?;
        if replays != Replays::No && options.operator_id.is_none() {
            return Err(Error::invalid("operator_id", "is missing; a replay targets an operator version"));
        }
        // A re-created topic may have more partitions than the cached metadata says.
        let description = self.router().describe_fresh(topic).await?;
        let registration = self.heartbeat.get().and_then(|heartbeat| heartbeat.registration_of(&options.worker));
        Worker::open(self.session.clone(), &description, options, replays, schemas, registration.as_ref(), turn_size)
    }

    /// Checks that the token may lease the jobs of `topic` for `group` and publish their results. Takes no job and creates
    /// no group. A [`Worker`] reports a missing permission with its first request; call this to know before.
    ///
    /// # Errors
    /// `AUTHORIZATION_DENIED` naming the missing permission, or as [`Client::describe_topic`].
    pub async fn check_worker(&self, topic: &str, group: &str) -> Result<(), Error> {
        self.describe_topic(topic).await?;
        match self.router().send_permission_check(&wire::Work::permission_check(topic, group)).await {
            Err(error) if error.is_denied() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a handle to inspect, await or cancel a published job.
    #[must_use]
    pub fn job(&self, receipt: &Receipt) -> JobHandle {
        self.session.job(receipt.topic.clone(), receipt.partition, receipt.offset, receipt.time_ms)
    }

    /// Like [`Client::job`], given the topic, partition and offset from the job's receipt.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an invalid topic name.
    pub fn job_at(&self, topic: &str, partition: u32, offset: u64) -> Result<JobHandle, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        Ok(self.session.job(topic.into(), partition, offset, 0))
    }

    /// Resolves `from` to an offset in a partition.
    ///
    /// # Errors
    /// Unknown topic or partition, missing permission, or timeout.
    pub async fn list_offsets(&self, topic: &str, partition: u32, from: From) -> Result<u64, Error> {
        list_offsets(self.router(), topic, partition, from, None, ExpectedTopic::default()).await
    }

    /// Sends one wire-level fetch, to the leader unless `any_replica` is set. A compacted topic needs `accepts_gaps`.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE`, unknown topic or partition, missing permission, corrupt data, or timeout.
    pub async fn fetch_raw(&self, fetch: wire::Fetch) -> Result<Fetched, Error> {
        fetch_raw(self.router(), fetch, None).await
    }

    /// Decodes the events at `offsets` in a batch from [`Client::fetch_raw`]. Large payloads stay references.
    #[doc(hidden)]
    pub fn decode_batch(
        &self,
        topic: &str,
        partition: u32,
        batch: &Batch,
        offsets: Range<u64>,
    ) -> Result<Vec<Event>, DecodeError> {
        let mut events = Events::new(Origin { topic: topic.into(), tenant: self.router().tenant(), partition }, batch)?;
        events.end_at(offsets.end);
        std::iter::from_fn(|| events.next(|offset| offset >= offsets.start).transpose()).collect()
    }

    /// Sends one wire-protocol request and returns the response. Routes it to the right leader and retries until the
    /// request timeout, provided that a retry cannot change the outcome. Produce requests to one partition are written
    /// in call order; their `payload` is one encoded batch.
    ///
    /// A produce that may have been written is retried only if it carries a producer id or lease tokens. A `DUPLICATE`
    /// caused by such a retry is returned as `Produced` with time 0.
    ///
    /// # Errors
    /// The server's error, `UNKNOWN_OUTCOME` for a produce that may have been written, or a timeout.
    /// [`Error::Invalid`] if `body` is not a request.
    pub async fn request(&self, body: Body, payload: Vec<Bytes>) -> Result<(Body, Bytes), Error> {
        match body {
            Body::Produce(produce) => {
                let produced = self.submit(produce, joined(payload)).await?.outcome().await?;
                Ok((Body::Produced(produced), Bytes::new()))
            }
            body => self.router().dispatch(body, &payload).await,
        }
    }

    /// Queues one encoded batch for its partition. Waits only for queue capacity; the batch's order relative to other
    /// batches is fixed when this returns.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `batch` is not a valid batch.
    pub async fn submit(&self, produce: wire::Produce, batch: Bytes) -> Result<Submitted, Error> {
        if produce.lease_tokens.is_empty() {
            JobScope::require_effects("publish events or submit jobs")?;
        }
        self.session.submit(produce, batch).await
    }

    /// For a gateway: waits until `work` would get a job. Returns false if the watch ends for another reason.
    #[doc(hidden)]
    pub async fn watch_work(&self, work: wire::Work, partition_count: u32) -> bool {
        self.router().watch_work(work, partition_count, std::future::pending::<()>()).await
    }

    /// Like [`Client::submit`], for a gateway: a quota's refusal is returned at once, for the gateway's client to handle.
    #[doc(hidden)]
    pub async fn relay(&self, produce: wire::Produce, batch: Bytes) -> Result<Submitted, Error> {
        self.session.relay(produce, batch).await
    }

    /// Shakes hands with the first server, without counting toward the connections quota. For a gateway's health checks.
    #[doc(hidden)]
    pub async fn probe(options: Options) -> Result<(), Error> {
        let client = Self::lazy(options)?;
        client.router().brief_connection(&client.router().seeds()[0]).await.map(drop)
    }

    /// For a Shield, before the first request: sets the address of the client whose requests it relays.
    #[doc(hidden)]
    pub fn set_relayed_address(&self, address: std::net::IpAddr) {
        self.router().relayed_address.get_or_init(|| address.to_string());
    }

    /// For a Shield, before the first request: passes on what its client has declared in its Hello.
    #[doc(hidden)]
    pub fn relay_hello(&self, hello: &wire::Hello) {
        self.router().sees_added_partitions.store(hello.sees_added_partitions, std::sync::atomic::Ordering::Relaxed);
    }

    /// The heartbeat that the operators of this client and its clones share. For the operator kit and language bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn heartbeat(&self) -> Arc<Heartbeat> {
        let interval = Duration::from_millis(arqon_proto::limits::OPERATOR_HEARTBEAT_MS);
        self.heartbeat.get_or_init(|| Heartbeat::new(self.session.clone(), interval)).clone()
    }

    fn router(&self) -> &Arc<Router> {
        &self.session.router
    }
}

fn joined(mut payload: Vec<Bytes>) -> Bytes {
    if payload.len() == 1 {
        return payload.remove(0);
    }
    let mut out = BytesMut::new();
    for piece in &payload {
        out.extend_from_slice(piece);
    }
    out.freeze()
}

#[cfg(unix)]
impl Client {
    /// Calls `observer` with each socket that any client of this process connects, for language bindings that must close them after
    /// `fork`. Only the first observer is kept.
    #[doc(hidden)]
    pub fn observe_sockets(observer: fn(std::os::fd::RawFd)) {
        crate::transport::socket::SOCKET_OBSERVER.get_or_init(|| observer);
    }
}
