//! One client's pending requests, on a dedicated or shared connection.

use std::collections::HashMap;

use antidote::Mutex;
use arqon_proto::wire::frame::Body;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::link::Outgoing;
use crate::{error::Error, limits, options::Address};

/// A response: the decoded header, and the raw batches after it.
pub(crate) type Answer = (Body, Bytes);

/// Matches responses with one client's pending requests.
pub(crate) struct Inbox {
    address: Address,
    /// The client number; 0 if the client owns the connection.
    pub(crate) client: u64,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    next_id: u64,
    requests: HashMap<u64, Request>,
    /// Total size of the pending requests in bytes.
    size: usize,
    /// Set once the server accepts no new requests. It still responds to the pending ones.
    ending: Option<Error>,
    lost: Option<Error>,
}

struct Request {
    reply: Reply,
    size: usize,
}

impl Pending {
    /// Why no more requests can be sent.
    fn end(&self) -> Option<&Error> {
        self.lost.as_ref().or(self.ending.as_ref())
    }

    fn take(&mut self, id: u64) -> Option<Reply> {
        let request = self.requests.remove(&id)?;
        self.size -= request.size;
        Some(request.reply)
    }
}

/// Where the response to a request goes.
pub(crate) enum Reply {
    /// To a waiting task.
    Waiter(oneshot::Sender<Result<Answer, Error>>),
    /// To a callback, which must not block.
    Call(Box<dyn FnOnce(Result<Answer, Error>) + Send>),
}

impl Reply {
    fn send(self, answer: Result<Answer, Error>) {
        match self {
            // The receiver is gone if the request has timed out.
            Self::Waiter(sender) => _ = sender.send(answer),
            Self::Call(call) => call(answer),
        }
    }
}

/// Why a request could not be started.
pub(crate) enum StartError {
    /// The in-flight limit is reached.
    Full,
    /// It can never be sent, or the connection is gone.
    Failed(Error),
}

impl Inbox {
    pub(crate) fn new(address: &Address, client: u64) -> Self {
        Self { address: address.clone(), client, pending: Mutex::default() }
    }

    /// Why no more requests can be sent.
    pub(crate) fn end(&self) -> Option<Error> {
        self.pending.lock().end().cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.lock().requests.is_empty()
    }

    /// Whether the client has reached its in-flight limit. On a shared connection it leaves capacity for the others.
    pub(crate) fn is_full(&self) -> bool {
        let pending = self.pending.lock();
        let is_over_size = self.client > 0 && pending.size >= limits::SHARED_SIZE_MAX;
        pending.end().is_none() && (is_over_size || pending.requests.len() >= limits::REQUEST_COUNT_MAX)
    }

    /// Registers a request whose response goes to `reply`. Returns its id and the frame to send.
    pub(crate) fn register(&self, reply: Reply, body: Body, payload: &[Bytes]) -> Result<(u64, Outgoing), StartError> {
        let mut pending = self.pending.lock();
        if let Some(end) = pending.end() {
            return Err(StartError::Failed(end.clone()));
        }
        let id = pending.next_id + 1;
        let outgoing = Outgoing::new(self.client, id, body, payload).map_err(StartError::Failed)?;
        pending.next_id = id;
        pending.size += outgoing.size;
        pending.requests.insert(id, Request { reply, size: outgoing.size });
        Ok((id, outgoing))
    }

    /// Discards the response to request `id`.
    pub(crate) fn forget(&self, id: u64) {
        self.pending.lock().take(id);
    }

    /// Delivers a response. Returns `false` if the request is no longer pending.
    pub(crate) fn answer(&self, id: u64, answer: Answer) -> bool {
        let reply = self.pending.lock().take(id);
        reply.map(|reply| reply.send(Ok(answer))).is_some()
    }

    /// Records that the server accepts no new requests.
    pub(crate) fn end_with(&self, error: &Error) {
        self.pending.lock().ending = Some(error.clone());
    }

    /// Fails all pending requests. Returns `false` if that was already done.
    pub(crate) fn lose(&self, error: &Error) -> bool {
        let (error, requests) = {
            let mut pending = self.pending.lock();
            if pending.lost.is_some() {
                return false;
            }
            // The server's own error is more informative than the way the connection closed.
            let error = pending.ending.clone().unwrap_or_else(|| error.clone());
            pending.lost = Some(error.clone());
            (error, std::mem::take(&mut pending.requests))
        };
        for request in requests.into_values() {
            request.reply.send(Err(error.clone()));
        }
        true
    }

    /// The error for a request that timed out.
    pub(crate) fn timeout_error(&self) -> Error {
        Error::Lost { server: self.address.to_string(), reason: "no response in time".to_owned() }
    }
}
