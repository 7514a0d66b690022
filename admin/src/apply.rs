//! Makes a tenant match files, and writes such files.
//!
//! ```text
//!   directory.rs  finds the files, and splits them into documents
//!   document.rs   the keys and values of one document, with their locations
//!   read.rs       documents -> objects
//!   write.rs      objects -> keys and values, for plans and for `arqon export`
//!   schedule.rs   both directions for a schedule
//!   export.rs     the files for a tenant
//!   objects.rs    what files declare and a tenant has
//!   tenant.rs     reads the objects of a tenant from the cluster
//!   plan.rs       the steps from one to the other, each checked in a dry run; plan/ has topics, queues and deletions
//!   preview.rs    the same dry run for one `topic alter`
//!   step.rs       one change: how it is shown, checked and sent
//! ```

mod directory;
mod document;
mod export;
mod objects;
mod pauses;
mod plan;
mod preview;
mod read;
mod schedule;
mod step;
mod tenant;
mod write;

pub use directory::{documents, is_manifest, manifests};
pub use export::{Contents, MODULE_EXTENSIONS, export};
pub use objects::{Id, Kind};
pub use plan::{DryRun, Plan, Request};
pub use preview::{TopicChange, preview_alter};
pub use read::Files;
pub use step::{Step, Verb};
