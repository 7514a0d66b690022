//! Follows handovers to a pipeline's final outcome, for joins, schedules, retention, canaries and clients (ADR 58).
//!
//! ```text
//!   follower.rs --one batch per partition and hop--> queue/inspection/steps.rs --> jobs/result_search.rs
//!       '--each answer--> trail.rs       how far one pipeline has been followed, and how it has ended
//!                         ownership.rs   which of its jobs others may share
//! ```

mod follower;
mod ownership;
#[cfg(test)]
mod tests;
mod trail;

pub use self::{follower::Follower, ownership::Ownership, trail::Trail};
