//! The client port: framed requests over TCP, with optional TLS.
//!
//! ```text
//!   accept -> handshake -> reader loop --produce--> Partition::submit, in order
//!                             |   \                       | outcome
//!                             |    '--others--> a task each
//!                             |                           v
//!                          Credit ----------> responses wait for credit and memory
//!                                                         |
//!                                       writer task <-- queue, bounded
//! ```
//!
//! A Shield multiplexes many clients on one connection. They share only the reader and the writer; see `attached`.
//!
//! The port limits outstanding requests, and the memory used by partial frames, pending requests and unsent responses
//! (per connection and per node; see `budget`). It times out clients that go silent, stall mid-frame or stop reading.

pub(super) mod admission;
mod attached;
pub(super) mod budget;
mod dispatch;
mod failover;
pub(crate) mod metrics;
pub(super) mod reader;
pub(super) mod requests;
mod slots;
pub(super) mod writer;

use std::{sync::Arc, time::Duration};

use arqon_proto::{CLIENT_VERSIONS, Need, Session, TOKEN_SIZE_MAX, TokenError, limits, wire};
use arqon_spine_api::{Api, authorize};
use arqon_spine_cluster::{audit::Origin, cluster::Health, identity::Identity, quotas::Quotas, routing::Router};
use arqon_spine_core::{capacity::Capacity, config::certificates::Certificates, error::invalid, tenants::ClientQuota};
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};
use wire::frame::Body;

use self::{
    admission::{Accepted, accept, admit, handshake_step},
    attached::{Attached, Connection, Frames},
    budget::Budget,
    metrics::Metrics,
    reader::{FrameReader, ReadError},
    requests::Requests,
    slots::Slots,
    writer::Outgoing,
};

/// Maximum size of the first frame, in bytes. It holds little more than a token.
const HELLO_SIZE_MAX: usize = TOKEN_SIZE_MAX + (4 << 10);
/// Capacity of the writer's response queue.
const RESPONSE_COUNT_MAX: usize = 1_024;
/// An idle client is pinged after this time, and disconnected after twice this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a closing session may take to send its pending responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may last that is exempt from the connections quota.
const BRIEF_LENGTH_MAX: Duration = Duration::from_secs(30);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
/// Caps the session length, because a token that never expires would overflow the clock.
const SESSION_LENGTH_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// What all sessions share, including those of the Kafka listener.
pub(crate) struct ClientPort {
    pub router: Arc<Router>,
    pub cluster: String,
    pub api: Arc<Api>,
    pub identity: Arc<Identity>,
    pub health: Arc<Health>,
    pub capacity: Arc<Capacity>,
    pub quotas: Arc<Quotas>,
    pub metrics: Arc<Metrics>,
    pub budget: Arc<Budget>,
    pub slots: Slots,
    pub stopping: watch::Receiver<bool>,
}

/// Accepts clients until the node stops, then waits for their sessions to drain.
pub(crate) async fn serve(port: Arc<ClientPort>, listener: TcpListener, certificates: Option<Arc<Certificates>>) {
    accept(&port, listener, certificates, {
        let port = port.clone();
        move |accepted| run(port.clone(), accepted)
    })
    .await;
}

