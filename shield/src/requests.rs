//! Validates a session's requests, forwards them with the client's own token, and sends the responses.
//!
//! Three things are limited: in-flight requests, bytes of received batches and bytes of unsent responses. The first two
//! apply backpressure: the Shield stops reading from the client until capacity is free. Responses wait for client
//! credit and for space in the send queue. Long polls for events or jobs have separate permits and queue for them in
//! the background, so they do not block other requests.

mod workers;
mod writes;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arqon_proto::{Header, Session, Watches, wire};
use arqon_sdk::{Client, Credentials, Error};
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};
use wire::{ErrorCode, frame::Body};

use crate::{
    permission,
    rates::SessionRate,
    server::{Shared, now_seconds},
    session::{Out, message},
};

/// A fetch returns at most this many bytes, or one batch. The client fetches again for more.
const FETCH_SIZE_MAX: u32 = 1 << 20;
/// Maximum credit, in bytes.
const CREDIT_SIZE_MAX: usize = 64 << 20;
/// Minimum size charged for a long poll, which also limits their number.
const POLL_SIZE_MIN: usize = 4 << 10;
/// How long a session waits for the brokers to verify a renewed token.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new session waits for a broker to admit it.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry delay suggested to clients during an outage.
const OUTAGE_RETRY_MS: u32 = 500;

/// The requests of one session.
pub(crate) struct Requests {
    responder: Arc<Responder>,
    session: Session,
    /// The previous token's session. Jobs leased with it can still be acked or nacked, if the Spine allows it.
    previous: Option<Session>,
    rate: SessionRate,
    in_flight: Arc<Semaphore>,
    received: Arc<Semaphore>,
    /// In-flight requests, cancelled when the session ends. A batch already passed to the SDK client is still written.
    tasks: JoinSet<()>,
    /// Long polls for events or jobs, including those waiting for a permit.
    polls: JoinSet<()>,
    poll_permits: Arc<Semaphore>,
    polls_size: Arc<Semaphore>,
    writes: writes::WriteOrder,
    watches: Arc<Watches>,
    /// Watches last indefinitely, so they do not count as long polls.
    watches_size: Arc<Semaphore>,
}

/// State shared by the tasks that send responses.
struct Responder {
    shared: Arc<Shared>,
    client: Client,
    out: mpsc::Sender<Out>,
    sending: Arc<Semaphore>,
    credit: Option<Credit>,
}

struct Credit {
    available: Semaphore,
    /// The client's initial credit. A larger batch consumes the whole window.
    window: usize,
}

/// The credit and memory permits that a response holds until it is sent.
struct ResponsePermits<'a> {
    /// The client's flow-control credit.
    credit: Option<SemaphorePermit<'a>>,
    memory_permits: [Option<OwnedSemaphorePermit>; 2],
}

/// Tracks a request until its response is sent.
struct PendingRequest {
    request_id: u64,
    permit: OwnedSemaphorePermit,
    started: Instant,
    is_timed: bool,
}

type Response = Result<(Body, Bytes), wire::Error>;

impl Requests {
    pub(crate) fn new(
        shared: Arc<Shared>,
        token: String,
        session: Session,
        hello: &wire::Hello,
        out: mpsc::Sender<Out>,
    ) -> Result<Self, Error> {
        let limits = &shared.config.limits;
        let window = usize::try_from(hello.credit_bytes).unwrap_or(CREDIT_SIZE_MAX).min(CREDIT_SIZE_MAX);
        let name: String = hello.client.chars().filter(|c| !c.is_control()).take(100).collect();
        let (options, credentials) = shared.tls.trust(shared.config.options(&token, &name), Credentials::token(token));
        let all_brokers = options.clone();
        let checker = shared.clone();
        let client = shared.brokers.client(options, credentials)?;
        client.relay_hello(hello);
        let mut polls = JoinSet::new();
        polls.spawn(async move { checker.brokers.check_health(all_brokers, &checker.metrics).await });
        let rate = shared.rates.session(&session.tenant);
        let in_flight = Arc::new(Semaphore::new(limits.requests));
        let received = Arc::new(Semaphore::new(limits.receive_size));
        let responder = Arc::new(Responder {
            client,
            out,
            sending: Arc::new(Semaphore::new(limits.send_size)),
            credit: (window > 0).then(|| Credit { available: Semaphore::new(window), window }),
            shared,
        });
        Ok(Self {
            poll_permits: Arc::new(Semaphore::new(responder.shared.config.limits.requests)),
            polls_size: Arc::new(Semaphore::new(responder.shared.config.limits.receive_size)),
            writes: Default::default(),
            watches: Arc::default(),
            watches_size: Arc::new(Semaphore::new(responder.shared.config.limits.receive_size)),
            responder,
            session,
            previous: None,
            rate,
            in_flight,
            received,
            tasks: JoinSet::new(),
            polls,
        })
    }

