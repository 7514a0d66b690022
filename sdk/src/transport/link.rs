//! The transport below connections: frames to and from one server, and keepalive.
//!
//! ```text
//!   queue() -> outbox -> the calling thread if no other is writing, else the writer task -> server
//!   inboxes <- reader task <- server
//! ```
//!
//! The thread that queues a frame writes as much as it can without blocking, and the writer task writes the rest.
//! Reader and writer stop together, and all pending requests then fail with a lost connection.
//!
//! The client that opened the link has one inbox on it. A Shield adds one for each of its clients.

use std::{
    collections::{HashMap, VecDeque},
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{frame_client, wire};
use bytes::Bytes;
use tokio::{
    sync::{Notify, oneshot},
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};
use wire::frame::Body;

use super::{
    framing::{FrameReader, FrameWriter},
    inbox::{Inbox, Reply},
};
use crate::{error::Error, limits, options::Address};

/// On an idle link, a request that is answered within this time causes no check of the node.
const PROMPT_RESPONSE_TIME: Duration = Duration::from_millis(50);

/// One socket to a server. Several clients may share it.
pub(crate) struct Link {
    pub(crate) address: Address,
    /// The inbox of the client that opened the link.
    pub(crate) own: Arc<Inbox>,
    /// The inboxes of a Shield's clients, by client number.
    others: Mutex<HashMap<u64, Arc<Inbox>>>,
    client_count: AtomicU64,
    /// Whether the server has accepted one of those clients.
    is_shared: AtomicBool,
    outbox: Mutex<Outbox>,
    outgoing_size: AtomicUsize,
    /// Notified on every response and completed write.
    capacity: Notify,
    /// Notified on every request of a client.
    pub(crate) requested: Notify,
    ended: Notify,
    /// The node has reported that it does not hear from a majority.
    pub(crate) is_isolated: AtomicBool,
    /// A request has failed since the node was last checked.
    has_refused: AtomicBool,
    opened: Instant,
    last_received_ms: AtomicU64,
    /// On a link to a Shield: when bytes last arrived.
    last_read: Option<Arc<Mutex<Instant>>>,
}

/// One frame to be written.
pub(crate) struct Outgoing {
    pieces: Vec<Bytes>,
    pub(crate) size: usize,
}

impl Outgoing {
    pub(crate) fn new(client: u64, id: u64, body: Body, payload: &[Bytes]) -> Result<Self, Error> {
        let body_size = payload.iter().map(Bytes::len).sum();
        let frame = wire::Frame { request_id: id, body: Some(body) };
        let head = frame.to_wire(client, body_size).map_err(|error| Error::invalid("request", error.to_string()))?;
        let size = head.len() + body_size;
        let mut pieces = Vec::with_capacity(1 + payload.len());
        pieces.push(head);
        pieces.extend_from_slice(payload);
        Ok(Self { pieces, size })
    }
}

/// The write queue. Holds the write half while no thread is writing.
struct Outbox {
    queue: VecDeque<Outgoing>,
    writer_half: Option<WriteHalf>,
    /// Wakes the writer task, once it has run.
    waker: Option<Waker>,
    /// Since when the socket is full. The writer task continues once it is writable.
    stalled: Option<Instant>,
    /// The writer task was polled while another thread was writing.
    task_was_polled: bool,
    /// Why the connection ended.
    end_reason: Option<String>,
    /// No more writes are allowed.
    closed: bool,
}

impl Outbox {
    fn new(writer: FrameWriter) -> Self {
        Self {
            queue: VecDeque::new(),
            writer_half: Some(WriteHalf { writer, size: 0 }),
            waker: None,
            stalled: None,
            task_was_polled: false,
            end_reason: None,
            closed: false,
        }
    }

    /// Stops all further writes. Returns the write half, unless a thread is using it.
    fn close(&mut self) -> Option<WriteHalf> {
        self.closed = true;
        self.writer_half.take()
    }

    fn wake_task(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }

    /// Puts the write half back. If `stalled`, the writer task continues once the socket is writable.
    fn put_back(&mut self, half: WriteHalf, stalled: Option<Instant>) {
        self.writer_half = (!self.closed).then_some(half);
        self.stalled = stalled;
        let task_was_polled = std::mem::take(&mut self.task_was_polled);
        if self.end_reason.is_some() || (task_was_polled && stalled.is_some()) {
            self.wake_task();
        }
    }
}

struct WriteHalf {
    writer: FrameWriter,
    /// Bytes accepted but not yet passed to the operating system.
    size: usize,
}

/// The tasks of a link. Dropping them ends it.
pub(crate) struct Tasks {
    link: Arc<Link>,
    tasks: [AbortHandle; 2],
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.link.lose("closed by the client");
        for task in &self.tasks {
            task.abort();
        }
        drop(self.link.lock_outbox().close());
    }
}

