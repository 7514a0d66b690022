//! A client session: a reader that processes frames in order, and a writer that sends responses.

use std::{
    convert::Infallible,
    future::poll_fn,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{CLIENT_VERSIONS, DecodeError, Session, TokenError, limits, wire};
use bytes::{Bytes, BytesMut};
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{self, Message},
};
use wire::{ErrorCode, frame::Body};

use crate::{
    close::Close,
    memory::{Incoming, MeteredStream},
    requests::{Requests, error, response_frame},
    server::{Shared, now_seconds},
};

type Socket = WebSocketStream<MeteredStream>;

/// Capacity of the writer's queue.
const QUEUE_CAPACITY: usize = 256;
/// The writer flushes after at most this many bytes.
const FLUSH_SIZE: usize = 256 << 10;
/// How often a client gets a heartbeat while its pings cannot be read: under backpressure, or behind a large message.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// On shutdown, sessions close one per millisecond, and all within this time.
const STOPPING_MS_MAX: u64 = 3_000;
/// Caps the session lifetime, since a token that never expires would overflow the clock.
const SESSION_TIME_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// What the writer sends.
pub(crate) enum Out {
    /// A frame, with the permits that it holds until it is sent.
    Frame {
        message: Bytes,
        permits: [Option<OwnedSemaphorePermit>; 3],
    },
    Ping,
    /// An unsolicited WebSocket pong, which needs no response (RFC 6455, section 5.5.3).
    Heartbeat,
    Close(Close),
}

impl Out {
    /// A frame too small to need permits.
    pub(crate) fn small(message: Bytes) -> Self {
        Self::Frame { message, permits: [None, None, None] }
    }
}

/// Why the reader stops.
enum End {
    /// The client disconnected or sent a close frame.
    Disconnected,
    /// The Shield closes the connection with this reason.
    Close(Close),
}

/// Runs the session of an admitted client until either side ends it.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    socket: Socket,
    address: std::net::IpAddr,
    incoming: Incoming,
    token: String,
    session: Session,
    stopping: watch::Receiver<bool>,
) {
    let (latest, current_session) = watch::channel(session.clone());
    let (sink, messages) = socket.split();
    let (out, queue) = mpsc::channel(QUEUE_CAPACITY);
    let mut writer = tokio::spawn(write(shared.clone(), sink, queue));
    let reader = Reader { shared: shared.clone(), address, messages, incoming, out: out.clone(), latest };
    let end = tokio::select! {
        biased;
        _ = &mut writer => return,
        close = token_invalid(shared, current_session) => End::Close(close),
        () = stopped(shared, stopping) => End::Close(Close::Stopping),
        end = reader.run(token, session) => end,
    };
    // The writer ends when the queue closes. It also replies to the client's close frame.
    let close_session = async {
        if let End::Close(close) = end {
            shared.metrics.closed(close.metric_label());
            // Fails if the writer has already timed out.
            let _ = out.send(Out::Close(close)).await;
        }
        drop(out);
        let _ = (&mut writer).await;
    };
    if timeout(shared.config.limits.write(), close_session).await.is_err() {
        writer.abort();
    }
}

/// Resolves on shutdown after a staggered delay, so that clients do not all reconnect to the next Shield at once.
async fn stopped(shared: &Shared, mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
    let delay_ms = shared.stopped.fetch_add(1, Ordering::Relaxed) % STOPPING_MS_MAX;
    sleep(Duration::from_millis(delay_ms)).await;
}

/// The token's remaining lifetime.
fn lifetime(session: &Session) -> Duration {
    Duration::from_secs(session.expires_at.saturating_sub(now_seconds())).min(SESSION_TIME_MAX)
}

/// Resolves when the client's latest token is no longer valid.
async fn token_invalid(shared: &Shared, mut latest: watch::Receiver<Session>) -> Close {
    loop {
        let session = latest.borrow_and_update().clone();
        let end = Instant::now() + lifetime(&session);
        tokio::select! {
            () = sleep_until(end) => return Close::Expired,
            reason = shared.verifier.invalidated(&session) => {
                return if reason == TokenError::Revoked { Close::Revoked } else { Close::Expired };
            }
            Ok(()) = latest.changed() => {}
        }
    }
}

/// Ends only when the writer has.
async fn send_heartbeats(out: &mpsc::Sender<Out>) {
    while !out.is_closed() {
        sleep(HEARTBEAT_INTERVAL).await;
        // A full queue makes a heartbeat unnecessary.
        let _ = out.try_send(Out::Heartbeat);
    }
}

