//! Integration tests of Raft groups, on real logs and sockets.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod concurrent_repair;
mod delayed_replies;
mod groups;
mod power_loss;
mod repair;
mod support;
