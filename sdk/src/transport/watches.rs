//! Watches for ready work. All watches of a connection share one long poll (ADR 57).

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_proto::{limits::WATCH_COUNT_MAX, wire, wire::frame::Body};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};

use super::{
    connection::Connection,
    router::{Router, Target},
};

const WAIT: Duration = Duration::from_secs(5);
/// How long a cancelled watch waits until the server has removed it.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(500);

/// The watches of one connection. The first one starts the task that sends them.
#[derive(Default)]
pub(super) struct Watches {
    changes: OnceLock<mpsc::UnboundedSender<Change>>,
    next_id: AtomicU64,
}

enum Change {
    /// The sender reports ready work, and is dropped if the watch ends otherwise.
    Add(wire::WorkWatch, oneshot::Sender<()>),
    Remove(u64),
}

/// Removes a watch when it is dropped.
struct Registration<'a>(&'a mpsc::UnboundedSender<Change>, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        // The task ends first only when the runtime shuts down.
        let _ = self.0.send(Change::Remove(self.1));
    }
}

impl Router {
    /// Waits until `work` would get a job. Returns false if `cancelled` resolves or anything fails; sending `work` then
    /// gives the reason.
    pub(crate) async fn watch_work(&self, work: wire::Work, partition_count: u32, cancelled: impl Future) -> bool {
        let mut cancelled = std::pin::pin!(cancelled);
        let attempt_timeout = self.options.attempt_timeout;
        let target = Target::Leader { topic: work.topic.clone(), partition: work.partition };
        let connection = tokio::select! {
            connected = timeout(attempt_timeout, Box::pin(self.connect(&target))) => connected.ok().and_then(Result::ok),
            _ = &mut cancelled => None,
        };
        let Some(connection) = connection else { return false };
        let changes = connection.watches.changes.get_or_init(|| {
            let (changes, received) = mpsc::unbounded_channel();
            let task = Task { connection: Arc::downgrade(&connection), attempt_timeout, ..Task::default() };
            tokio::spawn(task.run(received));
            changes
        });
        let id = connection.watches.next_id.fetch_add(1, Ordering::Relaxed);
        let (reply, mut ready) = oneshot::channel();
        // A failure drops `reply`.
        let _ = changes
            .send(Change::Add(wire::WorkWatch { id, work: work.encode_to_vec().into(), partition_count }, reply));
        let registration = Registration(changes, id);
        tokio::select! {
            ready = &mut ready => return ready.is_ok(),
            _ = cancelled => drop(registration),
        }
        // Until then, the leader counts the worker as waiting.
        timeout(REMOVAL_TIMEOUT, ready).await.ok();
        false
    }
}

#[derive(Default)]
struct Task {
    connection: Weak<Connection>,
    attempt_timeout: Duration,
    open: BTreeMap<u64, oneshot::Sender<()>>,
    /// Each resolves to whether it was the long poll, and to its response.
    requests: FuturesUnordered<BoxFuture<'static, (bool, Option<wire::WorkReady>)>>,
    is_polling: bool,
}

impl Task {
    /// Runs until the connection is dropped.
    async fn run(mut self, mut received: mpsc::UnboundedReceiver<Change>) {
        let mut changes = Vec::new();
        loop {
            tokio::select! {
                count = received.recv_many(&mut changes, WATCH_COUNT_MAX) => if count == 0 { return },
                Some((was_poll, response)) = self.requests.next() => {
                    self.is_polling &= !was_poll;
                    self.on_response(response);
                }
            }
            let mut request = wire::WatchWork::default();
            let mut removed = Vec::new();
            for change in changes.drain(..) {
                match change {
                    Change::Add(watch, reply) => {
                        self.open.insert(watch.id, reply);
                        request.add.push(watch);
                    }
                    Change::Remove(id) => removed.extend(self.open.remove(&id).inspect(|_| request.remove.push(id))),
                }
            }
            let needs_poll = !self.is_polling && !self.open.is_empty();
            if !removed.is_empty() || (!needs_poll && !request.add.is_empty()) {
                self.send(std::mem::take(&mut request), Duration::ZERO, removed);
            }
            if needs_poll {
                self.is_polling = true;
                self.send(request, WAIT, Vec::new());
            }
        }
    }

    /// Keeps the senders of the `removed` watches until the server has responded.
    fn send(&mut self, mut request: wire::WatchWork, wait: Duration, removed: Vec<oneshot::Sender<()>>) {
        request.wait_ms = wait.as_millis() as u32;
        // This also removes the watches of failed requests.
        request.remove_below = self.open.keys().next().copied().unwrap_or(u64::MAX);
        let deadline = Instant::now() + self.attempt_timeout + wait;
        let sent = self.connection.upgrade().and_then(|it| it.start(Body::WatchWork(request), &[]).ok());
        let response = async move {
            let _removed = removed;
            let (Body::WorkReady(ended), _) = sent?.wait(deadline).await.ok()? else { return None };
            Some(ended)
        };
        self.requests.push(response.map(move |response| (!wait.is_zero(), response)).boxed());
    }

    fn on_response(&mut self, response: Option<wire::WorkReady>) {
        let Some(ended) = response else {
            // The lost response may have named any of them.
            return self.open.clear();
        };
        ended.ready.iter().filter_map(|id| self.open.remove(id)).for_each(|reply| _ = reply.send(()));
        ended.interrupted.iter().for_each(|id| drop(self.open.remove(id)));
    }
}
