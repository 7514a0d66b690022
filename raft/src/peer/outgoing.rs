//! One connection to a peer: sends requests and matches responses by request id.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{Arc, atomic::AtomicU64, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{limits, wire::PeerFrame, wire::peer_frame::Body as Message};
use bytes::Bytes;
use tokio::{
    sync::{Notify, Semaphore, mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    Failure,
    framed::Body,
    route::{Link, Target},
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

async fn run(target: Target, requests: mpsc::Receiver<Request>, state: watch::Sender<State>, reset: Arc<Notify>) {
    let mut redial = Redial { target: &target, requests, state, last_reason: String::new() };
    let mut lost = None;
    loop {
        let link = tokio::select! {
            biased;
            link = redial.until_connected(lost) => link,
            link = target.dial_any_relay() => Some(link),
        };
        let Some(mut link) = link else { return };
        redial.last_reason.clear();
        lost = loop {
            tracing::debug!(node = target.node.0, bulk = target.bulk, version = link.version, "peer connected");
            let relay = link.relay.clone();
            target.record_route(relay.as_ref());
            redial.state.send_replace(State::Connected);
            tokio::select! {
                biased;
                reason = run_connection(link, &mut redial.requests, &reset) => break reason,
                next = target.reroute(relay) => match next {
                    Ok(next) => link = next,
                    Err(reason) => break Some(reason.to_string()),
                },
            }
        };
        if lost.is_none() {
            return;
        }
    }
}

/// The state of a connection's task while it has no connection.
struct Redial<'a> {
    target: &'a Target,
    requests: mpsc::Receiver<Request>,
    state: watch::Sender<State>,
    last_reason: String,
}

impl Redial<'_> {
    /// `lost` is why the previous connection ended, if there was one. Returns `None` if all handles are gone.
    async fn until_connected(&mut self, lost: Option<String>) -> Option<Link> {
        let was_connected = lost.is_some();
        let mut address = self.target.address.clone();
        let mut failure = lost.map(|reason| (io::Error::other(reason), None));
        let mut backoff_ms = BACKOFF_MS_MIN;
        address.mark_unchanged();
        loop {
            if let Some((error, refused_at)) = failure {
                self.record_failure(&error, refused_at);
                tokio::select! {
                    () = self.fail_requests() => return None,
                    () = sleep(Duration::from_millis(backoff_ms)) => {}
                    changed = address.changed() => changed.ok()?,
                }
                backoff_ms = (backoff_ms * 2).min(limits::REDIAL_MS_MAX);
            }
            let dialled_at = Instant::now();
            let error = match self.target.dial().await {
                Ok(link) => return Some(link),
                Err(error) => error,
            };
            let has_exited = was_connected && error.kind() == io::ErrorKind::ConnectionRefused;
            failure = Some((error, has_exited.then_some(dialled_at)));
        }
    }

    fn record_failure(&mut self, error: &io::Error, refused_at: Option<Instant>) {
        let reason = error.to_string();
        self.state.send_replace(State::Down { reason: reason.clone(), refused_at });
        if reason != self.last_reason {
            let Target { node, bulk, address, .. } = self.target;
            let address = address.borrow().clone();
            match tls::is_rejection(error) {
                true => tracing::warn!(node = node.0, bulk, %address, %reason, "peer handshake rejected"),
                false => tracing::info!(node = node.0, bulk, %reason, "peer not connected"),
            }
            self.last_reason = reason;
        }
    }

    /// While the peer is down, an error is more useful than a queued request. Returns when all handles are gone.
    async fn fail_requests(&mut self) {
        while let Some(request) = self.requests.recv().await {
            drop(request.reply.send(Err(Failure::Unreachable(self.last_reason.clone()))));
        }
    }
}

#[derive(Default)]
struct Waiting(Mutex<HashMap<u64, oneshot::Sender<Response>>>);

impl Waiting {
    fn lock(&self) -> antidote::MutexGuard<'_, HashMap<u64, oneshot::Sender<Response>>> {
        self.0.lock()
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
