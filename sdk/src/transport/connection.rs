//! A client's logical connection: pipelined requests, with responses matched by request id.
//!
//! It either owns a link or, for a Shield's clients, is multiplexed over a shared one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use antidote::Mutex;
use arqon_proto::{CLIENT_VERSIONS, wire};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};
use wire::frame::Body;

use super::{
    framing::{Purpose, dial},
    inbox::Inbox,
    link::{Link, Tasks},
    tls::TlsConnector,
    watches::Watches,
};
use crate::{
    error::Error,
    options::{Address, Options},
};

pub(crate) use super::inbox::{Answer, Reply, StartError};

/// An open connection to one server. Dropping it closes it.
pub(crate) struct Connection {
    welcome: wire::Welcome,
    /// The token that the server currently uses for this connection.
    token: Mutex<Arc<str>>,
    inbox: Arc<Inbox>,
    link: Arc<Link>,
    /// The server does not allow other clients to share it.
    is_dedicated: AtomicBool,
    pub(super) watches: Watches,
    hold: Hold,
}

/// Resources released when the connection is dropped.
enum Hold {
    Link { _tasks: Tasks },
    Client { _attached: Attached },
}

/// A client's registration on a Shield's shared connection.
struct Attached {
    client: u64,
    shield: Arc<Connection>,
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.shield.link.remove_client(self.client);
    }
}

impl Connection {
    fn new(welcome: wire::Welcome, token: Arc<str>, inbox: Arc<Inbox>, link: Arc<Link>, hold: Hold) -> Self {
        Self {
            welcome,
            token: Mutex::new(token),
            inbox,
            link,
            is_dedicated: AtomicBool::new(false),
            watches: Watches::default(),
            hold,
        }
    }

