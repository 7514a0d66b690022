//! Clients multiplexed on a Shield's connection. Each has its own queue and task, so that none blocks another.
//!
//! ```text
//!   reader ─┬─ client 0: the Shield itself
//!           ├─ client 7 ── queue ── receive ── Requests ─┬─ responses ── writer
//!           └─ client 8 ── queue ── receive ── Requests ─┘
//! ```

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use arqon_proto::{limits, wire};
use arqon_spine_cluster::audit::Origin;
use arqon_spine_core::error::invalid;
use futures_util::future::BoxFuture;
use tokio::sync::{
    Semaphore,
    mpsc::{self, error::TrySendError},
};
use wire::frame::Body;

use super::{
    ClientPort, IDLE_TIMEOUT,
    budget::Budget,
    reader::{FrameReader, ReadError, Received},
    receive,
    requests::{Requests, SMALL_SIZE_MAX, overloaded},
    send, welcome,
    writer::Outgoing,
};

/// Maximum total size of large requests queued on one connection, in bytes.
const QUEUED_SIZE_MAX: usize = 32 << 20;

/// Closed queues are not pruned until there are this many queues.
const QUEUE_COUNT_LOW: usize = 64;

/// Where the frames of one client come from.
pub(super) enum Frames {
    /// The client's own connection. A Shield's connection also carries attached clients.
    Connection(FrameReader, Option<Attached>),
    Queue(mpsc::Receiver<Box<Received>>),
}

impl Frames {
    /// Returns this client's next frame, dispatching other clients' frames in the meantime.
    pub(super) async fn next(&mut self) -> Result<Received, ReadError> {
        match self {
            Self::Connection(reader, attached) => loop {
                let received = reader.next(limits::FRAME_SIZE_MAX, IDLE_TIMEOUT).await?;
                let is_for_others = received.client > 0 || matches!(received.frame.body, Some(Body::Attach(_)));
                match attached {
                    Some(attached) if is_for_others => attached.dispatch(received).await,
                    _ => return Ok(received),
                }
            },
            Self::Queue(queue) => queue.recv().await.map(|received| *received).ok_or(ReadError::Closed),
        }
    }
}

/// The frame queue of each client, by client id.
struct Queues {
    by_client: BTreeMap<u64, mpsc::Sender<Box<Received>>>,
    /// Queue count at which closed queues are next pruned.
    prune_count: usize,
}

impl Queues {
    fn new() -> Self {
        Self { by_client: BTreeMap::new(), prune_count: QUEUE_COUNT_LOW }
    }

    /// Adds a queue for a client; `None` if there are too many. Sessions end on their own when their tokens expire.
    fn add(&mut self, client: u64) -> Option<mpsc::Receiver<Box<Received>>> {
        if self.by_client.len() >= self.prune_count {
            self.by_client.retain(|_, queue| !queue.is_closed());
            self.prune_count = (self.by_client.len() * 2).clamp(QUEUE_COUNT_LOW, limits::SHIELD_CLIENT_COUNT_MAX);
        }
        if self.by_client.len() >= limits::SHIELD_CLIENT_COUNT_MAX {
            return None;
        }
        let (queue, frames) = mpsc::channel(limits::CONNECTION_REQUEST_COUNT_MAX);
        self.by_client.insert(client, queue);
        Some(frames)
    }
}

/// The clients on one connection.
pub(super) struct Attached {
    queues: Queues,
    queued: Arc<Semaphore>,
    connection: Connection,
}

/// State shared by the clients on one connection.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) port: Arc<ClientPort>,
    pub(super) budget: Arc<Budget>,
    pub(super) responses: mpsc::Sender<Outgoing>,
    pub(super) version: u32,
    pub(super) shield: IpAddr,
}

impl Attached {
    pub(super) fn new(connection: Connection) -> Self {
        Self { queues: Queues::new(), queued: Arc::new(Semaphore::new(QUEUED_SIZE_MAX)), connection }
    }

