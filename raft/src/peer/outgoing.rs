//! One connection to a peer: sends requests and matches responses by request id.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicU64, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use arqon_proto::{NodeId, limits, wire::PeerFrame, wire::peer_frame::Body as Message};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    net::TcpStream,
    sync::{Notify, Semaphore, mpsc, oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    Failure, PeerTls, Secret,
    framed::{Body, FrameReader, FrameWriter},
    tls,
};
use crate::{coalesce::Coalescer, supervisor::Supervisor};

/// Requests waiting to be written; further ones wait.
const QUEUE_COUNT_MAX: usize = 1024;
/// Bytes of bodies written and not yet answered, per connection.
const IN_FLIGHT_SIZE_MAX: usize = 32 << 20;
/// Above this many pending replies, every request sweeps out those that no caller awaits.
const WAITING_COUNT_SWEEP: usize = 4096;
const BACKOFF_MS_MIN: u64 = 25;

pub(crate) type Response = Result<(Message, Bytes), Failure>;

struct Request {
    frame: PeerFrame,
    body: Body,
    reply: oneshot::Sender<Response>,
}

/// The peer to connect to, and this node's credentials.
pub(crate) struct Target {
    pub node: NodeId,
    pub bulk: bool,
    pub own_node: NodeId,
    pub secret: Secret,
    pub tls: watch::Receiver<Option<PeerTls>>,
    pub address: watch::Receiver<String>,
}

enum State {
    /// The first dial has not ended.
    Starting,
    Connected,
    Down {
        reason: String,
        /// When the last dial began, if the peer was connected before and its host refused that dial.
        refused_at: Option<Instant>,
    },
}

/// Handle of a connection task; the task ends when the last handle is dropped.
pub(crate) struct Outgoing {
    queue: mpsc::Sender<Request>,
    in_flight: Arc<Semaphore>,
    next_id: AtomicU64,
    reset: Arc<Notify>,
    state: watch::Sender<State>,
}

/// A pending reply. Holds its share of the in-flight byte budget.
pub(crate) struct Pending {
    reply: oneshot::Receiver<Response>,
    _permit: tokio::sync::OwnedSemaphorePermit,
}

impl Pending {
    pub(crate) async fn answer(self, rpc_timeout: Duration) -> Response {
        timeout(rpc_timeout, self).await.unwrap_or(Err(Failure::TimedOut))
    }
}

impl Future for Pending {
    type Output = Response;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Response> {
        let closed = |_| Err(Failure::Unreachable("connection was closed".into()));
        Pin::new(&mut self.reply).poll(cx).map(|reply| reply.unwrap_or_else(closed))
    }
}

