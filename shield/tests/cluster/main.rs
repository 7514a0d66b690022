//! Tests a Shield in front of real nodes.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[expect(dead_code, reason = "the node's own tests use the rest")]
#[path = "../../../spine/tests/node/support.rs"]
mod support;

#[expect(dead_code, reason = "a Shield has no control plane")]
#[path = "../../../spine/tests/node/operations.rs"]
mod operations;

mod credential;
mod permissions;
mod tls;