    /// Dispatches a frame to its client without waiting for that client.
    async fn dispatch(&mut self, mut received: Received) {
        let client = received.client;
        let request_id = received.frame.request_id;
        match received.frame.body {
            Some(Body::Attach(attach)) => return self.attach(request_id, attach).await,
            Some(Body::Detach(_)) => return drop(self.queues.by_client.remove(&client)),
            _ => {}
        }
        if received.size > SMALL_SIZE_MAX {
            let Ok(memory) = self.queued.clone().try_acquire_many_owned(received.size as u32) else {
                return self
                    .reject(client, request_id, "the connection's request queue is out of memory; retry later")
                    .await;
            };
            received.memory = Some(memory);
        }
        let Some(queue) = self.queues.by_client.get(&client) else { return self.detach(client).await };
        match queue.try_send(Box::new(received)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                self.reject(client, request_id, "this client has too many queued requests; retry later").await
            }
            Err(TrySendError::Closed(_)) => self.detach(client).await,
        }
    }

    async fn attach(&mut self, request_id: u64, attach: wire::Attach) {
        if attach.client == 0 || self.queues.by_client.contains_key(&attach.client) {
            let error = invalid("client", "the client id is 0 or already in use on this connection").into();
            send(&self.connection.responses, 0, request_id, Body::Error(error)).await;
            return;
        }
        let Some(frames) = self.queues.add(attach.client) else {
            return self.reject(0, request_id, "too many clients share this connection").await;
        };
        tokio::spawn(run_session(self.connection.clone(), request_id, attach, frames));
    }

    async fn reject(&self, client: u64, request_id: u64, reason: &str) {
        send(&self.connection.responses, client, request_id, Body::Error(overloaded(reason).into())).await;
    }

    /// Notifies the Shield that the client is not, or no longer, attached.
    async fn detach(&mut self, client: u64) {
        self.queues.by_client.remove(&client);
        send(&self.connection.responses, client, 0, Body::Detach(wire::Detach {})).await;
    }
}

/// Runs an attached client's session, starting with its first frame.
fn run_session(
    connection: Connection,
    request_id: u64,
    attach: wire::Attach,
    frames: mpsc::Receiver<Box<Received>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Connection { port, budget, responses, version, shield } = connection;
        let client = attach.client;
        let session = match port.identity.authenticate(&attach.token).await {
            Ok(session) => session,
            Err(error) => {
                port.metrics.refused_handshakes.inc();
                tracing::warn!(%shield, program = attach.program, reason = error.to_string(), "client rejected");
                send(&responses, 0, request_id, Body::Error(port.router.token_error(error))).await;
                return;
            }
        };
        let quota = match port.quotas.connect(&session, attach.client_id).await {
            Ok(quota) => quota,
            Err(refusal) => {
                send(&responses, 0, request_id, Body::Error(refusal.into())).await;
                return;
            }
        };
        let welcome = wire::Welcome { batch_limit: quota.batch_limit(), ..welcome(&port, &session, version) };
        if !send(&responses, 0, request_id, Body::Welcome(welcome.clone())).await {
            return;
        }
        let hello = wire::Hello {
            client: attach.program,
            credit_bytes: attach.credit_bytes,
            client_id: attach.client_id,
            sees_added_partitions: attach.sees_added_partitions,
            ..Default::default()
        };
        let requests = Requests::new(port.clone(), budget, (session, quota), &hello, responses, client);
        requests.set_origin(Origin { client: attach.address.parse().ok(), shield: Some(shield) });
        port.metrics.attached_clients.inc();
        let (last_error, end) = receive(&port, &requests, &mut Frames::Queue(frames), &welcome, false).await;
        port.metrics.attached_clients.dec();
        tracing::debug!(%shield, client, end, "Shield client session ended");
        if let Some(error) = last_error {
            requests.send(0, Body::Error(error)).await;
            requests.finish().await;
            requests.send(0, Body::Detach(wire::Detach {})).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_of_ended_sessions_are_pruned() {
        let mut queues = Queues::new();
        let open: Vec<_> = (1..=10).map(|client| queues.add(client)).collect();
        for client in 11..=1_000 {
            drop(queues.add(client));
        }
        assert!(queues.by_client.len() <= QUEUE_COUNT_LOW, "{}", queues.by_client.len());
        assert!((1..=10).all(|client| queues.by_client.contains_key(&client)));
        drop(open);
    }
}