impl Outgoing {
    pub(crate) fn start(target: Target, supervisor: &Supervisor) -> Self {
        let (queue, requests) = mpsc::channel(QUEUE_COUNT_MAX);
        let state = watch::Sender::new(State::Starting);
        let reset = Arc::new(Notify::new());
        supervisor.spawn("peer connection", run(target, requests, state.clone(), reset.clone()));
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_SIZE_MAX));
        Self { queue, in_flight, next_id: AtomicU64::new(1), reset, state }
    }

    /// Queues a request; calls that were awaited in order are sent in order.
    pub(crate) async fn submit(&self, mut frame: PeerFrame, body: Body) -> Result<Pending, Failure> {
        let size = u32::try_from(body.size().clamp(1, IN_FLIGHT_SIZE_MAX)).unwrap_or(u32::MAX);
        let closed = || Failure::Unreachable("transport is stopped".into());
        let permit = self.in_flight.clone().acquire_many_owned(size).await.map_err(|_| closed())?;
        frame.request_id = self.next_id.fetch_add(1, Relaxed);
        let (reply, answer) = oneshot::channel();
        self.queue.send(Request { frame, body, reply }).await.map_err(|_| closed())?;
        Ok(Pending { reply: answer, _permit: permit })
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn call(&self, frame: PeerFrame, body: Body, rpc_timeout: Duration) -> Response {
        let started = Instant::now();
        let pending = timeout(rpc_timeout, self.submit(frame, body)).await.map_err(|_| Failure::TimedOut)??;
        pending.answer(rpc_timeout.saturating_sub(started.elapsed())).await
    }

    /// Drops the connection with everything queued on it, and dials again. Does nothing while there is no connection.
    pub(crate) fn reset(&self) {
        self.reset.notify_waiters();
    }

    pub(crate) fn is_connected(&self) -> bool {
        matches!(*self.state.borrow(), State::Connected)
    }

    /// Resolves if the connection is down, or when it goes down.
    pub(crate) async fn down(&self) -> Failure {
        let mut state = self.state.subscribe();
        loop {
            if let State::Down { reason, .. } = &*state.borrow_and_update() {
                return Failure::Unreachable(reason.clone());
            }
            state.changed().await.expect("self holds a sender");
        }
    }

    /// When the peer's process was last known not to run: its connection had closed, and its host refused a new one.
    pub(crate) fn refused_at(&self) -> Option<Instant> {
        match *self.state.borrow() {
            State::Down { refused_at, .. } => refused_at,
            State::Starting | State::Connected => None,
        }
    }

    /// Records that the peer's process runs again.
    pub(crate) fn forget_refusal(&self) {
        self.state.send_modify(|state| {
            if let State::Down { refused_at, .. } = state {
                *refused_at = None;
            }
        });
    }
}

async fn run(
    mut target: Target,
    mut requests: mpsc::Receiver<Request>,
    state: watch::Sender<State>,
    reset: Arc<Notify>,
) {
    let mut backoff_ms = BACKOFF_MS_MIN;
    let mut last_reason = String::new();
    let mut was_connected = false;
    loop {
        let handshake_timeout = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        let mut is_rejection = false;
        let (dialled_at, mut is_refused) = (Instant::now(), false);
        let reason = match timeout(handshake_timeout, dial(&target)).await {
            Ok(Ok(link)) => {
                tracing::debug!(node = target.node.0, bulk = target.bulk, version = link.version, "peer connected");
                backoff_ms = BACKOFF_MS_MIN;
                last_reason.clear();
                was_connected = true;
                state.send_replace(State::Connected);
                match run_connection(link, &mut requests, &reset).await {
                    Some(reason) => reason,
                    None => return,
                }
            }
            Ok(Err(error)) => {
                is_rejection = tls::is_rejection(&error);
                is_refused = error.kind() == std::io::ErrorKind::ConnectionRefused;
                error.to_string()
            }
            Err(_) => "handshake timed out".into(),
        };
        let refused_at = (was_connected && is_refused).then_some(dialled_at);
        state.send_replace(State::Down { reason: reason.clone(), refused_at });
        if reason != last_reason {
            let (node, bulk, address) = (target.node.0, target.bulk, target.address.borrow().clone());
            match is_rejection {
                true => tracing::warn!(node, bulk, %address, %reason, "peer handshake rejected"),
                false => tracing::info!(node, bulk, %reason, "peer not connected"),
            }
            last_reason.clone_from(&reason);
        }
        // Fail fast while the peer is down: an error is more useful than a queued request.
        let wake = Instant::now() + Duration::from_millis(backoff_ms);
        backoff_ms = (backoff_ms * 2).min(limits::REDIAL_MS_MAX);
        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => drop(request.reply.send(Err(Failure::Unreachable(reason.clone())))),
                    None => return,
                },
                () = tokio::time::sleep_until(wake) => break,
                changed = target.address.changed() => if changed.is_ok() { break } else { return },
            }
        }
    }
}

struct Link {
    version: u32,
    reader: FrameReader<tls::Reader>,
    writer: FrameWriter<tls::Writer>,
}

