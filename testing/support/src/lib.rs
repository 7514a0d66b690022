//! What the tests of several crates share.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

#[cfg(feature = "fake")]
pub mod fake;
mod fixture;
mod loopback;
mod skip;

pub use fixture::state_fixture;
pub use loopback::own_loopback;
pub use skip::skip;
