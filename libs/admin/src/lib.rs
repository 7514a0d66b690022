//! Administrative operations that run on the client, for the `arqon` CLI and other front ends.
//!
//! ```text
//!   trace    the lineage of an event: its causes and the events derived from it
//!   replay   compares the results of a replay with the original ones, and promotes the new version
//!   lifecycle  load-tests operator versions, changes their stage, and compares their figures with their SLO
//!   backup   copies a topic to a directory, and restores it
//! ```
//!
//! An operation takes an [`arqon_sdk::Client`], a [`Control`] or both, and returns a typed result or an [`Error`]. It
//! prints nothing: warnings and progress go to a [`ProgressFn`]. Messages refer to an option by its CLI flag, such as
//! `--group`.

pub mod backup;
mod control;
mod error;
mod expression;
pub mod lifecycle;
mod progress;
pub mod replay;
pub mod settings;
mod time;
pub mod trace;

pub use control::{Control, STALE_WARNING, is_stale, warning_of};
pub use error::{Error, ErrorKind};
pub use expression::expression_input;
pub use progress::{Progress, ProgressFn};
pub use time::{CLOCK_SKEW_MS, Point, format_time, parse_past_time, parse_point, parse_time};
