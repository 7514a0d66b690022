//! Evaluation of single events.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod hostile;
mod opa;
mod transform;
