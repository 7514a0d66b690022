//! Releases an app: operators that share a name and a version.
//!
//! ```text
//!   replays    starts a replay on each queue that has earlier results
//!   queues     checks that all queues of a version are known and have a worker
//!   evidence   checks each queue's replay, as the promotion of a single queue does
//!   release    promotes or undoes the version on all queues, in one metadata change
//!   status     the versions, their workers, and when those can stop
//! ```

mod evidence;
mod queues;
mod release;
mod replays;
mod status;

pub use evidence::Check;
pub use release::{Change, ReleaseOptions, forget, promote, undo};
pub use replays::{ReplayOptions, replay};
pub use status::{document, list, status, summary, version_in};