// Returns why the session ended, for logging only.
async fn run(port: Arc<ClientPort>, accepted: Accepted) -> &'static str {
    let Accepted { mut permit, slot, client, deadline, reader, writer: mut write_half } = accepted;
    let port = &port;
    let budget = &port.budget;
    let mut reader = FrameReader::new(reader, budget.clone());
    let authenticated = handshake_step(deadline, &permit, handshake(port, &mut reader)).await;
    let (session, hello, version) = match authenticated {
        Some(Ok(authenticated)) => authenticated,
        Some(Err(error)) => {
            port.metrics.refused_handshakes.inc();
            tracing::warn!(%client, reason = error.message, "client rejected");
            let last_error = timeout(HANDSHAKE_TIMEOUT, writer::write_error(&mut write_half, 0, error)).await;
            return if last_error.is_ok() { "rejected" } else { "rejected, and the client is not reading" };
        }
        None => return "handshake timed out",
    };
    let is_shield = session.is_shield();
    let _slot = match admit(port, &mut permit, slot, &session) {
        Ok(slot) => slot,
        Err(error) => {
            timeout(HANDSHAKE_TIMEOUT, writer::write_error(&mut write_half, 0, error.into())).await.ok();
            return "connection limit reached";
        }
    };
    let quota = match hello.brief {
        true => Ok(ClientQuota::uncounted(port.quotas.tenant(&session.tenant))),
        false => port.quotas.connect(&session, hello.client_id).await,
    };
    let quota = match quota {
        Ok(quota) => quota,
        Err(refusal) => {
            timeout(HANDSHAKE_TIMEOUT, writer::write_error(&mut write_half, 0, refusal.into())).await.ok();
            return "connections quota reached";
        }
    };
    let (responses, queue) = mpsc::channel(RESPONSE_COUNT_MAX);
    let writer = tokio::spawn(writer::run(write_half, queue, port.metrics.clone(), budget.clone()));
    let welcome = wire::Welcome { batch_limit: quota.batch_limit(), ..welcome(port, &session, version) };
    let requests = Requests::new(port.clone(), budget.clone(), (session, quota), &hello, responses.clone(), 0);
    requests.set_origin(Origin { client: Some(client), shield: None });
    let attached = is_shield.then(|| {
        reader.share();
        let port = port.clone();
        let budget = budget.clone();
        let responses = responses.clone();
        Attached::new(Connection { port, budget, responses, version, shield: client })
    });
    let mut frames = Frames::Connection(reader, attached);
    let mut end = "the client disconnected";
    if send(&responses, 0, 0, Body::Welcome(welcome.clone())).await {
        let (last_error, reason) = receive(port, &requests, &mut frames, &welcome, hello.brief).await;
        end = reason;
        if let Some(error) = last_error {
            send(&responses, 0, 0, Body::Error(error)).await;
        }
    }
    // The writer exits after sending the last pending response.
    drop((requests, frames, responses));
    let abort = writer.abort_handle();
    if timeout(DRAIN_TIMEOUT, writer).await.is_err() {
        abort.abort();
    }
    end
}

async fn send(responses: &mpsc::Sender<Outgoing>, client: u64, request_id: u64, body: Body) -> bool {
    let frame = wire::Frame { request_id, body: Some(body) };
    match frame.to_wire(client, 0) {
        Ok(head) => timeout(DRAIN_TIMEOUT, responses.send(Outgoing::head(head))).await.is_ok_and(|sent| sent.is_ok()),
        Err(_) => false,
    }
}

async fn handshake(port: &ClientPort, reader: &mut FrameReader) -> Result<(Session, wire::Hello, u32), wire::Error> {
    let received = reader.next(HELLO_SIZE_MAX, HANDSHAKE_TIMEOUT).await.map_err(ReadError::into_wire)?;
    let Some(Body::Hello(hello)) = received.frame.body else {
        return Err(wire::Error {
            message: "the first frame must be Hello".to_owned(),
            exact: 0,
            ..TokenError::Missing.into()
        });
    };
    let version = CLIENT_VERSIONS.negotiate_hello(&hello)?;
    let session = port.identity.authenticate(&hello.token).await.map_err(|cause| port.router.token_error(cause))?;
    Ok((session, hello, version))
}

fn welcome(port: &ClientPort, session: &Session, version: u32) -> wire::Welcome {
    let lifetime = Duration::from_secs(session.expires_at.saturating_sub(port.health.clock.now_seconds()));
    wire::Welcome {
        version,
        cluster: port.cluster.clone(),
        node: port.router.node.0,
        peer_addresses: failover::peer_addresses(&port.router),
        isolated: port.router.may_be_stale(),
        completes_and_watches: true,
        tenant: session.tenant.clone(),
        frame_size_max: limits::FRAME_SIZE_MAX as u64,
        payload_size_max: limits::PAYLOAD_SIZE_MAX as u64,
        // 0 would mean "not reported".
        token_ms: (lifetime.min(SESSION_LENGTH_MAX).as_millis() as u64).max(1),
        ..Default::default()
    }
}

