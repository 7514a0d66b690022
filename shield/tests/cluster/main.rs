//! Tests a Shield in front of real nodes.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod credential;
mod permissions;
mod tls;
mod workers;
