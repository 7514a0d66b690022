//! Black-box tests of the log: a contract for all backends, a model test, power cuts and corruption.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(clippy::disallowed_methods, reason = "these tests are not simulated, and use threads")]

mod bit_flips;
mod closing;
mod contract;
mod crash;
mod damage;
mod fixtures;
mod index;
mod inline_flush;
mod many_logs;
mod model;
mod recycle;
mod repair;
mod space;
mod support;
mod unreadable;
mod zeroes;
