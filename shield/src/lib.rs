//! The Shield is the WebSocket gateway of ArqonBus. It checks tokens, permissions and limits, and forwards frames to
//! the Spine (the broker cluster) with the client's own token. It holds no application state, so killing it loses
//! nothing.
//!
//! ```text
//!   accept ── handshake ── reader ── limits, permissions ──┬─ produces, in order ─┐
//!             (token,      (one per                        └─ others, concurrent ─┤ arqon-sdk
//!              401..)       session)                                              │ to the Spine
//!                           writer ── send queue, credit ── responses ────────────┘
//! ```
//!
//! | close code | reason |
//! |---|---|
//! | 1001 | the Shield is shutting down |
//! | 1002 | a message is not a frame, or the first frame is not `Hello` |
//! | 1003 | a text message |
//! | 1007 | a frame header is not valid protobuf |
//! | 1009 | a message exceeds the size limit |
//! | 1013 | the receive memory shared by all clients is exhausted |
//! | 4401 | the token has expired, or a browser client's token is rejected |
//! | 4402 | the token was revoked |
//! | 4403 | a browser client's origin is not allowed |
//! | 4408 | the client does not respond to pings |
//! | 4413 | the client does not read its responses |
//! | 4429 | the tenant is at its connections quota, or a browser client's tenant has too many connections here |

mod admin;
mod audit;
mod brokers;
mod close;
mod config;
mod handshake;
mod identity;
mod memory;
mod metrics;
mod permission;
mod policies;
mod process;
mod rates;
mod rejections;
mod requests;
mod server;
mod session;
mod tenants;
mod tls;
mod websocket;

pub use config::{Auth, AuthKey, Config, ConfigError, Limits, Spine};
pub use server::{Shield, StartError};
pub use tls::Tls;