    /// Sets the address that the audit log records for this client.
    pub(crate) fn set_address(&self, address: std::net::IpAddr) {
        self.responder.client.set_relayed_address(address);
    }

    /// Connects the session to a broker, so that it counts toward its tenant's connections quota even while it is idle.
    /// Returns the broker's advice on batch sizes. Without a response, the first request connects instead.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED.
    pub(crate) async fn admit(&self) -> Result<Option<wire::BatchLimit>, wire::Error> {
        match timeout(ADMISSION_TIMEOUT, self.responder.client.welcome()).await {
            Ok(Ok(welcome)) => Ok(welcome.batch_limit),
            Ok(Err(refusal)) if refusal.is_quota_exceeded() => Err(to_wire(&refusal)),
            _ => Ok(None),
        }
    }

    /// Accepts a request. Writes are forwarded in the order of these calls; other requests run concurrently. Returns
    /// false if the client has disconnected.
    pub(crate) async fn handle(
        &mut self,
        request_id: u64,
        body: Body,
        payload: Bytes,
        memory: Option<OwnedSemaphorePermit>,
    ) -> bool {
        while self.tasks.try_join_next().is_some() || self.polls.try_join_next().is_some() {}
        match body {
            Body::Ping(_) => return self.responder.send(request_id, Body::Pong(wire::Pong {})).await,
            Body::Pong(_) => return true,
            Body::Credit(credit) => {
                self.responder.add_credit(credit.bytes);
                return true;
            }
            _ => {}
        }
        if let Err(rejection) = self.check(&body, &payload) {
            crate::audit::report_refusal(&self.responder.client, body, &rejection).await;
            return self.responder.reject(request_id, rejection).await;
        }
        if let Body::WatchWork(request) = body {
            return self.handle_watch(request_id, request).await;
        }
        if matches!(
            body,
            Body::Fetch(_)
                | Body::Work(_)
                | Body::ConsumerSync(_)
                | Body::WatchStop(_)
                | Body::ReadJobLog(_)
                | Body::Renew(wire::Renew { wait_ms: 1.., .. })
        ) {
            return self.handle_poll(request_id, body).await;
        }
        let permit = match self.in_flight.clone().try_acquire_owned() {
            Ok(permit) => permit,
            // Reading cannot pause, because the client's credit frames must still be received.
            Err(_) if self.responder.credit.is_some() => {
                let rejection = overloaded(format!(
                    "too many requests in flight; the limit is {}",
                    self.responder.shared.config.limits.requests
                ));
                return self.responder.reject(request_id, rejection).await;
            }
            Err(_) => match self.in_flight.clone().acquire_owned().await {
                Ok(permit) => permit,
                Err(_) => return false,
            },
        };
        let pending = PendingRequest { request_id, permit, started: Instant::now(), is_timed: true };
        if let Body::Produce(produce) = body {
            return self.handle_produce(pending, produce, None, payload, memory).await;
        }
        if let Body::Complete(mut request) = body {
            let produce = request.produce.take().unwrap_or_default();
            self.remove_denied(&mut request);
            return self.handle_produce(pending, produce, Some(request), payload, memory).await;
        }
        let responder = self.responder.clone();
        self.tasks.spawn(async move {
            let response = responder.forward(body).await;
            responder.respond(pending, response).await;
        });
        true
    }

    async fn handle_poll(&mut self, request_id: u64, body: Body) -> bool {
        let size = body.encoded_len().clamp(POLL_SIZE_MIN, self.responder.shared.config.limits.receive_size);
        let Ok(held) = self.polls_size.clone().try_acquire_many_owned(size as u32) else {
            return self
                .responder
                .reject(request_id, overloaded("too many long polls are pending; retry later".to_owned()))
                .await;
        };
        let responder = self.responder.clone();
        let permits = self.poll_permits.clone();
        self.polls.spawn(async move {
            let Ok(permit) = permits.acquire_owned().await else { return };
            let pending = PendingRequest { request_id, permit, started: Instant::now(), is_timed: false };
            if let Body::Fetch(fetch) = body {
                responder.fetch(pending, fetch).await;
            } else {
                let response = responder.forward(body).await;
                responder.respond(pending, response).await;
            }
            drop(held);
        });
        true
    }

    /// Waits until all requests except long polls have been answered.
    pub(crate) async fn finish(&mut self) {
        let finished = async { while self.tasks.join_next().await.is_some() {} };
        // Credit frames are no longer read, so a response waiting for credit would wait forever.
        let _ = timeout(self.responder.shared.config.limits.request(), finished).await;
    }

