//! The requests of one session: limits, flow control and responses.

mod workers;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::{Batch, NodeId, Session, Watches, limits, wire};
use arqon_spine_api::{Credentials, WorkerConnection};
use arqon_spine_cluster::audit::Origin;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    panics::{catch_panic, catch_panic_sync},
    tenants::ClientQuota,
};
use arqon_spine_partition::{Partition, PollKind, Receipt};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::timeout,
};
use wire::frame::Body;

use super::{
    ClientPort, DRAIN_TIMEOUT,
    budget::{Budget, Reservation, ResponseLock, Share},
    dispatch::dispatch,
    failover::{check_metadata, check_node, redirect},
    reader::Received,
    writer::{Held, Outgoing},
};

/// Maximum flow-control credit that a client may accumulate, in bytes.
const CREDIT_SIZE_MAX: usize = 1 << 30;
const RETRY_AFTER_MS: u32 = 20;
/// How long a node tries to catch up with the metadata before it says that a topic does not exist.
const MISSING_TOPIC_TIMEOUT: Duration = Duration::from_secs(1);
/// Memory overhead charged for each partition write, in bytes.
pub(crate) const REQUEST_OVERHEAD_SIZE: usize = 1_536;
/// Other requests, and responses without batches, only count against the memory budget above this size in bytes.
pub(crate) const SMALL_SIZE_MAX: usize = 4 << 10;
/// The size of a decoded request is at most this many times its size on the wire.
const DECODED_FACTOR: usize = 8;

type Response = Result<Reply, Error>;

/// A successful response, before it is queued for the writer.
struct Reply {
    body: Body,
    batches: Vec<Batch>,
    /// Memory and credit, if already reserved.
    quota: Option<Quota>,
    /// Delivery receipt, if the response carries jobs.
    receipt: Option<Receipt>,
}

impl Reply {
    fn plain(body: Body) -> Self {
        Self { body, batches: Vec::new(), quota: None, receipt: None }
    }
}

/// Memory permit and flow-control credit for one response.
struct Quota {
    memory: Option<Reservation>,
    credit: Option<OwnedSemaphorePermit>,
}

/// The requests of one session.
pub(super) struct Requests {
    shared: Arc<Shared>,
}

/// Session state that all of its in-flight requests share.
struct Shared {
    port: Arc<ClientPort>,
    credentials: Credentials,
    tenant_quota: ClientQuota,
    responses: mpsc::Sender<Outgoing>,
    outstanding: Arc<Semaphore>,
    share: Share,
    credit: Option<Credit>,
    ended: watch::Sender<bool>,
    connection: WorkerConnection,
    watches: Watches,
    origin: OnceLock<Origin>,
    /// Client id on a Shield's connection; 0 for a direct connection.
    client: u64,
    /// As in the Hello.
    sees_added_partitions: bool,
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.shared.ended.send_replace(true);
        self.shared.watches.interrupt();
        self.shared.tenant_quota.disconnect();
        if !*self.shared.port.stopping.borrow() {
            self.shared.connection.close();
        }
    }
}

// Flow control: how many response bytes the client is ready to receive.
struct Credit {
    available: Arc<Semaphore>,
    // A response larger than the window is sent once the full window is available; otherwise it would wait forever.
    window: usize,
}

// Context needed to send the response to a request.
struct Ticket {
    request_id: u64,
    outstanding: Outstanding,
}

/// The permits that a request holds until it is answered.
pub(super) struct Outstanding {
    _request: OwnedSemaphorePermit,
    /// Held only by long polls.
    _wait: Option<Reservation>,
}

