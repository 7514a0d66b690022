//! Node-to-node RPCs other than Raft's own: message types and helpers for sending them. `ports/peer.rs` is the server.
//!
//! ```text
//!   call, call_with_timeout   call one node
//!   call_bulk                 call one node on a separate connection, to avoid head-of-line blocking
//!   call_all                  call several nodes concurrently and collect the responses that arrive in time
//! ```
//!
//! Request kinds and encodings must not change, because nodes running other versions depend on them.

pub mod requests;
pub mod status;
pub mod usage;

use std::{fmt::Display, time::Duration};

use arqon_proto::NodeId;
use arqon_raft::{ForwardError, Host};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::join_all;
use prost::Message;
use tokio::time::timeout;

use crate::error::{Error, ErrorKind, error};

/// A serializable RPC request or response body.
pub trait Body: Sized + Send {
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
pub struct Opaque(pub Bytes);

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
pub struct Numbers<const COUNT: usize>(pub [u64; COUNT]);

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
pub trait Rpc {
    /// Its name on the wire.
    const KIND: &'static str;
    /// The request body.
    type Request: Body;
    /// The response body.
    type Response: Body;

    /// # Errors
    /// The request is malformed.
    fn read(request: Bytes) -> Result<Self::Request, String> {
        Self::Request::from_bytes(request).ok_or_else(|| "malformed request".to_owned())
    }

    /// # Errors
    /// The error message to return to the caller.
    fn reply(response: Result<Self::Response, impl Display>) -> Result<Bytes, String> {
        response.map(|response| response.to_bytes()).map_err(|error| error.to_string())
    }
}

/// Calls one node, with the connection's default timeout.
///
/// # Errors
/// The node rejects the request or does not respond.
pub async fn call<R: Rpc>(host: &Host, node: NodeId, request: &R::Request) -> Result<R::Response, ForwardError> {
    decode_response::<R>(node, host.forward(node, R::KIND, request.to_bytes()).await?)
}

/// Calls one node for a large transfer that must not delay votes and heartbeats.
///
/// # Errors
/// As [`call`].
pub async fn call_bulk<R: Rpc>(host: &Host, node: NodeId, request: &R::Request) -> Result<R::Response, ForwardError> {
    decode_response::<R>(node, host.forward_large(node, R::KIND, request.to_bytes()).await?)
}

fn decode_response<R: Rpc>(node: NodeId, response: Bytes) -> Result<R::Response, ForwardError> {
    let malformed = || ForwardError::Unreachable { node, reason: "malformed response".to_owned() };
    R::Response::from_bytes(response).ok_or_else(malformed)
}

/// Calls one node with the timeout `duration`.
///
/// # Errors
/// As [`call`].
pub async fn call_with_timeout<R: Rpc>(
    duration: Duration,
    host: &Host,
    node: NodeId,
    request: &R::Request,
) -> Result<R::Response, ForwardError> {
    let timed_out = |_| Err(ForwardError::Unreachable { node, reason: "the request timed out".to_owned() });
    timeout(duration, call::<R>(host, node, request)).await.unwrap_or_else(timed_out)
}

/// Calls all reachable `nodes` concurrently and returns the responses that arrive within `duration`.
pub async fn call_all<R: Rpc>(
    duration: Duration,
    host: &Host,
    nodes: impl IntoIterator<Item = NodeId>,
    request: &R::Request,
) -> Vec<(NodeId, R::Response)>
where
    R::Request: Sync,
{
    let reachable = nodes.into_iter().filter(|node| host.peer_reachable(*node));
    let calls =
        reachable.map(|node| async move { (node, call_with_timeout::<R>(duration, host, node, request).await) });
    join_all(calls).await.into_iter().filter_map(|(node, response)| Some((node, response.ok()?))).collect()
}

/// Converts an RPC failure: NOT_LEADER if the node rejected the request, UNKNOWN_OUTCOME if it is unreachable.
pub fn rpc_error(failure: ForwardError) -> Error {
    match failure {
        ForwardError::Refused(reason) => error(ErrorKind::NotLeader(None), reason),
        ForwardError::Unreachable { .. } => error(ErrorKind::UnknownOutcome, failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_little_endian_and_their_length_is_checked() {
        let bytes = Numbers([1, 0x0203]).to_bytes();
        assert_eq!(bytes.as_ref(), [1, 0, 0, 0, 0, 0, 0, 0, 3, 2, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Numbers::from_bytes(bytes.clone()), Some(Numbers([1, 0x0203])));
        assert_eq!(Numbers::<1>::from_bytes(bytes.clone()), None);
        assert_eq!(Numbers::<2>::from_bytes(bytes.slice(1..)), None);
    }
}
