//! Peer transport: frames over TCP, with two or three connections per node pair and direction.
//!
//! ```text
//!   network.rs (openraft's view: one client per group and target)
//!        │ submit(frame, body) ──► reply, by request id
//!   outgoing.rs   control connection: votes, heartbeats, forwarded requests
//!                 bulk connection:    appends (pipelined, per session), snapshots
//!                 large (on demand):  forwarded requests with large bodies
//!        │ TCP, after mutual authentication in handshake.rs; route.rs: through a third node if the link is cut
//!   server.rs ──► the group's Raft
//! ```

pub(crate) mod framed;
mod handshake;
pub(crate) mod outgoing;
pub(crate) mod pipeline;
pub(crate) mod route;
pub(crate) mod table;
pub(crate) mod tls;

use arqon_proto::wire;

pub(crate) use handshake::{Dialler, Secret};
pub use tls::PeerTls;

/// Why a request to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// No connection, or it broke; the request may have been carried out.
    #[error("node is unreachable: {0}")]
    Unreachable(String),
    /// The peer rejected the request.
    #[error("peer rejected the request: {message}")]
    Refused {
        /// Error code.
        code: wire::peer_error::Code,
        /// Human-readable message.
        message: String,
    },
    /// No response before the timeout.
    #[error("request timed out")]
    TimedOut,
    /// The response violates the protocol.
    #[error("peer responded with {0}")]
    Protocol(&'static str),
}