impl Link {
    /// Starts a link over a stream that has completed the handshake.
    pub(crate) fn start(
        address: &Address,
        reader: FrameReader,
        writer: FrameWriter,
        keepalive: Duration,
    ) -> (Arc<Self>, Tasks) {
        let link = Arc::new(Self {
            address: address.clone(),
            own: Arc::new(Inbox::new(address, 0)),
            others: Mutex::default(),
            client_count: AtomicU64::new(0),
            is_shared: AtomicBool::new(false),
            outbox: Mutex::new(Outbox::new(writer)),
            outgoing_size: AtomicUsize::new(0),
            capacity: Notify::new(),
            requested: Notify::new(),
            ended: Notify::new(),
            is_isolated: AtomicBool::new(false),
            has_refused: AtomicBool::new(false),
            opened: Instant::now(),
            last_received_ms: AtomicU64::new(0),
            last_read: match &reader {
                FrameReader::WebSocket(reader) => Some(reader.last_read()),
                FrameReader::Tcp(..) => None,
            },
        });
        let tasks = [
            tokio::spawn(read(link.clone(), reader)).abort_handle(),
            tokio::spawn(write(link.clone(), keepalive)).abort_handle(),
        ];
        (link.clone(), Tasks { link, tasks })
    }

    /// An inbox for one more client, which the server does not know yet.
    pub(crate) fn add_client(&self) -> Arc<Inbox> {
        let client = self.client_count.fetch_add(1, Ordering::Relaxed) + 1;
        let inbox = Arc::new(Inbox::new(&self.address, client));
        let mut others = self.others.lock();
        if let Some(end) = self.own.end() {
            inbox.lose(&end);
        } else {
            others.insert(client, inbox.clone());
        }
        drop(others);
        inbox
    }

    /// Records that the server allows sharing this link.
    pub(crate) fn share(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }

    /// Removes `client`. Later frames for it are discarded.
    pub(crate) fn remove_client(&self, client: u64) {
        let Some(inbox) = self.others.lock().remove(&client) else { return };
        inbox.lose(&self.lost("closed by the client"));
        // A server that does not allow sharing would treat the detach frame as a request.
        if self.is_shared.load(Ordering::Relaxed)
            && let Ok(detach) = Outgoing::new(client, 0, Body::Detach(wire::Detach {}), &[])
        {
            self.queue(detach);
        }
    }

    fn lock_outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Whether the write queue is full, so that senders must wait.
    pub(crate) fn is_full(&self) -> bool {
        self.outgoing_size.load(Ordering::Relaxed) >= limits::OUTGOING_SIZE_MAX
    }

    /// Waits until `is_full` returns `false`, re-checking whenever capacity may have been freed.
    pub(crate) async fn capacity(&self, is_full: impl Fn() -> bool) {
        loop {
            let notified = self.capacity.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if !is_full() {
                return;
            }
            notified.await;
        }
    }

    /// Queues a frame and writes it, unless another thread is writing or the socket is full.
    pub(crate) fn queue(&self, outgoing: Outgoing) {
        self.outgoing_size.fetch_add(outgoing.size, Ordering::Relaxed);
        let mut outbox = self.lock_outbox();
        outbox.queue.push_back(outgoing);
        if outbox.stalled.is_some() {
            return;
        }
        let Some(waker) = outbox.waker.clone() else { return };
        let Some(half) = outbox.writer_half.take() else { return };
        drop(outbox);
        self.write_queued(half, &mut Context::from_waker(&waker));
    }

