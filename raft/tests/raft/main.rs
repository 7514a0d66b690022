//! Integration tests of Raft groups, on real logs and sockets.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod concurrent_repair;
mod groups;
mod power_loss;
mod repair;
mod support;
