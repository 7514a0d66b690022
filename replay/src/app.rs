//! Releases an app: operators that share a name and a version.
//!
//! ```text
//!   replays    starts a replay on each queue that has earlier results
//!   queues     checks that all queues of a version are known and have a worker
//!   promotion  promotes or undoes the version on all queues, in one metadata change
//!   release    all of these in one resumable run, on a sample of the retained jobs
//!   status     the versions, their workers, and when those can stop
//! ```

mod promotion;
mod queues;
mod release;
mod replays;
mod status;

pub use promotion::{Change, forget, preview, promote, undo};
pub use release::{Release, ReleaseSettings, Stop};
pub use replays::{ReplayOptions, replay};
pub use status::{document, list, status, summary, version_in};
pub(crate) use status::{is_live_on, record, served_queues};