struct Reader {
    shared: Arc<Shared>,
    address: std::net::IpAddr,
    messages: SplitStream<Socket>,
    incoming: Incoming,
    out: mpsc::Sender<Out>,
    /// What the client's latest token grants.
    latest: watch::Sender<Session>,
}

impl Reader {
    async fn run(mut self, token: String, session: Session) -> End {
        match self.serve(token, session).await {
            Err(end) => end,
        }
    }

    async fn serve(&mut self, token: String, session: Session) -> Result<Infallible, End> {
        let handshake = self.shared.config.limits.handshake();
        let (hello, version) = timeout(handshake, self.hello()).await.unwrap_or(Err(End::Close(Close::Silent)))?;
        let welcome = self.welcome(&session, version);
        let mut requests = Requests::new(self.shared.clone(), token, session, &hello, self.out.clone())
            .map_err(|_| End::Disconnected)?;
        requests.set_address(self.address);
        match requests.admit().await {
            Ok(batch_limit) => self.send(0, Body::Welcome(wire::Welcome { batch_limit, ..welcome })).await?,
            Err(refusal) => {
                self.send(0, Body::Error(refusal)).await?;
                return Err(End::Close(Close::ConnectionQuota));
            }
        }
        loop {
            let (frame, payload, memory) = match self.frame().await {
                Ok(received) => received,
                // Answer the requests that preceded the error before closing.
                Err(End::Close(close)) if close != Close::Silent => {
                    requests.finish().await;
                    return Err(End::Close(close));
                }
                Err(end) => {
                    requests.forward_writes().await;
                    return Err(end);
                }
            };
            let Some(body) = frame.body else {
                let rejection =
                    error(ErrorCode::ValidationError, "the request is empty or newer than this Shield", "body");
                self.shared.rejections.wait().await;
                self.send(frame.request_id, Body::Error(rejection)).await?;
                continue;
            };
            if let Body::Hello(hello) = body {
                let renewed = requests.renew(hello.token).await.map(|session| self.welcome(session, version));
                if renewed.is_err() {
                    self.shared.rejections.wait().await;
                }
                self.send(frame.request_id, renewed.map_or_else(Body::Error, Body::Welcome)).await?;
                continue;
            }
            let is_connected = tokio::select! {
                biased;
                is_connected = requests.handle(frame.request_id, body, payload, memory) => is_connected,
                () = send_heartbeats(&self.out) => false,
            };
            if !is_connected {
                return Err(End::Disconnected);
            }
        }
    }

    /// Builds the `Welcome` frame, and ties the session's lifetime to the token of `session`.
    fn welcome(&self, session: &Session, version: u32) -> wire::Welcome {
        let remaining = lifetime(session);
        self.latest.send_replace(session.clone());
        wire::Welcome {
            version,
            cluster: String::new(),
            node: 0,
            completes_and_watches: true,
            tenant: session.tenant.clone(),
            frame_size_max: self.shared.config.limits.message_size as u64,
            payload_size_max: limits::PAYLOAD_SIZE_MAX as u64,
            // 0 would mean "not reported".
            token_ms: (remaining.as_millis() as u64).max(1),
            ..Default::default()
        }
    }

    async fn hello(&mut self) -> Result<(wire::Hello, u32), End> {
        let (frame, ..) = self.frame().await?;
        let Some(Body::Hello(hello)) = frame.body else {
            return Err(End::Close(Close::NotAFrame("the first frame must be Hello")));
        };
        match CLIENT_VERSIONS.negotiate_hello(&hello) {
            Ok(version) => Ok((hello, version)),
            Err(rejection) => {
                self.send(frame.request_id, Body::Error(rejection)).await?;
                Err(End::Close(Close::NotAFrame("no common protocol version")))
            }
        }
    }

    async fn send(&self, request_id: u64, body: Body) -> Result<(), End> {
        let message = response_frame(request_id, body, &Bytes::new());
        self.out.send(Out::small(message)).await.map_err(|_| End::Disconnected)
    }

    /// Reads the next message, and sends heartbeats while parts of it keep arriving.
    async fn next_message(&mut self) -> Option<Result<Message, tungstenite::Error>> {
        let mut last_heartbeat: Option<Instant> = None;
        poll_fn(|context| {
            let size = self.incoming.size();
            let polled = self.messages.poll_next_unpin(context);
            if polled.is_pending()
                && self.incoming.size() > size
                && last_heartbeat.get_or_insert_with(Instant::now).elapsed() >= HEARTBEAT_INTERVAL
            {
                last_heartbeat = Some(Instant::now());
                let _ = self.out.try_send(Out::Heartbeat);
            }
            polled
        })
        .await
    }