    /// Writes until the queue is empty or the socket is full. In that case `context` wakes the writer task to continue.
    fn write_queued(&self, mut half: WriteHalf, context: &mut Context<'_>) {
        loop {
            let mut outbox = self.lock_outbox();
            while half.size < limits::WRITE_SIZE_MAX {
                let Some(next) = outbox.queue.pop_front() else { break };
                half.size += next.size;
                half.writer.push(next.pieces);
            }
            if half.size == 0 {
                return outbox.put_back(half, None);
            }
            drop(outbox);
            match half.writer.poll_write(context) {
                Poll::Ready(Ok(())) => {
                    self.outgoing_size.fetch_sub(half.size, Ordering::Relaxed);
                    half.size = 0;
                    self.capacity.notify_waiters();
                    self.lock_outbox().stalled = None;
                }
                Poll::Ready(Err(reason)) => {
                    let mut outbox = self.lock_outbox();
                    outbox.end_reason.get_or_insert(reason);
                    return outbox.put_back(half, None);
                }
                Poll::Pending => {
                    let mut outbox = self.lock_outbox();
                    let since = outbox.stalled.unwrap_or_else(Instant::now);
                    return outbox.put_back(half, Some(since));
                }
            }
        }
    }

    /// The writer task's part; ready with the reason when the connection must end.
    fn poll_writing(&self, context: &mut Context<'_>) -> Poll<String> {
        let mut outbox = self.lock_outbox();
        outbox.waker = Some(context.waker().clone());
        if outbox.end_reason.is_none() {
            let Some(half) = outbox.writer_half.take() else {
                outbox.task_was_polled = true;
                return Poll::Pending;
            };
            drop(outbox);
            self.write_queued(half, context);
            outbox = self.lock_outbox();
        }
        outbox.end_reason.clone().map_or(Poll::Pending, Poll::Ready)
    }

    /// Whether a request of any client has no response yet.
    pub(crate) fn has_pending(&self) -> bool {
        !self.own.is_empty() || self.others.lock().values().any(|inbox| !inbox.is_empty())
    }

    /// Returns once a client is waiting for a response, or was refused. An isolated leader may refuse every retry at once.
    pub(crate) async fn needs_check(&self) {
        while !self.has_refused.swap(false, Ordering::Relaxed) && !self.has_pending() {
            self.requested.notified().await;
            sleep(PROMPT_RESPONSE_TIME).await;
        }
    }

    /// Asks the node about itself, or pings the Shield, even if the link is full. `None` if the link ends first.
    pub(crate) async fn check(&self) -> Option<wire::NodeChecked> {
        let (sender, receiver) = oneshot::channel();
        let request = match self.address {
            Address::Tcp(_) => Body::CheckNode(wire::CheckNode { node: 0 }),
            Address::WebSocket(_) => Body::Ping(wire::Ping {}),
        };
        self.queue(self.own.register(Reply::Waiter(sender), request, &[]).ok()?.1);
        match receiver.await {
            Ok(Ok((Body::NodeChecked(checked), _))) => Some(checked),
            Ok(Ok((Body::Pong(_), _))) => Some(wire::NodeChecked::default()),
            _ => None,
        }
    }

    /// Returns once the link is lost. Only one task may wait for that.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }

    /// Ends the link, and fails the pending requests of all its clients.
    pub(crate) fn lose(&self, reason: &str) {
        if !self.own.lose(&self.lost(reason)) {
            return;
        }
        tracing::debug!(server = %self.address, reason, "connection lost");
        self.ended.notify_one();
        {
            let mut outbox = self.lock_outbox();
            outbox.end_reason.get_or_insert_with(|| reason.to_owned());
            outbox.wake_task();
        }
        let others = std::mem::take(&mut *self.others.lock());
        for inbox in others.into_values() {
            inbox.lose(&self.lost(reason));
        }
        self.capacity.notify_waiters();
    }

    fn lost(&self, reason: &str) -> Error {
        Error::Lost { server: self.address.to_string(), reason: reason.to_owned() }
    }