async fn dial(target: &Target) -> std::io::Result<Link> {
    let address = target.address.borrow().clone();
    if address.is_empty() {
        return Err(std::io::Error::other("peer address is unknown"));
    }
    let stream = hedged(|| TcpStream::connect(address.clone())).await?;
    let tls = target.tls.borrow().clone();
    let (reader, writer) = tls::connect(stream, &address, tls.as_ref()).await?;
    let mut reader = FrameReader::new(reader);
    let mut writer = FrameWriter::new(writer);
    let version = target.secret.dial(&mut reader, &mut writer, target.own_node, target.node, target.bulk).await?;
    Ok(Link { version, reader, writer })
}

/// Starts attempts at intervals until one ends. The kernel repeats a lost SYN only after one or two seconds, which would
/// delay the recovery from a network partition. Earlier attempts continue, so that a slow link still connects.
async fn hedged<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(outcome)) = timeout(Duration::from_millis(limits::REDIAL_MS_MAX), attempts.next()).await {
            return outcome;
        }
    }
}

#[derive(Default)]
struct Waiting(Mutex<HashMap<u64, oneshot::Sender<Response>>>);

impl Waiting {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<u64, oneshot::Sender<Response>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, id: u64, reply: oneshot::Sender<Response>) {
        let mut waiting = self.lock();
        if waiting.len() >= WAITING_COUNT_SWEEP {
            waiting.retain(|_, reply| !reply.is_closed());
        }
        waiting.insert(id, reply);
    }
}

/// Runs one connection until it breaks (the reason) or all handles are gone (`None`).
async fn run_connection(link: Link, requests: &mut mpsc::Receiver<Request>, reset: &Notify) -> Option<String> {
    let waiting = Arc::new(Waiting::default());
    let Link { mut reader, mut writer, .. } = link;
    let reading = async {
        loop {
            match reader.next().await {
                Ok(Some((frame, body))) => complete_request(&waiting, frame, body),
                Ok(None) => return "connection closed by the peer".to_owned(),
                Err(error) => return error.to_string(),
            }
        }
    };
    let writing = async {
        let mut coalescer = Coalescer::default();
        loop {
            let mut next = Some(requests.recv().await?);
            coalescer.gather().await;
            let mut count = 0;
            while let Some(request) = next {
                if !request.reply.is_closed() {
                    waiting.insert(request.frame.request_id, request.reply);
                    if let Err(error) = writer.push(&request.frame, &request.body) {
                        return Some(error.to_string());
                    }
                    count += 1;
                }
                next = if writer.is_full() { None } else { requests.try_recv().ok() };
            }
            coalescer.wrote(count);
            if let Err(error) = writer.flush().await {
                return Some(error.to_string());
            }
        }
    };
    let end = tokio::select! {
        reason = reading => Some(reason),
        end = writing => end,
        () = reset.notified() => Some("connection reset after a timeout".into()),
    };
    let reason = end.clone().unwrap_or_else(|| "transport is stopped".into());
    for (_, reply) in waiting.lock().drain() {
        // The caller may have timed out.
        drop(reply.send(Err(Failure::Unreachable(reason.clone()))));
    }
    end
}

fn complete_request(waiting: &Waiting, frame: PeerFrame, body: Bytes) {
    let Some(reply) = waiting.lock().remove(&frame.request_id) else { return };
    let answer = match frame.body {
        Some(Message::Error(error)) => Err(Failure::Refused { code: error.code(), message: error.message }),
        Some(message) => Ok((message, body)),
        None => Err(Failure::Protocol("an empty frame")),
    };
    drop(reply.send(answer));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_dial_is_repeated_but_not_cancelled() {
        for (durations_ms, winner_ms) in [([3_000, 10], 10), ([700, 3_000], 700)] {
            let mut attempts = durations_ms.into_iter().map(|ms| async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                ms
            });
            assert_eq!(hedged(|| attempts.next().unwrap()).await, winner_ms);
        }
    }
}
