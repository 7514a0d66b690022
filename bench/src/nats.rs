//! NATS JetStream as a system to compare with: its servers, a minimal client, and the workloads.
//!
//! ```text
//!   server ── nats-server
//!   publish, read, relay, round_trip, scheduled ── client ── wire
//! ```

mod client;
pub mod publish;
pub mod read;
mod relay;
mod round_trip;
mod scheduled;
mod server;
mod wire;

pub use client::Transport;
pub use relay::{fill, relay};
pub use round_trip::{RoundTrip, round_trip};
pub use scheduled::run_scheduled;
pub use server::{NatsBinary, Servers};
