//! Node-to-node RPCs other than Raft's own: message types and helpers for sending them. `ports/peer.rs` is the server.
//!
//! ```text
//!   ask, ask_within    call one node
//!   ask_aside          call one node on a separate connection, to avoid head-of-line blocking
//!   ask_all            call several nodes concurrently and collect the responses that arrive in time
//! ```
//!
//! Request kinds and encodings must not change, because nodes running other versions depend on them.

pub(crate) mod requests;
pub(crate) mod status;

use std::{fmt::Display, time::Duration};

use arqon_proto::NodeId;
use arqon_raft::{ForwardError, Host};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::join_all;
use prost::Message;
use tokio::time::timeout;

use crate::error::{Error, Why, error};

/// A serializable RPC request or response body.
pub(crate) trait Body: Sized + Send {
    fn to_bytes(&self) -> Bytes;

    /// Returns `None` if the bytes are malformed.
    fn from_bytes(bytes: Bytes) -> Option<Self>;
}

impl<M: Message + Default> Body for M {
    fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// Bytes whose meaning only the two ends know.
#[derive(Clone, Debug)]
pub(crate) struct Opaque(pub Bytes);

impl Body for Opaque {
    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        Some(Self(bytes))
    }
}

/// Numbers of eight bytes each, little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbers<const COUNT: usize>(pub [u64; COUNT]);

impl<const COUNT: usize> Body for Numbers<COUNT> {
    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(8 * COUNT);
        self.0.iter().for_each(|number| out.put_u64_le(*number));
        out.freeze()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        let mut out = [0; COUNT];
        if bytes.len() != 8 * COUNT {
            return None;
        }
        for (number, bytes) in out.iter_mut().zip(bytes.chunks_exact(8)) {
            *number = u64::from_le_bytes(bytes.try_into().ok()?);
        }
        Some(Self(out))
    }
}

/// A node-to-node RPC.
pub(crate) trait Request {
    /// Its name on the wire.
    const KIND: &'static str;
    /// The request body.
    type Question: Body;
    /// The response body.
    type Answer: Body;

    /// # Errors
    /// The request is malformed.
    fn read(question: Bytes) -> Result<Self::Question, String> {
        Self::Question::from_bytes(question).ok_or_else(|| "a malformed request".to_owned())
    }

    /// # Errors
    /// The error message to return to the caller.
    fn reply(answer: Result<Self::Answer, impl Display>) -> Result<Bytes, String> {
        answer.map(|answer| answer.to_bytes()).map_err(|refused| refused.to_string())
    }
}

/// Calls one node, with the connection's default timeout.
///
/// # Errors
/// The node rejects the request or does not respond.
pub(crate) async fn ask<R: Request>(
    host: &Host,
    node: NodeId,
    question: &R::Question,
) -> Result<R::Answer, ForwardError> {
    read_answer::<R>(node, host.forward(node, R::KIND, question.to_bytes()).await?)
}

/// Calls one node for a large transfer that must not delay votes and heartbeats.
///
/// # Errors
/// As [`ask`].
pub(crate) async fn ask_aside<R: Request>(
    host: &Host,
    node: NodeId,
    question: &R::Question,
) -> Result<R::Answer, ForwardError> {
    read_answer::<R>(node, host.forward_aside(node, R::KIND, question.to_bytes()).await?)
}

fn read_answer<R: Request>(node: NodeId, answer: Bytes) -> Result<R::Answer, ForwardError> {
    let malformed = || ForwardError::Unreachable { node, reason: "its answer is malformed".to_owned() };
    R::Answer::from_bytes(answer).ok_or_else(malformed)
}

/// Calls one node with the timeout `patience`.
///
/// # Errors
/// As [`ask`].
pub(crate) async fn ask_within<R: Request>(
    patience: Duration,
    host: &Host,
    node: NodeId,
    question: &R::Question,
) -> Result<R::Answer, ForwardError> {
    let late = |_| Err(ForwardError::Unreachable { node, reason: "no answer in time".to_owned() });
    timeout(patience, ask::<R>(host, node, question)).await.unwrap_or_else(late)
}

/// Calls all reachable `nodes` concurrently and returns the responses that arrive within `patience`.
pub(crate) async fn ask_all<R: Request>(
    patience: Duration,
    host: &Host,
    nodes: impl IntoIterator<Item = NodeId>,
    question: &R::Question,
) -> Vec<(NodeId, R::Answer)>
where
    R::Question: Sync,
{
    let reachable = nodes.into_iter().filter(|node| host.peer_reachable(*node));
    let asked = reachable.map(|node| async move { (node, ask_within::<R>(patience, host, node, question).await) });
    join_all(asked).await.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
}

/// NOT_LEADER where a node refuses; UNKNOWN_OUTCOME where it cannot be reached.
pub(crate) fn unanswered(failure: ForwardError) -> Error {
    match failure {
        ForwardError::Refused(reason) => error(Why::NotLeader(None), reason),
        ForwardError::Unreachable { .. } => error(Why::UnknownOutcome, failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_little_endian_and_have_their_count() {
        let bytes = Numbers([1, 0x0203]).to_bytes();
        assert_eq!(bytes.as_ref(), [1, 0, 0, 0, 0, 0, 0, 0, 3, 2, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Numbers::from_bytes(bytes.clone()), Some(Numbers([1, 0x0203])));
        assert_eq!(Numbers::<1>::from_bytes(bytes.clone()), None);
        assert_eq!(Numbers::<2>::from_bytes(bytes.slice(1..)), None);
    }
}