    /// Dials `address`, shakes hands and starts the connection's tasks.
    pub(crate) fn open<'a>(
        address: &'a Address,
        options: &'a Options,
        token: Arc<str>,
        tls: Option<&'a TlsConnector>,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let (reader, writer, welcome) = dial(address, options, &token, tls, purpose).await?;
            let (link, tasks) = Link::start(address, reader, writer, options.keepalive);
            tracing::debug!(server = %address, "connected");
            let inbox = link.own.clone();
            Ok(Self::new(welcome, token, inbox, link, Hold::Link { _tasks: tasks }))
        })
    }

    /// Attaches another client, with its own token, to the connection of `shield`.
    ///
    /// # Errors
    /// The server rejects the client or does not allow sharing, or the connection is lost.
    pub(crate) async fn attach(
        shield: &Arc<Self>,
        options: &Options,
        token: Arc<str>,
        client_id: u64,
        address: String,
        sees_added_partitions: bool,
    ) -> Result<Self, Error> {
        let link = shield.link.clone();
        let inbox = link.add_client();
        let hold = Hold::Client { _attached: Attached { client: inbox.client, shield: shield.clone() } };
        let attach = wire::Attach {
            client: inbox.client,
            token: token.to_string(),
            program: options.client_name.clone(),
            client_id,
            address,
            sees_added_partitions,
            ..Default::default()
        };
        match shield.exchange(Body::Attach(attach), &[], Instant::now() + options.connect_timeout).await? {
            (Body::Welcome(welcome), _) => {
                link.share();
                Ok(Self::new(welcome, token, inbox, link, hold))
            }
            (Body::Error(error), _) => Err(error.into()),
            _ => Err(Error::unexpected(shield.address().as_str())),
        }
    }

    pub(crate) fn is_dedicated(&self) -> bool {
        self.is_dedicated.load(Ordering::Relaxed)
    }

    /// Records that the server does not allow sharing this connection. Returns whether that was already known.
    pub(crate) fn mark_dedicated(&self) -> bool {
        self.is_dedicated.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn address(&self) -> &Address {
        &self.link.address
    }

    pub(crate) fn welcome(&self) -> &wire::Welcome {
        &self.welcome
    }

    /// The link, unless this client is attached to a Shield's.
    pub(super) fn own_link(&self) -> Option<&Arc<Link>> {
        matches!(self.hold, Hold::Link { .. }).then_some(&self.link)
    }

    /// Whether the node has reported that it does not hear from a majority.
    pub(crate) fn is_isolated(&self) -> bool {
        self.link.is_isolated.load(Ordering::Relaxed)
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.inbox.end().is_none()
    }

    /// The token that the server knows.
    pub(crate) fn token(&self) -> Arc<str> {
        self.token.lock().clone()
    }

    /// Whether the connection is alive and uses a token other than `token`.
    pub(crate) fn needs_token(&self, token: &Arc<str>) -> bool {
        self.is_alive() && self.token() != *token
    }

    /// Re-authenticates with `token`. Returns its remaining lifetime in milliseconds.
    pub(crate) async fn reauthenticate(&self, token: Arc<str>, deadline: Instant) -> Result<u64, Error> {
        let hello = wire::Hello {
            version: CLIENT_VERSIONS.min(),
            version_max: CLIENT_VERSIONS.max(),
            token: token.to_string(),
            ..Default::default()
        };
        match self.exchange(Body::Hello(hello), &[], deadline).await? {
            (Body::Welcome(welcome), _) => {
                *self.token.lock() = token;
                Ok(welcome.token_ms)
            }
            (Body::Error(error), _) => Err(error.into()),
            _ => Err(Error::unexpected(self.address().as_str())),
        }
    }

    /// Sends a request without waiting, or queues it. Requests leave in the order of these calls.
    pub(crate) fn start(&self, body: Body, payload: &[Bytes]) -> Result<Response, StartError> {
        let (sender, receiver) = oneshot::channel();
        let id = self.start_with_reply(Reply::Waiter(sender), body, payload)?;
        Ok(Response { id, receiver, inbox: self.inbox.clone() })
    }

    /// Like [`Connection::start`], but delivers the response to `reply`. Returns the request id.
    pub(crate) fn start_with_reply(&self, reply: Reply, body: Body, payload: &[Bytes]) -> Result<u64, StartError> {
        if self.is_full() {
            return Err(StartError::Full);
        }
        let (id, outgoing) = self.inbox.register(reply, body, payload)?;
        self.link.queue(outgoing);
        self.link.requested.notify_one();
        Ok(id)
    }

    /// Discards the response to request `id`.
    pub(crate) fn forget(&self, id: u64) {
        self.inbox.forget(id);
    }

    /// The error for a request that timed out.
    pub(crate) fn timeout_error(&self) -> Error {
        self.inbox.timeout_error()
    }

    fn is_full(&self) -> bool {
        self.inbox.is_full() || self.link.is_full() && self.is_alive()
    }

    /// Waits until [`Connection::start`] may have capacity again, or the connection is lost.
    pub(crate) async fn capacity(&self) {
        self.link.capacity(|| self.is_full()).await;
    }

    /// Sends a request and waits for its response until `deadline`.
    pub(crate) async fn exchange(&self, body: Body, payload: &[Bytes], deadline: Instant) -> Result<Answer, Error> {
        loop {
            match self.start(body.clone(), payload) {
                Ok(response) => return response.wait(deadline).await,
                Err(StartError::Failed(error)) => return Err(error),
                Err(StartError::Full) => {
                    timeout_at(deadline, self.capacity()).await.map_err(|_| self.timeout_error())?;
                }
            }
        }
    }
}

/// A pending response. Dropping it discards the response.
pub(crate) struct Response {
    id: u64,
    receiver: oneshot::Receiver<Result<Answer, Error>>,
    inbox: Arc<Inbox>,
}

impl Response {
    /// Waits for the answer.
    ///
    /// # Errors
    /// [`Error::Lost`] when the connection ended or `deadline` passed: the outcome is unknown.
    pub(crate) async fn wait(mut self, deadline: Instant) -> Result<Answer, Error> {
        match timeout_at(deadline, &mut self.receiver).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(self.inbox.timeout_error()),
        }
    }
}

impl Drop for Response {
    fn drop(&mut self) {
        self.inbox.forget(self.id);
    }
}