    /// Reads the next frame, with its memory permit. Pings the client if it is idle.
    async fn frame(&mut self) -> Result<(wire::Frame, Bytes, Option<OwnedSemaphorePermit>), End> {
        let mut is_pinged = false;
        loop {
            let message = match timeout(self.shared.config.limits.ping(), self.next_message()).await {
                Ok(message) => message,
                Err(_) if is_pinged => return Err(End::Close(Close::Silent)),
                Err(_) => {
                    is_pinged = true;
                    self.out.send(Out::Ping).await.map_err(|_| End::Disconnected)?;
                    continue;
                }
            };
            is_pinged = false;
            match message {
                Some(Ok(Message::Binary(message))) => {
                    self.shared.metrics.received_frames.inc();
                    self.shared.metrics.received_size.inc_by(message.len() as u64);
                    let memory = self.incoming.complete();
                    let (frame, payload) = wire::Frame::from_wire(message).map_err(|error| End::Close(error.into()))?;
                    return Ok((frame, payload, memory));
                }
                Some(Ok(Message::Text(_))) => return Err(End::Close(Close::Text)),
                Some(Ok(Message::Close(_))) | None => return Err(End::Disconnected),
                Some(Ok(control)) => self.incoming.exclude_control_frame(control.len()),
                Some(Err(tungstenite::Error::Capacity(tungstenite::error::CapacityError::MessageTooLong {
                    size,
                    max_size,
                }))) => {
                    return Err(End::Close(Close::TooLarge { size, limit: max_size }));
                }
                Some(Err(tungstenite::Error::Protocol(_) | tungstenite::Error::AttackAttempt)) => {
                    return Err(End::Close(Close::NotAFrame("WebSocket protocol violation")));
                }
                // Report invalid UTF-8 as a text message, which is not allowed in any case.
                Some(Err(tungstenite::Error::Utf8(_))) => return Err(End::Close(Close::Text)),
                Some(Err(_)) if self.incoming.is_out_of_memory() => return Err(End::Close(Close::NoMemory)),
                Some(Err(_)) => return Err(End::Disconnected),
            }
        }
    }
}

/// Sends queued frames. Ends after a close frame, when the client stops reading, or when the session ends.
async fn write(shared: Arc<Shared>, mut sink: SplitSink<Socket, Message>, mut queue: mpsc::Receiver<Out>) {
    let write_timeout = shared.config.limits.write();
    let metrics = &shared.metrics;
    while let Some(first) = queue.recv().await {
        let mut next = Some(first);
        let mut size = 0;
        let mut permits = Vec::new();
        let mut closes = false;
        let burst = async {
            while let Some(out) = next.take() {
                let message = match out {
                    Out::Frame { message, permits: held } => {
                        metrics.sent_frames.inc();
                        metrics.sent_size.inc_by(message.len() as u64);
                        size += message.len();
                        permits.push(held);
                        Message::Binary(message)
                    }
                    Out::Ping => Message::Ping(Bytes::new()),
                    Out::Heartbeat => Message::Pong(Bytes::new()),
                    Out::Close(close) => {
                        closes = true;
                        Message::Close(Some(close.frame()))
                    }
                };
                sink.feed(message).await?;
                if !closes && size < FLUSH_SIZE {
                    next = queue.try_recv().ok();
                }
            }
            sink.flush().await
        };
        match timeout(write_timeout, burst).await {
            Ok(Ok(())) if !closes => {}
            Ok(_) => break,
            Err(_) => {
                metrics.slow_clients.inc();
                metrics.closed(Close::Slow.metric_label());
                // Free the memory of responses that the client will not read.
                drop((queue, permits));
                // The client sees the reason if it resumes reading now.
                let _ = timeout(write_timeout, sink.send(Message::Close(Some(Close::Slow.frame())))).await;
                return;
            }
        }
    }
    // Also replies to the client's close frame. Errors are ignored, since the client may be gone.
    let _ = timeout(write_timeout, sink.close()).await;
}

/// Encodes a header and a body as one message.
///
/// # Errors
/// The header or the frame exceeds its size limit.
pub(crate) fn message(request_id: u64, body: Body, payload: &Bytes) -> Result<Bytes, DecodeError> {
    let head = wire::Frame { request_id, body: Some(body) }.to_wire(0, payload.len())?;
    if payload.is_empty() {
        return Ok(head);
    }
    let mut message = BytesMut::with_capacity(head.len() + payload.len());
    message.extend_from_slice(&head);
    message.extend_from_slice(payload);
    Ok(message.freeze())
}
