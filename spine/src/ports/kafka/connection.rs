//! One connection. Responses go out in request order.
//!
//! Produce requests are pipelined: their batches are submitted as they arrive. Any other request starts when all earlier
//! ones are answered, and nothing more is read until it has finished.

use std::{io::IoSlice, net::IpAddr, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use arqon_kafka::{Encode, Request, RequestHeader};
use arqon_proto::{Session, limits};
use arqon_spine_partition::Receipt;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    KafkaPort,
    client::Client,
    fingerprint,
    frames::{CLOSED, End, Frames, MALFORMED},
    sasl::{self, Authentication, REJECTED},
};
use crate::ports::client::{
    ClientPort,
    admission::{Accepted, admit, handshake_step},
    budget::Reservation,
    requests::SMALL_SIZE_MAX,
    writer::{Writer, write},
};

/// Maximum number of unanswered requests.
const PIPELINE_LENGTH_MAX: usize = 64;
/// How often a connection checks its token, and that the node can serve.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An overloaded node may miss its peers briefly, and reconnecting clients would add to its load.
const ISOLATION_GRACE: Duration = Duration::from_secs(3);
/// How long a closing connection may take to send its pending responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Added to the native timeout, because a Java consumer continues its handshake only while the application polls.
const HANDSHAKE_EXTENSION: Duration = Duration::from_secs(25);

/// An encoded response, with what it holds until it is sent.
#[derive(Default)]
pub(super) struct Reply {
    pub pieces: Vec<Bytes>,
    pub memory: Option<Reservation>,
    pub receipt: Option<Receipt>,
}