    /// Switches to a new client token, here and at the Spine. In-flight requests continue. If all brokers reject the
    /// token, nothing changes.
    pub(crate) async fn renew(&mut self, token: String) -> Result<&Session, wire::Error> {
        self.charge_rate(1)?;
        self.responder.shared.verifier.wait_for_key(&token).await;
        let session = self.responder.shared.verifier.verify(&token, now_seconds())?;
        self.session.check_next(&session)?;
        let responder = self.responder.clone();
        let (sender, renewal) = oneshot::channel();
        self.tasks.spawn(async move {
            // The receiver may have timed out.
            let _ = sender.send(responder.client.renew_token(token).await);
        });
        // A hung broker must not block the session. The token is still sent to it.
        if let Ok(Ok(Err(rejection))) = timeout(RENEWAL_TIMEOUT, renewal).await {
            tracing::warn!(error = %rejection, "the Spine rejected a token that this Shield accepts");
            return Err(wire::Error { field: "token".to_owned(), ..to_wire(&rejection) });
        }
        self.previous = Some(std::mem::replace(&mut self.session, session));
        Ok(&self.session)
    }

    fn charge_rate(&self, count: u32) -> Result<(), wire::Error> {
        let Err(wait) = self.rate.take(count) else { return Ok(()) };
        self.responder.shared.metrics.rate_limited.inc();
        let rejection =
            error(ErrorCode::RateLimitExceeded, "message rate limit exceeded; slow down and retry".to_owned(), "");
        let retry_after_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX).saturating_add(1);
        Err(wire::Error { retry_after_ms, ..rejection })
    }

    /// Checks the rate limit, the permission and the request's format.
    fn check(&self, body: &Body, payload: &Bytes) -> Result<(), wire::Error> {
        let is_produce = matches!(body, Body::Produce(_) | Body::Complete(_));
        let record_count = if is_produce { Header::decode(payload).map_or(0, |header| header.record_count) } else { 0 };
        self.charge_rate(record_count.saturating_add(1))?;
        let is_settlement = matches!(
            body,
            Body::Ack(_)
                | Body::Nack(_)
                | Body::Renew(_)
                | Body::ReportPulse(_)
                | Body::ReportJob(_)
                | Body::StoreSteps(_)
        );
        let previous = self.previous.as_ref().filter(|_| is_settlement);
        if previous.is_none_or(|previous| permission::check(previous, body).is_err()) {
            permission::check(&self.session, body)?;
        }
        if !is_produce && !payload.is_empty() {
            let text = "only a Produce request may carry a batch".to_owned();
            return Err(error(ErrorCode::ValidationError, text, "body"));
        }
        Ok(())
    }
}

impl Responder {
    async fn send(&self, request_id: u64, body: Body) -> bool {
        self.out.send(Out::small(response_frame(request_id, body, &Bytes::new()))).await.is_ok()
    }

    async fn reject(&self, request_id: u64, rejection: wire::Error) -> bool {
        self.shared.metrics.error_response(rejection.code());
        self.shared.rejections.wait().await;
        self.send(request_id, Body::Error(rejection)).await
    }

    async fn fetch(&self, pending: PendingRequest, mut fetch: wire::Fetch) {
        fetch.bytes_max = if fetch.bytes_max == 0 { FETCH_SIZE_MAX } else { fetch.bytes_max.min(FETCH_SIZE_MAX) };
        let response = self.forward(Body::Fetch(fetch.clone())).await;
        let size = response.as_ref().map_or(0, |(_, payload)| payload.len());
        if size == 0 {
            self.respond(pending, response).await;
            return;
        }
        if let Some(permits) = self.acquire_permits(size).now_or_never() {
            self.send_with_permits(permits, pending, response).await;
            return;
        }
        // Do not hold the data in memory while waiting for permits. Fetch it again afterwards.
        drop(response);
        let permits = self.acquire_permits(size).await;
        let response = self.forward(Body::Fetch(wire::Fetch { wait_ms: 0, bytes_max: size as u32, ..fetch })).await;
        self.send_with_permits(permits, pending, response).await;
    }

    async fn forward(&self, body: Body) -> Response {
        self.client.request(body, Vec::new()).await.map_err(|error| to_wire(&error))
    }

    fn add_credit(&self, bytes: u64) {
        if let Some(credit) = &self.credit {
            let headroom = CREDIT_SIZE_MAX.saturating_sub(credit.available.available_permits());
            credit.available.add_permits(usize::try_from(bytes).unwrap_or(headroom).min(headroom));
        }
    }