    /// The time since the last frame arrived from a node, or the last byte from a Shield.
    pub(crate) fn silence(&self) -> Duration {
        if let Some(last_read) = &self.last_read {
            return last_read.lock().elapsed();
        }
        let last = Duration::from_millis(self.last_received_ms.load(Ordering::Relaxed));
        self.opened.elapsed().saturating_sub(last)
    }

    /// The inbox for a frame, or `None` if its client has been removed.
    fn inbox(&self, frame: &[u8]) -> Result<Option<Arc<Inbox>>, String> {
        if self.client_count.load(Ordering::Relaxed) == 0 {
            return Ok(Some(self.own.clone()));
        }
        match frame_client(frame).map_err(|error| error.to_string())? {
            0 => Ok(Some(self.own.clone())),
            client => Ok(self.others.lock().get(&client).cloned()),
        }
    }

    fn received(&self, frame: Bytes) -> Result<(), String> {
        self.last_received_ms.store(self.opened.elapsed().as_millis() as u64, Ordering::Relaxed);
        let Some(inbox) = self.inbox(&frame)? else { return Ok(()) };
        let (frame, payload) = wire::Frame::from_wire(frame).map_err(|error| error.to_string())?;
        match frame.body {
            Some(Body::Ping(_)) => {
                let pong = Outgoing::new(inbox.client, frame.request_id, Body::Pong(wire::Pong {}), &[]);
                self.queue(pong.map_err(|error| error.to_string())?);
            }
            Some(Body::Error(error)) if frame.request_id == 0 => {
                // The server's final message, apart from responses already in flight.
                let end = self.lost(&Error::from(error).to_string());
                inbox.end_with(&end);
                if inbox.client == 0 {
                    self.others.lock().values().for_each(|other| other.end_with(&end));
                }
                self.capacity.notify_waiters();
            }
            Some(Body::Detach(_)) => {
                self.others.lock().remove(&inbox.client);
                inbox.lose(&self.lost("detached by the server"));
                self.capacity.notify_waiters();
            }
            Some(body) => {
                if matches!(body, Body::Error(_)) {
                    self.has_refused.store(true, Ordering::Relaxed);
                }
                if inbox.answer(frame.request_id, (body, payload)) {
                    self.capacity.notify_waiters();
                }
            }
            None => return Err("the server sent a frame without a body".to_owned()),
        }
        Ok(())
    }
}

async fn read(link: Arc<Link>, mut reader: FrameReader) {
    let reason = loop {
        match reader.next().await.and_then(|frame| link.received(frame)) {
            Ok(()) => {}
            Err(reason) => break reason,
        }
    };
    link.lose(&reason);
}

async fn write(link: Arc<Link>, keepalive: Duration) {
    let mut last_ping = Duration::ZERO;
    let is_shield = link.address.is_websocket();
    // Counted, because time also passes while this process is suspended.
    let mut unanswered_ping_count = 0_u32;
    let reason = loop {
        if let Ok(reason) = timeout(keepalive / 2, poll_fn(|context| link.poll_writing(context))).await {
            break reason;
        }
        let stalled = link.lock_outbox().stalled;
        // A Shield stops reading as backpressure, and sends heartbeats meanwhile.
        if !is_shield && stalled.is_some_and(|since| since.elapsed() >= keepalive * 3) {
            break "the server stopped reading".to_owned();
        }
        let silence = link.silence();
        if silence < link.opened.elapsed() - last_ping {
            unanswered_ping_count = 0;
        }
        if silence >= keepalive * 3 && (!is_shield || unanswered_ping_count >= 2) {
            break match link.own.is_empty() {
                true => format!("silent for {} s", silence.as_secs()),
                false => "the server stopped responding".to_owned(),
            };
        }
        if silence >= keepalive && link.opened.elapsed() - last_ping >= keepalive {
            last_ping = link.opened.elapsed();
            unanswered_ping_count += 1;
            match Outgoing::new(0, 0, Body::Ping(wire::Ping {}), &[]) {
                Ok(ping) => link.queue(ping),
                Err(error) => break error.to_string(),
            }
        }
    };
    link.lose(&reason);
    let writer_half = link.lock_outbox().close();
    if let Some(mut half) = writer_half {
        let _ = timeout(keepalive, half.writer.close()).await;
    }
}
