//! Everything between a request and the socket: routing, retries, authentication and framing.
//!
//! ```text
//!   dispatch -> Router -> Connection -> Link -> framing -> socket (TCP, TLS) or websocket
//! ```

pub(crate) mod batch_limit;
pub(crate) mod connection;
mod dispatch;
mod effects;
pub(crate) mod fetch;
mod framing;
mod inbox;
mod keyring;
pub(crate) mod lease_request;
mod link;
#[cfg(not(feature = "websocket"))]
mod no_websocket;
pub(crate) mod retry;
pub(crate) mod router;
mod server_version;
pub(crate) mod socket;
mod staggered;
mod tls;
mod watches;
#[cfg(feature = "websocket")]
mod websocket;

#[cfg(not(feature = "websocket"))]
use no_websocket as websocket;