/// When the session ends unless it gets another token.
fn expiry_of(welcome: &wire::Welcome) -> Instant {
    Instant::now() + Duration::from_millis(welcome.token_ms)
}

/// Replaces the session's token.
async fn renew(
    port: &ClientPort,
    requests: &Requests,
    token: &str,
    version: u32,
) -> Result<wire::Welcome, wire::Error> {
    let session = port.identity.authenticate(token).await.map_err(|cause| port.router.token_error(cause))?;
    let before = requests.session();
    before.check_next(&session)?;
    if before.is_shield() {
        // The attached clients stay connected, so the new token must be a Shield's too.
        authorize(&session, &Need::Shield)?;
    }
    let welcome = welcome(port, &session, version);
    requests.renew(session);
    Ok(welcome)
}

// Reads requests until the session ends. Returns the final message for the client and the reason to log.
async fn receive(
    port: &ClientPort,
    requests: &Requests,
    frames: &mut Frames,
    welcome: &wire::Welcome,
    is_brief: bool,
) -> (Option<wire::Error>, &'static str) {
    let mut stopping = port.stopping.clone();
    let brief_end = is_brief.then(|| Instant::now() + BRIEF_LENGTH_MAX);
    let expiry = sleep_until(brief_end.map_or(expiry_of(welcome), |end| end.min(expiry_of(welcome))));
    tokio::pin!(expiry);
    let revoked = port.identity.revoked(|| requests.session());
    tokio::pin!(revoked);
    let mut is_pinged = false;
    loop {
        let received = tokio::select! {
            // A frame must not overtake a revocation.
            biased;
            () = &mut expiry => {
                if is_brief {
                    return (None, "a brief connection has ended");
                }
                return (Some(TokenError::Expired.into()), "the token has expired");
            }
            error = &mut revoked => return (Some(error.into()), "the token was revoked"),
            _ = stopping.wait_for(|stopping| *stopping) => return (None, "the node is shutting down"),
            received = frames.next() => received,
        };
        let received = match received {
            Ok(received) => received,
            Err(ReadError::Closed) => return (None, "the client closed the connection"),
            Err(ReadError::Idle) if is_pinged => return (None, "idle timeout"),
            Err(ReadError::Idle) => {
                is_pinged = true;
                if !requests.send(0, Body::Ping(wire::Ping {})).await {
                    return (None, "the client disconnected");
                }
                continue;
            }
            Err(ReadError::Stalled) => {
                return (Some(ReadError::Stalled.into_wire()), "the client stalled in the middle of a frame");
            }
            Err(error) => return (Some(error.into_wire()), "malformed frame"),
        };
        is_pinged = false;
        let request_id = received.frame.request_id;
        if received.frame.body.is_none() {
            let error = invalid("body", "the request is empty, or this server version does not support it").into();
            if !requests.send(request_id, Body::Error(error)).await {
                return (None, "the client disconnected");
            }
            continue;
        };
        if is_brief && !matches!(received.frame.body, Some(Body::Ping(_) | Body::Pong(_) | Body::StopOperator(_))) {
            let error = invalid("brief", "a brief connection takes only Ping and StopOperator");
            return (Some(error.into()), "a brief connection sent another request");
        }
        if let Some(Body::Hello(hello)) = &received.frame.body {
            let renewed = Box::pin(renew(port, requests, &hello.token, welcome.version)).await;
            if let Ok(welcome) = &renewed {
                expiry.as_mut().reset(expiry_of(welcome));
            }
            let response = renewed.map_or_else(Body::Error, Body::Welcome);
            if !requests.send(request_id, response).await {
                return (None, "the client disconnected");
            }
            continue;
        }
        if !requests.accept(received).await {
            return (None, "the client disconnected");
        }
    }
}