impl Requests {
    /// Creates the request handler. `client` is the client's id on a multiplexed connection.
    pub(super) fn new(
        port: Arc<ClientPort>,
        budget: Arc<Budget>,
        (session, tenant_quota): (Session, ClientQuota),
        hello: &wire::Hello,
        responses: mpsc::Sender<Outgoing>,
        client: u64,
    ) -> Self {
        let window = usize::try_from(hello.credit_bytes).unwrap_or(CREDIT_SIZE_MAX).min(CREDIT_SIZE_MAX);
        let credit = (window > 0).then(|| Credit { available: Arc::new(Semaphore::new(window)), window });
        let shared = Shared {
            port,
            credentials: Credentials::new(session),
            tenant_quota,
            responses,
            outstanding: Arc::new(Semaphore::new(limits::CONNECTION_REQUEST_COUNT_MAX)),
            share: Share::new(budget),
            credit,
            ended: watch::Sender::new(false),
            connection: WorkerConnection::open(),
            watches: Watches::default(),
            origin: OnceLock::new(),
            client,
            sees_added_partitions: hello.sees_added_partitions,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sets the client's address for the audit log.
    pub(super) fn set_origin(&self, origin: Origin) {
        self.shared.origin.get_or_init(|| origin);
    }

    /// What the client may do now.
    pub(super) fn session(&self) -> Arc<Session> {
        self.shared.credentials.session()
    }

    /// Switches to a new token. Requests already accepted continue.
    pub(super) fn renew(&self, session: Session) {
        self.shared.credentials.renew(session);
        self.shared.watches.interrupt();
    }

    /// Sends a frame that needs no memory permit. Returns false if the client has disconnected.
    pub(super) async fn send(&self, request_id: u64, body: Body) -> bool {
        self.shared.send_small(request_id, body).await
    }

    /// Cancels long polls and waits, with a timeout, until all other requests are answered.
    pub(super) async fn finish(&self) {
        self.shared.ended.send_replace(true);
        let all = limits::CONNECTION_REQUEST_COUNT_MAX as u32;
        let _ = timeout(DRAIN_TIMEOUT, self.shared.outstanding.acquire_many(all)).await;
    }

    /// Accepts one request. Partition writes are queued before this returns; everything else runs in its own task.
    /// Returns false if the client has disconnected.
    pub(super) async fn accept(&self, received: Received) -> bool {
        let shared = &self.shared;
        let Received { frame: wire::Frame { request_id, body: request }, body, size, memory, .. } = received;
        let Some(request) = request else { return true };
        shared.port.metrics.requests.inc();
        match request {
            Body::Ping(_) => return self.send(request_id, Body::Pong(wire::Pong {})).await,
            Body::Pong(_) => return true,
            Body::CheckNode(check) => {
                let checked = check_node(&shared.port.router, NodeId(check.node));
                return self.send(request_id, Body::NodeChecked(checked)).await;
            }
            Body::Credit(credit) => {
                shared.add_credit(credit.bytes);
                return true;
            }
            _ => {}
        }
        if let Err(error) = check_metadata(&shared.port.router, &shared.credentials, &request) {
            return self.send(request_id, Body::Error(error.into())).await;
        }
        let outstanding = match shared.acquire_permits(matches!(
            request,
            Body::Fetch(_)
                | Body::Work(_)
                | Body::ConsumerSync(_)
                | Body::WatchStop(_)
                | Body::ReadJobLog(_)
                | Body::Renew(wire::Renew { wait_ms: 1.., .. })
        )) {
            Ok(outstanding) => outstanding,
            Err(error) => return self.send(request_id, Body::Error(error.into())).await,
        };
        let ticket = Ticket { request_id, outstanding };
        match request {
            Body::Produce(request) => {
                let received = shared.share.received(size + REQUEST_OVERHEAD_SIZE).await;
                drop(memory);
                return shared.clone().accept_produce(ticket, request, None, body, received).await;
            }
            Body::Complete(request) => {
                let decoded_size = (size - body.len()) * DECODED_FACTOR;
                let received = shared.share.received(body.len() + decoded_size + REQUEST_OVERHEAD_SIZE).await;
                drop(memory);
                return shared.clone().accept_complete(ticket, request, body, received).await;
            }
            _ if !body.is_empty() => {
                let error = invalid("body", "only a Produce request may carry a batch");
                return shared.respond(ticket, Err(error)).await;
            }
            Body::WatchWork(request) => return shared.clone().accept_watch(ticket, request).await,
            _ => {}
        }
        let decoded_size = if size > SMALL_SIZE_MAX { request.encoded_len() * DECODED_FACTOR } else { 0 };
        let received = if decoded_size > 0 { shared.share.received(decoded_size).await } else { None };
        drop(memory);
        let shared = shared.clone();
        let is_work = matches!(request, Body::Work(_));
        tokio::spawn(async move {
            let responding = async {
                let response = catch_panic(shared.handle(request)).await;
                drop(received);
                Box::pin(shared.respond(ticket, response)).await;
            };
            tokio::pin!(responding);
            tokio::select! {
                () = &mut responding => return,
                // Long-polls do not outlive their session.
                () = shared.end() => {}
            }
            if is_work && *shared.port.stopping.borrow() {
                // During shutdown queues respond immediately, and jobs already leased should still reach their worker.
                let _ = timeout(DRAIN_TIMEOUT, responding).await;
            }
        });
        true
    }
}

impl Shared {
    async fn end(&self) {
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Acquires the permits for one more request.
    fn acquire_permits(&self, may_wait: bool) -> Result<Outstanding, Error> {
        let Ok(request) = self.outstanding.clone().try_acquire_owned() else {
            let count = limits::CONNECTION_REQUEST_COUNT_MAX;
            return Err(overloaded(format!("the connection has reached its limit of {count} outstanding requests")));
        };
        let wait =
            if may_wait {
                let permit = self.share.try_wait();
                Some(permit.ok_or_else(|| {
                    overloaded("too many fetches and job requests are already long-polling; retry later")
                })?)
            } else {
                None
            };
        Ok(Outstanding { _request: request, _wait: wait })
    }

    async fn send_small(&self, request_id: u64, body: Body) -> bool {
        let frame = wire::Frame { request_id, body: Some(body) };
        match frame.to_wire(self.client, 0) {
            Ok(head) => self.responses.send(Outgoing::head(head)).await.is_ok(),
            Err(_) => false,
        }
    }

    /// `rest` is what a `Complete` request asks for once its results have committed.
    async fn accept_produce(
        self: Arc<Self>,
        ticket: Ticket,
        mut request: wire::Produce,
        rest: Option<Box<wire::Complete>>,
        body: Bytes,
        received: Option<Reservation>,
    ) -> bool {
        let records = &self.port.api.records;
        let session = self.credentials.session();
        if body.is_empty() && !request.producer_id.is_empty() {
            let opened =
                catch_panic_sync(|| records.open_producer(&session, &request)).map(Body::Produced).map(Reply::plain);
            return self.respond(ticket, opened).await;
        }
        self.port.metrics.received_size.inc_by(body.len() as u64);
        if self.client == 0 {
            // Only a Shield is trusted to have evaluated policies.
            request.judged_by.clear();
        }
        match catch_panic_sync(|| records.produce(&session, &self.tenant_quota, request, body)) {
            Ok((submitted, charge)) => {
                tokio::spawn(async move {
                    let mut outcome = catch_panic(submitted.outcome()).await;
                    if let (Some(rest), Ok(produced)) = (rest, &outcome) {
                        // No quota charges results.
                        let response = Box::pin(catch_panic(self.settle_and_lease(produced.clone(), *rest))).await;
                        drop(received);
                        Box::pin(self.respond(ticket, response)).await;
                        return;
                    }
                    // A delayed acknowledgement must not hold memory that other tenants need.
                    drop(received);
                    self.tenant_quota.settle(charge, &mut outcome).await;
                    let response = outcome.map(|produced| Reply::plain(Body::Produced(produced)));
                    // Tens of thousands of these futures may be pending, so box the response step to keep them small.
                    Box::pin(self.respond(ticket, response)).await;
                });
                true
            }
            Err(error) => {
                drop(received);
                self.respond(ticket, Err(error)).await
            }
        }
    }

    // Thousands of fetches may long-poll at the end of a log, so keep that future small by boxing
    // all other handlers.
    async fn handle(self: &Arc<Self>, request: Body) -> Response {
        if !self.sees_added_partitions {
            Box::pin(self.port.api.topics.check_partial_reader(&self.credentials.session(), &request)).await?;
        }
        let metadata = &self.port.router.metadata;
        // The metadata can become outdated during a long poll. Jobs in a dropped reply return to their queue.
        let if_usable = |reply| metadata.require_usable().map(|()| reply).map_err(redirect);
        match request {
            Body::Fetch(request) => self.fetch(request).await.and_then(if_usable),
            Body::Work(request) => Box::pin(self.work(request, PollKind::Lease)).await.and_then(if_usable),
            Body::DescribeTopic(request) => Box::pin(self.describe_topic(request)).await,
            Body::ReportJob(request) => {
                let reported = self.port.api.jobs.report(&self.credentials, &self.tenant_quota, request);
                Box::pin(reported).await.map(Body::JobReported).map(Reply::plain)
            }
            Body::StoreSteps(request) => {
                let stored = self.port.api.jobs.store_steps(&self.credentials, &self.tenant_quota, *request);
                Box::pin(stored).await.map(Body::StepsStored).map(Reply::plain)
            }
            other => self.clone().dispatch(other).await.map(Reply::plain),
        }
    }

    /// Serves a request that needs no flow control, through the audit log if it changes something.
    fn dispatch(self: Arc<Self>, request: Body) -> BoxFuture<'static, Result<Body, Error>> {
        let session = self.credentials.session();
        let change = self.port.api.audit.log.change_in_frame(&session, &request);
        let audited = change.map(|change| (change, self.port.api.audit.log.clone(), self.origin.get().copied()));
        let operation =
            Box::pin(async move { dispatch(&self.port.api, &self.credentials, &self.connection, request).await });
        let Some((change, log, origin)) = audited else { return operation };
        Box::pin(async move { log.perform((session, origin.unwrap_or_default()), change, operation).await.result })
    }

    async fn describe_topic(&self, request: wire::DescribeTopic) -> Response {
        let topics = &self.port.api.topics;
        let session = self.credentials.session();
        if topics.find(&session, &request).is_err_and(|cause| cause.kind == ErrorKind::NotFound) {
            // The topic may have been created while the others could not reach this node, as after its address has changed.
            let refreshed = timeout(MISSING_TOPIC_TIMEOUT, self.port.router.metadata.refresh()).await;
            refreshed.map_err(|_| error(ErrorKind::Overloaded, "this node is catching up with the metadata"))?;
        }
        let topic = topics.find(&session, &request)?;
        // Descriptions can be large, so do not build one while an earlier response waits for memory.
        drop(self.share.lock_responses().await);
        Ok(Reply::plain(Body::TopicDescription(topics.full_description(&topic))))
    }

    async fn fetch(&self, request: wire::Fetch) -> Response {
        let partition = self.port.api.records.fetch_source(&self.credentials.session(), &request)?;
        if self.share.try_lock_responses().is_none() {
            // Another response is waiting for memory, so do not read from the log until it has finished.
            let lock = self.share.lock_responses().await;
            let (fetched, batches) = self.fetch_now(&partition, &request).await?;
            if !batches.is_empty() || request.wait_ms == 0 {
                return Box::pin(self.reply_with_quota(&lock, &partition, &request, fetched, batches)).await;
            }
        }
        let (fetched, batches) = partition.fetch(self.with_capped_size(&request)).await?;
        if batches.is_empty() {
            return Ok(Reply::plain(Body::Fetched(fetched)));
        }
        if let Some(lock) = self.share.try_lock_responses() {
            return Box::pin(self.reply_with_quota(&lock, &partition, &request, fetched, batches)).await;
        }
        drop(batches);
        let lock = self.share.lock_responses().await;
        let (fetched, batches) = self.fetch_now(&partition, &request).await?;
        Box::pin(self.reply_with_quota(&lock, &partition, &request, fetched, batches)).await
    }

    async fn fetch_now(
        &self,
        partition: &Partition,
        request: &wire::Fetch,
    ) -> Result<(wire::Fetched, Vec<Batch>), Error> {
        let now = wire::Fetch { wait_ms: 0, ..self.with_capped_size(request) };
        Box::pin(partition.fetch(now)).await
    }

    // Caps the fetch size at the memory likely to be available.
    fn with_capped_size(&self, request: &wire::Fetch) -> wire::Fetch {
        let size = match request.bytes_max as usize {
            0 => limits::FETCH_SIZE_MAX,
            size => size,
        };
        wire::Fetch { bytes_max: size.min(self.share.response_size_max()) as u32, ..request.clone() }
    }

    // A response must not hold memory while it waits for a permit or credit, so it is read again
    // once they are available.
    async fn reply_with_quota(
        &self,
        lock: &ResponseLock<'_>,
        partition: &Partition,
        request: &wire::Fetch,
        fetched: wire::Fetched,
        batches: Vec<Batch>,
    ) -> Response {
        let size = size_of(&batches);
        let memory_size = memory_size_of(&batches);
        if let Some(quota) = self.try_acquire_quota(lock, size, memory_size) {
            return Ok(Reply { body: Body::Fetched(fetched), batches, quota: Some(quota), receipt: None });
        }
        drop(batches);
        let quota = self.acquire_quota(lock, size, memory_size).await;
        let refetch = wire::Fetch { wait_ms: 0, bytes_max: size as u32, ..request.clone() };
        let (fetched, batches) = partition.fetch(refetch).await?;
        Ok(Reply { body: Body::Fetched(fetched), batches, quota: Some(quota), receipt: None })
    }

    fn add_credit(&self, bytes: u64) {
        if let Some(credit) = &self.credit {
            let headroom = CREDIT_SIZE_MAX.saturating_sub(credit.available.available_permits());
            credit.available.add_permits(usize::try_from(bytes).unwrap_or(headroom).min(headroom));
        }
    }

    fn try_acquire_quota(&self, lock: &ResponseLock<'_>, size: usize, memory_size: usize) -> Option<Quota> {
        let credit = match &self.credit {
            Some(credit) => Some(credit.available.clone().try_acquire_many_owned(size.min(credit.window) as u32).ok()?),
            None => None,
        };
        Some(Quota { memory: Some(self.share.try_reserve(lock, memory_size)?), credit })
    }

    // Waits for `size` bytes of credit, then for a memory permit.
    async fn acquire_quota(&self, lock: &ResponseLock<'_>, size: usize, memory_size: usize) -> Quota {
        let credit = match &self.credit {
            Some(credit) => credit.available.clone().acquire_many_owned(size.min(credit.window) as u32).await.ok(),
            None => None,
        };
        Quota { memory: self.share.reserve(lock, memory_size).await, credit }
    }

    // Sends a response once there is credit and memory for its batches. Returns false if the client has disconnected.
    async fn respond(&self, ticket: Ticket, response: Response) -> bool {
        let Reply { body, batches, quota, receipt } = response.unwrap_or_else(|error| {
            let error = wire::Error::from(error);
            self.port.metrics.count_error(error.code());
            Reply::plain(Body::Error(error))
        });
        let size = size_of(&batches);
        let frame = wire::Frame { request_id: ticket.request_id, body: Some(body) };
        let head = match frame.to_wire(self.client, size) {
            Ok(head) => head,
            Err(cause) => {
                let error = error(ErrorKind::Internal, format!("the response does not fit in a frame: {cause}"));
                return self.send_small(ticket.request_id, Body::Error(error.into())).await;
            }
        };
        drop(frame);
        let quota = match quota {
            Some(quota) => quota,
            None if size > 0 || head.len() > SMALL_SIZE_MAX => {
                let lock = self.share.lock_responses().await;
                self.acquire_quota(&lock, size, memory_size_of(&batches) + head.len()).await
            }
            None => Quota { memory: None, credit: None },
        };
        if let Some(mut credit) = quota.credit {
            // The second read may have returned fewer bytes.
            let surplus = credit.num_permits().saturating_sub(size);
            drop(credit.split(surplus));
            credit.forget();
        }
        let held = Held { _memory: quota.memory, _outstanding: Some(ticket.outstanding), receipt };
        self.responses.send(Outgoing::new(head, batches, held)).await.is_ok()
    }
}

/// OVERLOADED, with a short retry delay.
pub(super) fn overloaded(message: impl std::fmt::Display) -> Error {
    error(ErrorKind::Overloaded, message).retry_after(RETRY_AFTER_MS)
}

fn size_of(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| batch.header.batch_size()).sum()
}

fn memory_size_of(batches: &[Batch]) -> usize {
    size_of(batches) + size_of_val(batches)
}