impl Reply {
    pub(super) fn new(header: &RequestHeader, response: &dyn Encode) -> Self {
        Self { pieces: header.respond(response), ..Self::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

type Pending = BoxFuture<'static, Result<Reply, End>>;

/// The queue of the connection's writer.
pub(super) struct Responses(mpsc::Sender<Pending>);

impl Responses {
    pub(super) async fn send(&self, reply: Reply) -> Result<(), End> {
        self.push(Box::pin(std::future::ready(Ok(reply)))).await
    }

    async fn push(&self, pending: Pending) -> Result<(), End> {
        self.0.send(pending).await.or(Err(CLOSED))
    }

    /// Waits until all queued responses are written.
    async fn flush(&self) -> Result<(), End> {
        let (flushed, is_flushed) = oneshot::channel();
        self.push(Box::pin(async { flushed.send(()).map(|()| Reply::default()).or(Err(CLOSED)) })).await?;
        is_flushed.await.or(Err(CLOSED))
    }
}

struct Received {
    header: RequestHeader,
    request: Request,
    /// Of the frame and its decoded form, in bytes.
    size: usize,
    memory: Option<OwnedSemaphorePermit>,
}

/// The reading side of a connection.
struct Connection {
    port: Arc<KafkaPort>,
    address: IpAddr,
    frames: Frames,
    responses: Responses,
}

pub(super) async fn run(port: Arc<KafkaPort>, accepted: Accepted) -> End {
    let Accepted { mut permit, slot, client: address, deadline, reader, writer } = accepted;
    let clients = &*port.clients;
    let (responses, queue) = mpsc::channel(PIPELINE_LENGTH_MAX);
    let reading = async {
        let frames = Frames::new(reader, clients.budget.clone());
        let mut connection = Connection { port: port.clone(), address, frames, responses: Responses(responses) };
        check_node(&port)?;
        let opened = handshake_step(deadline + HANDSHAKE_EXTENSION, &permit, connection.open()).await;
        let (session, client_id, first) = opened.ok_or("handshake timed out")??;
        let _slot = admit(clients, &mut permit, slot, &session).or(Err("connection limit reached"))?;
        // A client's connections to different nodes count once.
        let id = fingerprint(&[&address.to_string(), &session.subject, &client_id]) as u64;
        let quota = clients.quotas.connect(&session, id).await.or(Err("connections quota reached"))?;
        let client = Arc::new(Client::new(port.clone(), session, quota, address));
        tokio::select! {
            ended = connection.serve(&client, first) => ended,
            ended = watch(&client) => ended,
        }
    };
    let mut stopping = clients.stopping.clone();
    let mut writing = std::pin::pin!(respond(clients, writer, queue));
    let ended = tokio::select! {
        // Reading a partition whose state is poisoned unwinds.
        ended = AssertUnwindSafe(Box::pin(reading)).catch_unwind() => ended.unwrap_or(Err("a request was aborted by a panic")),
        _ = stopping.wait_for(|stopping| *stopping) => Err("the node is shutting down"),
        ended = &mut writing => return ended.err().unwrap_or(CLOSED),
    };
    timeout(DRAIN_TIMEOUT, writing).await.ok();
    ended.err().unwrap_or(CLOSED)
}

/// Clients would believe a node whose view is outdated. A closed connection sends them to another one.
fn check_node(port: &KafkaPort) -> Result<(), End> {
    let router = &port.clients.router;
    if !router.is_isolated() {
        *port.connected_at.lock() = Some(Instant::now());
    }
    let is_isolated = port.connected_at.lock().is_none_or(|at| at.elapsed() > ISOLATION_GRACE);
    if router.metadata.is_starting() || router.metadata.require_usable().is_err() || is_isolated {
        return Err("the node is starting, or is cut off from the others");
    }
    if router.metadata.group().stopped().is_some() {
        return Err("the node's metadata replica has stopped");
    }
    Ok(())
}

fn check_token(client: &Client) -> Result<(), End> {
    client.port.clients.router.metadata.require_usable().or(Err("the node's metadata may be outdated"))?;
    if client.port.clients.identity.is_valid(&client.session()) {
        Ok(())
    } else {
        Err("the token has expired or was revoked")
    }
}

async fn watch(client: &Client) -> Result<(), End> {
    loop {
        sleep(CHECK_INTERVAL).await;
        check_token(client).and(check_node(&client.port))?;
    }
}

async fn respond(clients: &ClientPort, mut writer: Writer, mut queue: mpsc::Receiver<Pending>) -> Result<(), End> {
    while let Some(pending) = queue.recv().await {
        let reply = pending.await?;
        let slices = reply.pieces.iter().filter(|piece| !piece.is_empty()).map(|piece| IoSlice::new(piece));
        write(slices.collect(), &mut writer, &clients.budget, &mut false).await.or(Err("the client is not reading"))?;
        clients.metrics.sent_size.inc_by(reply.size() as u64);
        reply.receipt.into_iter().for_each(Receipt::confirm);
    }
    Ok(())
}

impl Connection {
    async fn receive(&mut self, size_max: usize) -> Result<Received, End> {
        let (frame, memory) = self.frames.next(size_max).await?;
        self.port.clients.metrics.requests.inc();
        let (header, request) = Request::decode(&frame).map_err(|cause| {
            tracing::warn!(client = %self.address, %cause, "cannot decode a Kafka request");
            MALFORMED
        })?;
        Ok(Received { size: frame.len() + header.decoded_size, header, request, memory })
    }

    /// Returns the session and the client's id, and the first request of a client that skips authentication.
    async fn open(&mut self) -> Result<(Session, String, Option<Received>), End> {
        let port = self.port.clone();
        let sasl = Authentication { port: &port, address: self.address, previous: None };
        let anonymous_token = port.anonymous_token.as_deref();
        loop {
            let received =
                self.receive(anonymous_token.map_or(sasl::FRAME_SIZE_MAX, |_| limits::KAFKA_REQUEST_SIZE_MAX)).await?;
            let header = &received.header;
            let client_id = received.header.client_id.clone();
            match &received.request {
                Request::ApiVersions(_) => self.responses.send(Reply::new(header, &header.api_versions())).await?,
                Request::SaslHandshake(request) => {
                    return Ok((
                        sasl.run(header, &request.mechanism, &mut self.frames, &self.responses).await?,
                        client_id,
                        None,
                    ));
                }
                _ => return Ok((sasl.verify(anonymous_token).await.or(Err(REJECTED))?, client_id, Some(received))),
            }
        }
    }

    async fn serve(&mut self, client: &Arc<Client>, mut first: Option<Received>) -> Result<(), End> {
        loop {
            let Received { header, request, size, memory } = match first.take() {
                Some(first) => first,
                None => self.receive(limits::KAFKA_REQUEST_SIZE_MAX).await?,
            };
            check_token(client)?;
            match request {
                Request::SaslHandshake(request) => {
                    drop(memory);
                    let sasl =
                        Authentication { port: &self.port, address: self.address, previous: Some(&client.session()) };
                    client
                        .credentials
                        .renew(sasl.run(&header, &request.mechanism, &mut self.frames, &self.responses).await?);
                }
                Request::Produce(request) => {
                    let (pending, throttled_until) = client.produce(header, request, &mut self.frames).await?;
                    self.responses.push(pending).await?;
                    if let Some(until) = throttled_until {
                        sleep_until(until).await;
                    }
                }
                request => {
                    let received = if size > SMALL_SIZE_MAX { client.share.received(size).await } else { None };
                    drop(memory);
                    self.responses.flush().await?;
                    // A rebalance may take long, and the coordinator has its own limits.
                    let _received =
                        received.filter(|_| !matches!(request, Request::JoinGroup(_) | Request::SyncGroup(_)));
                    let reply = tokio::select! {
                        biased;
                        reply = Box::pin(client.dispatch(&header, request)) => reply?,
                        () = self.frames.closed() => return Err(CLOSED),
                    };
                    // A long poll must not deliver what was written after a revocation.
                    check_token(client)?;
                    self.responses.send(client.with_memory(reply).await).await?;
                }
            }
        }
    }
}
