//! Administrative operations that run on the client, for the `arqon` CLI and other front ends.
//!
//! ```text
//!   apply     makes a tenant match manifests, and exports it as manifests
//!   circuit   reads circuit manifests, and plans and makes changes to circuits
//!   settings  what is configured on a topic, for manifests and backups
//!   trace     the lineage of an event: its causes and the events derived from it
//!   pipelines lists the pipelines of several queues
//!   backup    copies a topic to a directory, and restores it
//! ```
//!
//! An operation takes an [`arqon_sdk::Client`], a [`Control`] or both, and returns a typed result or an [`Error`]. It
//! prints nothing: warnings and progress go to a [`ProgressFn`]. Messages refer to an option by its CLI flag, such as
//! `--group`.

pub mod apply;
#[cfg(unix)]
pub mod backup;
pub mod circuit;
mod cluster_format;
mod compaction;
mod confirmation;
mod connect;
mod control;
mod deletion;
mod error;
mod expression;
mod failover;
pub mod key_order;
mod large_payload;
pub mod pipelines;
mod progress;
pub mod quantity;
pub mod schemas;
pub mod settings;
mod text;
mod time;
pub mod tombstone;
pub mod trace;

pub use compaction::event_count;
pub use confirmation::{unconfirmed_nodes, unconfirmed_warning};
pub use connect::{CONTROL_STEP, Connector, control_addresses, endpoint};
pub use control::{Control, STALE_WARNING, caller_session, is_stale, warning_of};
pub use deletion::{Deletions, stored_events};
pub use error::{Error, ErrorKind};
pub use expression::{expression_input, stored_headers};
pub use failover::{ControlNodes, FailoverChannel, NodeSearch, root_cause};
pub use large_payload::{is_packed, payload_within};
pub use progress::{Progress, ProgressFn};
pub use text::{counted, file_failed, read_text};
pub use time::{CLOCK_SKEW_MS, Point, format_duration, format_time, millis, parse_past_time, parse_point, parse_time};
