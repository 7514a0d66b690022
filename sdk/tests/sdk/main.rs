//! Tests of the SDK's guarantees against an in-memory broker with fault injection.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod consume;
mod consume_resume;
mod credentials;
mod failover;
mod jobs;
mod outage;
mod produce;
mod produce_once;
mod readme;
mod server_version;
mod work;
mod work_attempts;