    /// Acquires credit and memory for a response of `size` bytes. A client that has used its share of the shared memory
    /// gets one response at a time, so that no client waits for another.
    async fn acquire_permits(&self, size: usize) -> ResponsePermits<'_> {
        let credit = match &self.credit {
            Some(credit) => credit.available.acquire_many(size.min(credit.window) as u32).await.ok(),
            None => None,
        };
        let all = self.shared.config.limits.send_size;
        let own = self.sending.clone().acquire_many_owned(size.min(all) as u32).await.ok();
        let held = all.saturating_sub(self.sending.available_permits());
        if let Some(memory) = self.shared.memory.reserve_response(size, held) {
            return ResponsePermits { credit, memory_permits: [own, Some(memory)] };
        }
        drop(own);
        ResponsePermits {
            credit,
            memory_permits: [self.sending.clone().acquire_many_owned(all as u32).await.ok(), None],
        }
    }

    /// Sends a response once there is credit and memory for its batches. Returns false if the client has disconnected.
    async fn respond(&self, pending: PendingRequest, response: Response) -> bool {
        let permits = match &response {
            Ok((_, payload)) if !payload.is_empty() => self.acquire_permits(payload.len()).await,
            _ => ResponsePermits { credit: None, memory_permits: [None, None] },
        };
        self.send_with_permits(permits, pending, response).await
    }

    async fn send_with_permits(
        &self,
        permits: ResponsePermits<'_>,
        pending: PendingRequest,
        response: Response,
    ) -> bool {
        if pending.is_timed {
            self.shared.metrics.observe_latency(pending.started.elapsed());
        }
        let (body, payload) = response.unwrap_or_else(|rejection| {
            self.shared.metrics.error_response(rejection.code());
            (Body::Error(rejection), Bytes::new())
        });
        if let Some(mut credit) = permits.credit {
            // The second fetch may have returned less data.
            let spent = credit.num_permits().min(payload.len());
            credit.split(spent).unwrap_or(credit).forget();
        }
        let [own, memory] = permits.memory_permits;
        let message = response_frame(pending.request_id, body, &payload);
        self.out.send(Out::Frame { message, permits: [own, memory, Some(pending.permit)] }).await.is_ok()
    }
}

/// Encodes a response, or an error if the response does not fit in a frame.
pub(crate) fn response_frame(request_id: u64, body: Body, payload: &Bytes) -> Bytes {
    message(request_id, body, payload).unwrap_or_else(|cause| {
        let text = format!("the response does not fit in a frame: {cause}");
        let rejection = Body::Error(error(ErrorCode::InternalError, text, ""));
        message(request_id, rejection, &Bytes::new()).unwrap_or_default()
    })
}

pub(crate) fn error(code: ErrorCode, message: impl Into<String>, field: &str) -> wire::Error {
    wire::Error { code: code.into(), message: message.into(), field: field.to_owned(), ..Default::default() }
}

fn overloaded(message: String) -> wire::Error {
    wire::Error { retry_after_ms: OUTAGE_RETRY_MS, ..error(ErrorCode::Overloaded, message, "") }
}

/// Converts an SDK error to a wire error. A retryable request that certainly had no effect becomes `OVERLOADED`.
/// Internal cluster addresses are not disclosed.
fn to_wire(cause: &Error) -> wire::Error {
    match cause {
        // The token is about to expire here too, and the close code then tells the client to reconnect with a new one.
        Error::Server { details, .. } if details.exact() == ErrorCode::TokenExpired => {
            overloaded("the token has expired".to_owned())
        }
        Error::Server { code, message, field, details } => wire::Error {
            message: message.clone(),
            field: field.clone(),
            code: (*code).into(),
            leader_address: String::new(),
            ..details.as_ref().clone()
        },
        Error::LeaseLost => error(ErrorCode::LeaseLost, cause.to_string(), ""),
        // The reason may name the field itself.
        Error::Invalid { field, reason } if reason.starts_with(field) => {
            error(ErrorCode::ValidationError, reason, field)
        }
        Error::Invalid { field, .. } => error(ErrorCode::ValidationError, cause.to_string(), field),
        Error::BadData { .. } | Error::Gap { .. } => {
            tracing::error!(error = %cause, "the Spine sent invalid data");
            error(ErrorCode::InternalError, "the Spine sent invalid data".to_owned(), "")
        }
        Error::Unreachable { .. } | Error::Lost { .. } | Error::TimedOut { .. } | Error::Closed => {
            tracing::debug!(error = %cause, "the Spine did not respond");
            overloaded("the Spine did not respond in time".to_owned())
        }
    }
}
