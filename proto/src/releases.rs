//! Rules derived from the records of replays, operator versions and apps.
//!
//! ```text
//!   app.rs        look-ups in the record of an app
//!   lifecycle.rs  rules derived from the records of operator versions
//!   replay.rs     rules derived from replay and promotion settings
//!   verdict.rs    the verdict on a version, and what ends a refusal
//! ```

#[cfg(feature = "control")]
pub(crate) mod app;
#[cfg(feature = "control")]
pub mod lifecycle;
#[cfg(feature = "control")]
pub(crate) mod replay;
#[cfg(feature = "control")]
pub(crate) mod verdict;
